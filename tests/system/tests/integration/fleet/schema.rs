//! `reeve schema push`, `ls` and `show`, against real registry nodes.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};

use crate::fixtures::admin::Admin;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a command, and checks its exit code and a part of its output.
fn expect(admin: &Admin<'_>, command: &str, code: i32, text: &str) -> Result<()> {
    let (got, output) = admin.code_and_output(command)?;
    ensure!(got == Some(code) && output.contains(text), "{command} exited with {got:?}:\n{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_is_pushed_extended_and_shown() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions(["vn"]).start().await?;
    let admin = Admin::of(&fleet)?;
    let dir = tempfile::tempdir()?;
    let write = |name: &str, sql: &str| fs::write(dir.path().join(name), sql);
    let push = format!("schema push shop {}", dir.path().display());
    write("V1__users.sql", "CREATE TABLE users (id int);\n")?;
    write("V3__orders.sql", "CREATE TABLE ordres (id int);\n")?;

    expect(&admin, &format!("{push} --dry-run"), 0, "shop would be pushed")?;
    expect(&admin, "schema show shop", 3, "reeve schema push shop DIR")?;
    expect(&admin, &push, 0, "pushed shop")?;
    write("V1__users.sql", "\u{feff}CREATE TABLE users (id int);\r\n")?;
    expect(&admin, &push, 0, "shop is up to date")?;

    write("V3__orders.sql", "CREATE TABLE orders (id int);\n")?;
    expect(&admin, &push, 2, "V3__orders, has changed since it was pushed")?;
    expect(&admin, &push, 2, "--replace")?;
    let replaced = admin.json(&format!("{push} --replace"), 0)?;
    ensure!(replaced["replaced_versions"] == 1, "{replaced}");

    write("V2__items.sql", "CREATE TABLE items (id int);\n")?;
    expect(&admin, &push, 2, "V2__items sorts before version 2")?;
    fs::rename(dir.path().join("V2__items.sql"), dir.path().join("V4__items.sql"))?;
    let seeds = tempfile::tempdir()?;
    fs::write(seeds.path().join("users.sql"), "INSERT INTO users VALUES (1);\n")?;
    let added = admin.json(&format!("{push} --seed {}", seeds.path().display()), 0)?;
    ensure!(added["added_versions"][0] == "V4__items" && added["seeds"] == 1, "{added}");
    ensure!(admin.json(&push, 0)?["seeds"] == 1);
    ensure!(admin.json(&format!("{push} --remove-seeds"), 0)?["seeds"] == 0);
    write("V5__bad.sql", "SELECT 'unterminated;\n")?;
    expect(&admin, &push, 2, "V5__bad.sql:1")?;

    expect(&admin, "schema ls", 0, "V4__items")?;
    expect(&admin, "schema show shop", 0, "V3__orders")?;
    for version in ["2", "V3__orders"] {
        let shown = admin.run(&format!("schema show shop {version}"))?;
        ensure!(shown.stdout == b"CREATE TABLE orders (id int);\n", "{shown:?}");
    }
    expect(&admin, "schema show shop 9", 3, "has no version 9")?;
    expect(&admin, "audit tail", 0, "schema.push")?;

    let create = "tenant create cho-ray --region vn --dry-run --channel";
    expect(&admin, &format!("{create} shop --schema-version 9"), 2, "its newest is V4__items")?;
    expect(&admin, &format!("{create} shop --schema-version V9"), 2, "has no version V9")?;
    expect(&admin, &format!("{create} shop --schema-version V3__orders"), 0, "would be created")?;
    expect(&admin, &format!("{create} shpo"), 2, "reeve schema push shpo DIR")?;
    fleet.shutdown().await
}

/// Returns `size` bytes of SQL, mostly a random comment that gzip can hardly shrink.
fn noise(size: usize) -> Vec<u8> {
    let mut bytes = b"SELECT 1;\n--".to_vec();
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    while bytes.len() < size {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend(state.to_le_bytes().map(|byte| b' ' + byte % 95));
    }
    bytes.truncate(size);
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_pushes_survive_snapshots_a_restart_and_a_backup() -> Result<()> {
    let fleet = Fleet::builder().regions(["vn"]);
    let fleet = fleet.node_settings(toml::from_str("[raft]\nsnapshot_entries = 40\ntrailing_entries = 5")?);
    let fleet = fleet.start().await?;
    let admin = Admin::of(&fleet)?;
    let (many, large) = (tempfile::tempdir()?, tempfile::tempdir()?);
    for number in 1..=reeve_schema::limits::FILES_MAX {
        let name =
            format!("V{number}__add_a_column_to_the_table_of_laboratory_results_and_an_index_on_it.sql");
        fs::write(many.path().join(name), format!("SELECT {number};\n"))?;
    }
    let sql = noise(reeve_schema::limits::FILE_BYTES_MAX as usize);
    fs::write(large.path().join("V1__large.sql"), &sql)?;

    // This node misses the pushes, and has to catch up from a snapshot.
    let leader = fleet.leader().await?.id();
    let lagging = fleet.node(leader % 3 + 1)?;
    lagging.stop().await?;
    expect(&admin, &format!("schema push many {}", many.path().display()), 0, "5000 versions")?;
    expect(&admin, &format!("schema push large {}", large.path().display()), 0, "pushed large")?;
    lagging.start()?;
    let has_both = async |node: &reeve_local::Node| {
        let listed = node.api().schemas().list_schemas(reeve_client::v1::ListSchemasRequest::default()).await;
        let pushed = listed.ok()?.into_inner().schemas.into_iter().filter(|schema| schema.pushed);
        (pushed.count() == 2).then_some(())
    };
    until("the node to catch up", TIMEOUT, async || Ok(has_both(lagging).await)).await?;

    for node in fleet.nodes() {
        node.stop().await?;
    }
    for node in fleet.nodes() {
        node.start()?;
    }
    for node in fleet.nodes() {
        until("the node to restart", TIMEOUT, async || Ok(has_both(node).await)).await?;
    }
    ensure!(admin.run("schema show large 1")?.stdout == sql, "the stored file differs from the pushed file");
    expect(&admin, "schema show many 5000", 0, "SELECT 5000;")?;

    let backup = large.path().join("registry.snapshot");
    admin.json(&format!("cluster snapshot save {}", backup.display()), 0)?;
    ensure!(fs::metadata(&backup)?.len() > 50 << 20, "the backup is too small to hold the pushed files");
    admin.json(&format!("cluster snapshot verify {}", backup.display()), 0)?;
    fleet.shutdown().await
}
