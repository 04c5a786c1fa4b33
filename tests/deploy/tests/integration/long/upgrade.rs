//! Tests a rolling upgrade from the real programs of the last release. The old CLI and the old client library must
//! keep working throughout.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use reeve_local::{free_ports, program};
use rustix::process::{Signal, geteuid};
use serde_json::Value;

use crate::fixture::service::{Service, postmaster};
use crate::fixture::{from_script, list, repo, run, three_voters, wait};

const OLD_VERSION: u64 = 12;

#[test]
fn a_rolling_upgrade_from_the_last_release_causes_no_failed_call_and_no_lost_write() -> Result<()> {
    let Some(old) = from_script(&mut Command::new(repo("scripts/release/last-release.sh")))? else {
        return Ok(());
    };
    let dir = tempfile::Builder::new().prefix("reeve-upgrade-").tempdir()?;
    // If the test runs as root, PostgreSQL runs as another user, who needs access to this folder.
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let site = Site { dir: dir.path(), old: &old, ports: free_ports(11)? };
    let mut nodes = site.start_nodes()?;
    let mut agent = site.start_agent()?;
    site.create_tenant("before")?;
    site.old("cluster join-token --role service --name app --out app.token")?;
    let enroll =
        format!("cluster enroll --token-file app.token --name app --dir app --nodes {}", site.nodes());
    run(&mut site.command(&old.join("reeve"), "service", &enroll))?;
    run(&mut site.command(&old.join("reeve"), "service", "service-file services.conf"))?;

    // Start a process that uses the old client library, with a watch and a pool. The process exits at its first error.
    let mut client =
        site.command(&old.join("reeve"), "service", "bench connect before.example --rounds 1000000000");
    let mut client = Client(client.stderr(File::create(dir.path().join("client.log"))?).spawn()?);
    let load = Load::default();
    let upgraded = std::thread::scope(|scope| {
        let writer = scope.spawn(|| load.run(&site));
        let upgraded = upgrade(&site, &load, &mut nodes, &mut agent);
        load.should_stop.store(true, Ordering::SeqCst);
        writer.join().unwrap().and(upgraded)
    });
    upgraded.inspect_err(|_| nodes.iter().chain([&agent]).for_each(|one| println!("{}", one.log())))?;

    // Each acknowledged change has one audit record.
    let written = load.written.load(Ordering::SeqCst);
    ensure!(site.current_json("tenant get before")?["labels"]["round"] == written.to_string());
    site.current("audit export audit.export")?;
    site.current("audit verify audit.export")?;
    let audit = site.current_json("audit tail --shard before --limit 1000000")?;
    let updates = list(&audit["records"]).filter(|record| record["action"] == "tenant.update").count();
    ensure!(updates as u64 == written, "{updates} records of {written} changes");
    let rows = site.sql("SELECT count(*) FROM patient")?;
    ensure!(rows == written.to_string(), "{rows} of {written} rows");

    // The old programs must work against the upgraded cluster.
    site.create_tenant("after")?;
    site.current("secret rotate after")?;
    site.old("secret rotate before --grace 10s")?;
    wait("the old client to use the new login", || {
        let ages = site.current_json("secret age before --clients")?;
        ensure!(holds_version(&ages, 2), "{ages}");
        Ok(())
    })?;
    let log = fs::read_to_string(dir.path().join("client.log"))?;
    ensure!(client.0.try_wait()?.is_none(), "the old client has failed: {log}");

    site.current(&format!("schema push pushed {}", repo("deploy/examples/ehr").display()))?;
    site.current("tenant create new --region vn --channel pushed").map(drop)
}

