//! Finds the commit that `reeve version` shows: `REEVE_COMMIT` if it is set, otherwise git's `HEAD`.

use std::env;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=REEVE_COMMIT");
    println!("cargo::rerun-if-changed=src");
    // Rerun this script after each commit only for a release build. Otherwise every commit would force a rebuild
    // during development. A development build may therefore show an older commit.
    if env::var("PROFILE").is_ok_and(|profile| profile == "release")
        && let Some(log) = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"])
    {
        println!("cargo::rerun-if-changed={log}");
    }
    // Use `HEAD` only if git tracks this file, because unpacked sources may lie inside an unrelated repository.
    let head = || git(&["ls-files", "build.rs"]).and_then(|_| git(&["rev-parse", "--short=12", "HEAD"]));
    let commit = env::var("REEVE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = commit.or_else(head).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=REEVE_BUILD_COMMIT={commit}");
}

fn git(args: &[&str]) -> Option<String> {
    let output = Command::new("git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?.trim().to_owned();
    (output.status.success() && !text.is_empty()).then_some(text)
}
