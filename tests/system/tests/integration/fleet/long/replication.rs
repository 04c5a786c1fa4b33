//! Tests the commands for groups with standbys against one real fleet. Also tests that plain psql connects to the new
//! primary after a switchover.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};

use crate::fixtures::admin::{Admin, onboard};
use crate::fixtures::{SMALL_EHR, reeve_program};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command, and checks its exit code and parts of its output.
fn expect(admin: &Admin<'_>, command: &str, code: i32, texts: &[&str]) -> Result<()> {
    let (got, output) = admin.code_and_output(&format!("{command} --timeout 120s"))?;
    ensure!(
        got == Some(code) && texts.iter().all(|text| output.contains(text)),
        "{command} exited with {got:?}; expected {code} and {texts:?}:\n{output}"
    );
    Ok(())
}

fn stdout(command: &mut Command) -> Result<String> {
    let ran = command.stdin(Stdio::null()).output()?;
    ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    Ok(String::from_utf8(ran.stdout)?.trim().to_owned())
}

/// Runs `reeve` with the identity of a service. `home` is the folder that holds the service's files.
pub(super) fn as_service(fleet: &Fleet, home: &Path, words: &str) -> Result<String> {
    let mut reeve = Command::new(reeve_program());
    reeve.args(["--nodes", &fleet.addresses().join(",")]);
    reeve.args(words.split(' '));
    stdout(reeve.current_dir(home).env("REEVE_CONFIG", home.join("config.toml")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_manage_standbys_and_psql_follows_the_primary() -> Result<()> {
    let builder = Fleet::builder().nodes(1).regions(["vn"]).members(3);
    let fleet = builder.schema("ehr", SMALL_EHR).direct().start().await?;
    let admin = Admin::of(&fleet)?;
    onboard(&fleet, "cho-ray").await?;
    status(&admin).await?;
    refusals(&admin)?;
    switchover(&fleet, &admin).await?;
    pause_and_durability(&fleet, &admin).await?;
    failover_and_restart(&fleet, &admin).await?;
    reinit_and_remove(&fleet, &admin).await?;
    unlogged_rows(&fleet, &admin).await?;
    fleet.shutdown().await
}

/// Repeats a read-only command until its output matches, because on a busy machine a standby may stall for a moment.
async fn eventually(admin: &Admin<'_>, command: &str, texts: &[&str]) -> Result<()> {
    until(command, TIMEOUT, async || expect(admin, command, 0, texts).map(Some)).await
}

async fn status(admin: &Admin<'_>) -> Result<()> {
    let shown = ["strict; commits wait for 1 of vn-2, vn-3", "automatic", "TIMELINE", "streaming"];
    eventually(admin, "group get vn-1", &shown).await?;
    let group = admin.json("group get vn-1", 0)?;
    ensure!(group["primary"] == "vn-1" && group["members"][2]["name"] == "vn-3", "{group}");
    let primary = &group["replication"]["members"][0];
    ensure!(primary["role"] == "primary" && primary["timeline"] == 1, "{group}");
    expect(admin, "group get vn-1 -o env", 0, &["REPLICATION_DURABILITY=strict"])?;
    expect(admin, "group history vn-1", 0, &["never changed"])?;
    eventually(admin, "cluster check", &["✓ every group has a primary"]).await?;
    let token = "cluster join-token --role agent --name vn-9 --region vn --group vn-1 --dry-run";
    expect(admin, token, 0, &["joins it as a standby"])
}

fn refusals(admin: &Admin<'_>) -> Result<()> {
    let get = "reeve group get vn-1";
    expect(admin, "group lease vn-1 500ms", 2, &["between 1 s and 60 s"])?;
    expect(admin, "group switchover vn-1 --to VN-1", 2, &["vn-1 is the primary", get])?;
    expect(admin, "group switchover nowhere", 3, &["reeve group ls"])?;
    expect(admin, "group reinit vn-1 vn-9 --confirm vn-9", 2, &["not a member", get])?;
    expect(admin, "group reinit vn-1 vn-2", 2, &["add --confirm vn-2"])?;
    expect(admin, "group remove-member vn-1 vn-2 --confirm vn-3", 2, &["must repeat vn-2"])?;
    expect(admin, "group pause vn-1 --for 8d --reason long", 2, &["was not paused"])?;
    let forced = "group failover vn-1 --accept-data-loss";
    expect(admin, forced, 2, &["LAST WAL", "keeps accepting writes", "add --confirm vn-1"])?;
    expect(admin, &format!("{forced} --dry-run"), 0, &["LAST WAL", "nothing was changed"])
}

async fn switchover(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let home = tempfile::tempdir()?;
    let (home, service_file) = (home.path(), home.path().join("services.conf"));
    let token = format!("cluster join-token --role service --name app --out {}/token", home.display());
    expect(admin, &token, 0, &[])?;
    as_service(fleet, home, "cluster enroll --token-file token --name app")?;
    as_service(fleet, home, "service-file services.conf")?;
    let before = fs::read_to_string(&service_file)?;
    let url = as_service(fleet, home, "url cho-ray")?;
    ensure!(url.matches("127.0.0.1").count() == 3, "the URL does not list all members");

    expect(admin, "group switchover vn-1 --to vn-3 --dry-run", 0, &["vn-3 would replace vn-1"])?;
    ensure!(admin.json("group get vn-1", 0)?["primary"] == "vn-1");
    let progress = ["waiting for the primary to shut down", "vn-3 is the primary of vn-1"];
    expect(admin, "group switchover vn-1 --to vn-3", 0, &progress)?;
    let last = &admin.json("group history vn-1", 0)?["promotions"][0];
    ensure!(last["cause"] == "switchover" && last["from"] == "vn-1" && last["to"] == "vn-3", "{last}");
    expect(admin, "group history vn-1", 0, &["switchover  vn-1  vn-3"])?;

    // The service file and the URL were generated before the switchover. Their first host is the old primary, which has
    // become a standby.
    fleet.wait_replicated("vn-1").await?;
    let port = fleet.postgres("vn-3")?.ask("postgres", "SHOW port").await?;
    let query = "SELECT(inet_server_port())";
    for target in ["service=cho-ray", &url] {
        let mut psql = Command::new("psql");
        psql.args(["-XAtc", query, target]).env("PGSERVICEFILE", &service_file);
        ensure!(stdout(&mut psql)? == port.trim());
    }
    ensure!(as_service(fleet, home, &format!("psql cho-ray -- -XAtc {query}"))? == port.trim());
    as_service(fleet, home, "service-file services.conf")?;
    let after = fs::read_to_string(&service_file)?;
    ensure!(after != before && after.contains(&format!("port={},", port.trim())), "the primary is not first");
    Ok(())
}

async fn pause_and_durability(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    expect(admin, "group pause vn-1 --for 10m --reason cabling", 0, &["cabling", "reeve group resume vn-1"])?;
    eventually(admin, "cluster check", &["group vn-1 would not fail over", "paused"]).await?;
    ensure!(admin.json("group resume vn-1", 0)?["replication"]["paused_until"].is_null());

    ensure!(admin.json("group lease vn-1 2900ms", 0)?["replication"]["lease_in_force_ms"] == 2_900);
    ensure!(admin.json("group lease vn-1 5s", 0)?["replication"]["lease_in_force_ms"] == 5_000);
    ensure!(admin.json("group lease vn-1 3s", 0)?["replication"]["lease_in_force_ms"] == 3_000);

    let setting = async || fleet.postgres("vn-3")?.ask("postgres", "SHOW synchronous_standby_names").await;
    expect(admin, "group durability vn-1 async", 0, &["async; commits wait for no standby"])?;
    ensure!(setting().await?.trim().is_empty());
    expect(admin, "group failover vn-1 --dry-run", 0, &["(needs --accept-data-loss)"])?;
    expect(admin, "group failover vn-1", 4, &["may discard acknowledged commits", "--confirm vn-1"])?;
    expect(admin, "group durability vn-1 available --dry-run", 0, &["available; ", "nothing was changed"])?;
    fleet.wait_replicated("vn-1").await?;
    expect(admin, "group durability vn-1 default", 0, &["strict; commits wait for 1 of"])?;
    ensure!(setting().await?.starts_with("ANY 1"));
    Ok(())
}

async fn failover_and_restart(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    expect(admin, "group failover vn-1", 0, &["waiting for a new primary", "is the primary of vn-1"])?;
    expect(admin, "group history vn-1 -o jsonl", 0, &[r#""cause":"manual""#])?;
    fleet.wait_replicated("vn-1").await?;
    let progress =
        ["one at a time", "vn-1 has restarted", "vn-2 has restarted", "vn-3 has restarted", "is the primary"];
    expect(admin, "group restart vn-1", 0, &progress)
}

async fn reinit_and_remove(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let primary = fleet.wait_replicated("vn-1").await?.name();
    let standby = ["vn-1", "vn-2"].into_iter().find(|name| *name != primary).context("no standby")?;
    let started =
        async || fleet.postgres(standby)?.ask("postgres", "SELECT pg_postmaster_start_time()").await;
    let before = started().await?;
    let waiting = format!("waiting for {standby}");
    expect(admin, &format!("group reinit vn-1 {standby} --confirm {standby}"), 0, &[&waiting])?;
    ensure!(started().await? != before, "the command returned before the standby was cloned");

    fleet.wait_replicated("vn-1").await?;
    let group = admin.json(&format!("group remove-member vn-1 {standby} --confirm {standby}"), 0)?;
    let members = group["members"].as_array().context("no members")?;
    ensure!(members.len() == 2 && members.iter().all(|member| member["name"] != standby), "{group}");
    ensure!(group["replication"]["durability"] == "available", "{group}");
    Ok(())
}

async fn unlogged_rows(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let tenant = admin.json("tenant get cho-ray", 0)?;
    let database = tenant["id"].as_str().context("no id")?;
    let sql = async |sql: &str| fleet.wait_replicated("vn-1").await?.postgres().ask(database, sql).await;
    sql("CREATE UNLOGGED TABLE public.intake (id serial PRIMARY KEY)").await?;
    let review = admin.json("group switchover vn-1 --dry-run", 0)?["review"].take();
    ensure!(review.is_null(), "an empty table has a consequence: {review}");

    sql("CREATE UNLOGGED SEQUENCE public.order_no; SELECT nextval('public.order_no')").await?;
    until("the scan to find the sequence", TIMEOUT, async || {
        expect(admin, "group switchover vn-1 --dry-run", 0, &["sequences of cho-ray"]).map(Some)
    })
    .await?;
    sql("DROP SEQUENCE public.order_no").await?;
    until("the scan to forget the sequence", TIMEOUT, async || {
        Ok(admin.json("group switchover vn-1 --dry-run", 0)?["review"].is_null().then_some(()))
    })
    .await?;

    sql("INSERT INTO public.intake SELECT generate_series(1, 100)").await?;
    // On a loaded machine, the agent's next scan can come later than a command waits for it.
    until("the scan to find the rows", TIMEOUT, async || {
        expect(admin, "group switchover vn-1 --dry-run", 0, &["sequences of cho-ray"]).map(Some)
    })
    .await?;
    for command in ["group switchover vn-1", "group failover vn-1"] {
        expect(admin, command, 4, &["sequences of cho-ray", "--discard-unlogged-rows"])?;
    }
    let (count, started) = ("SELECT count(*) FROM public.intake", "SELECT pg_postmaster_start_time()");
    let before = sql(started).await?;
    expect(admin, "group restart vn-1 --dry-run", 0, &["the primary in place"])?;
    expect(admin, "group restart vn-1", 0, &[])?;
    ensure!(sql(started).await? != before && sql(count).await?.trim() == "100");

    expect(admin, "group switchover vn-1 --discard-unlogged-rows", 0, &[])?;
    ensure!(sql(count).await?.trim() == "0");
    Ok(())
}
