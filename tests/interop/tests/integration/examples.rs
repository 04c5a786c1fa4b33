//! Runs the example in docs/clients/rust.md.

use anyhow::{Result, ensure};
use reeve_interop::{TestFleet, example};

use super::DOMAIN;

/// Runs the Rust example against the test fleet.
pub(super) async fn rust(world: &TestFleet) -> Result<()> {
    let fleet = example::fleet(world.fleet.addresses(), &world.identity("ehr"))?;
    ensure!(example::warm_up(&fleet, &[DOMAIN, "nobody.example"]).await? == 1);
    for host in ["Cho-Ray.example:443", DOMAIN] {
        ensure!(example::patients(&fleet, host).await? == 0);
    }
    fleet.close().await;
    Ok(())
}
