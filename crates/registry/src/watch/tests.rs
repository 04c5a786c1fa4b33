//! Tests of watch streams: resuming, lagging, compaction and shared encoding. The window is the buffer of recent
//! revisions from which streams read.

use reeve_domain::{Event, Revision};

use super::{QUEUE_MAX, WINDOW_MAX, WatchHub, WatchItem};

fn fill(hub: &WatchHub, revisions: std::ops::RangeInclusive<u64>) {
    for revision in revisions {
        hub.publish(Revision(revision), vec![Event::Node]);
    }
}

async fn revision(stream: &mut super::Subscription) -> u64 {
    match stream.next().await {
        Some(WatchItem::Batch(batch)) => batch.revision.0,
        other => panic!("no batch: {other:?}"),
    }
}

#[tokio::test]
async fn a_stream_resumes_anywhere_in_the_window_and_misses_nothing() {
    let hub = WatchHub::default();
    fill(&hub, 1..=3_000);
    let mut stream = hub.watch(Revision(7)).unwrap();
    for expected in 8..=3_000 {
        assert_eq!(revision(&mut stream).await, expected);
    }
    fill(&hub, 3_001..=3_001);
    assert_eq!(revision(&mut stream).await, 3_001);
}

#[tokio::test]
async fn a_stream_that_starts_at_a_future_revision_waits_for_it() {
    let hub = WatchHub::default();
    fill(&hub, 1..=1);
    let mut stream = hub.watch(Revision(2)).unwrap();
    fill(&hub, 2..=3);
    assert_eq!(revision(&mut stream).await, 3);
}

#[tokio::test]
async fn the_stream_of_a_slow_consumer_ends_with_a_resume_point() {
    let hub = WatchHub::default();
    let mut stream = hub.watch(Revision(0)).unwrap();
    fill(&hub, 1..=1);
    assert_eq!(revision(&mut stream).await, 1);
    fill(&hub, 2..=(QUEUE_MAX as u64 + 2));
    let Some(WatchItem::Lagged { resume_after }) = stream.next().await else { panic!("did not lag") };
    assert_eq!(resume_after, Revision(1));
    assert!(stream.next().await.is_none());
    assert_eq!(revision(&mut hub.watch(resume_after).unwrap()).await, 2);
}

#[tokio::test]
async fn a_start_before_the_window_fails_as_compacted() {
    let hub = WatchHub::default();
    fill(&hub, 1..=(WINDOW_MAX as u64 + 5));
    assert_eq!(hub.watch(Revision(4)).err().unwrap().oldest, Revision(6));
    assert!(hub.watch(Revision(5)).is_ok());
}

#[tokio::test]
async fn installing_a_snapshot_ends_open_streams_with_lagged() {
    let hub = WatchHub::default();
    let mut stream = hub.watch(Revision(0)).unwrap();
    fill(&hub, 1..=1);
    assert_eq!(revision(&mut stream).await, 1);
    fill(&hub, 50..=50);
    let Some(WatchItem::Lagged { resume_after }) = stream.next().await else { panic!("did not lag") };
    assert_eq!(resume_after, Revision(1));
    assert!(hub.watch(Revision(1)).is_err());
    hub.restart_after(Revision(60));
    assert!(hub.watch(Revision(59)).is_err());
    fill(&hub, 55..=61);
    assert_eq!(revision(&mut hub.watch(Revision(60)).unwrap()).await, 61);
}

#[tokio::test]
async fn a_replayed_revision_is_not_delivered_twice() {
    let hub = WatchHub::default();
    fill(&hub, 1..=5);
    fill(&hub, 1..=6);
    let mut stream = hub.watch(Revision(0)).unwrap();
    for expected in 1..=6 {
        assert_eq!(revision(&mut stream).await, expected);
    }
}

#[tokio::test]
async fn a_recent_change_is_encoded_only_once_for_each_network() {
    let hub = WatchHub::default();
    let mut stream = hub.watch(Revision(0)).unwrap();
    fill(&hub, 1..=1);
    let Some(WatchItem::Batch(batch)) = stream.next().await else { panic!("no batch") };
    let once = || Some(bytes::Bytes::from_static(b"once"));
    let first = batch.wire("default", once).unwrap();
    let second = batch.wire("default", || unreachable!("encoded again")).unwrap();
    assert_eq!(first.as_ptr(), second.as_ptr());
    assert_eq!(batch.wire("vpn", || None), None);
    assert_eq!(batch.wire("vpn", || unreachable!("encoded again")), None);

    // After `QUEUE_MAX` newer revisions, the batch's encoding is no longer cached.
    fill(&hub, 2..=(QUEUE_MAX as u64 + 1));
    let mut encoded = 0;
    for _ in 0..2 {
        batch.wire("default", || {
            encoded += 1;
            once()
        });
    }
    assert_eq!(encoded, 2);
}

