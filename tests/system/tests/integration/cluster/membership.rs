//! Tests the commands that show, add and remove nodes, against a real cluster.

use std::io::BufRead;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_local::{Fleet, free_ports, until};
use reeve_proto::error::{Reason, info};
use serde_json::Value;

use crate::fixtures::reeve_program;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `reeve cluster` as the fleet's admin.
struct Admin<'a> {
    fleet: &'a Fleet,
    home: tempfile::TempDir,
}

impl Admin<'_> {
    fn run(&self, words: &str) -> Result<(Option<i32>, String, String)> {
        Admin::end(self.command(words).args(["-o", "json"]))
    }

    fn command(&self, words: &str) -> Command {
        let files = self.fleet.admin_files();
        let mut command = Command::new(reeve_program());
        command
            .arg("cluster")
            .args(words.split(' '))
            .args(["--nodes", &self.fleet.addresses().join(",")])
            .arg("--ca")
            .arg(files.ca)
            .arg("--cert")
            .arg(files.cert)
            .arg("--key")
            .arg(files.key)
            .env("REEVE_CONFIG", self.home.path().join("config.toml"))
            .env("NO_COLOR", "1")
            .stdin(Stdio::null());
        command
    }

    fn end(command: &mut Command) -> Result<(Option<i32>, String, String)> {
        let ran = command.output()?;
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ok((ran.status.code(), text(&ran.stdout), text(&ran.stderr)))
    }

    fn json(&self, words: &str, code: i32) -> Result<Value> {
        let (got, out, err) = self.run(words)?;
        ensure!(got == Some(code), "{words} ended with {got:?}\n{out}\n{err}");
        Ok(serde_json::from_str(&out)?)
    }

    fn refused(&self, words: &str, code: i32, reason: &str) -> Result<()> {
        let (got, out, err) = self.run(words)?;
        ensure!(got == Some(code), "{words} ended with {got:?}\n{out}\n{err}");
        ensure!(err.contains(reason), "{words}: {reason} is missing in\n{err}");
        Ok(())
    }
}

fn node(status: &Value, id: u64) -> Result<&Value> {
    let nodes = status["nodes"].as_array().context("no nodes")?;
    nodes.iter().find(|node| node["id"] == id).context("no such node")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_and_a_node_is_removed_only_if_the_quorum_survives() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).direct().start().await?;
    let home = tempfile::tempdir()?;
    let admin = Admin { fleet: &fleet, home };
    let cluster = fleet.cluster();

    let before = admin.json("status", 0)?;
    ensure!(before["quorum"]["voters"] == 3 && before["quorum"]["spare"] == 1, "{before}");
    for id in 1..=3 {
        let node = node(&before, id)?;
        ensure!(node["disk"] == "ok" && node["program_version"].is_string(), "{node}");
    }
    ensure!(admin.json("check", 0)?["passed"] == true);

    let leader = before["leader_id"].as_u64().context("no leader")?;
    let transfer_target = leader % 3 + 1;
    let handed = admin.json(&format!("transfer-leader --to {transfer_target}"), 0)?;
    ensure!(handed["from"] == leader && handed["to"] == transfer_target, "{handed}");
    ensure!(admin.json("status", 0)?["leader_id"] == transfer_target);

    // Kill the node that is neither the former nor the new leader. Both remaining nodes are then needed for a quorum.
    let dead = 6 - leader - transfer_target;
    let process = fleet.nodes().iter().find(|node| node.id() == dead);
    process.context("no such node")?.kill9()?;
    let killed = std::time::Instant::now();
    let ill = admin.json("check", 10)?;
    ensure!(ill["passed"] == false, "{ill}");
    let status = admin.json("status", 0)?;
    ensure!(node(&status, dead)?["unreachable"].is_string(), "{status}");
    ensure!(status["quorum"]["spare"] == 0, "{status}");

    admin.refused(&format!("remove-node {dead}"), 2, "add --confirm")?;
    admin.refused(&format!("remove-node {dead} --confirm other/{dead}"), 2, "CONFIRMATION_MISSING")?;
    admin.refused("remove-node 77 --confirm x/77", 3, "there is no node 77")?;
    until("the killed node to count as dead", std::time::Duration::from_secs(60), async || {
        let status = admin.json("status", 0)?;
        let silent = node(&status, dead)?["last_heard_ms"].as_u64();
        // `last_heard_ms` is missing if the current leader was elected after the node was killed. In that case, use
        // the time since the kill.
        let silent = silent.map_or(killed.elapsed(), std::time::Duration::from_millis);
        Ok((silent.as_secs() > 10).then_some(()))
    })
    .await?;
    let needed = format!("remove-node {leader} --confirm {cluster}/{leader}");
    admin.refused(&needed, 4, "QUORUM_AT_RISK")?;
    let tried = admin.json(&format!("{needed} --dry-run"), 0)?;
    ensure!(tried["review"]["consequences"][0]["kind"] == "quorum_at_risk", "{tried}");
    let removed = admin.json(&format!("remove-node {dead} --confirm {cluster}/{dead}"), 0)?;
    ensure!(removed["voters_before"] == 3 && removed["voters"] == 2, "{removed}");
    let members = admin.json("members", 0)?;
    ensure!(members["nodes"].as_array().map(Vec::len) == Some(2), "{members}");
    Ok(())
}

