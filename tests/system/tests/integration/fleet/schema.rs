//! `reeve schema push`, `ls` and `show`, against real registry nodes.

use std::fs;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::fixtures::admin::Admin;

/// Runs a command, and checks its exit code and a part of its output.
pub(super) fn expect(admin: &Admin<'_>, command: &str, code: i32, text: &str) -> Result<()> {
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
