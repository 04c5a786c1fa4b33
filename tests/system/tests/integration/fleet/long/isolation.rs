//! An agent with default settings reports every kind of violation within a minute.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use reeve_domain::tenant::isolation::Rule;
use reeve_local::{Postgres, until};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{ConnectOptions, PgConnection};

use crate::fixtures::admin::{Admin, onboard};
use crate::fleet::isolation::{FOUND, TIMEOUT, fleet, open, report};
use crate::seeds::{SEEDS, Seed};

/// Every violation must be reported within this time.
const FOUND_WITHIN: Duration = Duration::from_secs(60);

/// Violates each rule of the isolation check. Returns the expected finding for each rule. Also returns an open
/// connection in which tenant `b` is logged in to the database of tenant `a`.
async fn break_every_wall(
    postgres: &Postgres,
    [a, b]: [&str; 2],
) -> Result<(BTreeMap<Rule, String>, PgConnection)> {
    let named = |text: &str| text.replace("{a}", a).replace("{b}", b);
    // `SEEDS` lists sample violations. Use the first sample of each rule. For `Rule::Grant`, consider only the samples
    // that let another tenant connect.
    let seeds = SEEDS.iter().rev();
    let seeds = seeds.filter(|seed| seed.rule != Rule::Grant || seed.grants_access());
    let seeds: BTreeMap<Rule, &Seed> = seeds.map(|seed| (seed.rule, seed)).collect();
    let mut broken = BTreeMap::new();
    for (rule, seed) in seeds {
        for sql in seed.does.split(';') {
            postgres.ask(&named(seed.database), &named(sql)).await?;
        }
        broken.insert(rule, named(seed.subject));
    }
    postgres.ask("postgres", &named("ALTER ROLE {b}_a PASSWORD 'known'")).await?;
    let hba = postgres.data_dir().join("pg_hba.conf");
    let lines = std::fs::read_to_string(&hba)?;
    std::fs::write(&hba, format!("host all all all trust\n{lines}"))?;
    postgres.ask("postgres", "SELECT pg_reload_conf()").await?;
    let options = PgConnectOptions::new_without_pgpass()
        .host("127.0.0.1")
        .port(postgres.port())
        .username(&named("{b}_a"))
        .database(a)
        .ssl_mode(PgSslMode::Disable);
    let intruder =
        until("the trust rule to apply", TIMEOUT, async || Ok(Some(options.connect().await?))).await?;
    let others = [
        (Rule::Session, "role {b}_a: is connected to database {a}"),
        (Rule::Clear, "role {b}_a: connected from 127.0.0.1 without TLS"),
        (Rule::Hba, "pg_hba.conf differs from what the agent wrote"),
        (Rule::Password, "role {b}_a: its password is not the registry's"),
    ];
    broken.extend(others.map(|(rule, subject)| (rule, named(subject))));
    Ok((broken, intruder))
}

/// Uses the agent's default settings. The test breaks the rules just after a round of checks, so that the wait for the
/// next round is as long as possible.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_violation_is_reported_within_a_minute() -> Result<()> {
    let fleet = fleet().start().await?;
    let admin = Admin::of(&fleet)?;
    let (a, b) = (onboard(&fleet, "cho-ray").await?.tenant_id, onboard(&fleet, "bach-mai").await?.tenant_id);
    // Restart the agent. At startup it checks the catalogs, and probes isolation by logging in as tenants. Wait until
    // both have finished. A probe that was still running would report the violations at once, and the test would not
    // measure the longest wait.
    let agent = fleet.agent("vn-1")?;
    let began = Instant::now();
    agent.kill9()?;
    agent.start()?;
    report(&admin, "a round of checks", 0, |seen| {
        let ago = seen["audited"][0]["last_round_ms"].as_u64();
        ago.is_some_and(|ago| (3_000..began.elapsed().as_millis()).contains(&u128::from(ago)))
    })
    .await?;

    let (broken, intruder) = break_every_wall(agent.postgres(), [&a, &b]).await?;
    let probers = [Rule::Leak, Rule::Unproved];
    let audits = Rule::ALL.into_iter().filter(|rule| !probers.contains(rule));
    let audits = audits.filter(|rule| !rule.is_of_external_servers() && !rule.is_expected());
    ensure!(broken.keys().copied().eq(audits), "{broken:?}");
    until("every violation to be reported", FOUND_WITHIN, async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let open_findings = open(&admin.json("isolation report", FOUND)?);
        for (rule, what) in &broken {
            let tells = |line: &String| line.starts_with(&format!("{rule} ")) && line.contains(what);
            ensure!(open_findings.iter().any(tells), "{rule} is not reported: {what}");
        }
        Ok(Some(()))
    })
    .await?;
    drop(intruder);
    fleet.shutdown().await
}
