//! Detects changes to the registry by comparing its revision, its state hash and the head of each audit log shard.
//!
//! Even a refused command is a Raft log entry, so the state machine advances its clock and stores the command's
//! request id. The hash leaves out the clock and the request ids, so a refused command does not count as a change.
//!
//! The leader and the running agent may make background changes during a test. To recognize those changes, the check
//! looks up the actor in the audit record of each new revision. A revision without an audit record fails the check.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::read_level::Level;
use reeve_client::v1::{GetClusterRequest, ListShardsRequest, ReadLevel, TailRecordsRequest};
use reeve_domain::audit;

/// The actors that make changes on their own: the leader's controllers and the running agent.
const OTHERS: [&str; 2] = ["pilot", "spiffe://hospital/agent/vn-1"];

/// The registry's revision, state hash and audit log heads at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    revision: u64,
    hash: String,
    heads: BTreeMap<String, u64>,
}

/// Takes a fingerprint. This needs two RPCs, and starts again if the revision changes between them.
pub async fn capture(api: &Api) -> Result<Fingerprint> {
    let read = || Some(ReadLevel { level: Some(Level::Linearizable(Default::default())) });
    loop {
        let request = GetClusterRequest { read: read(), with_state_hash: true, content_only: true };
        let cluster = api.cluster().get_cluster(request).await?.into_inner();
        let listed = api.audit().list_shards(ListShardsRequest { read: read() }).await?;
        let listed = listed.into_inner();
        let revision = cluster.freshness.context("no freshness")?.revision;
        if listed.freshness.context("no freshness")?.revision == revision {
            let shards = listed.shards.into_iter();
            return Ok(Fingerprint {
                revision,
                hash: cluster.state_hash,
                heads: shards.map(|shard| (shard.name, shard.last_sequence)).collect(),
            });
        }
    }
}

/// Checks that only the actors in `OTHERS` changed anything between two fingerprints.
pub async fn hold(api: &Api, before: &Fingerprint, after: &Fingerprint) -> Result<()> {
    if before.revision == after.revision {
        ensure!(before == after, "the registry changed without a new revision: {before:?} {after:?}");
    }
    let mut changes = Vec::new();
    for (shard, last) in &after.heads {
        let first = before.heads.get(shard).map_or(1, |known| known + 1);
        if first <= *last {
            changes.extend(records(api, shard, first).await?);
        }
    }
    // A record that is newer than `after` belongs to the next check.
    changes.retain(|change| change.revision.0 <= after.revision);
    if let Some(own) =
        changes.iter().find(|change| !OTHERS.contains(&change.actor.as_str()) && change.outcome != "refused")
    {
        anyhow::bail!("unexpected change: {} by {} on {}", own.action, own.actor, own.resource);
    }
    let revisions: Vec<u64> = changes.iter().map(|change| change.revision.0).collect();
    let missing = (before.revision + 1..=after.revision).find(|revision| !revisions.contains(revision));
    ensure!(missing.is_none(), "revision {missing:?} has no audit record");
    Ok(())
}

async fn records(api: &Api, shard: &str, first: u64) -> Result<Vec<audit::RecordFields>> {
    let request = TailRecordsRequest { shard: shard.to_owned(), from_sequence: first, ..Default::default() };
    let mut stream = api.audit().tail_records(request).await?.into_inner();
    let mut all = Vec::new();
    while let Some(response) = stream.message().await? {
        let record = response.record.context("no record")?;
        all.push(audit::decode(&record.canonical)?);
    }
    Ok(all)
}
