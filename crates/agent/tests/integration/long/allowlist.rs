//! Measures logins and rule changes on an instance with 5,000 tenants.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use reeve_domain::TenantId;
use reeve_domain::values::Cidr;
use reeve_host::Host;
use reeve_host::hba::probe::{HbaProbe, HbaProbeResult};
use reeve_host::tasks::Tasks;

use crate::allowlist::cidrs;
use crate::fixture::TestInstance;

/// The CPU time that PostgreSQL spends on one probe. Unlike elapsed time, it does not depend on other tests.
async fn cost_of(probe: &HbaProbe, data_dir: &Path) -> Duration {
    const PROBES: u32 = 50;
    const TICK: Duration = Duration::from_millis(10);
    let pid = std::fs::read_to_string(data_dir.join("postmaster.pid")).unwrap();
    let ticks = || -> u32 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.lines().next().unwrap())).unwrap();
        // The user and system time of the postmaster, and of its children that have ended.
        let times = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(4);
        times.map(|time| time.parse::<u32>().unwrap()).sum()
    };
    let before = ticks();
    for _ in 0..PROBES {
        probe.go().await.unwrap();
    }
    TICK * (ticks() - before) / PROBES
}

#[tokio::test(flavor = "multi_thread")]
async fn five_thousand_tenants_keep_logins_and_rule_changes_fast() {
    const TENANTS: u64 = 5_000;
    let bench = TestInstance::new().await;
    let allowlists: BTreeMap<TenantId, Vec<Cidr>> = (1..=TENANTS)
        .map(|serial| (TenantId::from_random(serial), cidrs(&["10.1.0.0/16", "2001:db8::/32"])))
        .collect();
    let file = bench.settings.state_dir.join("doors.json");
    std::fs::create_dir_all(&bench.settings.state_dir).unwrap();
    std::fs::write(file, serde_json::to_vec(&allowlists).unwrap()).unwrap();
    // Without `admission.json`, the agent would block every tenant that the existing pg_hba.conf does not admit.
    let access = r#"{"format": 1, "blocked": {"all": false, "tenants": []}, "follows_registry": false}"#;
    std::fs::write(bench.settings.state_dir.join("admission.json"), access).unwrap();
    let last = TenantId::from_random(TENANTS);
    let probe = HbaProbe::at(&bench.settings, &last);
    let baseline = cost_of(&probe, &bench.settings.data_dir).await;
    let host = Host::start(bench.settings.clone(), Tasks::default()).await.unwrap();
    // The tenant has no role, but PostgreSQL applies the HBA rules first, and so still asks for a password. An
    // unknown tenant matches only the final `reject` rule.
    assert_eq!(probe.go().await.unwrap(), HbaProbeResult::AsksForPassword);
    let unknown = HbaProbe::at(&bench.settings, &TenantId::from_random(TENANTS + 1));
    assert_eq!(unknown.go().await.unwrap(), HbaProbeResult::Refused("28000".into()));

    let began = Instant::now();
    host.hba().set_allowlist(&last, Some(cidrs(&["10.2.0.0/16"]))).await.unwrap();
    let (changed, among_all) = (began.elapsed(), cost_of(&probe, &bench.settings.data_dir).await);
    println!(
        "{TENANTS} tenants: changed in {changed:?}, a probe takes {among_all:?} ({baseline:?} with no tenants)"
    );
    assert!(changed < Duration::from_secs(5), "{changed:?} to change one allowlist");
    assert!(
        among_all < baseline + Duration::from_millis(30),
        "{among_all:?} to connect, and {baseline:?} without the other tenants"
    );
    host.hba().set_allowlist(&last, None).await.unwrap();
    assert_eq!(probe.go().await.unwrap(), HbaProbeResult::Refused("28000".into()));
}
