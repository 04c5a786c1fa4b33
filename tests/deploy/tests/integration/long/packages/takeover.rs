//! Takes over a stock Debian server under systemd, restores one of its tenants to a time, and gives the server back.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::shut_down;
use super::single_machine::{INSTALL, SUDO, as_user};
use super::systemd::{System, restore_units, with_packages};
use crate::fixture::sandbox::Sandbox;
use crate::fixture::{list, skip, wait};

const DATABASES: u32 = 20;
const GAP_MAX_SECONDS: f64 = 5.0;
const STOCK_SERVER: &str = include_str!("../../../../stock-server.sh");
const UNITS: [&str; 3] = ["postgresql.service", "postgresql@.service", "pgbouncer.service"];

/// Begins each script.
const DEFINITIONS: &str = r#"set -o pipefail; cd /
    version=$(ls /etc/postgresql); bin=/usr/lib/postgresql/$version/bin; data=/var/lib/postgresql/$version/main
    as_postgres() { setpriv --reuid postgres --regid postgres --init-groups "$@"; }
    sql() { as_postgres $bin/psql -XAtq --set ON_ERROR_STOP=1 "$@"; }
    shop() { $bin/psql -XAtqw "postgresql://shop:shop-password@127.0.0.1:$1/$2" --command "$3"; }
"#;
/// Inserts the rows from 1001 on into `shop1`, and logs when each was acknowledged.
const START_WRITER: &str = r#"touch /run/writing
    (n=1001
    while :; do
        if shop 5432 shop1 "INSERT INTO sale VALUES ($n) ON CONFLICT DO NOTHING"; then
            echo "$n $EPOCHREALTIME" >>/root/written
            [ -e /run/writing ] || break
            n=$((n + 1))
        fi
        sleep 0.05
    done
    touch /run/written) &>/root/writer.log &
    until [ -s /root/written ]; do sleep 0.1; done"#;
/// Prints the longest time between two writes, in seconds.
const STOP_WRITER: &str = "rm -f /run/writing; test -e /run/written
    awk 'NR > 1 && $2 - last > gap { gap = $2 - last } { last = $2 } END { print gap + 0 }' /root/written";
/// Prints the pid and the unit of each postmaster of the data folder.
const POSTMASTERS: &str = r#"for process in /proc/[0-9]*; do
        [ "$process/cwd" -ef $data ] && [ "$process/exe" -ef $bin/postgres ] || continue
        parent=$(sed -n 's/^PPid:\s*//p' $process/status) && [ ! "/proc/$parent/exe" -ef $bin/postgres ] || continue
        echo "${process#/proc/} $(sed -n 's,^0::.*/,,p' $process/cgroup)"
    done"#;
const OLD_STARTS: [&str; 3] = [
    "pg_ctlcluster $version main start || true",
    "systemctl start postgresql@$version-main || true",
    // What `apt upgrade` runs.
    "mkdir -p /var/cache/debconf; export DPKG_MAINTSCRIPT_PACKAGE=postgresql-$version DEBIAN_FRONTEND=noninteractive
    DPKG_MAINTSCRIPT_NAME=prerm /var/lib/dpkg/info/postgresql-$version.prerm upgrade 99
    DPKG_MAINTSCRIPT_NAME=postinst /var/lib/dpkg/info/postgresql-$version.postinst configure 1",
];
/// Each must fail.
const OLD_TOOLS: [&str; 8] = [
    "pg_dropcluster $version main",
    "pg_dropcluster --stop $version main",
    "as_postgres pg_dropcluster --stop $version main",
    "pg_renamecluster $version main other",
    "pg_upgradecluster $version main",
    "pg_ctlcluster $version main stop",
    "pg_ctlcluster $version main restart",
    // What `apt purge` runs. It comes to `main` before `twin`.
    "mkdir -p /var/cache/debconf; DPKG_MAINTSCRIPT_PACKAGE=postgresql-$version DEBIAN_FRONTEND=noninteractive \
    DPKG_MAINTSCRIPT_NAME=postrm /var/lib/dpkg/info/postgresql-$version.postrm purge",
];
/// Without the settings that PostgreSQL computes, and those of libraries.
const SETTINGS: &str =
    r#"sql -c "SELECT name, setting FROM pg_settings WHERE context <> 'internal' AND name !~ '[.]'""#;
