//! A persisted `reeve dev` fleet comes back with its standbys.

use anyhow::{Result, ensure};

use crate::demo_and_dev::{reachable, run_dev};

#[test]
fn a_persisted_development_fleet_comes_back_with_its_standbys_and_gains_more() -> Result<()> {
    let home = tempfile::tempdir()?;
    let dir = home.path().join("fleet").display().to_string();
    for members in [2, 3] {
        let options = ["--persist", &dir, "--members", &members.to_string()];
        let (banner, group) = run_dev(reachable(&home)?, &options, &["group", "get", "vn-1"])?;
        ensure!(banner.matches("  postgres  vn-").count() == members, "{banner}");
        ensure!(group.contains(&format!("vn-{members}")), "{group}");
    }
    Ok(())
}
