//! Checks the streams of the `Watch` call for six properties:
//!
//! * ordered: revisions arrive in increasing order.
//! * unique: nothing arrives twice.
//! * reliable: no change is skipped.
//! * atomic: all changes of one revision arrive together.
//! * resumable: a resumed stream delivers only revisions after its starting point.
//! * bookmarkable: when a bookmark arrives, every change up to its revision has been delivered.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail, ensure};

use super::{Change, Stream, StreamMessage};

/// A stream's progress.
struct StreamPosition {
    after: u64,
    /// The stream has delivered every change between its starting point and this revision. `None` until the initial
    /// listing of tenants is complete.
    upto: Option<u64>,
    /// The last revision that was delivered as a change.
    last: u64,
    bookmark: u64,
}

/// Fails with the first property that does not hold. `acked` has the revisions of the acknowledged changes.
pub fn verify(streams: &[Stream], acked: &BTreeSet<u64>) -> Result<()> {
    let truth = truth(streams)?;
    for stream in streams {
        one(stream, &truth).map_err(|broken| broken.context(format!("{stream}")))?;
    }
    known(streams, &truth, acked)?;
    listings(streams, &truth)
}

/// Collects the changes of all streams, and checks that the streams agree on the content of each revision.
fn truth(streams: &[Stream]) -> Result<BTreeMap<u64, Change>> {
    let mut truth: BTreeMap<u64, Change> = BTreeMap::new();
    for stream in streams {
        for received in &stream.messages {
            let StreamMessage::Delta(revision, change) = received else {
                continue;
            };
            let known = truth.entry(*revision).or_insert_with(|| change.clone());
            ensure!(
                known == change,
                "not atomic: {stream} received {change:?} at revision {revision}, \
                 but others received {known:?}"
            );
        }
    }
    Ok(truth)
}

fn one(stream: &Stream, truth: &BTreeMap<u64, Change>) -> Result<()> {
    let lists = stream.after == 0;
    let mut position = StreamPosition {
        after: stream.after,
        upto: (!lists).then_some(stream.after),
        last: stream.after,
        bookmark: 0,
    };
    let mut is_over = false;
    for received in &stream.messages {
        ensure!(!is_over, "a message came after the end of the stream: {received:?}");
        match received {
            StreamMessage::Initial(_) => {
                ensure!(position.upto.is_none(), "unique: a tenant was listed outside of a listing")
            }
            StreamMessage::InitialDone(revision) => {
                ensure!(position.upto.is_none(), "unique: a listing ended twice, or was not requested");
                (position.upto, position.last) = (Some(*revision), *revision);
            }
            StreamMessage::Delta(revision, _) => delta(&mut position, *revision, truth)?,
            StreamMessage::Bookmark(revision) => bookmark(&mut position, *revision, truth)?,
            StreamMessage::Lagged(revision) => {
                is_over = true;
                if *revision > 0 {
                    delivered(&mut position, *revision, truth, "reliable")?;
                }
            }
            StreamMessage::Compacted(_) => is_over = true,
        }
    }
    Ok(())
}

fn delta(position: &mut StreamPosition, revision: u64, truth: &BTreeMap<u64, Change>) -> Result<()> {
    let Some(upto) = position.upto else {
        bail!("ordered: revision {revision} came before the listing was complete");
    };
    ensure!(
        revision > position.after,
        "resumable: revision {revision} came, but the stream resumed after {}",
        position.after
    );
    ensure!(revision != position.last, "unique: revision {revision} came twice");
    ensure!(
        revision > position.bookmark,
        "bookmarkable: revision {revision} came after a bookmark at {}",
        position.bookmark
    );
    ensure!(revision > position.last, "ordered: revision {revision} came after {}", position.last);
    ensure!(revision > upto, "resumable: revision {revision} came, but {upto} was already delivered");
    delivered(position, revision - 1, truth, "reliable")?;
    (position.upto, position.last) = (Some(revision), revision);
    Ok(())
}

