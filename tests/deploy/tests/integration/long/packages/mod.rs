//! Installs the packages on three sandboxed hosts that run systemd, and follows the installation guide.

mod single_machine;
mod systemd;
mod takeover;

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use self::systemd::{System, with_packages};
use crate::fixture::sandbox::{Sandbox, bind, clean_env};
use crate::fixture::{back_up_and_restore, replicated, repo, run, text, three_voters, wait};

/// The maximum number of `reeve` commands in the guide, from the installed packages to the first tenant.
const COMMANDS_MAX: usize = 12;
const NO_CLUSTER: &str = "/etc/postgresql-common/createcluster.d/reeve-agent.conf";
const POSTMASTER: &str = "head -n 1 /var/lib/reeve-agent/postgres/postmaster.pid";
const AGENT: &str = "systemctl show --value --property MainPID reeve-agent";
const GUARD: &str = "grep -lsa '^/usr/bin/reeve-agent.guard' /proc/[0-9]*/cmdline";
const STATE: &str = "/usr/lib/postgresql/*/bin/pg_controldata /var/lib/reeve-agent/postgres | sed -n 's/.*cluster state: *//p'";

#[test]
fn the_packages_install_a_cluster_whose_postgresql_outlives_its_agent() -> Result<()> {
    install_a_cluster(System::ThisMachine)
}

#[test]
fn the_packages_install_a_cluster_on_debian_13() -> Result<()> {
    install_a_cluster(System::Debian13)
}

fn install_a_cluster(system: System) -> Result<()> {
    with_packages(system, |network, boot| {
        let packages = network.dir().join("packages");
        let mut hosts = (1..=3).map(boot).collect::<Result<Vec<_>>>()?;
        for host in &hosts {
            // Unpack and configure in separate steps, as apt does. Between the two steps, apt configures the
            // PostgreSQL package. That package creates a cluster on port 5432 unless the `NO_CLUSTER` file is already
            // in place.
            host.sh("dpkg --unpack /packages/reeve_*.deb /packages/reeve-registry_*.deb /packages/reeve-agent_*.deb")?;
            host.sh(&format!("grep -x 'create_main_cluster = false' {NO_CLUSTER}"))?;
            host.sh("dpkg --configure reeve reeve-registry reeve-agent")?;
        }
        let idle = [clean_env(), vec!["sleep".into(), "infinity".into()]].concat();
        let laptop = network.start(&["laptop".to_owned()], &bind(&packages, "/packages", true), &idle)?;
        wait("the laptop", || laptop.init())?;
        laptop.sh("tar -xzf /packages/*.tar.gz -C /usr/local --strip-components=1")?;
        reeve_dev_onboards_a_tenant(&laptop)?;
        reeve_dev_onboards_a_tenant(&hosts[0])?;

        follow_the_guide(&laptop, &hosts)?;
        let reeve = |words: &str| {
            Ok::<Value, anyhow::Error>(serde_json::from_str(&laptop.sh(&format!("reeve {words} -o json"))?)?)
        };
        let healthy = || {
            wait("three voters", || three_voters(&reeve("cluster status")?))?;
            index_of(&wait("two standbys", || replicated(&reeve("group get vn-1")?))?)
        };
        ensure!(reeve("tenant get cho-ray")?["state"] == "active");

        // Check that backups and restores work under the systemd unit's restrictions, which also apply to pg_dump,
        // pgBackRest and the temporary PostgreSQL server of a point-in-time restore.
        healthy()?;
        hosts[0].sh("chown postgres: /mnt/backups")?;
        reeve("backup store add /mnt/backups --region vn")?;
        back_up_and_restore(reeve)?;

        for event in [
            &format!("kill -KILL $({AGENT})"),
            "systemctl restart reeve-agent",
            "dpkg --install /packages/reeve-agent_*.deb",
        ] {
            // On an overloaded machine, the primary's lease can expire before its agent has restarted, so this may
            // take several tries.
            wait(&format!("PostgreSQL to outlive `{event}`"), || {
                let index = healthy()?;
                let (host, others) = (&hosts[index], format!("{POSTMASTER}; {GUARD}"));
                let (agent, before) = (host.sh(AGENT)?, host.sh(&others)?);
                host.sh(event)?;
                wait("the next agent", || {
                    ensure!(host.sh(AGENT)? != agent, "the old agent still runs");
                    host.sh("systemctl is-active reeve-agent")
                })?;
                // Wait long enough for the primary's lease to expire if the new agent does not renew it.
                std::thread::sleep(std::time::Duration::from_secs(4));
                ensure!(
                    healthy()? == index && host.sh(&others)? == before,
                    "PostgreSQL or the guard was replaced"
                );
                Ok(())
            })?;
        }

        // The primary's host shuts down and boots again.
        let old = healthy()?;
        shut_down(&hosts[old])?;
        ensure!(hosts[old].sh(STATE)? == "shut down");
        wait("a switchover", || {
            ensure!(reeve("group get vn-1")?["primary"] != format!("db{}", old + 1));
            Ok(())
        })?;
        drop(hosts.remove(old));
        hosts.insert(old, boot(old + 1)?);

        // A standby's host shuts down while its agent is dead.
        let standby = &hosts[(healthy()? + 1) % 3];
        standby.sh(&format!(
            "mkdir /run/systemd/system/reeve-agent.service.d
             printf '[Service]\\nRestartSec=1h\\n' >/run/systemd/system/reeve-agent.service.d/slow.conf
             systemctl daemon-reload
             kill -KILL $({AGENT})"
        ))?;
        ensure!(standby.sh(STATE)? == "in archive recovery");
        shut_down(standby)?;
        ensure!(standby.sh(STATE)? == "shut down in recovery");

        let primary = &hosts[index_of(text(&reeve("group get vn-1")?["primary"]))?];
        primary.sh("dpkg --purge reeve reeve-registry reeve-agent")?;
        ensure!(primary.sh(STATE)?.starts_with("shut down"));
        primary.sh("test -e /etc/reeve/root.key -a -e /var/lib/reeve-registry/data/node_id")?;
        primary.sh(&format!("test ! -L {NO_CLUSTER}"))?;
        Ok(())
    })
}

