//! Checks that the client docs show only tested code, and that the shipped gRPC config retries only idempotent calls.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use prost_reflect::DescriptorPool;
use reeve_interop::root;
use serde_json::{Value, json};

/// Each page, and the tested programs that it shows.
const SHOWN: [(&str, &[&str]); 2] = [
    ("docs/clients/rust.md", &["src/example.rs"]),
    (
        "docs/contributing/writing-a-client.md",
        &[
            "python/registry.py",
            "python/database.py",
            "python/errors.py",
            "python/watch.py",
            "python/renewal.py",
        ],
    ),
];

/// The maximum number of lines in a program that a page shows.
const LINES_MAX: usize = 30;

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The contents of a page's code blocks.
fn code(page: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut open: Option<String> = None;
    for line in page.lines() {
        match (line.starts_with("```"), &mut open) {
            (true, Some(_)) => blocks.extend(open.take()),
            (true, None) => open = Some(String::new()),
            (false, Some(block)) => *block += &format!("{line}\n"),
            (false, None) => {}
        }
    }
    blocks
}

/// Removes comments and one-line docstrings, because these may differ between a page and the tested program.
fn without_comments(program: &str) -> Vec<&str> {
    let is_comment = |line: &str| {
        let starts = ["# ", "//", "/**", "\"\"\""];
        starts.iter().any(|start| line.trim_start().starts_with(start))
    };
    let lines = program.lines().filter(|line| !is_comment(line));
    lines
        .map(|line| line.split_once("  # ").map_or(line, |(code, _)| code))
        .map(|line| line.split_once(" // ").map_or(line, |(code, _)| code))
        .collect()
}

#[test]
fn each_page_shows_exactly_its_tested_programs() {
    assert_eq!(code("a\n```sh\nb\n\nc\n```\nd"), ["b\n\nc\n"]);
    assert_eq!(without_comments("# a\nb  # c\n  // d\ne(\"f://g\"); // h"), ["b", "e(\"f://g\");"]);

    for (page, files) in SHOWN {
        check_page(page, files);
    }
}

fn check_page(page: &str, files: &[&str]) {
    let blocks = code(&read(page));
    let shown: Vec<_> = blocks.iter().map(|block| without_comments(block)).collect();
    let programs: Vec<_> = files.iter().map(|file| read(Path::new("tests/interop").join(file))).collect();
    let run: Vec<_> = programs.iter().map(|text| without_comments(text)).collect();
    for (file, text) in files.iter().zip(&programs) {
        assert!(
            shown.contains(&without_comments(text)),
            "{page} does not show the code of tests/interop/{file}"
        );
        let lines = text.lines().count();
        assert!(lines <= LINES_MAX, "{file} has {lines} lines");
    }
    let strange: Vec<_> = shown.iter().filter(|block| !run.contains(block)).collect();
    assert!(strange.is_empty(), "{page} shows code that no test runs: {strange:#?}");
}

/// Lists the methods that have a retry policy in a service config. Fails if any of them is not safe to retry.
fn repeated(config: &Value) -> Result<Vec<String>> {
    let pool = DescriptorPool::decode(reeve_proto::DESCRIPTORS)?;
    let mut methods = Vec::new();
    for one in list(config, "methodConfig")? {
        for name in list(one, "name")? {
            let (service, method) = (name["service"].as_str(), name["method"].as_str());
            let found = pool
                .get_service_by_name(service.unwrap_or_default())
                .and_then(|service| service.methods().find(|one| Some(one.name()) == method));
            let found = found.with_context(|| format!("there is no {name}"))?;
            let Some(policy) = one.get("retryPolicy") else {
                continue;
            };
            let is_change = found.input().get_field_by_name("request_id").is_some();
            ensure!(!is_change && !found.is_server_streaming(), "{name} is retried");
            let after = &policy["retryableStatusCodes"];
            ensure!(*after == json!(["UNAVAILABLE"]), "{name} is retried after {after}");
            methods.push(found.name().to_owned());
        }
    }
    let health = config["healthCheckConfig"]["serviceName"].as_str();
    let served = pool.get_service_by_name(health.unwrap_or_default());
    ensure!(served.is_some(), "the health check names the unknown service {health:?}");
    Ok(methods)
}

fn list<'a>(value: &'a Value, key: &str) -> Result<&'a Vec<Value>> {
    value[key].as_array().with_context(|| format!("{key} is missing"))
}

#[test]
fn the_shipped_config_retries_only_idempotent_calls() {
    let shipped = read("deploy/clients/service-config.json");
    let check_edit = |from: &str, to: &str| {
        assert!(shipped.contains(from), "the config does not contain {from}");
        repeated(&serde_json::from_str(&shipped.replace(from, to)).unwrap())
    };
    assert_eq!(
        check_edit("{", "{").unwrap(),
        ["Resolve", "BatchResolve", "GetCredential", "AcknowledgeCredential"]
    );
    for (from, to, why) in [
        ("\"BatchResolve\"", "\"Watch\"", "is retried"),
        ("\"UNAVAILABLE\"", "\"ABORTED\"", "after"),
        ("\"Resolve\"", "\"Solve\"", "there is no"),
        ("\"serviceName\": \"reeve.v1.ResolverService\"", "\"serviceName\": \"x\"", "unknown service"),
        (
            "{ \"service\": \"reeve.v1.ResolverService\", \"method\": \"Resolve\" }",
            "{ \"service\": \"reeve.v1.TenantService\", \"method\": \"UpdateTenant\" }",
            "is retried",
        ),
    ] {
        let message = check_edit(from, to).unwrap_err().to_string();
        assert!(message.contains(why), "{to}: {message}");
    }
}
