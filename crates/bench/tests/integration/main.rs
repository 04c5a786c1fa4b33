//! Runs a benchmark at its smallest size, to check that it still works. The measured times are not checked.

use std::process::Command;

use anyhow::{Result, ensure};

#[test]
fn the_console_benchmark_reports_each_page() -> Result<()> {
    let ran = Command::new(env!("CARGO_BIN_EXE_reeve-bench-console"))
        .args(["--tenants", "200", "--requests", "1"])
        .env("REEVE_BIN_DIR", reeve_local::registry_program()?.with_file_name(""))
        .output()?;
    let report = String::from_utf8_lossy(&ran.stdout);
    let pages = report.lines().filter(|line| line.starts_with("/tenants"));
    ensure!(ran.status.success() && pages.count() == 5, "{ran:?}");
    Ok(())
}
