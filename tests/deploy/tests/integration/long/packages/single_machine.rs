//! Tests `reeve setup` and `reeve recover` with the packages' users and systemd units.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fixture::sandbox::Sandbox;
use crate::fixture::{list, run, text, wait};
use crate::long::packages::systemd::{System, destroy, with_packages};

pub(super) const INSTALL: &str =
    "dpkg --install /packages/reeve_*.deb /packages/reeve-registry_*.deb /packages/reeve-agent_*.deb
    mkdir -p /home && useradd --create-home reeve-user";
/// A command prefix that imitates `sudo` on a hardened host.
pub(super) const SUDO: &str = "umask 077; SUDO_USER=reeve-user";
const STORE: &str = "/mnt/backups/single";
/// Each tenant and its number of rows.
const TENANTS: [(&str, u32); 2] = [("acme", 100), ("globex", 250)];

#[test]
fn a_tenant_is_set_up_with_three_commands_and_recovered_on_another_machine() -> Result<()> {
    set_up_and_recover(System::ThisMachine)
}

#[test]
fn a_tenant_is_set_up_and_recovered_on_debian_13() -> Result<()> {
    set_up_and_recover(System::Debian13)
}

fn set_up_and_recover(system: System) -> Result<()> {
    with_packages(system, |network, boot| {
        let old = boot(1)?;
        old.sh(INSTALL)?;
        // The sandbox may have only one disk.
        let setup = format!("{SUDO} reeve setup --store {STORE} --allow-same-disk");
        old.sh(&setup)?;
        let access = old.sh("stat --format '%U:%G %a' /etc/reeve/registry.toml")?;
        ensure!(access == "root:reeve 640", "registry.toml has {access}");
        as_user(&old, "mkdir migrations; echo 'CREATE TABLE patient (n int);' >migrations/V1__patients.sql")?;
        as_user(&old, "reeve schema push app migrations")?;
        for (slug, _) in TENANTS {
            as_user(&old, &format!("reeve tenant create {slug} --region local --channel app"))?;
        }
        as_user(
            &old,
            "reeve cluster join-token --role service --name portal --out portal.token
            reeve cluster enroll --token-file portal.token --name portal --dir portal",
        )?;
        wait_for_base_backup(&old, "local-1")?;
        as_user(&old, "reeve backup create acme; reeve host invite node n9.example --dry-run")?;
        let repeated: Value = serde_json::from_str(&old.sh(&format!("{setup} -o json"))?)?;
        let key = text(&repeated["root_key"]);

        // These rows are newer than the base backup and the tenant's backup, so only the WAL archive has them.
        for (slug, rows) in TENANTS {
            sql(&old, slug, &format!("INSERT INTO patient SELECT generate_series(1, {rows})"))?;
        }
        wait_until_the_store_has_everything(&old)?;
        old.sh(&format!("{SUDO} reeve recover {STORE} --key-file /etc/reeve/root.key --rehearse"))?;
        destroy(network, old, 1)?;

        // The new machine has the lost machine's host name, but its services have other user ids.
        let new = boot(1)?;
        new.sh("usermod --uid 4321 postgres; useradd --user-group --uid 4322 reeve")?;
        new.sh(INSTALL)?;
        new.sh(&format!("echo {key} >/root/root.key"))?;
        new.sh(&format!("{SUDO} reeve recover {STORE} --key-file /root/root.key"))?;
        for (slug, rows) in TENANTS {
            let count = sql(&new, slug, "SELECT count(*) FROM patient")?;
            ensure!(count == rows.to_string(), "{slug} has {count} rows instead of {rows}");
        }
        as_user(&new, "reeve backup create acme")?;
        wait_for_base_backup(&new, "local-2")?;
        wait("a status without problems", || has_no_problem(&new))?;
        new.sh("systemctl is-enabled reeve-registry && systemctl is-enabled reeve-agent")?;
        a_restore_by_time_undoes_a_delete(&new)?;
        a_verification_finds_damage(&new)
    })
}