/// A node's process, which is killed when this value is dropped.
struct NodeProcess(Child);

impl Drop for NodeProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Spawns one of the `reeve-registry` commands that `add-node` printed, with its arguments unchanged.
fn say(command: &Value) -> Result<Child> {
    let mut words = command.as_str().context("no command")?.split(' ');
    ensure!(words.next() == Some("reeve-registry"), "{command}");
    let mut started = Command::new(reeve_local::registry_program()?);
    let quiet = started.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    Ok(quiet.args(words).spawn()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_shows_its_status_and_gains_a_voter_through_add_node() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().nodes(1).regions(no_regions).direct().start().await?;
    let home = tempfile::tempdir()?;
    let dir = home.path().join("n2");
    let admin = Admin { fleet: &fleet, home };
    status_is_watched_until_ctrl_c_and_members_are_named_for_scripts(&admin).context("one node")?;

    let ports = free_ports(3)?;
    let at = |port: usize| format!("127.0.0.1:{}", ports[port]);
    let add = format!(
        "add-node --dir {} --api {} --peer {} --http {} --root-key {}",
        dir.display(),
        at(0),
        at(1),
        at(2),
        fleet.dir().join("root.key").display()
    );
    let tried = admin.json(&format!("{add} --dry-run"), 0)?;
    ensure!(tried["dry_run"] == true && !dir.exists(), "{tried}");
    let made = admin.json(&add, 0)?;
    ensure!(made["commands"] == tried["commands"], "{made}\n{tried}");
    admin.refused(&add, 2, "already exists")?;
    ensure!(say(&made["commands"][0])?.wait()?.success(), "joining failed");
    let _node = NodeProcess(say(&made["commands"][1])?);
    until("two voters", std::time::Duration::from_secs(60), async || {
        let (_, out, _) = admin.run("status")?;
        let status: Value = serde_json::from_str(&out)?;
        Ok((status["quorum"]["voters"] == 2).then_some(()))
    })
    .await?;
    let members = admin.json("members", 0)?;
    let addresses = members["nodes"].as_array().context("no nodes")?;
    ensure!(addresses.iter().any(|node| node["api_address"] == at(0)), "{members}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_forward_leader_transfers_and_node_removals_to_the_leader() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).direct().start().await?;
    let before = fleet.leader().await?.id();
    let [transfer_target, dead] = [before % 3 + 1, (before + 1) % 3 + 1];

    // Each request goes to a follower.
    let request_transfer = |node: u64, to: u64| {
        let node = at(&fleet, node);
        let request_transfer = v1::TransferLeaderRequest { to_node_id: to, ..Default::default() };
        async move { anyhow::Ok(node?.api().cluster().transfer_leader(request_transfer).await.map(drop)) }
    };
    let refused =
        request_transfer(transfer_target, 77).await?.expect_err("a transfer to an unknown node must fail");
    ensure!(info(&refused).reason == Reason::NodeNotFound, "{refused}");
    request_transfer(dead, transfer_target).await??;
    until("the transfer target to become leader", TIMEOUT, async || {
        let seen = cluster_at(at(&fleet, dead)?).await?;
        Ok((seen.leader_id == transfer_target).then_some(()))
    })
    .await?;
    request_transfer(before, transfer_target).await??;
    ensure!(
        cluster_at(at(&fleet, before)?).await?.leader_id == transfer_target,
        "a transfer to the current leader changed the leader"
    );

    // A follower must forward a removal to the leader. The quorum check depends on when each node last responded, and
    // only the leader knows that.
    at(&fleet, dead)?.kill9()?;
    let remove = |request_id: &str, node: u64, through: u64| {
        let request_transfer = v1::RemoveNodeRequest {
            request_id: request_id.to_owned(),
            node_id: node,
            confirm: format!("{}/{node}", fleet.cluster()),
            force: false,
            ..Default::default()
        };
        let node = at(&fleet, through);
        async move { anyhow::Ok(node?.api().cluster().remove_node(request_transfer).await.map(drop)) }
    };
    until("the killed node to count as dead", TIMEOUT, async || {
        let seen = cluster_at(at(&fleet, transfer_target)?).await?;
        let silent = seen.nodes.into_iter().find(|node| node.id == dead);
        let silent = silent.and_then(|node| node.last_heard).context("the node never responded")?;
        Ok((silent.seconds > 10).then_some(()))
    })
    .await?;
    let removals = [before, transfer_target].map(|through| remove("needed", before, through));
    for refused in futures::future::join_all(removals).await {
        let refused = refused?.expect_err("a removal that would lose the quorum must fail");
        ensure!(info(&refused).reason == Reason::QuorumAtRisk, "{refused}");
        ensure!(refused.message().contains("only 1 of them"), "{refused}");
    }
    remove("gone", dead, before).await??;
    let seen = cluster_at(at(&fleet, before)?).await?;
    ensure!(!seen.nodes.iter().any(|node| node.id == dead && !node.api_address.is_empty()), "{seen:?}");
    remove("gone", dead, transfer_target).await?.context("a repeated request must succeed")?;
    Ok(())
}

fn at(fleet: &Fleet, id: u64) -> Result<&reeve_local::Node> {
    fleet.node(id)
}

async fn cluster_at(node: &reeve_local::Node) -> Result<v1::GetClusterResponse> {
    let request = v1::GetClusterRequest::default();
    Ok(node.api().cluster().get_cluster(request).await?.into_inner())
}

/// Checks that `members -o name` prints only node ids, and that `status --watch` runs until Ctrl-C. The cluster must
/// have exactly one node.
fn status_is_watched_until_ctrl_c_and_members_are_named_for_scripts(admin: &Admin<'_>) -> Result<()> {
    let (code, out, err) = Admin::end(admin.command("members").args(["-o", "name"]))?;
    ensure!((code, out.as_str()) == (Some(0), "1\n"), "{code:?}\n{out}\n{err}");
    let (code, _, err) = Admin::end(admin.command("check").args(["-o", "name"]))?;
    ensure!(code == Some(2) && err.contains("it is supported by"), "{code:?}\n{err}");

    for (form, begins) in [("table", "reported by"), ("json", "{\"cluster\":")] {
        let mut watching = admin.command("status --watch --every 50ms");
        let mut watching = watching.args(["-o", form]).stdout(Stdio::piped()).spawn()?;
        let lines = std::io::BufReader::new(watching.stdout.take().context("no output")?).lines();
        let mut blocks = 0;
        for line in lines {
            let line = line?;
            ensure!(!line.contains('\u{1b}'), "escape codes in piped output: {line}");
            blocks += usize::from(line.starts_with(begins));
            if blocks == 3 {
                break;
            }
        }
        ensure!(blocks == 3, "{form}: the watch ended after {blocks} updates");
        let pid = rustix::process::Pid::from_child(&watching);
        rustix::process::kill_process(pid, rustix::process::Signal::INT)?;
        let ended = watching.wait()?;
        ensure!(ended.code() == Some(0), "{form}: Ctrl-C must exit with 0, but got {ended}");
    }
    Ok(())
}
