//! Tests minor updates of PostgreSQL, a lowered `max_connections`, and the zones and priorities of members. The tests
//! use real fleets that run a private copy of `postgres`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, examples_dir, until};
use tempfile::TempDir;

use crate::fixtures::admin::Admin;

pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
const MEMBERS: [&str; 3] = ["vn-1", "vn-2", "vn-3"];

/// A private installation of PostgreSQL. The `postgres` binary is copied, so that a test can replace it. All other
/// files are symlinks to the system's installation.
pub(super) struct Programs {
    root: TempDir,
    original: PathBuf,
}

impl Programs {
    pub(super) fn install() -> Result<Programs> {
        let bin =
            std::env::var_os("REEVE_TEST_PG_BIN").unwrap_or_else(|| "/usr/lib/postgresql/15/bin".into());
        let (bin, root) = (Path::new(&bin), tempfile::tempdir()?);
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755))?;
        fs::create_dir(root.path().join("bin"))?;
        for folder in ["lib", "share"] {
            symlink(bin.with_file_name(folder), root.path().join(folder))?;
        }
        for program in fs::read_dir(bin)? {
            let program = program?;
            symlink(program.path(), root.path().join("bin").join(program.file_name()))?;
        }
        let original = bin.join("postgres");
        let programs = Programs { root, original };
        programs.update()?;
        Ok(programs)
    }

    /// Replaces `postgres` as a package manager does: by a rename, without touching running processes.
    pub(super) fn update(&self) -> Result<()> {
        let new = self.root.path().join("bin/postgres.new");
        fs::copy(&self.original, &new)?;
        Ok(fs::rename(&new, new.with_extension(""))?)
    }

    pub(super) async fn fleet(&self, members: usize) -> Result<Fleet> {
        let bin = self.root.path().join("bin");
        let builder = Fleet::builder().nodes(1).regions(["vn"]).members(members);
        let builder = builder.agent_env("REEVE_AGENT_POSTGRES__BIN_DIR", &bin.to_string_lossy());
        builder.schema("ehr", examples_dir()?.join("ehr")).direct().start().await
    }
}

/// Runs a command, and checks its exit code and parts of its output.
pub(super) fn expect(admin: &Admin<'_>, command: &str, code: i32, texts: &[&str]) -> Result<String> {
    let (got, output) = admin.code_and_output(&format!("{command} --timeout 180s"))?;
    ensure!(
        got == Some(code) && texts.iter().all(|text| output.contains(text)),
        "{command} exited with {got:?}; expected {code} and {texts:?}:\n{output}"
    );
    Ok(output)
}

pub(super) async fn wait_for_output(admin: &Admin<'_>, command: &str, texts: &[&str]) -> Result<String> {
    until(command, TIMEOUT, async || expect(admin, command, 0, texts).map(Some)).await
}

pub(super) async fn started(fleet: &Fleet, member: &str) -> Result<f64> {
    let query = "SELECT extract(epoch FROM pg_postmaster_start_time())";
    Ok(fleet.postgres(member)?.ask("postgres", query).await?.trim().parse()?)
}