fn bookmark(position: &mut StreamPosition, revision: u64, truth: &BTreeMap<u64, Change>) -> Result<()> {
    if position.upto.is_none() {
        ensure!(revision == 0, "bookmarkable: a bookmark at {revision} came before the listing was complete");
        return Ok(());
    }
    ensure!(revision >= position.bookmark, "bookmarkable: {revision} came after {}", position.bookmark);
    position.bookmark = revision;
    delivered(position, revision, truth, "bookmarkable")
}

/// Checks that every change up to `revision` has been delivered.
fn delivered(
    position: &mut StreamPosition,
    revision: u64,
    truth: &BTreeMap<u64, Change>,
    property: &str,
) -> Result<()> {
    let upto = position.upto.unwrap_or_default();
    if revision <= upto {
        return Ok(());
    }
    if let Some((missing, _)) = truth.range(upto + 1..=revision).next() {
        bail!("{property}: revision {missing} was not delivered between {upto} and {revision}");
    }
    position.upto = Some(revision);
    Ok(())
}

/// Checks that each acknowledged change was delivered, if any stream covers its revision.
fn known(streams: &[Stream], truth: &BTreeMap<u64, Change>, acked: &BTreeSet<u64>) -> Result<()> {
    let covered = |revision: u64| {
        streams.iter().any(|stream| {
            let (from, to) = stream.covers();
            from < revision && revision <= to
        })
    };
    let missing = acked.iter().find(|revision| !truth.contains_key(revision) && covered(**revision));
    match missing {
        Some(missing) => bail!("reliable: no watcher received revision {missing}, which was acknowledged"),
        None => Ok(()),
    }
}

/// Checks that each listing of tenants equals the previous listing plus the changes in between. Skips a pair of
/// listings if no stream covers some revision between them, because the change at that revision is unknown.
fn listings(streams: &[Stream], truth: &BTreeMap<u64, Change>) -> Result<()> {
    let mut all: Vec<(u64, Change, &Stream)> = streams.iter().filter_map(listing).collect();
    all.sort_by_key(|(revision, ..)| *revision);
    for pair in all.windows(2) {
        let [(from, before, _), (to, after, stream)] = pair else {
            continue;
        };
        if !are_covered(streams, *from, *to) {
            continue;
        }
        let mut expected = before.clone();
        // Two listings may have the same revision.
        for (_, change) in truth.range(*from..=*to).filter(|(revision, _)| *revision > from) {
            expected.extend(change.clone());
        }
        expected.retain(|_, resolution| resolution.is_some());
        for (tenant, resolution) in &expected {
            ensure!(
                after.get(tenant) == Some(resolution),
                "reliable: {stream} listed {tenant} at revision {to} as {:?}, \
                 but the listing at revision {from} plus the later changes gives {resolution:?}",
                after.get(tenant)
            );
        }
        let odd = after.keys().find(|tenant| !expected.contains_key(*tenant));
        ensure!(odd.is_none(), "reliable: {stream} listed the unexpected tenant {odd:?} at revision {to}");
    }
    Ok(())
}

/// Whether the streams together cover every revision after `from` and up to `to`.
fn are_covered(streams: &[Stream], from: u64, to: u64) -> bool {
    let mut covers: Vec<_> = streams.iter().map(Stream::covers).collect();
    covers.sort_unstable();
    let upto = covers.into_iter().fold(
        from,
        |upto, (after, last)| {
            if after <= upto { upto.max(last) } else { upto }
        },
    );
    upto >= to
}

fn listing(stream: &Stream) -> Option<(u64, Change, &Stream)> {
    let mut listed = Change::new();
    for received in &stream.messages {
        match received {
            StreamMessage::Initial(resolution) => {
                listed.insert(resolution.tenant_id.clone(), Some((**resolution).clone()));
            }
            StreamMessage::InitialDone(revision) => return Some((*revision, listed, stream)),
            _ => {}
        }
    }
    None
}

impl Stream {
    /// Returns `(from, to)`. This stream must have delivered every change with `from < revision <= to`.
    pub fn covers(&self) -> (u64, u64) {
        let mut from = (self.after > 0).then_some(self.after);
        let mut to = self.after;
        for received in &self.messages {
            match received {
                StreamMessage::InitialDone(revision) => (from, to) = (Some(*revision), *revision),
                StreamMessage::Delta(revision, _) | StreamMessage::Bookmark(revision) if from.is_some() => {
                    to = to.max(*revision)
                }
                _ => {}
            }
        }
        (from.unwrap_or(to), to)
    }
}

