//! Tests that the current build can read the kinds of data that release 0.4 introduced: the records of adopted
//! databases, and the registry's backups in a store.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::Provider;
use reeve_local::provider::SUPERUSER;
use serde_json::json;

use crate::recovery::last_release::{RELEASE_0_4, ReleaseData};
use crate::recovery::release_0_2::{Sink, check_keys_policies_streams_and_events};
use crate::recovery::release_0_3::{check_additions, check_external_group, start_agent, start_server};

/// The adopted databases. The second is sealed.
const DATABASES: [&str; 2] = ["Clinic A", "clinic_b"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_its_state_and_an_agent_gives_adopted_databases_back() -> Result<()> {
    let stored = ReleaseData::unpack(&RELEASE_0_4)?;
    let sink = Sink::listen("127.0.0.79:9477", Some("Bearer a-token-for-the-sink")).await?;
    let _node = stored.start_node().await?;
    assert_eq!(
        stored.list("tenant ls", "tenants", &["slug", "state", "group"])?,
        json!([
            ["clinic-a", "active", "eu-1"],
            ["clinic-b", "active", "eu-1"],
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
    check_external_group(&stored, &server, &sink).await?;

    let [open, sealed] = DATABASES.map(|database| count_as_old_login(&server, database));
    assert_eq!(open?, "9");
    let refused = sealed.err().context("the sealed database admits its old login")?;
    ensure!(refused.to_string().contains("CONNECT"), "{refused}");

    stored.ask("tenant release clinic-a clinic-b --yes")?;
    let mut released = String::new();
    for database in DATABASES {
        assert_eq!(count_as_old_login(&server, database)?, "9");
        released += &dump_schema(&server, database)?;
    }
    let before = stored.read("before-adoption.sql")?;
    ensure!(before.contains("GRANT SELECT ON TABLE public.ward TO reports"), "{before}");
    assert_eq!(owners_and_grants(&released), owners_and_grants(&before));
    Ok(())
}

fn count_as_old_login(server: &Provider, database: &str) -> Result<String> {
    let mut psql = Command::new(server.bin_dir().join("psql"));
    psql.env("PGPASSWORD", "old-password").args(["--host", "127.0.0.1", "--username", "app"]);
    run_on(server, database, psql.args(["-XAtc", "SELECT count(*) FROM patient"]))
}

fn dump_schema(server: &Provider, database: &str) -> Result<String> {
    let mut pg_dump = Command::new(server.bin_dir().join("pg_dump"));
    pg_dump.arg("--host").arg(server.postgres().socket_dir()).args(["--username", SUPERUSER]);
    run_on(server, database, pg_dump.args(["--schema-only", "--create"]))
}

fn run_on(server: &Provider, database: &str, client: &mut Command) -> Result<String> {
    let output = client.args(["--port", &server.address().port.to_string(), database]).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// The other lines of a dump depend on the minor version of `pg_dump`.
fn owners_and_grants(dump: &str) -> Vec<&str> {
    dump.lines()
        .filter(|line| ["OWNER TO", "GRANT", "REVOKE"].iter().any(|words| line.contains(words)))
        .collect()
}
