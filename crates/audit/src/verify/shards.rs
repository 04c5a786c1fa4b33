//! Verifies the hash chains of the registry's records.
//!
//! A shard is the chain of one tenant, or of the fleet. Each checkpoint signs the shard's head, which identifies its
//! last record at that time. The records must lead from each signed head to the next without a break.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures::{StreamExt, stream};
use reeve_domain::audit::{Head, Record, Verifier};
use reeve_domain::digest::Hash;
use reeve_storage::store::{Store, StoreError};

use super::checkpoints::History;
use super::{Kind, Object, Report, list};
use crate::line::Line;
use crate::objects::{self, PARALLEL};

/// A record's link to the previous record. Links are kept in a map whose key is the record's own chain hash.
struct Link {
    before: Head,
    is_signed: bool,
}

pub(super) async fn verify(
    stores: &[Store],
    history: &History,
    report: &mut Report,
) -> Result<(), StoreError> {
    let listed = list(stores, objects::RECORDS).await?;
    let mut by_shard: BTreeMap<&str, Vec<&Object>> = BTreeMap::new();
    by_shard.extend(history.shards.keys().map(|shard| (shard.as_str(), Vec::new())));
    for object in &listed {
        // Skip expired objects, because the registry may delete them at any moment.
        let parsed = objects::parse_records(&object.name);
        if let Some((_, shard)) = parsed.filter(|(number, shard)| *number > history.expiry.of(shard)) {
            by_shard.entry(shard).or_default().push(object);
        }
    }
    let mut unsigned = 0;
    for (shard, objects) in by_shard {
        let reads = objects.into_iter().map(|object| async move { (object, object.read().await) });
        let mut reads = stream::iter(reads).buffered(PARALLEL);
        let mut links = HashMap::new();
        while let Some((object, bytes)) = reads.next().await {
            let Some(bytes) = bytes? else { continue };
            if let Err(why) = read_links(shard, &bytes, &mut links) {
                report.add(Kind::Altered, 0, format!("{}: {why}", object.name));
            }
        }
        follow(shard, history, &mut links, report);
        let signed = links.values().filter(|link| link.is_signed).count();
        report.records += signed as u64;
        unsigned += links.len() - signed;
    }
    if unsigned > 0 {
        report.not_checked.push(format!(
            "{unsigned} records that no checkpoint covers: their checkpoint is still being written, \
             has failed or was removed"
        ));
    }
    Ok(())
}

fn read_links(shard: &str, bytes: &[u8], links: &mut HashMap<Hash, Link>) -> Result<(), String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "it is not text")?;
    let text = text.strip_suffix('\n').ok_or("it is truncated")?;
    let mut verifier = None;
    for line in text.split('\n') {
        let Line::Record(record) = Line::parse(line)? else {
            return Err("a line is not a record".to_owned());
        };
        let before = head_before(&record);
        let verifier = verifier.get_or_insert_with(|| Verifier::after(shard, before));
        verifier.check(&record).map_err(|broken| broken.to_string())?;
        let is_signed = false;
        links.insert(record.chain, Link { before, is_signed });
    }
    Ok(())
}

fn head_before(record: &Record) -> Head {
    Head { sequence: record.sequence.saturating_sub(1), chain: record.previous }
}

/// Walks backwards through the records from each signed head of a shard, until it reaches an earlier signed head. The
/// walk should end at the previous signed head. If it ends at an older head, the shard has forked.
fn follow(shard: &str, history: &History, links: &mut HashMap<Hash, Link>, report: &mut Report) {
    let (mut signed, mut last) = (HashSet::from([Hash::default()]), Head::default());
    for &(number, head) in history.shards.get(shard).into_iter().flatten() {
        if number > history.expiry.of(shard) {
            match walk_back(head, &signed, links) {
                Ok(met) if met == last => {}
                Ok(met) => {
                    let cause = match history.restores.contains(&number) {
                        true => ", because the registry was restored",
                        false => "",
                    };
                    let detail = format!(
                        "shard {shard} forks at checkpoint {number}{cause}: it drops some or all of the signed records {} to {}",
                        met.sequence.saturating_add(1),
                        last.sequence
                    );
                    report.add(Kind::Fork, number, detail);
                }
                Err(sequence) => {
                    let detail = format!(
                        "shard {shard} lacks record {sequence} in the form that checkpoint {number} signs"
                    );
                    report.add(Kind::Missing, number, detail);
                }
            }
        }
        signed.insert(head.chain);
        last = head;
    }
}

/// Walks backwards from `at`, and returns the first signed head that it reaches. If a record is missing, returns that
/// record's sequence number as the error.
fn walk_back(mut at: Head, signed: &HashSet<Hash>, links: &mut HashMap<Hash, Link>) -> Result<Head, u64> {
    while !signed.contains(&at.chain) {
        let link = links.get_mut(&at.chain);
        let link = link.filter(|link| link.before.sequence + 1 == at.sequence);
        let link = link.ok_or(at.sequence)?;
        link.is_signed = true;
        at = link.before;
    }
    Ok(at)
}
