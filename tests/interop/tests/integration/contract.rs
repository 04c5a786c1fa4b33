//! Runs the contract cases in each language.

use std::path::Path;

use anyhow::{Result, ensure};
use reeve_interop::{Case, Language, Program, ResolveQuery, TestFleet, Toolchain, ask, verify};
use serde_json::Value;

use super::{connection_args, service_config};

/// Checks the results against the cases, and reports all differences at once.
pub(super) fn agrees(language: &str, cases: &[Case], seen: &[Value]) -> Result<()> {
    let mut wrong = Vec::new();
    for case in cases {
        let outcome: Vec<_> = seen.iter().filter(|line| line["name"] == case.name.as_str()).collect();
        ensure!(!outcome.is_empty(), "{language} has no result for {:?}", case.name);
        let found = outcome.iter().flat_map(|outcome| verify(case, outcome));
        wrong.extend(found.map(|why| format!("{}: {why}", case.name)));
    }
    ensure!(wrong.is_empty(), "{language} got different results:\n{}", wrong.join("\n"));
    Ok(())
}

/// Runs each case as a raw call, and also through `Fleet::resolve` where possible.
pub(super) async fn run_with_rust(world: &TestFleet, cases: &[Case]) -> Result<Vec<Value>> {
    let (mut seen, mut by_fleet) = (Vec::new(), 0);
    for case in cases {
        let question = ResolveQuery::of(case);
        let network = question.as_ref().map_or("default", |question| &question.network);
        let fleet = world.service(&case.identity, network)?;
        let mut all = vec![ask(&fleet.api(), case).await?];
        if let Some(question) = question {
            all.push(question.ask(&fleet).await);
            by_fleet += 1;
        }
        seen.extend(all.into_iter().map(|mut outcome| {
            outcome["name"] = case.name.as_str().into();
            outcome
        }));
    }
    ensure!(by_fleet > 50, "only {by_fleet} cases went through `Fleet::resolve`");
    Ok(seen)
}

pub(super) async fn run_with_language(
    world: &TestFleet,
    tools: &Toolchain,
    language: Language,
    cases: &[Case],
) -> Result<Vec<Value>> {
    run_with(world, tools, language, cases, &service_config()).await
}

async fn run_with(
    world: &TestFleet,
    tools: &Toolchain,
    language: Language,
    cases: &[Case],
    config: &Path,
) -> Result<Vec<Value>> {
    let file = world.identities().join("cases.json");
    std::fs::write(&file, serde_json::to_string(cases)?)?;
    let mut command = tools.command(language, "contract");
    command.args(connection_args(world, language, world.identities(), config));
    command.arg(&file);
    Program::start(command)?.leave().await
}

/// The shipped service config enables gRPC health checks. This test makes the checks fail by giving them an unknown
/// service name. Python's gRPC library then treats every registry node as unhealthy, so Python's call times out. The
/// Node.js library makes no health checks, so its call succeeds.
pub(super) async fn only_python_asks_for_health(
    world: &TestFleet,
    tools: &Toolchain,
    cases: &[Case],
) -> Result<()> {
    let shipped = std::fs::read_to_string(service_config())?;
    let unknown =
        shipped.replace("\"serviceName\": \"reeve.v1.ResolverService\"", "\"serviceName\": \"nobody\"");
    // Shorten the timeout, because Python's call is expected to time out.
    let hasty = unknown.replace("\"timeout\": \"10s\"", "\"timeout\": \"2s\"");
    ensure!(unknown != shipped && hasty != unknown, "the config was not modified: {shipped}");
    let config = world.identities().join("service-config.json");
    for (language, planted, code) in
        [(Language::Python, hasty, "DEADLINE_EXCEEDED"), (Language::Node, unknown, "OK")]
    {
        std::fs::write(&config, planted)?;
        let seen = run_with(world, tools, language, &cases[..1], &config).await?;
        ensure!(seen[0]["code"] == code, "{language:?}: {seen:?}");
    }
    Ok(())
}
