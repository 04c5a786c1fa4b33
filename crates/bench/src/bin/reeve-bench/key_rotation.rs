//! Measures how a rotation of the root key affects the latency of `Resolve` calls. The same load runs with and without
//! a rotation.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use reeve_client::v1;
use reeve_load::driver::Load;
use reeve_load::resolve;
use reeve_load::target::Target;
use reeve_local::{Fleet, fake_agent};

use crate::plan::{CONNECTIONS, NODES};
use crate::registry::{self, REGION};
use crate::say;
use crate::scale::{self, GROUP_MAX, OnboardingTimes};
use crate::tenant_copies::domain;

const RESOLVES_PER_SECOND: u32 = 2_000;
/// How often to check whether the rotation has finished. `reeve key rotate` uses the same interval.
const POLL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(600);

pub async fn run(program: &Path, tenants: usize, rounds: usize) -> Result<()> {
    let mut fleet = registry::growing(program, "keys", NODES as u64 - 1).await?;
    let agents = fake_agent::region(&fleet, REGION, tenants.div_ceil(GROUP_MAX) + 1).await?;
    // Create one tenant and copy it. Onboarding each tenant would take far longer than the measurement.
    scale::load(&fleet, 0, 1, &mut OnboardingTimes::default()).await?;
    scale::copy(&mut fleet, 1, tenants).await?;
    say(&format!("{tenants} tenants are loaded; timing a first rotation"));
    let claim = |number| v1::Claim { kind: v1::claim::Kind::Domain.into(), key: domain(number) };
    let claims: Arc<[v1::Claim]> = (0..tenants).map(claim).collect();
    let channels = Target::new(fleet.addresses(), fleet.admin().clone())?.channels(CONNECTIONS)?;
    let load = Load {
        in_flight: 256,
        warm_up: Duration::ZERO,
        measured: rotate(&fleet).await?,
        rate: NonZeroU32::new(RESOLVES_PER_SECOND),
        calls_max: None,
    };
    let measure = || resolve::measure(&channels, claims.clone(), resolve::Level::Bounded, &load);
    let mut sums = [[0.0; 2]; 2];
    for _ in 0..rounds {
        let baseline = measure().await;
        let (during, took) = tokio::join!(measure(), rotate(&fleet));
        for (sum, tally) in sums.iter_mut().zip([&baseline, &during]) {
            ensure!(tally.errors().is_empty(), "resolves failed: {:?}", tally.errors());
            *sum = [sum[0] + tally.quantile_ms(0.5), sum[1] + tally.quantile_ms(0.99)];
        }
        say(&format!(
            "{tenants} tenants rotated in {:.1} s; p50 went from {:.2} to {:.2} ms, p99 from {:.2} to {:.2} ms",
            took?.as_secs_f64(),
            baseline.quantile_ms(0.5),
            during.quantile_ms(0.5),
            baseline.quantile_ms(0.99),
            during.quantile_ms(0.99),
        ));
    }
    let [baseline, during] = sums;
    say(&format!(
        "resolve latency during a rotation: p50 {:.2} x, p99 {:.2} x",
        during[0] / baseline[0],
        during[1] / baseline[1]
    ));
    drop(agents);
    fleet.shutdown().await
}

/// Rotates the root key. Returns how long it took to re-encrypt every secret under the new key.
async fn rotate(fleet: &Fleet) -> Result<Duration> {
    let (began, mut keys) = (Instant::now(), fleet.api().keys());
    let request =
        v1::RotateKeyRequest { request_id: reeve_client::request_id(), root: true, ..Default::default() };
    keys.rotate_key(request).await?;
    loop {
        tokio::time::sleep(POLL).await;
        let waits = keys.list_keys(v1::ListKeysRequest {}).await?.into_inner().waiting_for;
        if waits.is_empty() {
            return Ok(began.elapsed());
        }
        ensure!(began.elapsed() < TIMEOUT, "the rotation timed out waiting for {waits:?}");
    }
}
