//! Checks how cargo builds the workspace. The programs, the full test suite and a single crate's tests must all use
//! the same cargo features, so that they can share one development build.

use std::collections::BTreeSet;
use std::process::Command;

use crate::workspace::{root, toml_of};

/// Each package that cargo would compile, with its features.
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]);
    let output = cargo.args(selection).current_dir(root()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let tree = String::from_utf8(output.stdout).unwrap();
    let lines = tree.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.trim_end_matches("(*)").trim().to_owned()).collect()
}

#[test]
fn one_crate_is_built_with_the_features_of_the_whole_workspace() {
    // `reeve-features` exists to enable every feature that the workspace uses. It cannot depend on the architecture,
    // deploy and system crates, because they have no library, so select them too.
    let selected =
        packages(&["-preeve-features", "-preeve-architecture", "-preeve-deploy", "-preeve-system"]);
    let whole = packages(&["--workspace"]);
    let missing: Vec<_> = whole.difference(&selected).collect();
    assert!(missing.is_empty(), "add to tests/features/Cargo.toml: {missing:#?}");
}

#[test]
fn shipped_programs_have_no_injected_bugs() {
    let has_bugs = |selection: &[&str]| packages(selection).iter().any(|line| line.contains("mutants"));
    assert!(has_bugs(&["--workspace"]));
    assert!(!has_bugs(&["--edges=no-dev", "-preeve-cli", "-preeve-agent", "-preeve-registry"]));
}

#[test]
fn the_client_builds_without_the_state_machine() {
    let linked = packages(&["--edges=no-dev", "--all-features", "-preeve-client"]);
    let has = |name| linked.iter().any(|line| line.starts_with(name));
    assert!(has("reeve-types ") && !has("reeve-domain "), "{linked:#?}");
}

#[test]
fn each_crate_of_the_workspace_has_its_own_optimization_level() {
    let levels = &toml_of("Cargo.toml")["profile"]["dev"]["package"];
    for line in packages(&["--workspace", "--depth=0"]) {
        let name = line.split(' ').next().unwrap();
        assert!(levels.get(name).is_some(), "add {name} to [profile.dev.package]");
    }
}