pub(super) async fn wait_for_restart(fleet: &Fleet, member: &str, after: f64) -> Result<f64> {
    until(&format!("{member} to restart"), TIMEOUT, async || {
        Ok(Some(started(fleet, member).await?).filter(|at| *at > after))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_standbys_applies_a_minor_update_and_a_lower_max_connections() -> Result<()> {
    let programs = Programs::install()?;
    let fleet = programs.fleet(3).await?;
    let admin = Admin::of(&fleet)?;
    dry_runs(&admin).await.context("dry runs")?;
    lower_limit(&fleet, &admin).await.context("max_connections")?;
    update(&programs, &fleet, &admin).await.context("update")?;
    zones(&fleet, &admin).await.context("zones")?;
    fleet.shutdown().await
}

async fn dry_runs(admin: &Admin<'_>) -> Result<()> {
    for command in ["failover vn-1", "switchover vn-1", "remove-member vn-1 vn-3"] {
        let command = format!("group {command} --dry-run");
        wait_for_output(admin, &command, &["nothing was changed", "failover    automatic"]).await?;
    }
    Ok(())
}

async fn lower_limit(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    expect(admin, "group config set vn-1 max_connections=77", 0, &["pending restart"])?;
    expect(admin, "group restart vn-1", 0, &["the primary first"])?;
    for member in MEMBERS {
        let running = fleet.postgres(member)?.ask("postgres", "SHOW max_connections").await?;
        ensure!(running.trim() == "77", "{member} runs with {running}");
    }
    Ok(())
}

async fn update(programs: &Programs, fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let primary = fleet.wait_replicated("vn-1").await?.name();
    let standbys: Vec<&str> = MEMBERS.into_iter().filter(|member| *member != primary).collect();
    let favourite = format!("group set-member vn-1 {} --priority 90", standbys[0]);
    expect(admin, &favourite, 0, &[&format!("{} 90", standbys[0])])?;
    let mut before = 0.0_f64;
    for member in MEMBERS {
        before = before.max(started(fleet, member).await?);
    }
    programs.update()?;
    let last = wait_for_restart(fleet, primary, before).await?;
    for standby in &standbys {
        let at = wait_for_restart(fleet, standby, before).await?;
        ensure!(at < last, "{standby} restarted after the primary");
    }
    wait_for_output(admin, "group history vn-1", &["registry", "PostgreSQL was updated"]).await?;
    let promotion = &admin.json("group history vn-1", 0)?["promotions"][0];
    ensure!(promotion["cause"] == "switchover" && promotion["to"] == standbys[0], "{promotion}");

    fleet.wait_replicated("vn-1").await?;
    expect(admin, &format!("group switchover vn-1 --to {primary} --reason back-again"), 0, &[])?;
    let promotion = &admin.json("group history vn-1", 0)?["promotions"][0];
    let is_person = promotion["actor"].as_str().is_some_and(|actor| actor.starts_with("spiffe://"));
    ensure!(is_person && promotion["reason"] == "back-again", "{promotion}");
    Ok(())
}

async fn zones(fleet: &Fleet, admin: &Admin<'_>) -> Result<()> {
    let primary = fleet.wait_replicated("vn-1").await?.name();
    let far = MEMBERS.into_iter().rfind(|member| *member != primary).context("no standby")?;
    for member in MEMBERS {
        expect(admin, &format!("group set-member vn-1 {member} --zone A"), 0, &[])?;
    }
    expect(admin, "group get vn-1", 0, &["zone a holds all copies"])?;
    let output = expect(admin, &format!("group set-member vn-1 {far} --zone b"), 0, &[" in b"])?;
    ensure!(!output.contains("holds all copies"), "{output}");
    wait_for_output(admin, "group get vn-1", &[&format!("commits wait for 1 of {far}\n")]).await?;

    let never = format!("group set-member vn-1 {far} --priority never");
    let switchover = format!("group switchover vn-1 --to {far}");
    for (command, code, text) in [
        ("tenant create hue --region vn --channel ehr --zone b --dry-run", 2, "in zone b"),
        ("tenant create hue --region vn --channel ehr --zone a --dry-run", 0, "nothing was changed"),
        (never.as_str(), 0, " never"),
        (switchover.as_str(), 2, "is never promoted"),
        ("group set-member vn-1 vn-9 --zone a", 2, "not a member"),
        ("group set-member vn-1 vn-2 --priority 101", 2, "from 1 to 100"),
        ("group set-member vn-1 vn-2 --zone none --dry-run", 0, "nothing was changed"),
        ("group maintenance vn-1 --window soon", 2, "02:00-04:00"),
        ("group maintenance vn-1 --window 23:00-1:00", 0, "automatic, 23:00-01:00 UTC"),
        ("group maintenance vn-1 --automatic-restarts off", 0, "not automatic"),
    ] {
        expect(admin, command, code, &[text])?;
    }
    Ok(())
}