#[test]
fn cluster_of_the_last_release_renews_its_ca_and_the_old_programs_keep_working() -> Result<()> {
    let Some(old) = from_script(&mut Command::new(repo("scripts/release/last-release.sh")))? else {
        return Ok(());
    };
    let dir = tempfile::Builder::new().prefix("reeve-ca-").tempdir()?;
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755))?;
    let site = Site { dir: dir.path(), old: &old, ports: free_ports(11)? };
    let mut nodes = site.start_nodes()?;
    for (id, node) in (1..).zip(&mut nodes) {
        node.end(Signal::TERM)?;
        site.install(&format!("n{id}"), &program("reeve-registry")?)?;
        let config = dir.path().join(format!("n{id}/registry.toml"));
        let short = "\n[access]\nissuing_ca_lifetime_ms = 90000\nca_check_interval_ms = 1000\n";
        fs::write(&config, fs::read_to_string(&config)? + short)?;
        node.respawn()?;
        wait("the node to vote", || three_voters(&site.old_json("cluster status")?))?;
    }
    // The renewal must work with the root CA key that was stored by the last release.
    site.current("ca renew")?;
    let first = site.current_json("ca status")?["issuing"]["sha256"].clone();

    let load = Load::default();
    let outlive = || {
        let _agent = site.start_agent()?;
        site.create_tenant("before")?;
        site.old("cluster join-token --role service --name app --out app.token")?;
        let enroll =
            format!("cluster enroll --token-file app.token --name app --dir app --nodes {}", site.nodes());
        let service = |words: &str| site.command(&old.join("reeve"), "service", words);
        run(&mut service(&enroll))?;
        run(&mut service("service-file services.conf"))?;
        let mut client = Client(
            service("bench connect before.example --rounds 1000000000").stderr(Stdio::null()).spawn()?,
        );
        // The benchmark client renews its certificate only in memory. This second process renews the certificate files,
        // which the test's last command needs in order to connect.
        let _renewer = Client(service("service-file watched.conf --watch").stderr(Stdio::null()).spawn()?);
        // Wait for three renewals. By then the CA that signed the clients' first certificates has expired.
        let mut seen = vec![site.current_json("ca status")?["issuing"]["sha256"].clone()];
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| load.run(&site));
            let mut watch = || {
                while seen.len() < 4 {
                    load.wait_progress()?;
                    seen.push(site.current_json("ca status")?["issuing"]["sha256"].clone());
                    seen.dedup();
                }
                load.wait_progress()
            };
            let watched = watch();
            load.should_stop.store(true, Ordering::SeqCst);
            writer.join().unwrap().and(watched)
        })?;
        ensure!(client.0.try_wait()?.is_none(), "the old client has failed");
        run(&mut service("resolve before.example"))?;
        ensure!(seen[3] != first);
        site.create_tenant("after")
    };
    // Run `ca sync` in a loop to keep the admin's certificate valid. The CLI's automatic renewal runs at most once an
    // hour, and this test's CAs expire sooner than that.
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                let _ = site.current("ca sync");
                std::thread::sleep(std::time::Duration::from_secs(2));
            }
        });
        let outlived = outlive();
        is_over.store(true, Ordering::SeqCst);
        outlived.map(drop)
    })
}

fn holds_version(ages: &Value, version: u64) -> bool {
    list(&ages["credentials"])
        .any(|tenant| list(&tenant["clients"]).any(|client| client["newest_version"] == version))
}

fn upgrade(site: &Site<'_>, load: &Load, nodes: &mut [Service], agent: &mut Service) -> Result<()> {
    let (old, new) = (site.old.join("reeve-registry"), program("reeve-registry")?);
    let version = || Ok::<_, anyhow::Error>(site.old_json("cluster status")?["cluster_version"].as_u64());
    let leader = site.old_json("cluster status")?["leader_id"].as_u64().context("no leader")?;
    let [first, second] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    load.wait_progress()?;
    // Until the last node is upgraded, any node can be downgraded.
    for (id, program) in [(first, &new), (second, &new), (first, &old), (first, &new), (leader, &new)] {
        ensure!(version()? == Some(OLD_VERSION), "the cluster version rose too early");
        let node = &mut nodes[id as usize - 1];
        ensure!(node.end(Signal::TERM)?.success(), "node {id} did not stop cleanly");
        site.install(&format!("n{id}"), program)?;
        node.respawn()?;
        wait("the node to vote", || {
            site.old("cluster check")?;
            three_voters(&site.old_json("cluster status")?)
        })?;
        load.wait_progress()?;
    }
    wait("the cluster version to rise", || {
        ensure!(version()? > Some(OLD_VERSION));
        Ok(())
    })?;
    site.create_tenant("by-the-old-agent")?;
    // The upgrade step for a channel that is a folder on the agent. Its configuration keeps the key.
    site.old(&format!("schema push ehr {}", repo("deploy/examples/ehr").display()))?;

    // Use a separate tenant for the isolation scan below. A scan changes the tenant's etag, which could make the
    // load's next `tenant set` fail.
    site.create_tenant("idle")?;
    // Stop the agent with SIGUSR1, as `systemctl restart` does. This signal leaves PostgreSQL running.
    let data_dir = site.dir.join("db/postgres");
    let before = postmaster(&data_dir)?;
    agent.end(Signal::USR1)?;
    site.install("db", &program("reeve-agent")?)?;
    agent.respawn()?;
    wait("the new agent", || site.current("isolation scan idle"))?;
    load.wait_progress()?;
    ensure!(postmaster(&data_dir)? == before, "PostgreSQL was restarted");
    Ok(())
}

/// The workload during the upgrade. Each round changes a tenant's label with the old CLI, resolves the tenant, and
/// writes a row. The rounds continue until the test stops them or a call fails.
#[derive(Default)]
struct Load {
    written: AtomicU64,
    should_stop: AtomicBool,
}

