//! A service keeps working while registry nodes fail and its credential is rotated.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::IdentityFiles;
use reeve_client::v1::operation::State;
use reeve_client::v1::{ListCredentialsRequest, RotateCredentialRequest, TransferLeaderRequest};
use reeve_interop::{Language, Program, TestFleet, Toolchain, verify_watch};
use reeve_local::{tenants, until};
use serde_json::Value;

use super::{DOMAIN, connection_args, service_config};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The grace period of a rotation. It is longer than the test waits, so the rotation finishes in time only if the
/// client acknowledges the new credential.
const GRACE: Duration = Duration::from_secs(600);
const TENANT: &str = "cho-ray";

/// Checks that a service keeps working while the test kills the leader, rotates the credential and freezes a node.
pub(super) async fn lives(world: &TestFleet, tools: &Toolchain, language: Language) -> Result<()> {
    let mut service = start(world, tools, language)?;
    let version = service.until("a connection", |output| connected(output).last().copied()).await?;
    service.until("a watch", watched_node).await?;
    all_answer(world, &mut service).await?;

    let (victim, changes) = kill_the_leader(world, &mut service).await?;
    rotate(world).await?;
    service
        .until("a connection with the next credential", |output| {
            connected(output).last().filter(|next| **next == version + 1).copied()
        })
        .await?;
    world.fleet.node(victim)?.start()?;
    all_answer(world, &mut service).await?;
    freeze_the_watched_node(world, &mut service).await?;
    all_answer(world, &mut service).await?;

    let output = service.leave().await?;
    let left = output.last().and_then(|line| line["identity"].as_str());
    let successor = IdentityFiles::in_folder(world.identity(left.context("no successor")?)).credentials()?;
    let former = IdentityFiles::in_folder(world.identity("ehr")).credentials()?;
    ensure!(
        successor.spiffe() == former.spiffe() && successor.serial() != former.serial(),
        "the certificate was not renewed"
    );
    let failed: Vec<_> = output.iter().filter(|line| line["event"] == "failed").collect();
    ensure!(failed.is_empty(), "calls failed: {failed:?}");
    ensure!(connected(&output) == [version, version + 1], "{:?}", connected(&output));
    verify_watch(&output, &changes)?;
    ensure!(holders(world).await? == 0, "the service has exited, but still counts as holding a credential");
    Ok(())
}

/// A node that has lost its quorum keeps sending bookmarks, which report growing staleness. Checks that the service
/// cancels its watch on such a node.
pub(super) async fn leaves_a_node_that_is_alone(
    world: &TestFleet,
    tools: &Toolchain,
    language: Language,
) -> Result<()> {
    let mut service = start(world, tools, language)?;
    let first_node = service.until("a watch", watched_node).await?;
    let others = || world.fleet.nodes().iter().filter(|node| node.id() != first_node);
    let from = service.output()?.len();
    others().for_each(|node| node.pause());
    let left = service.until("the service to cancel its watch", |output| {
        let mut all = output[from..].iter();
        all.any(|line| line["kind"] == "broken" && line["code"] == "CANCELLED").then_some(())
    });
    let left = left.await;
    others().for_each(|node| node.resume());
    left?;
    let change = world.change(TENANT, &format!("{language:?} is back")).await?;
    service.until("the next change to be received", |output| received_change(output, change)).await
}

fn start(world: &TestFleet, tools: &Toolchain, language: Language) -> Result<Program> {
    let mut command = tools.command(language, "live");
    command.args(connection_args(world, language, &world.identity("ehr"), &service_config()));
    command.arg(DOMAIN);
    Program::start(command)
}

/// Transfers leadership to the node that serves the watch, and kills that node. Changes the tenant before and after
/// the kill. Returns the node's id and the revisions of those changes.
async fn kill_the_leader(world: &TestFleet, service: &mut Program) -> Result<(u64, Vec<u64>)> {
    let victim = lead_from_the_watched_node(world, service).await?;
    let mut changes = Vec::new();
    for nth in 0..3 {
        changes.push(world.change(TENANT, &format!("before {nth}")).await?);
    }
    let before = service.output()?.len();
    world.fleet.node(victim)?.kill9()?;
    let after = service.output()?.len();
    for nth in 0..3 {
        changes.push(world.change(TENANT, &format!("after {nth}")).await?);
    }
    service
        .until("the watch to break", |output| {
            let mut all = output[before..].iter();
            all.any(|line| line["kind"] == "broken").then_some(())
        })
        .await?;
    let last = changes.last().copied().unwrap_or_default();
    service.until("the last change to be received", |output| received_change(output, last)).await?;
    answers_come_without(service, after, victim).await?;
    Ok((victim, changes))
}

