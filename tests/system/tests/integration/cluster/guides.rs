//! Runs the commands of docs/guides in order, with the real programs, on one machine.
//!
//! Each host in the guides is mapped to a set of local ports. Where a guide runs `systemctl`, the test starts or stops
//! the process itself.
//! Commands that need root or PostgreSQL are skipped; `LEFT_OUT` lists them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_local::{free_ports, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::fixtures::guide_steps::{self, Step, WORKSTATION};

const TIMEOUT: Duration = Duration::from_secs(120);
const HOSTS: [&str; 4] = ["n1", "n2", "n3", "n4"];

/// The commands that are skipped, each with the reason.
const LEFT_OUT: [(&str, &str); 7] = [
    ("sudo systemctl daemon-reload", "needs root and systemd"),
    ("sudo systemctl enable reeve-registry", "needs root and systemd"),
    ("sudo install -m 755", "needs root; the test does not replace the binary"),
    ("reeve cluster join-token --role agent", "needs PostgreSQL"),
    ("reeve-agent --config agent.toml join", "needs PostgreSQL"),
    (
        "reeve-agent --config agent.toml",
        "needs PostgreSQL; tests/system/tests/integration/recovery/agent_records.rs tests an agent's records",
    ),
    ("reeve cluster join-token --role service --name kiosk", "needs a tenant, and so PostgreSQL"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_guides_work_from_the_first_node_to_recovery_from_total_loss() -> Result<()> {
    let mut operator = Operator::new()?;
    operator.play("Create the cluster", &[]).await?;
    operator.play("Add a node", &[]).await?;
    operator.play("Add a node", &[("n2", "n3")]).await?;
    ensure!(operator.voters().await? == [1, 2, 3].into(), "all three nodes must be voters");
    operator.play("Add a PostgreSQL server", &[]).await?;
    operator.play("Enroll services and people", &[]).await?;
    operator.play("People's names", &[]).await?;

    // Upgrade one node at a time, ending with the leader.
    let leader = operator.status().await?["leader_id"].as_u64().context("no leader")?;
    let others = (1..=3).filter(|id| *id != leader);
    for id in others.chain([leader]) {
        operator.play("Upgrade the registry", &[("n2", &format!("n{id}"))]).await?;
    }
    let after = operator.status().await?;
    ensure!(after["leader_id"] != leader, "the leader did not transfer leadership when it stopped: {after}");

    operator.play("Add a node", &[("n2", "n4")]).await?;
    // These two sections show the packages' user and paths, but the test's nodes were set up by hand.
    let by_hand = [
        ("sudo rm -r /var/lib/reeve-registry/data", "rm -r reeve-hospital/n1"),
        ("sudo -u reeve ", ""),
        ("/etc/reeve/", "reeve-hospital/n2/"),
    ];
    operator.play("Replace a node", &by_hand).await?;
    ensure!(operator.voters().await? == [2, 3, 4].into(), "node 4 must replace node 1");
    operator.play("Rejoin a damaged node", &by_hand).await?;
    ensure!(operator.voters().await? == [3, 4, 5].into(), "the node must rejoin with a new id");
    operator.play("Back up the registry", &[]).await?;

    let before = operator.status().await?;
    operator.lose_everything()?;
    let blocks = guide_steps::steps("Recover only the registry")?;
    let second = blocks.iter().position(|step| step.words.starts_with("reeve cluster recover"));
    let (restore, recover) = blocks.split_at(second.context("the guide lacks `cluster recover`")?);
    operator.carry_out(restore, &[]).await?;
    operator.came_back(&before).await?;
    // Discard the restored cluster, and try the guide's second method, `cluster recover`.
    operator.lose_everything()?;
    operator.carry_out(recover, &[]).await?;
    operator.carry_out(&[Step::on_workstation("reeve cluster check")], &[]).await?;
    operator.came_back(&before).await?;

    // The module `certificate_expiry` runs these sections, because they need a clock that is two months ahead. Count
    // them as covered here.
    operator.played.extend(crate::cluster::certificate_expiry::SECTIONS.map(str::to_owned));
    ensure!(
        operator.played == guide_steps::headings(),
        "only these sections were run: {:?}",
        operator.played
    );
    let left_out: BTreeSet<_> = LEFT_OUT.iter().map(|(words, _)| *words).collect();
    ensure!(operator.left_out == left_out, "only these commands were skipped: {:?}", operator.left_out);
    for (words, why) in LEFT_OUT {
        println!("left out: {words} … ({why})");
    }
    Ok(())
}

/// Simulates an operator who follows the guides. All simulated machines share one folder.
struct Operator {
    dir: tempfile::TempDir,
    /// Each host's API port, peer port and HTTP port.
    ports: BTreeMap<&'static str, [u16; 3]>,
    services: BTreeMap<String, Service>,
    played: BTreeSet<String>,
    left_out: BTreeSet<&'static str>,
}

/// A node's configuration and process, as systemd would manage them.
struct Service {
    config: String,
    child: Option<Child>,
}

impl Drop for Service {
    fn drop(&mut self) {
        // The process may already have exited.
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Operator {
    fn new() -> Result<Operator> {
        let ports = free_ports(3 * HOSTS.len())?;
        let ports = ports.as_chunks::<3>().0.iter().copied();
        Ok(Operator {
            dir: tempfile::tempdir()?,
            ports: HOSTS.into_iter().zip(ports).collect(),
            services: BTreeMap::new(),
            played: BTreeSet::new(),
            left_out: BTreeSet::new(),
        })
    }

    /// Runs the commands of one section of the guides. `renamed` lists `(from, to)` replacements to apply to the
    /// commands, for example to change a host name.
    async fn play(&mut self, heading: &str, renamed: &[(&str, &str)]) -> Result<()> {
        let steps = guide_steps::steps(heading)?;
        self.carry_out(&steps, renamed).await.with_context(|| format!("docs/guides, {heading}"))
    }

    async fn carry_out(&mut self, steps: &[Step], renamed: &[(&str, &str)]) -> Result<()> {
        for step in steps {
            self.played.insert(step.heading.clone());
            let (mut machine, mut words) = (step.machine.clone(), step.words.clone());
            for (from, to) in renamed {
                machine = machine.replace(from, to);
                words = words.replace(from, to);
            }
            let done = self.say(&machine, &words).await;
            done.with_context(|| format!("{words}   (on {machine})\n{}", self.logs()))?;
        }
        Ok(())
    }

    async fn say(&mut self, machine: &str, words: &str) -> Result<()> {
        match words {
            "sudo systemctl stop reeve-registry" => return self.stop(machine).await,
            "sudo systemctl start reeve-registry" => return self.start(machine, None),
            "reeve cluster check" => return self.check().await,
            _ => {}
        }
        if let Some((left_out, _)) = LEFT_OUT.iter().find(|(left_out, _)| words.starts_with(left_out)) {
            self.left_out.insert(*left_out);
            return Ok(());
        }
        ensure!(!words.starts_with("sudo "), "the command needs root, and is not in LEFT_OUT");
        if let Some(config) = in_foreground(words) {
            return self.start(machine, Some(config));
        }
        let (_, stderr) = self.run(machine, words)?;
        // A restore prints a command to start the restored node. The guide instructs the operator to run that command.
        let begins = "start it with: ";
        let printed = stderr.lines().find_map(|line| line.strip_prefix(begins));
        match printed.filter(|_| !words.starts_with("reeve cluster init")) {
            Some(command) => {
                let config = in_foreground(command).context("the printed command does not start a node")?;
                self.start("n1", Some(config))
            }
            None => Ok(()),
        }
    }

    /// Runs a command that must succeed. Returns its standard output and standard error.
    fn run(&self, machine: &str, words: &str) -> Result<(String, String)> {
        let programs = reeve_local::registry_program()?;
        let programs = programs.parent().context("the program has no parent folder")?;
        let home = self.dir.path().join(format!("home of {machine}"));
        fs::create_dir_all(&home)?;
        let ran = Command::new("bash")
            .args(["-euc", &self.here(words)])
            .current_dir(self.dir.path())
            .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
            .env("REEVE_BIN_DIR", programs)
            .env("REEVE_CONFIG", home.join("config.toml"))
            .stdin(Stdio::null())
            .output()?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let (out, stderr) = (text(&ran.stdout), text(&ran.stderr));
        ensure!(ran.status.success(), "{}\n{out}\n{stderr}", ran.status);
        Ok((out, stderr))
    }

    /// Replaces the guides' host addresses with local ones.
    fn here(&self, words: &str) -> String {
        let mut here = words.to_owned();
        for (host, [api, peer, http]) in &self.ports {
            here = here.replace(&format!("{host}.example:7400"), &format!("127.0.0.1:{api}"));
            here = here.replace(&format!("{host}.example:7401"), &format!("127.0.0.1:{peer}"));
            if *host == "n1" {
                here = here.replace("127.0.0.1:7403", &format!("127.0.0.1:{http}"));
            }
        }
        here
    }

    /// Starts a node with `config`. If `config` is `None`, the node uses its previous configuration.
    fn start(&mut self, machine: &str, config: Option<&str>) -> Result<()> {
        let had = self.services.get(machine).map(|service| service.config.clone());
        let config = config.map(str::to_owned).or(had).context("no node was ever started on this machine")?;
        let log = File::options().create(true).append(true).open(self.log(machine))?;
        let [_, _, http] = self.ports[machine];
        let child = Command::new(reeve_local::registry_program()?)
            .args(["--config", &config])
            .current_dir(self.dir.path())
            // In the guides, all nodes use the same HTTP port. Here they share one machine, so each node needs its
            // own port.
            .env("REEVE_REGISTRY_LISTEN__HTTP", format!("127.0.0.1:{http}"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let child = Some(child);
        self.services.insert(machine.to_owned(), Service { config, child });
        Ok(())
    }

    /// Sends SIGTERM, and checks that the node exits cleanly.
    async fn stop(&mut self, machine: &str) -> Result<()> {
        let service = self.services.get_mut(machine).context("no node runs on this machine")?;
        let mut child = service.child.take().context("the node is already stopped")?;
        kill_process(Pid::from_child(&child), Signal::TERM)?;
        let ended = until("the node to exit", TIMEOUT, async || Ok(child.try_wait()?)).await?;
        ensure!(ended.code() == Some(0), "the node exited with {ended}");
        Ok(())
    }

    /// Waits until `cluster check` passes and every node is a voter.
    async fn check(&self) -> Result<()> {
        until("the cluster to be healthy", TIMEOUT, async || {
            self.run(WORKSTATION, "reeve cluster check")?;
            let status = self.status().await?;
            let nodes = status["nodes"].as_array().context("no nodes")?;
            let votes = |node: &Value| node["role"] == "leader" || node["role"] == "follower";
            ensure!(nodes.iter().all(votes), "not every node is a voter yet: {status}");
            Ok(Some(()))
        })
        .await
    }

    async fn status(&self) -> Result<Value> {
        let (out, _) = self.run(WORKSTATION, "reeve cluster status -o json")?;
        Ok(serde_json::from_str(&out)?)
    }

    async fn voters(&self) -> Result<BTreeSet<u64>> {
        self.check().await?;
        let (names, _) = self.run(WORKSTATION, "reeve cluster members -o name")?;
        Ok(names.lines().map(str::parse).collect::<Result<_, _>>()?)
    }

    /// Kills all nodes, and deletes the folder of any earlier restore.
    fn lose_everything(&mut self) -> Result<()> {
        self.services.clear();
        let restored = self.dir.path().join("reeve-hospital-2");
        match restored.exists() {
            true => Ok(fs::remove_dir_all(restored)?),
            false => Ok(()),
        }
    }

    async fn came_back(&self, before: &Value) -> Result<()> {
        let after = self.status().await?;
        ensure!(after["cluster"] == before["cluster"], "{after}");
        ensure!(after["cluster_id"] != before["cluster_id"], "the cluster id must change: {after}");
        let revision = |status: &Value| status["freshness"]["revision"].as_u64();
        ensure!(
            revision(&after) > revision(before),
            "the revision must increase, from\n{before}\nto\n{after}"
        );
        Ok(())
    }

    fn log(&self, machine: &str) -> PathBuf {
        self.dir.path().join(format!("{machine}.log"))
    }

    /// The last lines of every node's log.
    fn logs(&self) -> String {
        let last = |machine: &String| {
            let text = fs::read_to_string(self.log(machine)).unwrap_or_default();
            let lines: Vec<&str> = text.lines().rev().take(15).collect();
            let lines: Vec<&str> = lines.into_iter().rev().collect();
            format!("{machine}:\n  {}", lines.join("\n  "))
        };
        self.services.keys().map(last).collect::<Vec<_>>().join("\n")
    }
}

/// If the command runs a node in the foreground, returns its configuration file.
fn in_foreground(words: &str) -> Option<&str> {
    let config = words.strip_prefix("reeve-registry --config ")?;
    (!config.contains(' ')).then_some(config)
}

#[test]
fn a_missing_section_is_an_error() {
    assert!(guide_steps::steps("Create the cluster").is_ok_and(|steps| steps.len() > 3));
    assert!(guide_steps::steps("Sing").is_err());
}
