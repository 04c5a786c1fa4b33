//! Every acknowledged change has exactly one audit record. Each shard's hash chain is intact, and is the same on all
//! nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::{ListShardsRequest, TailRecordsRequest};
use reeve_convert as convert;
use reeve_domain::audit::{Head, Record, Verifier};
use reeve_local::{Fleet, until};

use super::Mutant;
use crate::history::History;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The head of each shard's chain, and the records that each node returned up to those heads.
#[derive(Clone, Debug)]
pub struct Observation {
    pub heads: BTreeMap<String, Head>,
    pub nodes: Vec<Shards>,
}

/// Records in order, by shard.
pub type Shards = BTreeMap<String, Vec<Record>>;

pub const MUTANTS: &[Mutant<Observation>] = &[
    ("one byte of a record was flipped", |seen| {
        if let Some(record) = longest(seen).and_then(|records| records.last_mut()) {
            let middle = record.canonical.len() / 2;
            record.canonical[middle] ^= 1;
        }
    }),
    ("a record's hashes were changed", |seen| {
        if let Some(record) = longest(seen).and_then(|records| records.first_mut()) {
            record.leaf[0] ^= 1;
            record.chain[0] ^= 1;
        }
    }),
    ("a record was taken out", |seen| {
        if let Some(records) = longest(seen) {
            records.remove(0);
        }
    }),
    ("the last record is missing on one node", |seen| {
        if let Some(records) = longest(seen) {
            records.pop();
        }
    }),
    ("a record is duplicated", |seen| {
        if let Some(records) = longest(seen) {
            let copy = records[0].clone();
            records.insert(0, copy);
        }
    }),
    ("a node lost a whole shard", |seen| {
        seen.nodes[1].pop_first();
    }),
    ("there are no audit records", |seen| {
        seen.heads.clear();
        seen.nodes.iter_mut().for_each(BTreeMap::clear);
    }),
];

fn longest(seen: &mut Observation) -> Option<&mut Vec<Record>> {
    seen.nodes.first_mut()?.values_mut().max_by_key(|records| records.len())
}

/// Waits until every node serves the same intact chains. A node that lost records must first fetch them from the other
/// nodes.
pub async fn hold(fleet: &Fleet) -> Result<()> {
    until("the same audit log on every node", TIMEOUT, async || {
        verify(&History::default(), &observe(fleet).await?)?;
        Ok(Some(()))
    })
    .await
}

/// Reads the chain heads, and then asks every node for all records up to those heads.
pub async fn observe(fleet: &Fleet) -> Result<Observation> {
    let listed = fleet.api().audit().list_shards(ListShardsRequest::default()).await?.into_inner().shards;
    let mut heads = BTreeMap::new();
    for shard in listed {
        let chain = shard.chain_hash.as_slice().try_into().context("a head's hash is not 32 bytes")?;
        heads.insert(shard.name, Head { sequence: shard.last_sequence, chain });
    }
    let mut nodes = Vec::new();
    for node in fleet.nodes() {
        let api = node.api();
        let mut shards = Shards::new();
        for (name, head) in &heads {
            shards.insert(name.clone(), read(&api, name, head.sequence).await?);
        }
        nodes.push(shards);
    }
    Ok(Observation { heads, nodes })
}

/// Reads a shard's records up to `last`, the head that was read earlier.
async fn read(api: &Api, shard: &str, last: u64) -> Result<Vec<Record>> {
    let limit = u32::try_from(last)?;
    let request = TailRecordsRequest {
        shard: shard.to_owned(),
        from_sequence: 1,
        follow: true,
        limit,
        ..Default::default()
    };
    let mut stream = api.audit().tail_records(request).await?.into_inner();
    let mut records = Vec::new();
    while let Some(answer) = stream.message().await? {
        records.push(convert::record_from_wire(answer.record.context("an answer without a record")?)?);
    }
    Ok(records)
}

pub fn verify(history: &History, seen: &Observation) -> Result<()> {
    for (n, shards) in seen.nodes.iter().enumerate() {
        verify_node(history, &seen.heads, shards).with_context(|| format!("on node {}", n + 1))?;
    }
    let first = seen.nodes.first().context("no node was asked")?;
    ensure!(seen.nodes.iter().all(|shards| shards == first), "two nodes keep different records");
    Ok(())
}

fn verify_node(history: &History, heads: &BTreeMap<String, Head>, shards: &Shards) -> Result<()> {
    let mut written: BTreeMap<String, usize> = BTreeMap::new();
    for (name, head) in heads {
        let mut verifier = Verifier::new(name);
        for record in shards.get(name).with_context(|| format!("shard {name} is gone"))? {
            let shown = verifier.check(record)?;
            *written.entry(shown.request_id).or_default() += 1;
        }
        verifier.finish(head)?;
    }
    for (call, ..) in history.acked() {
        let count = written.get(&call.request_id).copied().unwrap_or_default();
        ensure!(count == 1, "{:?} of {} has {count} records", call.wanted, call.slug);
    }
    Ok(())
}
