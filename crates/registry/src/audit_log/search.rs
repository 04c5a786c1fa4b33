//! Searches the three sources of audit records. Group members send PostgreSQL's records in batches called segments,
//! which are first in the leader's memory and then in the audit store. The registry's own records are in its archive.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use reeve_domain::audit::store::layout::{self, PartName};
use reeve_domain::audit::store::search::{Event, Hits, registry_id, start_of};
use reeve_domain::audit::{self, RecordFields};
use reeve_domain::{Revision, Stamp, State, TenantId};
use tokio::time::{Instant, timeout, timeout_at};

use super::store::{self, AuditStore, SegmentRead};
use super::{memory, segment};
use crate::NodeContext;
use crate::archive::{Archive, ArchiveError};

/// The time limit for searching one source for one page of results. When the limit expires, the page ends early, and
/// the next page continues from that point.
const SOURCE_TIME: Duration = Duration::from_secs(1);
/// The timeout for listing an audit store's folders (one for each day). After the timeout, the store counts as down.
const FIRST_ANSWER: Duration = Duration::from_secs(3);
const PARALLEL_READS: usize = 32;
/// How many of the registry's records are read at once.
const CHUNK: u64 = 256;

/// Whether the caller may see a tenant's records. `None` means records that belong to no tenant.
pub(crate) type CanSee<'a> = &'a (dyn Fn(Option<&TenantId>) -> bool + Sync);

/// Whether this part of a segment belongs to one of `tenants`. An empty list means all tenants.
fn is_wanted(tenants: &[TenantId], name: &PartName) -> bool {
    tenants.is_empty() || name.tenant.as_ref().is_some_and(|tenant| tenants.contains(tenant))
}

fn is_in_range(hits: &Hits, name: &PartName) -> bool {
    name.last >= hits.since() && start_of(name.first) < *hits.before()
}

/// Adds to `hits` the records that members have sent to this node and that are not stored yet.
pub(crate) async fn waiting(
    node: &NodeContext,
    tenants: &[TenantId],
    can_see: CanSee<'_>,
    mut hits: Hits,
) -> Option<Hits> {
    let mut held = Vec::new();
    for member in memory(node).members.values() {
        held.extend(member.waiting.values().cloned());
    }
    let mut parts = Vec::new();
    for segment in held {
        for (index, (name, _)) in segment.parts.iter().enumerate() {
            if is_wanted(tenants, name) && is_in_range(&hits, name) && can_see(name.tenant.as_ref()) {
                parts.push((segment.clone(), index));
            }
        }
    }
    let offer = move || {
        for (segment, index) in parts {
            let (name, part) = &segment.parts[index];
            for event in segment::events(name, part) {
                hits.offer(Event { waiting: true, ..event });
            }
        }
        hits
    };
    tokio::task::spawn_blocking(offer).await.ok()
}

/// Adds the stored records to `hits`. Returns messages that describe the records that could not be searched.
pub(crate) async fn stored(
    node: &NodeContext,
    state: &State,
    tenants: &[TenantId],
    can_see: CanSee<'_>,
    hits: &mut Hits,
    deadline: Instant,
) -> Vec<String> {
    // List all stores in parallel, so that the search waits for only one timeout even if several stores are down.
    let listings = store::all(node, state).into_iter().map(|opened| async move {
        let store = opened?;
        let days = timeout(FIRST_ANSWER, store.folders(layout::DAYS)).await;
        let days = days.map_err(|_| format!("store {}: it does not answer", store.name))??;
        Ok::<_, String>((store, days))
    });
    let listings = join_all(listings).await;
    let (pause, mut missing) = (Instant::now() + SOURCE_TIME, Vec::new());
    for listing in listings {
        let searched = match listing {
            Ok((store, days)) => {
                let scan = Scan { store: &store, tenants, can_see, pause, altered: Vec::new() };
                one_store(scan, &days, hits, deadline).await
            }
            Err(why) => Err(why),
        };
        missing.extend(searched.unwrap_or_else(|why| vec![format!("PostgreSQL's records in {why}")]));
    }
    missing
}

async fn one_store(
    mut scan: Scan<'_>,
    days: &[String],
    hits: &mut Hits,
    deadline: Instant,
) -> Result<Vec<String>, String> {
    let store = scan.store;
    let scanned = timeout_at(deadline, scan.days(days, hits)).await;
    scanned
        .map_err(|_| format!("store {}: it did not answer in time; retry, or name a tenant", store.name))??;
    let sentence = |first: &String| {
        let (count, name) = (scan.altered.len(), &store.name);
        format!(
            "store {name} holds objects that were altered or that this registry did not write: {count}, \
             such as {first}"
        )
    };
    Ok(scan.altered.first().map(sentence).into_iter().collect())
}

struct Scan<'a> {
    store: &'a AuditStore,
    tenants: &'a [TenantId],
    can_see: CanSee<'a>,
    pause: Instant,
    altered: Vec<String>,
}

