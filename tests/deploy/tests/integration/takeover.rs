//! Tests `reeve setup --take-over --dir` and `reeve host give-back`, with plain processes on the loopback interface.

use std::fs;

use anyhow::{Result, ensure};
use reeve_local::provider::{FOREIGN, Options};
use serde_json::Value;

use crate::fixture::old_server::{OldServer, SHOP, adopt, kill_at, psql};
use crate::fixture::service::postmaster;
use crate::fixture::{list, text, wait};
use crate::recover::{sql, test_folder};
use crate::setup::User;

pub const GIVE_BACK: &str = "host give-back --dir home --yes";

#[test]
fn a_server_is_taken_over_despite_a_kill_and_given_back_unchanged() -> Result<()> {
    let settings = ["wal_level = replica", "archive_mode = on", "archive_command = 'test -e %p'"];
    let settings = settings.map(str::to_owned).into();
    let server = OldServer::start(Options { without_tls: true, settings, ..Options::default() })?;
    let dir = test_folder()?;
    let (user, setup) = (User(dir.path()), server.setup_words()?);

    let (files, pid) = (server.files()?, postmaster(server.data_dir())?);
    let output = user.command(&format!("{setup} --dry-run -o json"))?.output()?;
    ensure!(output.status.code() == Some(4), "{output:?}");
    let plan: Value = serde_json::from_slice(&output.stdout)?;
    let obstacles: Vec<&Value> = list(&plan["obstacles"]).collect();
    let is_named = |one: &Value| text(&one["what"]).contains("archive_command") && one["remedy"].is_string();
    ensure!(matches!(obstacles[..], [only] if is_named(only)), "{plan}");
    ensure!(list(&plan["changes"]).next().is_some(), "{plan}");
    ensure!(
        server.files()? == files && postmaster(server.data_dir())? == pid,
        "the dry run changed the server"
    );
    let has_written = fs::read_dir(dir.path())?.next().is_some();
    ensure!(!has_written && !server.data_dir().with_extension("reeve").exists(), "the dry run left files");

    server.administer("postgres", "ALTER SYSTEM SET archive_command = 'true'")?;
    server.administer("postgres", "SELECT pg_reload_conf()")?;
    server.wait_for_setting("archive_command", "true")?;
    let (before, view) = (server.contents()?, server.clients_view()?);
    kill_at(&user, &setup, "stopped")?;
    ensure!(server.provider.postgres().pid().is_none(), "the old server still runs");
    user.ok(&setup)?;
    let is_the_same = |when: &str| {
        let now = server.clients_view()?;
        ensure!(now == view, "{when}, the old clients see {now:#?} instead of {view:#?}");
        Ok(())
    };
    is_the_same("after the takeover")?;
    ensure!(server.administer("postgres", "SELECT slot_name FROM pg_replication_slots")? == "theirs");

    adopt(&user)?;
    is_the_same("after the adoption")?;
    ensure!(sql(&user, SHOP, "SELECT count(*) FROM sale")? == "100");
    user.ok(&format!("tenant suspend {SHOP} --reason test"))?;
    wait("the old login to be refused", || {
        ensure!(psql(&server.url(SHOP), "SELECT").is_err());
        Ok(())
    })?;
    psql(&server.url(FOREIGN), "TABLE invoice")?;
    user.ok(&format!("tenant resume {SHOP}"))?;
    wait("the old login to be admitted", || is_the_same("after the suspension"))?;

    user.ok(GIVE_BACK)?;
    server.has_contents(&before)
}
