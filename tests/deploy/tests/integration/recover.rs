//! Tests `reeve recover --dir` after the loss of a machine that `reeve setup --dir` has set up.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use reeve_local::{free_ports, program};
use serde_json::Value;
use tempfile::TempDir;

use crate::fixture::service::postmaster;
use crate::fixture::{list, run, text, wait};
use crate::setup::User;

/// Each tenant, sorted by slug, and its number of rows.
pub(super) const TENANTS: [(&str, u32); 2] = [("bach-mai", 250), ("cho-ray", 100)];

#[test]
fn one_command_brings_every_tenant_back_from_a_moved_store() -> Result<()> {
    let dir = test_folder()?;
    let (user, at) = (User(dir.path()), |name: &str| dir.path().join(name));
    set_up_machine(&user, "store")?;
    user.ok("group config set local-1 timezone=Asia/Ho_Chi_Minh")?;
    let ids = create_tenants(&user)?;

    // While the old machine runs, a recovery lists the tenants but refuses to begin.
    let (port, new_machine) = machine()?;
    let elsewhere = new_machine.replace("--dir home", "--dir other");
    let too_early = format!("recover store --key-file pasted.key {elsewhere}");
    wait_for_registry_backup(&user, &too_early)?;
    user.fails(&too_early, 4, "an old registry node")?;
    ensure!(!at("other").exists());

    // These rows are newer than the base backup. They also lie beyond the end of the WAL archive as recorded in the
    // registry's backup.
    for (slug, rows) in TENANTS {
        fill(&user, slug, rows)?;
    }
    archive_wal(&user, "instances")?;
    // These ids are issued after the last archived commit.
    let lost_id: i64 =
        sql(&user, "cho-ray", "SELECT max(nextval('label')) FROM generate_series(1, 200)")?.parse()?;
    destroy(&at("home"))?;
    fs::remove_dir_all(at("config"))?;
    fs::rename(at("store"), at("Moved"))?;

    let recover = format!("recover Moved --key-file pasted.key {new_machine}");
    let expected = user.json(&format!("{recover} --dry-run"))?;
    ensure!(states(&expected) == ["expected"; 2] && !at("home").exists(), "{expected}");
    let (no_agent, _) = recover.split_once(" --postgres-port").context("the machine has no agent")?;
    user.fails(&format!("{no_agent} --into local-1"), 4, "has had the name local-1")?;
    let paired = user.json(&format!("{no_agent} --into other,local-1=next --dry-run"))?;
    ensure!(paired["region"] == "local" && paired["old_groups"][0]["to"] == "next", "{paired}");
    ensure!(!at("home").exists(), "a refused recovery left files");
    // The first run fails after the registry is restored and the lost group is fenced.
    fs::create_dir_all(at("home/reeve-agent.log"))?;
    user.fails(&recover, 1, "reeve-agent.log")?;
    fs::remove_dir(at("home/reeve-agent.log"))?;
    let report = user.json(&recover)?;
    ensure!(states(&report) == ["recovered"; 2] && report["group"] == "local-2", "{report}");
    ensure!(
        list(&report["tenants"]).all(|row| row["method"] == "server" && row["data_time"] != ""),
        "{report}"
    );
    ensure!(user.json(&recover)?["tenants"] == report["tenants"], "a second run changed the report");

    // An address that leads to the node stays in the context, although the node does not advertise it.
    let contexts = fs::read_to_string(at("config/config.toml"))?;
    fs::write(at("config/config.toml"), contexts.replace("127.0.0.1:", "localhost:"))?;
    user.ok("context refresh")?;
    let nodes = user.json("context get")?["nodes"].take();
    ensure!(nodes[0] == format!("localhost:{port}") && nodes[1] == format!("127.0.0.1:{port}"), "{nodes}");

    let portal = format!(
        "--nodes 127.0.0.1:{port} --ca portal/root.crt --cert portal/client.crt --key portal/client.key"
    );
    for ((slug, rows), id) in TENANTS.into_iter().zip(ids) {
        has_rows(&user, slug, rows)?;
        ensure!(sql(&user, slug, "SHOW timezone")? == "Asia/Ho_Chi_Minh");
        let found = user.json(&format!("resolve {slug}.example {portal}"))?;
        ensure!(found["tenant_id"] == id && found["group"] == "local-2", "{found}");
    }

    let next_id: i64 = sql(&user, "cho-ray", "SELECT nextval('label')")?.parse()?;
    ensure!(next_id > lost_id, "id {next_id} was issued again");

    // Backups of every kind go to the store's new location.
    user.ok("backup create cho-ray")?;
    wait("the new group's base backup", || window_is_open(&user))?;
    let cluster_id = user.json("cluster status")?["cluster_id"].take();
    wait("a backup of the new registry", || {
        let mut names = fs::read_dir(at("Moved/registry"))?.flatten().map(|entry| entry.file_name());
        names.find(|name| name.to_string_lossy().contains(text(&cluster_id))).context("none yet")
    })?;
    wait("the new agent's audit records", || Ok(fs::metadata(at("Moved/audit/members/local-2"))?))?;
    ensure!(!at("store").exists(), "something was written to the store's old path");
    Ok(())
}

