//! Tests the timing of a change stream's deliveries, and how the stream handles failures of the sink, the agent and
//! the replication slot.

use reeve_local::consumer::Behaviour;
use reeve_proto::v1::StreamState;
use reeve_storage::webhook::sign;

use super::{Rig, SIGNING_KEY};

const SCHEMA: &str = "CREATE TABLE visits (id int PRIMARY KEY, note text);
    INSERT INTO visits SELECT n, repeat('x', 1000) FROM generate_series(1, 4000) n";

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_sent_after_replication_and_acknowledged_after_the_sink_stores_them() {
    let mut rig = Rig::new(SCHEMA).await;

    // The table is too large for the agent's buffers. So while the sink refuses data, the initial snapshot stalls and
    // keeps its lock on the table.
    rig.consumer.set(Behaviour::Refuse);
    rig.until_error(StreamState::Failing, "503").await;
    rig.sql("SET lock_timeout = '25s'; ALTER TABLE visits ADD ward int DEFAULT 1").await;
    rig.consumer.set(Behaviour::Store);
    let replica = rig.converge("a snapshot that a migration interrupted").await;
    assert_eq!(replica.announced("snapshot_begin").len(), 2);
    assert_eq!(replica.announced("snapshot_end")[0]["rows"], 4000);
    let (headers, body) = rig.consumer.received().last_request.clone();
    let time = headers["webhook-timestamp"].parse().unwrap();
    assert_eq!(headers["webhook-signature"], sign(SIGNING_KEY, &headers["webhook-id"], time, &body));

    // The agent sends no part of a transaction until the standbys have received its commit.
    rig.is_replicating = false;
    let before = rig.end_of_wal().await;
    rig.sql("UPDATE visits SET ward = 2 WHERE id <= 1500").await;
    let report = rig.until("a second of lag", |_, report| report.lag_seconds > 0).await;
    assert!(report.position <= before && report.lag_bytes > 0, "{report:?}");
    assert_eq!(rig.replica().events.len(), replica.events.len());

    // The sink stores a batch without acknowledging it, and the agent dies.
    rig.consumer.set(Behaviour::StoreAndCrash);
    rig.is_replicating = true;
    rig.until_error(StreamState::Failing, "the sink failed").await;
    let confirmed = "SELECT confirmed_flush_lsn - '0/0' FROM pg_replication_slots";
    assert!(rig.number(confirmed).await < rig.end_of_wal().await);
    rig.restart_agent();
    rig.consumer.set(Behaviour::Store);
    let replica = rig.converge("a redelivery").await;
    assert!(replica.duplicates > 0 && replica.announced("gap").is_empty());

    // The slot advances even when only another database writes.
    let neighbour = ["CREATE TABLE public.other AS SELECT generate_series(1, 1000)".to_owned()];
    rig.bench.host.server().in_one_transaction("postgres", &neighbour).await.unwrap();
    let end = rig.end_of_wal().await;
    rig.catch_up().await;
    while rig.number(confirmed).await < end {
        rig.sync().await;
    }
    assert_eq!(rig.replica().events.len(), replica.events.len());

    // Losing the replication session causes no gap in the stream, but losing the slot does.
    rig.number("SELECT count(pg_terminate_backend(active_pid, 60000)) FROM pg_replication_slots").await;
    rig.sql("DELETE FROM visits WHERE id > 10").await;
    assert!(rig.converge("a new session").await.announced("gap").is_empty());
    rig.restart_agent();
    while rig.number("SELECT count(active_pid) FROM pg_replication_slots").await > 0 {
        tokio::task::yield_now().await;
    }
    rig.number("SELECT count(pg_drop_replication_slot(slot_name)::text) FROM pg_replication_slots").await;
    rig.sql("DELETE FROM visits WHERE id > 5").await;
    assert_eq!(rig.converge("a lost slot").await.announced("gap").len(), 1);

    // The agent dies before the registry learns that the snapshot is complete.
    rig.restart_agent();
    rig.order.position = 0;
    let replica = rig.converge("an unconfirmed snapshot").await;
    assert_eq!(replica.announced("gap")[1]["reason"], "the snapshot was interrupted");

    rig.tenant.undo_all().await;
    assert_eq!(rig.number("SELECT count(*) FROM pg_replication_slots").await, 0);
}