impl std::fmt::Display for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "watcher {} at node {} after {}", self.watcher, self.node, self.after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delta(revision: u64) -> StreamMessage {
        StreamMessage::Delta(revision, Change::from([("t".to_owned(), None)]))
    }

    fn other(revision: u64) -> StreamMessage {
        StreamMessage::Delta(revision, Change::from([("u".to_owned(), None)]))
    }

    fn stream(after: u64, messages: Vec<StreamMessage>) -> Stream {
        Stream { watcher: 0, node: 1, after, messages }
    }

    fn verdict(streams: &[Stream], acked: &[u64]) -> String {
        let verdict = verify(streams, &acked.iter().copied().collect());
        verdict.map_or_else(|broken| format!("{broken:#}"), |()| "whole".to_owned())
    }

    #[test]
    fn each_violation_is_reported_with_its_property() {
        let good = stream(1, vec![delta(2), delta(3), StreamMessage::Bookmark(5), delta(6)]);
        assert_eq!(verdict(std::slice::from_ref(&good), &[3, 6]), "whole");
        let cases: [(&str, Stream); 9] = [
            ("unique", stream(1, vec![delta(2), delta(2)])),
            ("ordered", stream(1, vec![delta(2), delta(3), delta(2)])),
            ("reliable", stream(1, vec![delta(2), delta(6)])),
            ("atomic", stream(1, vec![other(2)])),
            ("resumable", stream(2, vec![delta(1)])),
            ("bookmarkable", stream(1, vec![delta(2), StreamMessage::Bookmark(3), delta(3)])),
            ("bookmarkable", stream(1, vec![StreamMessage::Bookmark(9)])),
            ("bookmarkable", stream(0, vec![StreamMessage::Bookmark(9)])),
            ("reliable", stream(1, vec![delta(2), StreamMessage::Lagged(6)])),
        ];
        for (property, bad) in cases {
            let found = verdict(&[good.clone(), bad.clone()], &[]);
            assert!(found.contains(property), "{property}: {found} of {bad:?}");
        }
        assert!(verdict(std::slice::from_ref(&good), &[4]).contains("no watcher received revision 4"));
        assert_eq!(verdict(&[good], &[99]), "whole", "no stream covers that revision");
    }

    #[test]
    fn listing_must_equal_the_previous_one_plus_the_changes() {
        let tenant = |group: &str| reeve_client::v1::Resolution {
            tenant_id: "t".into(),
            group: group.into(),
            ..Default::default()
        };
        let lists = |group: &str, revision| {
            let initial = StreamMessage::Initial(Box::new(tenant(group)));
            stream(0, vec![initial, StreamMessage::InitialDone(revision)])
        };
        let moved = StreamMessage::Delta(7, Change::from([("t".to_owned(), Some(tenant("b")))]));
        let follows = stream(4, vec![moved, StreamMessage::Bookmark(8)]);
        assert_eq!(verdict(&[lists("a", 5), lists("b", 8), follows.clone()], &[]), "whole");
        assert!(verdict(&[lists("a", 5), lists("a", 8), follows.clone()], &[]).contains("reliable"));
        let both = [lists("a", 5), lists("b", 8)];
        assert_eq!(verdict(&both, &[]), "whole", "no stream covers the revisions in between");
        let late = stream(6, vec![StreamMessage::Bookmark(8)]);
        assert_eq!(verdict(&[both[0].clone(), both[1].clone(), late], &[]), "whole");
        let early = stream(4, vec![StreamMessage::Bookmark(6)]);
        let late = stream(6, vec![StreamMessage::Bookmark(8)]);
        assert!(verdict(&[both[0].clone(), both[1].clone(), early, late], &[]).contains("reliable"));
        let gone = StreamMessage::Delta(7, Change::from([("t".to_owned(), None)]));
        let follows = stream(4, vec![gone, StreamMessage::Bookmark(8)]);
        assert!(verdict(&[lists("a", 5), lists("a", 8), follows], &[]).contains("unexpected tenant"));
    }
}