/// Checks that Reeve does not repeat bugs that etcd's watches had. Each test names the etcd issue that reported the
/// bug.
mod as_etcd_did {
    use reeve_domain::TenantId;

    use super::*;

    fn gone() -> Event {
        Event::Gone(TenantId::parse("t_000000000000").unwrap())
    }

    /// etcd 18089: deleted keys were missing after a compaction at the deletion's revision.
    #[tokio::test]
    async fn a_deletion_at_the_start_of_the_window_is_delivered_or_reported_as_compacted() {
        let hub = WatchHub::default();
        hub.publish(Revision(1), vec![Event::Node]);
        hub.publish(Revision(2), vec![gone()]);
        fill(&hub, 3..=(WINDOW_MAX as u64 + 1));
        assert_eq!(hub.watch(Revision(0)).err().unwrap().oldest, Revision(2));
        let mut stream = hub.watch(Revision(1)).unwrap();
        let Some(WatchItem::Batch(batch)) = stream.next().await else { panic!("the deletion is missing") };
        assert_eq!((batch.revision, &batch.events[..]), (Revision(2), [gone()].as_slice()));
        fill(&hub, (WINDOW_MAX as u64 + 2)..=(WINDOW_MAX as u64 + 2));
        assert_eq!(hub.watch(Revision(1)).err().unwrap().oldest, Revision(3));
        assert_eq!(revision(&mut hub.watch(Revision(2)).unwrap()).await, 3);
    }

    /// etcd 19179: the bug affected a watch that started exactly at the compacted revision.
    #[tokio::test]
    async fn a_start_at_the_last_compacted_revision_misses_nothing() {
        let hub = WatchHub::default();
        hub.restart_after(Revision(50));
        assert!(hub.watch(Revision(49)).is_err());
        let mut stream = hub.watch(Revision(50)).unwrap();
        fill(&hub, 51..=52);
        assert_eq!(revision(&mut stream).await, 51);
        assert_eq!(revision(&mut stream).await, 52);
    }

    /// etcd 20221: a watch that started at a future revision received earlier events.
    #[tokio::test]
    async fn a_start_at_a_future_revision_gets_no_earlier_events() {
        let hub = WatchHub::default();
        fill(&hub, 1..=3);
        let mut stream = hub.watch(Revision(10)).unwrap();
        for until in [4, 9, 10] {
            fill(&hub, until..=until);
            fill(&hub, 1..=until);
        }
        // A stream that starts after revision 10 receives only the revisions from 11 on.
        fill(&hub, 11..=12);
        assert_eq!(revision(&mut stream).await, 11);
        assert_eq!(revision(&mut stream).await, 12);
    }

    /// etcd 17529: a slow watcher lost events, and blocked other watchers.
    #[tokio::test]
    async fn a_slow_stream_loses_nothing_and_blocks_no_other_stream() {
        let hub = WatchHub::default();
        let (mut slow, mut quick) = (hub.watch(Revision(0)).unwrap(), hub.watch(Revision(0)).unwrap());
        fill(&hub, 1..=1);
        assert_eq!(revision(&mut slow).await, 1);
        let (mut received, mut lagged) = (vec![1], 0);
        for next in 1..=5_000 {
            fill(&hub, next..=next);
            assert_eq!(revision(&mut quick).await, next);
            if next % 1_500 == 0 {
                loop {
                    match slow.next().await {
                        Some(WatchItem::Batch(batch)) => received.push(batch.revision.0),
                        Some(WatchItem::Lagged { resume_after }) => {
                            lagged += 1;
                            slow = hub.watch(resume_after).unwrap();
                        }
                        None => panic!("the stream ended without Lagged"),
                    }
                    if received.last() == Some(&next) {
                        break;
                    }
                }
            }
        }
        assert!(lagged >= 3, "the stream lagged {lagged} times");
        assert_eq!(received, (1..=4_500).collect::<Vec<_>>());
    }
}