pub fn test_folder() -> Result<TempDir> {
    let dir = tempfile::tempdir()?;
    // If the test runs as root, PostgreSQL runs as another user, who needs access to this folder.
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    Ok(dir)
}

/// Sets up a machine with the tenants. Returns the tenants' ids.
pub fn set_up(user: &User) -> Result<Vec<Value>> {
    set_up_machine(user, "store")?;
    create_tenants(user)
}

/// Sets up a machine in `home`, copies the root key to `pasted.key`, and creates the schema channel `app`. `store` is
/// the store's URL. For a bucket, the S3 options follow the URL.
pub fn set_up_machine(user: &User, store: &str) -> Result<()> {
    let (_, options) = machine()?;
    let key = user.json(&format!("setup --store {store} {options} --allow-same-disk"))?["root_key"].take();
    let (start, end) = text(&key).split_at(32);
    fs::write(user.0.join("pasted.key"), format!("\u{feff}{start} {end}\r\n"))?;

    fs::create_dir(user.0.join("migrations"))?;
    let schema = "CREATE TABLE patient (number integer); CREATE SEQUENCE label;";
    fs::write(user.0.join("migrations/V1__patients.sql"), schema)?;
    user.ok("schema push app migrations")?;
    Ok(())
}

/// Creates the tenants and then the service `portal`, and waits for the first base backup. Returns the tenants' ids.
pub(super) fn create_tenants(user: &User) -> Result<Vec<Value>> {
    let mut ids = Vec::new();
    for (slug, _) in TENANTS {
        user.ok(&format!("tenant create {slug} --region local --channel app --domain {slug}.example"))?;
        ids.push(user.json(&format!("resolve {slug}"))?["tenant_id"].take());
    }
    user.ok("cluster join-token --role service --name portal --out portal.token")?;
    user.ok("cluster enroll --token-file portal.token --name portal --dir portal")?;
    wait("the first base backup", || window_is_open(user))?;
    Ok(ids)
}

/// Waits until a dry run of `recover` lists the tenants and the service `portal`. The old machine must be running.
pub(super) fn wait_for_registry_backup(user: &User, recover: &str) -> Result<()> {
    wait("a registry backup with the tenants and the service", || {
        let output = user.command(&format!("{recover} --dry-run -o json"))?.output()?;
        let report: Value = serde_json::from_slice(&output.stdout)?;
        ensure!(states(&report) == ["expected"; 2] && output.status.success(), "{report}");
        ensure!(list(&report["services"]).any(|service| service == "portal"), "{report}");
        Ok(())
    })
}

