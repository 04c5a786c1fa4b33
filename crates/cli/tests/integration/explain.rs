//! Checks that `reeve explain` has an explanation for every error code that an operation can report.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use regex::Regex;
use serde_json::Value;

fn explain(reason: &str) -> Result<Option<Value>> {
    let output =
        Command::new(env!("CARGO_BIN_EXE_reeve")).args(["explain", reason, "-o", "json"]).output()?;
    match output.status.code() {
        Some(3) => Ok(None),
        _ => Ok(Some(serde_json::from_slice(&output.stdout)?)),
    }
}

/// Concatenates the Rust source code in `dir` and its subfolders, leaving out the tests.
fn source(dir: &Path) -> Result<String> {
    let mut text = String::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            text += &source(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let file = fs::read_to_string(&path)?;
            text += file.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        }
    }
    Ok(text)
}

fn captures(pattern: &str, text: &str) -> Result<BTreeSet<String>> {
    let pattern = Regex::new(pattern)?;
    Ok(pattern.captures_iter(text).map(|found| found[1].to_owned()).collect())
}

#[test]
fn every_code_of_the_agent_and_the_state_machine_is_explained() -> Result<()> {
    const CODE: &str = "([A-Z][A-Z0-9_]+)";
    let crates = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut agent = String::new();
    for folder in ["agent/src", "database/src", "host/src"] {
        agent += &source(&crates.join(folder))?;
    }
    // Find the codes that are passed to an error's constructor or assigned to its `code` field.
    // A code is either a string literal or a constant.
    let given = r"(?:\b(?:retry|permanent|failed)\(|\bcode:)\s*";
    let mut codes = captures(&format!(r#"{given}"{CODE}""#), &agent)?;
    for constant in captures(&format!(r"{given}(?:\w+::)*{CODE}\b"), &agent)? {
        codes.extend(captures(&format!(r#"const {constant}: &str = "{CODE}""#), &agent)?);
    }
    let operations = source(&crates.join("domain/src/machine/operation"))?;
    codes.extend(captures(&format!(r#""{CODE}""#), &operations)?);
    for known in ["SCHEMA_DRIFT", "FINDING", "LEAK", "BAD_ORDER", "CANCELLED"] {
        ensure!(codes.contains(known), "the search no longer finds {known}: {codes:?}");
    }
    let mut missing = Vec::new();
    for code in codes {
        if explain(&code)?.is_none() {
            missing.push(code);
        }
    }
    ensure!(missing.is_empty(), "`reeve explain` does not know {missing:?}");
    Ok(())
}

#[test]
fn a_sqlstate_is_explained_by_name_or_by_class() -> Result<()> {
    for (query, expected) in [
        ("42p01", "undefined_table"),
        ("22012", "class 22. A value is invalid"),
        ("XX001", "class XX"),
        ("U0001", "PostgreSQL does not define this class"),
        ("schema-fetch", "could not fetch"),
        // This has five letters like a SQLSTATE, but is one of the agent's codes.
        ("START", "after it was started"),
    ] {
        let explained = explain(query)?.unwrap_or_default();
        let meaning = explained["meaning"].as_str().unwrap_or_default();
        ensure!(meaning.contains(expected), "{query}: {explained}");
        ensure!(explained["fix"].as_str().is_some_and(|fix| !fix.is_empty()));
    }
    for unknown in ["LEAKS", "4201", "42P011", "4é01"] {
        ensure!(explain(unknown)?.is_none(), "{unknown} is explained");
    }
    Ok(())
}
