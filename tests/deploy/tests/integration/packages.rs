//! Installs the packages on three sandboxed hosts that run systemd, and follows the installation guide.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::fixture::sandbox::{Network, Sandbox, bind, clean_env};
use crate::fixture::{back_up_and_restore, replicated, repo, run, skip, text, three_voters, tool, wait};

/// The maximum number of `reeve` commands that the guide may need between installing the packages and having the first
/// tenant.
const COMMANDS_MAX: usize = 12;
const NO_CLUSTER: &str = "/etc/postgresql-common/createcluster.d/reeve-agent.conf";
const POSTMASTER: &str = "head -n 1 /var/lib/reeve-agent/postgres/postmaster.pid";
const AGENT: &str = "systemctl show --value --property MainPID reeve-agent";
const GUARD: &str = "grep -lsa '^/usr/bin/reeve-agent.guard' /proc/[0-9]*/cmdline";
const STATE: &str = "/usr/lib/postgresql/*/bin/pg_controldata /var/lib/reeve-agent/postgres | sed -n 's/.*cluster state: *//p'";

#[test]
fn the_packages_install_a_cluster_whose_postgresql_outlives_its_agent() -> Result<()> {
    let (Some(network), Some(_)) = (Network::create()?, tool("cargo-deb")?) else {
        return Ok(());
    };
    let Some(cgroup) = Cgroup::create()? else {
        return Ok(skip("it needs a writable cgroup2 hierarchy")?);
    };
    network.test(|network| {
        let packages = network.dir().join("packages");
        let programs = reeve_local::program("reeve")?.with_file_name("");
        let mut package = Command::new(repo("scripts/package.sh"));
        run(package
            .arg("--programs")
            .arg(programs)
            .arg("--out")
            .arg(&packages))?;

        let boot = |number: usize| boot(network, number, &cgroup.0);
        let mut hosts = (1..=3).map(boot).collect::<Result<Vec<_>>>()?;
        for host in &hosts {
            // Unpack and configure in separate steps, as apt does. Between them apt configures PostgreSQL, which
            // creates a cluster on port 5432 unless the `NO_CLUSTER` file is already in place.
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

        setup_gives_a_tenant(&boot(4)?)?;
        follow_the_guide(&laptop, &hosts)?;
        let reeve = |words: &str| {
            Ok::<Value, anyhow::Error>(serde_json::from_str(
                &laptop.sh(&format!("reeve {words} -o json"))?,
            )?)
        };
        let healthy = || {
            wait("three voters", || three_voters(&reeve("cluster status")?))?;
            index_of(&wait("two standbys", || replicated(&reeve("group get vn-1")?))?)
        };
        ensure!(reeve("tenant get cho-ray")?["state"] == "active");

        // Check that backups and restores work under the systemd unit's restrictions, which also apply to pg_dump,
        // pgBackRest and the scratch server.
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
                // Wait for longer than a lease.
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

/// The position of an agent's host: 0 for `db1`.
fn index_of(agent: &str) -> Result<usize> {
    Ok(agent.trim_start_matches("db").parse::<usize>()? - 1)
}

/// Starts systemd with only the packages' units and empty targets, so that none of this machine's services runs.
fn boot(network: &Network, number: usize, cgroup: &Path) -> Result<Sandbox> {
    let dir = network.dir().join(format!("n{number}-units"));
    let (vendor, local) = (dir.join("vendor"), dir.join("local"));
    fs::create_dir_all(vendor.join("service.d"))?;
    fs::create_dir_all(&local)?;
    let backups = network.dir().join("backups");
    fs::create_dir_all(&backups)?;
    for target in ["sysinit", "basic", "network-online", "multi-user", "shutdown"] {
        fs::write(vendor.join(format!("{target}.target")), "[Unit]\nDefaultDependencies=no\n")?;
    }
    let log = "[Service]\nStandardOutput=append:/var/log/services.log\nEnvironment=LLVM_PROFILE_FILE=/dev/null\n\
         Environment=REEVE_AGENT_HEALTH__MIN_FREE_DISK=1MB\n";
    fs::write(vendor.join("service.d/log.conf"), log)?;
    let mut options: Vec<OsString> = vec!["--cgroup".into(), cgroup.join(number.to_string()).into()];
    options.extend(bind(vendor, "/usr/lib/systemd/system", false));
    options.extend(bind(local, "/etc/systemd/system", false));
    options.extend(bind(network.dir().join("packages"), "/packages", true));
    options.extend(bind(backups, "/mnt/backups", false));
    let systemd = "container=sandbox SYSTEMD_GENERATOR_PATH=/nonexistent \
                   setpriv --bounding-set -sys_module,-sys_time,-sys_boot,-sys_rawio \
                   /usr/lib/systemd/systemd --system --unit=multi-user.target";
    let command = [clean_env(), systemd.split(' ').map(str::to_owned).collect()].concat();
    let names = [format!("n{number}"), format!("n{number}.example"), format!("db{number}.example")];
    let host = network.start(&names, &options, &command)?;
    wait("systemd", || host.sh("systemctl is-active multi-user.target"))?;
    // Container images have a `policy-rc.d` that stops packages from restarting services. Remove it.
    host.sh("rm -f /usr/sbin/policy-rc.d")?;
    Ok(host)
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

/// Runs `reeve setup` as sudo would, and then works as the ordinary user who called sudo.
fn setup_gives_a_tenant(host: &Sandbox) -> Result<()> {
    host.sh(
        "dpkg --install /packages/reeve_*.deb /packages/reeve-registry_*.deb /packages/reeve-agent_*.deb
        mkdir -p /home && useradd --create-home reeve-user
        umask 077
        for run in first repeated; do SUDO_USER=reeve-user reeve setup --store /mnt/backups/single; done
        cd /home/reeve-user
        setpriv --reuid reeve-user --regid reeve-user --clear-groups env HOME=$PWD bash -euc '
            mkdir migrations && echo \"CREATE TABLE patient (name text);\" >migrations/V1__patients.sql
            reeve schema push app migrations
            reeve tenant create acme --region local --channel app
            reeve psql acme -- -c \"TABLE patient\"
            reeve backup create acme
            reeve host invite node n9.example --dry-run'",
    )?;
    wait("the node's writes to the store", || {
        host.sh("cd /mnt/backups/single && ls audit/marker registry/*.snapshot")
    })?;
    shut_down(host)
}

/// Runs the guide's commands for separate hosts. The test's stand-in for `ssh` enters a host's sandbox as root.
fn follow_the_guide(laptop: &Sandbox, hosts: &[Sandbox]) -> Result<()> {
    let guide = fs::read_to_string(repo("docs/guides/install.md"))?;
    let block = guide.split("```sh\n").find(|block| block.starts_with("reeve cluster init"));
    let commands = block.and_then(|block| block.split("```").next()).context("no commands")?;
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

/// A new child of this process's cgroup. The systemd of each sandboxed host manages a cgroup inside it.
struct Cgroup(PathBuf);

impl Cgroup {
    fn create() -> Result<Option<Cgroup>> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let mount =
            mounts.lines().find(|line| line.contains(" cgroup2 ")).and_then(|line| line.split(' ').nth(1));
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let own = own.lines().find_map(|line| line.strip_prefix("0::"));
        let path =
            mount.zip(own).map(|(mount, own)| format!("{mount}{own}/reeve-test-{}", std::process::id()));
        Ok(path.filter(|path| fs::create_dir(path).is_ok()).map(|path| Cgroup(path.into())))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = run(Command::new("find").arg(&self.0).args(["-depth", "-type", "d", "-delete"]));
    }
}