impl Scan<'_> {
    /// Scans the store day by day, newest first. Lists only the folders of the requested days and tenants.
    async fn days(&mut self, days: &[String], hits: &mut Hits) -> Result<(), String> {
        let starts = days.iter().filter_map(|day| super::time_range::parse(day, Stamp(0)).ok());
        let days: BTreeSet<(Stamp, Stamp)> = starts.filter(|(start, end)| start < end).collect();
        let mut is_first = true;
        for (start, end) in days.into_iter().rev() {
            if start_of(start) >= *hits.before() {
                continue;
            }
            if self.is_done(hits, end, std::mem::take(&mut is_first)) {
                break;
            }
            let names = self.list(start, hits).await?;
            for (index, batch) in names.chunks(PARALLEL_READS).enumerate() {
                if self.is_done(hits, batch[0].last.plus_millis(1), index == 0) {
                    return Ok(());
                }
                self.read(batch, hits).await?;
            }
        }
        Ok(())
    }

    /// Whether the scan can stop for this page. The caller has already read all events at or after `time`. If
    /// `is_first` is set, the `SOURCE_TIME` limit is ignored, so that every page makes progress.
    fn is_done(&self, hits: &mut Hits, time: Stamp, is_first: bool) -> bool {
        let key = start_of(time);
        !hits.wants_below(&key) || (!is_first && Instant::now() >= self.pause && hits.stop_at(key))
    }

    /// Lists the segment parts in one day's folder that may have events for the page, newest first.
    async fn list(&self, day: Stamp, hits: &Hits) -> Result<Vec<PartName>, String> {
        let day = format!("{}/{}", layout::DAYS, layout::day(day));
        let mut folders: Vec<String> = self.tenants.iter().map(|tenant| format!("{day}/{tenant}")).collect();
        if folders.is_empty() {
            folders.push(day);
        }
        let mut names = Vec::new();
        for folder in folders {
            let objects = self.store.list(&folder).await?;
            names.extend(objects.iter().filter_map(|object| PartName::parse(object)));
        }
        names.retain(|name| is_in_range(hits, name) && (self.can_see)(name.tenant.as_ref()));
        names.sort_by(|a, b| b.cmp(a));
        Ok(names)
    }

    async fn read(&mut self, names: &[PartName], hits: &mut Hits) -> Result<(), String> {
        let objects: Vec<String> = names.iter().map(PartName::object).collect();
        let mut reads = Vec::new();
        for object in &objects {
            reads.push(self.store.get(object));
        }
        let found = try_join_all(reads).await?;
        for (name, found) in names.iter().zip(found) {
            match found {
                SegmentRead::Intact(segment) => {
                    let events = segment.parts.iter().flat_map(|part| segment::events(name, part));
                    events.for_each(|event| hits.offer(event));
                }
                SegmentRead::Altered => self.altered.push(name.object()),
                // The object has expired since the listing.
                SegmentRead::Missing => {}
            }
        }
        Ok(())
    }
}

/// A sequence of the registry's own audit records, in revision order. It covers either one tenant's shard or all
/// shards. The records' timestamps never decrease.
#[derive(Clone)]
pub(crate) struct Chain {
    archive: Archive,
    shard: Option<TenantId>,
    /// The position of the last record: a sequence number for one shard, or a revision for all shards.
    head: u64,
    /// The ranges of revisions that were skipped when the registry was restored. Empty for a single shard.
    skipped: Vec<(u64, u64)>,
}

impl Chain {
    pub(crate) fn new(archive: &Archive, state: &State, shard: Option<&TenantId>) -> Chain {
        let revision_bumps = state.revision_bumps.iter().filter(|_| shard.is_none());
        Chain {
            archive: archive.clone(),
            shard: shard.cloned(),
            head: match shard {
                Some(id) => state.heads.get(id.as_str()).map_or(0, |head| head.sequence),
                None => state.revision.0,
            },
            skipped: revision_bumps.map(|bump| (bump.from.0, bump.to.0)).collect(),
        }
    }

    /// Reads the records starting at position `from`, each with its position. This call blocks the thread.
    pub(crate) fn read(&self, from: u64, count: u64) -> Result<Vec<(u64, RecordFields)>, ArchiveError> {
        let decode = |record: &audit::Record| -> Result<(u64, RecordFields), ArchiveError> {
            let damaged =
                |_| ArchiveError::damaged(format!("record {} of shard {}", record.sequence, record.shard));
            let fields = audit::decode(&record.canonical).map_err(damaged)?;
            Ok((if self.shard.is_some() { fields.sequence } else { fields.revision.0 }, fields))
        };
        match &self.shard {
            Some(id) => self.archive.records(id.as_str(), from, count as usize)?.iter().map(decode).collect(),
            None => {
                let changes = self.archive.changes(Revision(from), count as usize)?;
                changes.iter().filter_map(|change| change.record.as_deref()).map(decode).collect()
            }
        }
    }

    /// Adds the chain's records to `hits`, and skips the shards that the caller may not see. This call blocks the
    /// thread.
    pub(crate) fn search(&self, can_see: CanSee<'_>, hits: &mut Hits) -> Result<(), ArchiveError> {
        let pause = Instant::now() + SOURCE_TIME;
        let key = |record: &RecordFields| (record.stamp, registry_id(record.revision));
        // Binary search for the last position whose record is older than the page's start.
        let (mut last, mut above) = (0, self.head + 1);
        while last + 1 < above {
            let middle = last.midpoint(above);
            match self.read(middle, 1)?.first() {
                Some((_, record)) if key(record) < *hits.before() => last = middle,
                _ => above = middle,
            }
        }
        while last > 0 {
            if let Some((from, _)) = self.skipped.iter().find(|(from, to)| (*from..=*to).contains(&last)) {
                last = from.saturating_sub(1);
                continue;
            }
            let from = last.saturating_sub(CHUNK) + 1;
            let mut records = self.read(from, last - from + 1)?;
            records.retain(|(position, _)| *position <= last);
            let oldest = records.first().map(|(_, record)| key(record));
            for (_, record) in records {
                if can_see(TenantId::parse(&record.shard).ok().as_ref()) {
                    hits.offer(Event::of_registry(record));
                }
            }
            last = from - 1;
            if let Some(oldest) = oldest.filter(|_| last > 0)
                && (!hits.wants_below(&oldest) || (Instant::now() >= pause && hits.stop_at(oldest)))
            {
                break;
            }
        }
        Ok(())
    }
}