/// Sorted, because replacing a file can change its place in the folder.
const CONFIGURATION: &str = r#"find /etc/postgresql $data/*.conf | sort | while read -r path; do
        stat --format '%n %U:%G %a' "$path"; [ ! -f "$path" ] || cat "$path"
    done"#;
/// Gives the twin what was written, and compares the two servers.
const COMPARE: &str = r#"systemctl stop job.timer job.service; pg_ctlcluster $version twin start
    sql -p 5433 -d shop1 -c "INSERT INTO sale SELECT generate_series(1001, $(tail -n 1 /root/written | cut -d ' ' -f 1))"
    sql -p 5433 -d shop2 -c 'INSERT INTO sale VALUES (201)'
    sql -d reports -c 'COPY run TO STDOUT' | sql -p 5433 -d reports -c 'COPY run FROM STDIN'
    for port in 5432 5433; do as_postgres pg_dumpall --port $port | grep -Ev '^.(un)?restrict ' >/root/$port.sql; done
    diff /root/5433.sql /root/5432.sql"#;

#[test]
fn a_stock_debian_server_is_taken_over_restored_to_a_time_and_given_back() -> Result<()> {
    if Command::new("/usr/sbin/pgbouncer").arg("--version").output().is_err() {
        return Ok(skip("it needs Debian's package pgbouncer")?);
    }
    with_packages(System::ThisMachine, |network, boot| {
        let host = boot(1)?;
        restore_units(network, 1, &UNITS)?;
        host.sh(&format!("set -- {DATABASES}\n{STOCK_SERVER}"))?;
        let configuration = sh(&host, CONFIGURATION)?;
        let old_unit = sh(&host, "echo postgresql@$version-main.service")?;
        is_run_by(&host, &old_unit)?;

        host.sh(INSTALL)?;
        as_user(&host, "cp -r /srv/migrations .")?;
        let setup = format!("{SUDO} reeve setup --store /mnt/backups/taken --allow-same-disk --take-over");
        let (settings, plan) = (sh(&host, SETTINGS)?, host.sh(&format!("{setup} --dry-run"))?);
        sh(&host, START_WRITER)?;
        host.sh(&setup)?;
        for line in sh(&host, SETTINGS)?.lines().filter(|line| !settings.lines().any(|old| old == *line)) {
            let (name, value) = line.split_once('|').unwrap_or_default();
            let is_listed = plan.lines().any(|change| {
                change.contains(name)
                    && (!name.starts_with("max_") || change.contains(&format!("to '{value}'")))
            });
            ensure!(is_listed, "the dry run does not list {line}: {plan}");
        }
        as_user(
            &host,
            "reeve schema push app migrations; reeve tenant adopt --databases 'shop*' --schema-version 1",
        )?;
        let gap: f64 = wait("the writer to end", || sh(&host, STOP_WRITER))?.parse()?;
        println!("the longest time without a write: {gap} s");
        ensure!(gap < GAP_MAX_SECONDS, "writes stopped for {gap} s");
        let tenants = as_user(&host, "reeve tenant ls -o name")?;
        ensure!(tenants.lines().count() == DATABASES as usize, "{tenants}");
        is_run_by(&host, "reeve-agent.service")?;

        let reboot = |host: Sandbox| {
            shut_down(&host)?;
            drop(host);
            boot(1)
        };
        let host = reboot(host)?;
        debian_cannot_start_the_server(&host)?;
        restore_to_a_time(&host)?;

        host.sh(&format!("{SUDO} reeve host give-back --accept-backup-loss --yes"))?;
        is_run_by(&host, &old_unit)?;
        let host = reboot(host)?;
        is_run_by(&host, &old_unit)?;
        let now = sh(&host, CONFIGURATION)?;
        let changed: Vec<&str> = now.lines().filter(|line| !configuration.contains(line)).collect();
        ensure!(now == configuration, "the configuration has changed; its new lines are {changed:?}");
        sh(&host, COMPARE).map(drop)
    })
}