fn a_restore_by_time_undoes_a_delete(host: &Sandbox) -> Result<()> {
    // A restore can use a base backup only if the target time is in a later second than the backup's end.
    host.sh("sleep 1")?;
    sql(host, "acme", "INSERT INTO patient VALUES (101)")?;
    let time = host.sh("date --utc +%FT%T.%6NZ")?;
    sql(host, "acme", "DELETE FROM patient")?;
    as_user(host, &format!("reeve restore acme --time {time} --confirm acme"))?;
    let count = sql(host, "acme", "SELECT count(*) FROM patient")?;
    ensure!(count == "101", "the restore gave {count} rows");
    Ok(())
}

/// Reeve reads the report of `pgbackrest verify`, whose form depends on pgBackRest's version.
fn a_verification_finds_damage(host: &Sandbox) -> Result<()> {
    let verified = as_user(host, "reeve backup base verify local-2")?;
    // The store also has the archive of the empty server that the recovery replaced.
    let current = verified.split_whitespace().find(|word| word.starts_with("local-2."));
    let archive = format!("{STORE}/instances/{}", current.context("no archive is named")?);
    let verify_with_damaged = |file: &str, expected: &str| {
        host.sh(&format!("dd if=/dev/zero of={file} bs=32 count=1 seek=1 conv=notrunc"))?;
        let output = as_user(host, "reeve backup base verify local-2 2>&1 || echo exit $?")?;
        ensure!(output.contains(expected) && output.ends_with("exit 10"), "{file}: {output}");
        Ok(())
    };
    // A damaged oldest segment aborts pgBackRest, and a later one does not.
    for end in ["head", "tail"] {
        let file = host.sh(&format!("ls {archive}/archive/reeve/*/0*/*.zst | {end} -n 1"))?;
        let segment = file.rsplit(['/', '-']).nth(1).context("no segment")?;
        verify_with_damaged(&file, &format!("the newest is {segment}"))?;
    }
    let bundle = host.sh(&format!("ls {archive}/backup/reeve/*F/bundle/1 | head -n 1"))?;
    verify_with_damaged(&bundle, "has damaged base backups")
}

/// Runs a shell script as the ordinary user who called sudo.
pub(super) fn as_user(host: &Sandbox, script: &str) -> Result<String> {
    let user = "setpriv --reuid reeve-user --regid reeve-user --clear-groups \
                env --chdir /home/reeve-user HOME=/home/reeve-user bash -euc";
    run(host.command()?.args(user.split(' ')).arg(script))
}

fn sql(host: &Sandbox, tenant: &str, statement: &str) -> Result<String> {
    as_user(host, &format!("reeve psql {tenant} -- -Atq -c '{statement}'"))
}

fn wait_for_base_backup(host: &Sandbox, group: &str) -> Result<()> {
    let manifest = format!("ls {STORE}/instances/{group}.*/backup/reeve/*F/backup.manifest");
    wait("a base backup", || {
        host.sh(&manifest)?;
        let backups: Value = serde_json::from_str(&as_user(host, "reeve backup ls acme -o json")?)?;
        ensure!(backups["summary"]["window"]["closed_reason"] == "", "{backups}");
        Ok(())
    })
}

/// Waits until the store has the current WAL segment and a registry backup that includes the service `portal`. That
/// service was enrolled after the tenants were created, so the backup includes the tenants too.
fn wait_until_the_store_has_everything(host: &Sandbox) -> Result<()> {
    let switched = host.sh("setpriv --reuid postgres --regid postgres --clear-groups \
         reeve-agent --config /etc/reeve/agent.toml psql --reason test -- \
         -Atq -c 'SELECT pg_walfile_name(pg_switch_wal())'")?;
    let segment = switched.lines().last().context("no segment")?;
    wait("the rows in the archive", || {
        host.sh(&format!("find {STORE}/instances -name '{segment}-*.zst' | grep ."))
    })?;
    wait("a registry backup with the tenants", || {
        let dry_run = format!("reeve recover {STORE} --key-file /etc/reeve/root.key --dry-run -o json");
        let report: Value = serde_json::from_str(&host.sh(&dry_run)?)?;
        ensure!(list(&report["services"]).any(|service| service == "portal"), "{report}");
        Ok(())
    })
}

/// Checks that `reeve status` passes. A slow disk is only a warning.
fn has_no_problem(host: &Sandbox) -> Result<()> {
    let status: Value = serde_json::from_str(&as_user(host, "reeve status -o json || true")?)?;
    ensure!(status["passed"] == true, "{status}");
    Ok(())
}
