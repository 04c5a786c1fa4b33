//! Runs the tests in `clients/node/test`.

use std::process::Command;

use anyhow::{Result, ensure};
use reeve_interop::root;

pub(super) fn run(suite: &str) -> Result<()> {
    let programs = reeve_local::program("reeve")?.with_file_name("");
    // `reeve dev` starts Reeve's other binaries, so they must be built too.
    reeve_local::Binaries::find()?;
    let status = Command::new(root().join("scripts/clients/node.sh"))
        .args(["test", suite])
        .env("REEVE_BIN_DIR", programs)
        .status()?;
    ensure!(status.success(), "the tests in {suite} ended with {status}");
    Ok(())
}

#[test]
fn unit_tests_pass() -> Result<()> {
    run("unit")
}

#[test]
fn the_nestjs_example_works_with_a_development_fleet() -> Result<()> {
    run("fleet")
}