fn debian_cannot_start_the_server(host: &Sandbox) -> Result<()> {
    let postmaster = is_run_by(host, "reeve-agent.service")?;
    for start in OLD_STARTS {
        sh(host, start)?;
        ensure!(sh(host, POSTMASTERS)? == postmaster, "`{start}` changed the postmaster");
    }
    debians_tools_refuse(host, "online")?;
    ensure!(sh(host, "as_postgres psql -XAtc 'SHOW port'; as_postgres pg_dumpall -g >/dev/null")? == "5432");
    // Now no lock file protects the data folder.
    host.sh("systemctl stop reeve-agent")?;
    for start in OLD_STARTS {
        sh(host, start)?;
        ensure!(sh(host, POSTMASTERS)?.is_empty(), "`{start}` started the server");
    }
    debians_tools_refuse(host, "down")?;
    host.sh("systemctl start reeve-agent")?;
    is_run_by(host, "reeve-agent.service").map(drop)
}

fn debians_tools_refuse(host: &Sandbox, status: &str) -> Result<()> {
    let listed = sh(host, "pg_lsclusters --no-header $version main")?;
    ensure!(listed.split_whitespace().nth(3) == Some(status), "{listed}");
    let state = || sh(host, &format!("{POSTMASTERS}\nls $data/PG_VERSION; find /etc/postgresql | sort"));
    let before = state()?;
    for tool in OLD_TOOLS {
        let output = sh(host, &format!("({tool}) 2>&1 || echo refused"))?;
        ensure!(output.contains("run-by-reeve-agent") && output.ends_with("refused"), "`{tool}`: {output}");
        ensure!(state()? == before, "`{tool}` changed the cluster");
    }
    Ok(())
}

fn restore_to_a_time(host: &Sandbox) -> Result<()> {
    wait("a restore window up to the present", || {
        let backups: Value = serde_json::from_str(&as_user(host, "reeve backup ls shop2 -o json")?)?;
        let window = &backups["summary"]["window"];
        ensure!(window["closed_reason"] == "" && list(&window["ranges"]).next().is_some(), "{window}");
        Ok(())
    })?;
    let time = sh(
        host,
        "sleep 1; shop 6432 shop2 'INSERT INTO sale VALUES (201)'; date --utc +%FT%T.%6NZ; shop 6432 shop2 'DELETE FROM sale'",
    )?;
    as_user(host, &format!("reeve restore shop2 --time {time} --confirm shop2"))?;
    let count = wait("PgBouncer to reconnect", || sh(host, "shop 6432 shop2 'SELECT count(*) FROM sale'"))?;
    ensure!(count == "201", "the restore gave {count} rows");
    Ok(())
}

/// Checks that PgBouncer's clients and the job can work, and that `unit` runs the only postmaster. Returns that
/// postmaster's line of [`POSTMASTERS`].
fn is_run_by(host: &Sandbox, unit: &str) -> Result<String> {
    let count = wait("PgBouncer", || sh(host, "shop 6432 shop3 'SELECT count(*) FROM sale'"))?;
    ensure!(count == "300", "shop3 has {count} rows");
    let runs = || sh(host, "sql -d reports -c 'SELECT count(*) FROM run'");
    let before = runs()?;
    wait("the job", || {
        ensure!(runs()? != before, "the job has not run");
        Ok(())
    })?;
    let postmasters = sh(host, POSTMASTERS)?;
    ensure!(
        postmasters.lines().count() == 1 && postmasters.ends_with(unit),
        "not only {unit}: {postmasters}"
    );
    Ok(postmasters)
}

fn sh(host: &Sandbox, script: &str) -> Result<String> {
    host.sh(&format!("{DEFINITIONS}{script}"))
}
