//! A restarted node that cannot reach any peer flags all of its responses as stale.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use reeve_client::v1::read_level::Level;
use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{
    Claim, ErrorReason, Freshness, GetClusterRequest, ReadLevel, ResolveRequest, WatchRequest, claim,
};
use reeve_local::{Fleet, Node, ProxyMode, fake_agent, tenants, until};
use tonic::{Code, Request, Status};

const TIMEOUT: Duration = Duration::from_secs(60);
/// A short timeout for reads that need other nodes. Local reads use the longer `ISOLATED_TIMEOUT`, so that they also
/// succeed on a slow machine.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(2);
const ISOLATED_TIMEOUT: Duration = Duration::from_secs(30);

fn levels(revision: u64) -> [Level; 4] {
    [
        Level::Stale(Default::default()),
        Level::AtLeastRevision(revision),
        Level::Bounded(Default::default()),
        Level::Linearizable(Default::default()),
    ]
}

fn timeout_for(level: Level) -> Duration {
    match level {
        Level::Linearizable(_) | Level::AtLeastRevision(_) => OTHERS_TIMEOUT,
        _ => ISOLATED_TIMEOUT,
    }
}

async fn resolve(node: &Node, level: Level) -> Result<Freshness, Status> {
    let mut request = Request::new(ResolveRequest {
        claim: Some(Claim { kind: claim::Kind::Slug.into(), key: "kept".into() }),
        read: Some(ReadLevel { level: Some(level) }),
        ..Default::default()
    });
    request.set_timeout(timeout_for(level));
    let answer = node.api().resolver().resolve(request).await?.into_inner();
    Ok(answer.freshness.unwrap_or_default())
}

async fn read_freshness(node: &Node, level: Level) -> Result<Freshness, Status> {
    let mut request = Request::new(GetClusterRequest {
        read: Some(ReadLevel { level: Some(level) }),
        ..Default::default()
    });
    request.set_timeout(timeout_for(level));
    let answer = node.api().cluster().get_cluster(request).await?.into_inner();
    Ok(answer.freshness.unwrap_or_default())
}

/// Checks that the node ends a new watch with an error, and sends nothing but stale bookmarks before that error.
async fn watch(node: &Node, after_revision: u64) -> Result<()> {
    let request = WatchRequest { after_revision, ..Default::default() };
    let began = node.api().resolver().watch(request).await;
    let refused = match began {
        Ok(stream) => {
            let mut stream = stream.into_inner();
            loop {
                match tokio::time::timeout(ISOLATED_TIMEOUT, stream.message()).await? {
                    Ok(Some(response)) => match response.event {
                        Some(Event::Bookmark(response)) => {
                            let response = response.freshness.unwrap_or_default();
                            ensure!(
                                response.stale && response.staleness.is_none(),
                                "a bookmark is not flagged as stale: {response:?}"
                            );
                        }
                        other => bail!("a watch from revision {after_revision} received {other:?}"),
                    },
                    Ok(None) => bail!("a watch from revision {after_revision} ended without an error"),
                    Err(refused) => break refused,
                }
            }
        }
        Err(refused) => refused,
    };
    let reason = reeve_proto::error::info(&refused).reason;
    let is_elsewhere = matches!(reason, ErrorReason::NoLeader | ErrorReason::NotCaughtUp);
    ensure!(is_elsewhere, "a watch from revision {after_revision}: {refused}");
    Ok(())
}

/// Reads a complete listing, and returns its revision.
async fn list(node: &Node) -> Result<Option<u64>> {
    let mut stream = match node.api().resolver().watch(WatchRequest::default()).await {
        Ok(stream) => stream.into_inner(),
        Err(_) => return Ok(None),
    };
    while let Ok(Some(response)) = stream.message().await {
        if let Some(Event::InitialDone(done)) = response.event {
            return Ok(Some(done.revision));
        }
    }
    Ok(None)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn responses_before_a_node_has_recovered_are_flagged_as_stale() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).start().await?;
    let _hands = fake_agent::region(&fleet, "vn", 1).await?;
    let made = tenants::create(fleet.api(), tenants::order("kept", "kept.example", "vn", "ehr")).await?;
    tenants::ended(fleet.api(), &made.id, TIMEOUT).await?;
    let leader = fleet.leader().await?.id();
    let node = fleet.node(if leader == 3 { 2 } else { 3 })?;
    let known = resolve(node, Level::Linearizable(Default::default())).await?;
    ensure!(!known.stale && known.staleness.is_some(), "before the restart: {known:?}");

    // Cut all of the node's links to other nodes, and restart it. Clients can still reach it.
    node.kill9()?;
    let (out, back) = (format!("n{}->", node.id()), format!("->n{}", node.id()));
    let hops = fleet.hops();
    for name in hops.names().filter(|name| !name.starts_with("client->")) {
        if name.starts_with(&out) || name.ends_with(&back) {
            hops.get(name)?.set(ProxyMode::Cut);
        }
    }
    node.start()?;
    let first = until("an answer", TIMEOUT, async || {
        Ok(Some(read_freshness(node, Level::Stale(Default::default())).await?))
    })
    .await?;
    ensure!(first.stale && first.staleness.is_none(), "the node's first answer: {first:?}");
    let mut answered = 0;
    for level in levels(first.revision) {
        for response in [read_freshness(node, level).await, resolve(node, level).await] {
            match response {
                Ok(response) => {
                    answered += 1;
                    ensure!(response.stale && response.staleness.is_none(), "{level:?}: {response:?}");
                }
                Err(status) => {
                    let info = reeve_proto::error::info(&status);
                    match info.reason {
                        // The call timed out.
                        ErrorReason::Unspecified => {
                            let silent = [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled];
                            ensure!(silent.contains(&status.code()), "{level:?}: {status}");
                        }
                        ErrorReason::NoLeader | ErrorReason::NotCaughtUp => {}
                        // A refusal is also a response, so it must be flagged as stale too.
                        ErrorReason::TenantNotFound | ErrorReason::TenantNotServing => {
                            answered += 1;
                            let flag = info.metadata.get("stale").map(String::as_str);
                            ensure!(flag == Some("true"), "{level:?}: {status} is not flagged");
                        }
                        _ => bail!("{level:?}: {status}"),
                    }
                }
            }
        }
    }
    ensure!(answered >= 3, "only {answered} calls were answered, too few to check");
    watch(node, 0).await?;
    watch(node, first.revision).await?;

    fleet.hops().heal();
    until("an answer that is not flagged", TIMEOUT, async || {
        let response = resolve(node, Level::Linearizable(Default::default())).await?;
        Ok((!response.stale && response.revision >= known.revision).then_some(()))
    })
    .await?;
    let listed = until("a listing", TIMEOUT, async || list(node).await).await?;
    ensure!(listed >= known.revision, "the node's listing is at revision {listed}");
    fleet.shutdown().await
}