/// Converts an agent's name to the index of its host, for example `db1` to 0.
fn index_of(agent: &str) -> Result<usize> {
    Ok(agent.trim_start_matches("db").parse::<usize>()? - 1)
}

/// Stops all services in the order of a real shutdown, and leaves systemd running.
fn shut_down(host: &Sandbox) -> Result<()> {
    host.sh("systemctl start shutdown.target").map(drop)
}

fn reeve_dev_onboards_a_tenant(host: &Sandbox) -> Result<()> {
    let script = "cd /tmp; export REEVE_CONFIG=/tmp/dev.toml
        reeve version | grep -E '^reeve [0-9.]+ .commit '
        reeve dev --nodes 1 --regions vn --tenants 0 >dev.log 2>&1 &
        trap 'kill $!; wait' EXIT
        until grep -qsx 'current = .dev.' dev.toml; do kill -0 $! || { cat dev.log; exit 1; }; sleep 0.2; done
        reeve tenant create first --region vn --channel ehr";
    host.sh(script).map(drop)
}

/// Runs the guide's commands for an installation on several hosts. `ssh` is replaced with a shell function that enters
/// a host's sandbox as root.
fn follow_the_guide(laptop: &Sandbox, hosts: &[Sandbox]) -> Result<()> {
    let guide = fs::read_to_string(repo("docs/guides/manual-setup.md"))?;
    let block = guide.split("```console\n").find(|block| block.starts_with("$ reeve cluster init"));
    let commands =
        block.and_then(|block| block.split("```").next()).context("no commands")?.replace("$ ", "");
    let count = commands.lines().filter(|line| line.starts_with("reeve ")).count();
    ensure!(count <= COMMANDS_MAX, "{count} commands");

    laptop
        .sh("mkdir /migrations && echo 'CREATE TABLE patient (name text);' >/migrations/V1__patients.sql")?;
    let enter = format!(
        "enter() {{ nsenter --target \"$1\" --all --root --wd {} \"${{@:2}}\"; }}",
        clean_env().join(" ")
    );
    let inits = hosts.iter().map(Sandbox::init).collect::<Result<Vec<_>>>()?.join(" ");
    let script = format!(
        "{enter}
         umask 077 # as on a hardened host, where sudo keeps it
         hosts=(none {inits})
         reeve() {{ enter {} reeve \"$@\"; }}
         ssh() {{ test \"$2\" = sudo && enter \"${{hosts[${{1//[!0-9]/}}]}}\" \"${{@:3}}\"; }}
         {commands}",
        laptop.init()?
    );
    run(Command::new("bash").args(["-euo", "pipefail", "-c", &script])).map(drop)
}
