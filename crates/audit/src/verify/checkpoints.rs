//! Verifies the chain of checkpoints, and collects the heads that they sign. A head identifies the last record of a
//! shard (the records of one tenant, or of the fleet), or the last segment (batch of records) from a PostgreSQL server.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, stream};
use reeve_domain::Stamp;
use reeve_domain::audit::Head;
use reeve_domain::audit::store::layout;
use reeve_domain::digest::{self, Hash};
use reeve_storage::store::{Store, StoreError};

use super::{Kind, Report, Trust, list, range};
use crate::checkpoint::{Checkpoint, Expiry, MemberHead, Signed};
use crate::objects::{self, PARALLEL};

const DAY_MS: u64 = 86_400_000;

/// The signed heads of every shard and every member (PostgreSQL server). Each head is paired with the number of the
/// checkpoint that introduced it.
#[derive(Default)]
pub(super) struct History {
    pub shards: BTreeMap<String, Vec<(u64, Head)>>,
    pub members: BTreeMap<String, Vec<(u64, MemberHead)>>,
    pub expiry: Expiry,
    /// The number of the first checkpoint after each restore of the registry. A restore is detected by a change of the
    /// cluster id.
    pub restores: BTreeSet<u64>,
    /// Each checkpoint's time. A time that is earlier than the previous checkpoint's time is raised to match it, so
    /// that a backdated checkpoint cannot make records look old enough to expire.
    times: BTreeMap<u64, u64>,
}

pub(super) async fn verify(
    stores: &[Store],
    trust: &Trust,
    now: Stamp,
    report: &mut Report,
) -> Result<History, StoreError> {
    let listed = list(stores, objects::CHECKPOINTS).await?;
    let reads = listed.iter().filter_map(|object| {
        let number = objects::parse_checkpoint(&object.name)?;
        Some(async move { (number, object.read().await) })
    });
    let mut reads = stream::iter(reads).buffered(PARALLEL);
    let own = trust.checkpoint.as_ref();
    let (mut history, mut last, mut last_hash) = (History::default(), 0, Hash::default());
    while let Some((number, bytes)) = reads.next().await {
        let Some(bytes) = bytes? else { continue };
        let hash = digest::of_bytes(&[&bytes]);
        if own.is_some_and(|own| own.checkpoint.number == number && own.hash != hash) {
            let detail = format!("checkpoint {number} differs from your copy: the history was rewritten");
            report.add(Kind::Rewritten, number, detail);
        }
        if number > last + 1 {
            let detail = format!("the store lacks {}", range("checkpoint", last + 1, number - 1));
            report.add(Kind::Missing, last + 1, detail);
        }
        match Signed::parse(&bytes) {
            Err(why) => report.add(Kind::Altered, number, format!("checkpoint {number}: {why}")),
            Ok(signed) if signed.checkpoint.number != number => {
                let detail =
                    format!("checkpoint {number} is a copy of checkpoint {}", signed.checkpoint.number);
                report.add(Kind::Altered, number, detail);
            }
            Ok(signed) => {
                if number == last + 1 && signed.checkpoint.previous.0 != last_hash {
                    let detail = format!("checkpoint {number} does not follow the store's checkpoint {last}");
                    report.add(Kind::Altered, number, detail);
                }
                history.add(signed, trust, report);
            }
        }
        (last, last_hash) = (number, hash);
    }
    match own.map(|own| own.checkpoint.number) {
        Some(own) if own > last => {
            let detail = format!("the store ends at checkpoint {last}, before your checkpoint {own}");
            report.add(Kind::CutOff, own, detail);
        }
        _ if last == 0 => report.add(Kind::Missing, 0, "the store has no checkpoint".to_owned()),
        _ => {}
    }
    history.check_expiry(trust, now, report);
    Ok(history)
}

impl History {
    fn add(&mut self, signed: Signed, trust: &Trust, report: &mut Report) {
        let checkpoint = &signed.checkpoint;
        let number = checkpoint.number;
        let before = report.newest.take().map(|before| before.checkpoint);
        let (key_before, id_before) = before.map(|before| (before.key, before.cluster_id)).unzip();
        if key_before != Some(checkpoint.key) && !trust.allows(checkpoint.key) {
            let detail = format!("from checkpoint {number} on, another key signs: {}", checkpoint.key);
            report.add(Kind::UnknownKey, number, detail);
        }
        if id_before.is_some_and(|id| id != checkpoint.cluster_id) {
            self.restores.insert(number);
            report.notes.push(format!(
                "the registry was restored as cluster {} before checkpoint {number}",
                checkpoint.cluster_id
            ));
        }
        self.add_heads(checkpoint);
        self.expiry.merge(&checkpoint.expiry);
        let latest = self.times.values().next_back().copied().unwrap_or_default();
        self.times.insert(number, latest.max(checkpoint.time_ms));
        report.checkpoints += 1;
        report.newest = Some(signed);
    }

    fn add_heads(&mut self, checkpoint: &Checkpoint) {
        for shard in checkpoint.shards.keys() {
            self.shards.entry(shard.clone()).or_default();
        }
        // If this checkpoint omits a shard that an earlier checkpoint listed, treat the shard as empty.
        for (shard, heads) in &mut self.shards {
            let head = Head::from(checkpoint.shards.get(shard).copied().unwrap_or_default());
            if heads.last().is_none_or(|(_, before)| *before != head) {
                heads.push((checkpoint.number, head));
            }
        }
        for (member, head) in &checkpoint.members {
            let heads = self.members.entry(member.clone()).or_default();
            if heads.last().is_none_or(|(_, before)| before != head) {
                heads.push((checkpoint.number, head.clone()));
            }
        }
    }

    /// Checks that no records expired too early. The check uses the retention period that the auditor gave, not the
    /// period in the checkpoints. An attacker who controls the registry could sign checkpoints with a shorter period.
    fn check_expiry(&self, trust: &Trust, now: Stamp, report: &mut Report) {
        let through = self.expiry.held.values().copied().fold(self.expiry.through, u64::max);
        if through == 0 {
            return;
        }
        let signed = self.times.range(through..).next();
        let signed = signed.map_or(now, |(_, time)| Stamp(*time));
        let expired =
            format!("the records up to checkpoint {through} (dated {}) have expired", layout::day(signed));
        let days = trust.retention_days;
        match now.millis_since(signed) >= u64::from(days) * DAY_MS {
            true => report.notes.push(format!("{expired}, unless a legal hold protected them")),
            false => {
                let detail = format!("{expired} before they were {days} days old (--retention-days)");
                report.add(Kind::ExpiredEarly, through, detail);
            }
        }
    }
}