/// Inserts the numbers from 1 to `rows` into the tenant's table. Skips numbers that are already there.
pub fn fill(user: &User, tenant: &str, rows: u32) -> Result<()> {
    let missing = format!("SELECT generate_series(1, {rows}) EXCEPT SELECT number FROM patient");
    sql(user, tenant, &format!("INSERT INTO patient {missing}"))?;
    Ok(())
}

pub fn has_rows(user: &User, tenant: &str, rows: u32) -> Result<()> {
    let count = sql(user, tenant, "SELECT count(*) FROM patient")?;
    ensure!(count == rows.to_string(), "{tenant} has {count} rows instead of {rows}");
    Ok(())
}

/// Ends the current WAL segment, and waits until the store has that segment somewhere below the folder `folder`.
/// Returns the segment's name.
pub fn archive_wal(user: &User, folder: &str) -> Result<String> {
    let segment = ask_server(user, "SELECT pg_walfile_name(pg_switch_wal())")?;
    wait_for_segment(&user.0.join("store"), folder, &segment)?;
    Ok(segment)
}

/// Runs a query as the superuser, and returns its last row. Fails if there is no output.
pub(super) fn ask_server(user: &User, query: &str) -> Result<String> {
    let mut psql = Command::new(program("reeve-agent")?);
    psql.arg("--config").arg(user.0.join("home/agent/agent.toml"));
    psql.args(["psql", "--reason", "test", "--", "-Atq", "-c", query]);
    Ok(run(&mut psql)?.lines().last().context("no row")?.to_owned())
}

pub(super) fn wait_for_segment(store: &Path, folder: &str, segment: &str) -> Result<()> {
    let pattern = format!("*/{folder}/*/{segment}-*.zst");
    wait("the rows in the archive", || {
        let found = run(Command::new("find").arg("-H").arg(store).arg("-path").arg(&pattern))?;
        ensure!(!found.is_empty(), "{segment} is not archived in {folder}");
        Ok(())
    })
}

/// Picks free ports. Returns the node's port, and the options for a machine that uses those ports and the folder
/// `home`.
pub fn machine() -> Result<(u16, String)> {
    let ports = free_ports(40)?;
    let first = ports.windows(14).position(|some| some[13] == some[0] + 13).context("no adjacent ports")?;
    let (base, postgres) = (ports[first], ports[first + 4]);
    Ok((base, format!("--dir home --host 127.0.0.1 --port {base} --postgres-port {postgres}")))
}

pub(super) fn states(report: &Value) -> Vec<&str> {
    list(&report["tenants"]).map(|row| text(&row["state"])).collect()
}

fn window_is_open(user: &User) -> Result<()> {
    let window = user.json("backup ls cho-ray")?["summary"]["window"].take();
    ensure!(window["closed_reason"] == "", "{window}");
    Ok(())
}

pub fn sql(user: &User, tenant: &str, statement: &str) -> Result<String> {
    run(user.command(&format!("psql {tenant} -- -Atq -c"))?.arg(statement))
}

/// Kills the node, the agent and PostgreSQL without warning, and deletes their files.
pub(super) fn destroy(home: &Path) -> Result<()> {
    let mut pids = vec![postmaster(&home.join("agent/postgres"))?];
    for file in ["reeve-agent.pid", "reeve-registry.pid"] {
        pids.insert(0, fs::read_to_string(home.join(file))?.trim().to_owned());
    }
    run(Command::new("sh").args(["-c", &format!("kill -KILL {}", pids.join(" "))]))?;
    // A killed process keeps listening until its last thread has exited, and a recovery would take it for a live one.
    wait("the killed processes to exit", || {
        for pid in &pids {
            let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else { continue };
            ensure!(status.contains("State:\tZ") && status.contains("Threads:\t1\n"), "{pid} still runs");
        }
        Ok(())
    })?;
    // PostgreSQL's other processes exit a moment after the postmaster, and may write until then.
    wait("the files to be deleted", || Ok(fs::remove_dir_all(home)?))
}