/// The credential versions with which the service has connected over TLS.
fn connected(output: &[Value]) -> Vec<u64> {
    let all = output.iter().filter(|line| line["event"] == "connected" && line["encrypted"] == true);
    all.filter_map(|line| line["version"].as_u64()).collect()
}

/// The node that serves the service's watch, according to the last watch event.
fn watched_node(output: &[Value]) -> Option<u64> {
    let last = output.iter().rfind(|line| line["event"] == "watch")?;
    last["node"].as_u64()
}

fn received_change(output: &[Value], revision: u64) -> Option<()> {
    let all = output.iter().filter(|line| line["kind"] == "delta");
    all.filter_map(|line| line["revision"].as_u64()).any(|seen| seen >= revision).then_some(())
}

fn answered_without(output: &[Value], level: &str, node: u64) -> Option<()> {
    let mut all = output.iter().filter(|line| line["event"] == "resolved" && line["level"] == level);
    all.any(|line| !names(line, node)).then_some(())
}

fn names(line: &Value, node: u64) -> bool {
    line["nodes"].as_array().is_some_and(|nodes| nodes.contains(&node.into()))
}

/// Waits until every node has answered a linearizable `Resolve` call. All nodes are then healthy, so the test can
/// inject the next failure.
async fn all_answer(world: &TestFleet, service: &mut Program) -> Result<()> {
    let from = service.output()?.len();
    for node in world.fleet.nodes() {
        let description = format!("a response from node {}", node.id());
        let answered = |output: &[Value]| {
            let mut all = output[from..].iter().filter(|line| line["level"] == "linearizable");
            all.any(|line| names(line, node.id())).then_some(())
        };
        service.until(&description, answered).await?;
    }
    Ok(())
}

/// Freezes the node that serves the watch. Resumes that node after the service has moved its watch and its `Resolve`
/// calls to other nodes.
async fn freeze_the_watched_node(world: &TestFleet, service: &mut Program) -> Result<()> {
    let frozen = service.until("a watch", watched_node).await?;
    let node = world.fleet.node(frozen)?;
    node.pause();
    let gone_on = async {
        let from = service.output()?.len();
        let other = |output: &[Value]| watched_node(output).filter(|watched| *watched != frozen);
        service.until("a watch on another node", other).await?;
        answers_come_without(service, from, frozen).await
    };
    let gone_on = gone_on.await;
    node.resume();
    gone_on
}

/// Waits until nodes other than `node` have answered both bounded and linearizable reads. Only the output from line
/// `from` onward counts.
async fn answers_come_without(service: &mut Program, from: usize, node: u64) -> Result<()> {
    for level in ["bounded", "linearizable"] {
        let description = format!("{level} responses from the other nodes only");
        service.until(&description, |output| answered_without(&output[from..], level, node)).await?;
    }
    Ok(())
}

/// Transfers leadership to the node that serves the watch, so that killing the leader also breaks the watch.
async fn lead_from_the_watched_node(world: &TestFleet, service: &mut Program) -> Result<u64> {
    until("the watched node to lead", TIMEOUT, async || {
        let watched = watched_node(service.output()?).context("the watch has sent no event")?;
        let leader = world.fleet.leader().await?;
        if leader.id() == watched {
            return Ok(Some(watched));
        }
        let order = TransferLeaderRequest { to_node_id: watched, ..Default::default() };
        leader.api().cluster().transfer_leader(order).await?;
        Ok(None)
    })
    .await
}

async fn rotate(world: &TestFleet) -> Result<()> {
    let order = RotateCredentialRequest {
        request_id: reeve_client::request_id(),
        tenant: TENANT.to_owned(),
        grace: Some(prost_types::Duration::try_from(GRACE)?),
        ..Default::default()
    };
    let api = world.fleet.api();
    let operation = api.databases().rotate_credential(order).await?.into_inner().operation;
    let ended = tenants::ended(api, &operation.context("no operation")?.id, TIMEOUT).await?;
    ensure!(ended.state() == State::Done, "the credential was not changed: {ended:?}");
    Ok(())
}

/// How many processes hold a credential of the tenant.
async fn holders(world: &TestFleet) -> Result<u32> {
    let request = ListCredentialsRequest { tenant: TENANT.to_owned(), ..Default::default() };
    let listed = world.fleet.api().databases().list_credentials(request).await?.into_inner();
    Ok(listed.credentials.first().context("no credential")?.client_count)
}
