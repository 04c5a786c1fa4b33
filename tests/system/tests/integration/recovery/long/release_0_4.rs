//! Recovers a fleet from a store that release 0.4 wrote, with only the recovery key.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fixtures::reeve_program;
use crate::recovery::last_release::{RELEASE_0_4, ReleaseData};

#[test]
fn the_store_and_the_recovery_key_are_enough_to_recover() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_4)?;
    // If the test runs as root, PostgreSQL runs as another user, who must read the store.
    ensure!(Command::new("chmod").args(["-R", "a+rX"]).arg(stored.dir.path()).status()?.success());
    let mut rehearse = stored.command(reeve_program());
    let output = rehearse
        .args("recover store --key-file recovery.key --rehearse --dir . -o json".split(' '))
        .output()?;
    let report: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    let tenants = report["tenants"].as_array().context("no tenants")?;
    let recovered = tenants.iter().filter(|tenant| tenant["state"] == "recovered");
    // The other tenants are on the external server.
    let slugs: Vec<&Value> = recovered.map(|tenant| &tenant["tenant"]).collect();
    assert_eq!(slugs, ["one", "one-earlier", "two"], "{report}");
    Ok(())
}
