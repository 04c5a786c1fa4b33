//! Fuzzes the REST API of a running fleet with Schemathesis. `tools/fuzz.py` decides which requests make real changes
//! and which are sent as dry runs.

use anyhow::Result;
use reeve_local::Fleet;
use tokio::process::Command;

use crate::fixture::{self, Rest, tenant};

const CHECKS: &str = "not_a_server_error,content_type_conformance,response_schema_conformance";

/// Set `REEVE_FUZZ_ARGS` to replace the Schemathesis options that limit the length of the run.
#[tokio::test(flavor = "multi_thread")]
async fn schemathesis_finds_no_server_error() -> Result<()> {
    let fleet = fixture::start(Fleet::builder().nodes(1)).await?;
    let admin = Rest::admin(&fleet).await?;
    // The document's examples name this tenant.
    let created = admin.expect(202, "POST /v1/tenants", tenant("cho-ray")).await?;
    admin.finish(&created).await?;

    let bounds = std::env::var("REEVE_FUZZ_ARGS");
    let bounds = bounds.as_deref().unwrap_or("--phases examples,coverage,fuzzing --max-examples 25 --seed 1");
    let dir = tempfile::tempdir()?;
    let mut python = Command::new(fixture::tools("python").await?.join("bin/python"));
    python.current_dir(dir.path()).env("PYTHONDONTWRITEBYTECODE", "1");
    python.arg(fixture::root().join("crates/web/tests/tools/fuzz.py"));
    python.args(["run", &format!("{}/openapi.json", admin.url), "--url", &admin.url]);
    python.args(["--header", &format!("Authorization: Bearer {}", admin.token)]);
    python.args([
        "--checks",
        CHECKS,
        "--suppress-health-check",
        "all",
        "--request-timeout",
        "70",
        "--no-color",
    ]);
    println!("{}", fixture::run(python.args(bounds.split(' '))).await?);

    assert_eq!(admin.get("/v1/tenants/cho-ray").await?["tenant"]["state"], "active");
    fleet.shutdown().await
}