impl Load {
    fn run(&self, site: &Site<'_>) -> Result<()> {
        let round = |number: u64| {
            site.old(&format!("tenant set before --label round={number}"))?;
            site.old("resolve before.example")?;
            site.sql(&format!(
                "INSERT INTO patient (mrn, family_name, given_name, birth_date) VALUES ('LOAD-{number}', 'Lê', 'An', '1970-01-01')"
            ))
        };
        while !self.should_stop.load(Ordering::SeqCst) {
            round(self.written.load(Ordering::SeqCst) + 1)
                .inspect_err(|_| self.should_stop.store(true, Ordering::SeqCst))?;
            self.written.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    }

    fn wait_progress(&self) -> Result<()> {
        let wanted = self.written.load(Ordering::SeqCst) + 5;
        let has_failed = || self.should_stop.load(Ordering::SeqCst);
        wait("five writes", || {
            ensure!(has_failed() || self.written.load(Ordering::SeqCst) >= wanted);
            Ok(())
        })?;
        ensure!(!has_failed(), "a call has failed");
        Ok(())
    }
}

struct Client(Child);

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The simulated hosts. Each host is a folder, and a symlink named `program` in that folder selects the binary that
/// the host runs.
struct Site<'a> {
    dir: &'a Path,
    /// The folder of the last release's programs.
    old: &'a Path,
    /// Three ports for each node, followed by PostgreSQL's port and the agent's HTTP port.
    ports: Vec<u16>,
}

impl Site<'_> {
    fn start_nodes(&self) -> Result<Vec<Service>> {
        let mut nodes = Vec::new();
        for (id, ports) in (1..=3).zip(self.ports.chunks(3)) {
            let host = format!("n{id}");
            let addresses = format!(
                "--api 127.0.0.1:{} --peer 127.0.0.1:{} --http 127.0.0.1:{}",
                ports[0], ports[1], ports[2]
            );
            let registry = self.old.join("reeve-registry");
            if id == 1 {
                self.old(&format!("cluster init --dir . --name hospital --regions vn {addresses}"))?;
            } else {
                self.old(&format!("cluster add-node --dir {host} {addresses}"))?;
                let join = format!("--config {host}/registry.toml join --token-file {host}/join.token");
                run(&mut self.command(&registry, "admin", &join))?;
            }
            let config = self.dir.join(&host).join("registry.toml");
            nodes.push(Service::spawn(&self.install(&host, &registry)?, &config)?);
            wait("the node to vote", || {
                ensure!(self.old_json("cluster status")?["quorum"]["healthy"] == id);
                Ok(())
            })?;
        }
        self.old("context refresh")?;
        Ok(nodes)
    }

    fn start_agent(&self) -> Result<Service> {
        let dir = self.dir.join("db");
        let nodes: Vec<String> = self.nodes().split(',').map(str::to_owned).collect();
        let run_as = if geteuid().is_root() { "run_as = 'postgres'" } else { "" };
        let config = format!(
            "name = 'db'
             data_dir = '{dir}/agent'
             registry.nodes = {nodes:?}
             http.listen = '127.0.0.1:{http}'
             schemas.ehr = '{schema}'
             [postgres]
             data_dir = '{dir}/postgres'
             socket_dir = '{dir}/run'
             listen = '127.0.0.1'
             advertise_host = '127.0.0.1'
             port = {port}
             {run_as}",
            dir = dir.display(),
            schema = repo("deploy/examples/ehr").display(),
            port = self.ports[9],
            http = self.ports[10],
        );
        fs::create_dir(&dir)?;
        fs::write(dir.join("agent.toml"), config)?;
        self.old("cluster join-token --role agent --name db --region vn --out db.token")?;
        let program = self.install("db", &self.old.join("reeve-agent"))?;
        run(&mut self.command(&program, "admin", "--config db/agent.toml join --token-file db.token"))?;
        let agent = Service::spawn(&program, &dir.join("agent.toml"))?;
        wait("the agent", || self.old("tenant create before --region vn --channel ehr --dry-run"))?;
        Ok(agent)
    }

    fn install(&self, host: &str, program: &Path) -> Result<PathBuf> {
        let link = self.dir.join(host).join("program");
        let _ = fs::remove_file(&link);
        symlink(program, &link)?;
        Ok(link)
    }

    fn nodes(&self) -> String {
        [0, 3, 6].map(|index| format!("127.0.0.1:{}", self.ports[index])).join(",")
    }

    fn create_tenant(&self, slug: &str) -> Result<String> {
        self.old(&format!("tenant create {slug} --region vn --channel ehr --domain {slug}.example"))
    }

    fn sql(&self, statement: &str) -> Result<String> {
        let mut psql = Command::new("psql");
        psql.env("PGSERVICEFILE", self.dir.join("services.conf"));
        run(psql.current_dir(self.dir).args(["service=before", "-XAtc", statement]))
    }

    fn command(&self, program: &Path, context: &str, words: &str) -> Command {
        let mut command = Command::new(program);
        command.args(words.split(' ')).current_dir(self.dir).stdin(Stdio::null());
        command.env("REEVE_CONFIG", self.dir.join(format!("{context}.toml")));
        command
    }

    fn old(&self, words: &str) -> Result<String> {
        run(&mut self.command(&self.old.join("reeve"), "admin", words))
    }

    fn old_json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.old(&format!("{words} -o json"))?)?)
    }

    fn current(&self, words: &str) -> Result<String> {
        run(&mut self.command(&program("reeve")?, "admin", words))
    }

    fn current_json(&self, words: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.current(&format!("{words} -o json"))?)?)
    }
}
