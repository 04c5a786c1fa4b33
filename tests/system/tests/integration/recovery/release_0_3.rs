//! Tests that the current build can read the kinds of data that release 0.3 introduced. The current agent must also be
//! able to manage an external server that release 0.3 set up.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::provider::Options;
use reeve_local::{Provider, free_ports, program};
use serde_json::json;
use tempfile::TempDir;

use crate::recovery::last_release::{Process, RELEASE_0_3, ReleaseData};
use crate::recovery::release_0_2::{Sink, check_keys_policies_streams_and_events};

/// PostgreSQL 15 wrote the external server's data directory, so the test must use that version.
const POSTGRES_BIN: &str = "/usr/lib/postgresql/15/bin";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_its_state_and_an_agent_still_manages_its_external_server() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_3)?;
    let sink = Sink::listen("127.0.0.78:9477", Some("Bearer a-token-for-the-sink")).await?;
    let _node = stored.start_node().await?;
    assert_eq!(
        stored.list("tenant ls", "tenants", &["slug", "state", "group"])?,
        json!([
            ["four", "suspended", "eu-1"],
            ["one", "active", "vn-1"],
            ["one-earlier", "active", "vn-1"],
            ["three", "active", "eu-1"],
            ["two", "suspended", "vn-1"],
        ])
    );
    check_additions(&stored)?;
    check_keys_policies_streams_and_events(&stored, &sink).await?;

    let server_dir = tempfile::tempdir()?;
    let server = start_server(&stored, &server_dir).await?;
    let _agent = start_agent(&stored, &server)?;
    check_external_group(&stored, &server, &sink).await
}

pub(super) fn check_additions(stored: &ReleaseData) -> Result<()> {
    for (listing, expected) in [
        ("group get vn-1", r#""slow_statement_threshold_ms":500"#),
        ("tenant get one-earlier", r#""block_growth":true"#),
        ("tenant erasure gone", "gone"),
        ("schema show notes", r#""audited_tables":["patient"]"#),
        ("webhook ls", "bearer_token"),
        ("principal ls", "Vera Trần"),
        ("principal ls", "vera@clinic.example"),
        ("maintain ls", r#""done":2"#),
        ("audit status", r#""for_region":"vn""#),
        ("audit status", r#""every_ms":604800000"#),
    ] {
        let shown = stored.ask(listing)?.to_string();
        ensure!(shown.contains(expected), "{listing}: {shown}");
    }
    stored.reeve(&format!(
        "cluster enroll --token-file enrollment.token --name portal --nodes {}",
        stored.api_address
    ))?;
    Ok(())
}

pub(super) async fn check_external_group(stored: &ReleaseData, server: &Provider, sink: &Sink) -> Result<()> {
    let three = stored.ask("tenant get three")?;
    let database = three["database"].as_str().context("no database")?;
    server.sql(database, "INSERT INTO ward VALUES (2, 'Khoa Tim')").await?;
    sink.wait_for("the new row", |body| body.contains("Khoa Tim")).await?;
    // A gap in a stream would start a new generation. Both streams must still be in generation 1.
    assert_eq!(
        stored.list("cdc ls", "streams", &["tenant", "generation"])?,
        json!([["one", 1], ["three", 1]])
    );

    for command in [
        "tenant resume four",
        "secret rotate three --leaked",
        "tenant create five --region eu --domain five.example --channel plain",
        // This also logs in as each tenant.
        "isolation scan three four five",
    ] {
        stored.ask(command)?;
    }
    Ok(())
}

pub(super) async fn start_server(stored: &ReleaseData, dir: &TempDir) -> Result<Provider> {
    let mut tar = Command::new("tar");
    // `Provider` replaces certificates whose files are old. `--touch` makes the files look new, so they are kept.
    tar.args(["--extract", "--touch", "--file"]).arg(stored.dir.path().join("external-server.tar.xz"));
    ensure!(tar.current_dir(dir).status()?.success());
    Provider::start(Options {
        dir: Some(dir.path().to_owned()),
        bin_dir: Some(POSTGRES_BIN.into()),
        settings: vec!["fsync = off".to_owned()],
        ..Options::default()
    })
    .await
}

pub(super) fn start_agent(stored: &ReleaseData, server: &Provider) -> Result<Process> {
    let (root, node) = (stored.dir.path().display(), &stored.api_address);
    let address = server.address();
    let (port, ca, password) = (address.port, address.ca_file.display(), address.password_file.display());
    let http = free_ports(1)?.pop().context("no free port")?;
    let config = format!(
        r#"
        name = "eu-1"
        data_dir = "{root}/eu-1"
        registry = {{ nodes = ["{node}"] }}
        postgres = {{ mode = "external" }}
        external = {{ host = "127.0.0.1", port = {port}, user = "admin", ca_file = "{ca}", password_file = "{password}" }}
        http = {{ listen = "127.0.0.1:{http}" }}
        "#
    );
    fs::write(stored.dir.path().join("agent.toml"), config)?;
    let mut agent = stored.command(&program("reeve-agent")?);
    agent.env("REEVE_AGENT_POSTGRES__BIN_DIR", POSTGRES_BIN);
    Ok(Process(agent.args(["--config", "agent.toml", "run"]).spawn()?))
}
