//! Tests snapshot transfers that are interrupted, corrupted or superseded. Also tests that snapshots do not block
//! writes.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::network::RPCOption;
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use reeve_domain::State;
use reeve_proto::internal::v1 as wire;
use reeve_proto::internal::v1::peer_service_client::PeerServiceClient;
use reeve_storage::envelope::EnvelopeKey;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tonic::Code;
use tonic::transport::Channel;

use super::{Cluster, PlaintextDialer, name, soon};
use crate::log::wal::vote_from_wal;
use crate::network::channels::{PeerChannels, pack};
use crate::network::client::{NetworkFactory, PeerClient};
use crate::snapshot::{SnapshotFile, SnapshotStore};
use crate::types::{SnapshotMeta, StoredMembership, Vote, log_id};
use crate::{Consensus, ReadConsistency};

/// The size of the test State. With the small blocks that tests use, its snapshot has hundreds of blocks.
const STATE_BYTES: usize = 400_000;
/// Reading a sparse file of this size takes longer than any test.
const HOLE_BYTES: u64 = 1 << 40;

/// A TCP proxy to a node, which can stall or cut its connections.
struct FaultProxy {
    address: SocketAddr,
    /// The number of bytes forwarded to the node.
    forwarded: Arc<AtomicU64>,
    /// Forwarding stalls at this number of bytes.
    limit: watch::Sender<u64>,
    cut: watch::Sender<u64>,
}

impl FaultProxy {
    async fn to(node: SocketAddr) -> FaultProxy {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let way = FaultProxy {
            address: listener.local_addr().unwrap(),
            forwarded: Arc::default(),
            limit: watch::Sender::new(u64::MAX),
            cut: watch::Sender::new(0),
        };
        let (forwarded, limit, cut) = (way.forwarded.clone(), way.limit.clone(), way.cut.clone());
        tokio::spawn(async move {
            while let Ok((here, _)) = listener.accept().await {
                let there = TcpStream::connect(node).await.unwrap();
                let (forwarded, limit, mut cut) = (forwarded.clone(), limit.subscribe(), cut.subscribe());
                tokio::spawn(async move {
                    tokio::select! {
                        () = carry(here, there, forwarded, limit) => {}
                        _ = cut.changed() => {}
                    }
                });
            }
        });
        way
    }

    fn cut(&self) {
        self.cut.send_modify(|times| *times += 1);
    }
}

async fn carry(
    here: TcpStream,
    there: TcpStream,
    forwarded: Arc<AtomicU64>,
    mut limit: watch::Receiver<u64>,
) {
    let ((mut from_here, mut to_here), (mut from_there, mut to_there)) =
        (here.into_split(), there.into_split());
    let forth = async {
        let mut piece = vec![0; 2_048];
        while let Ok(read @ 1..) = from_here.read(&mut piece).await {
            let so_far = forwarded.load(Ordering::SeqCst);
            if limit.wait_for(|limit| *limit > so_far).await.is_err() {
                return;
            }
            forwarded.fetch_add(read as u64, Ordering::SeqCst);
            if to_there.write_all(&piece[..read]).await.is_err() {
                return;
            }
        }
    };
    let back = async { tokio::io::copy(&mut from_there, &mut to_here).await };
    tokio::join!(forth, back).1.ok();
}

/// The sender (node 1) is only a snapshot store. The receiver (node 2) is a running node.
struct Fixture {
    cluster: Cluster,
    folder: tempfile::TempDir,
    store: SnapshotStore,
}

impl Fixture {
    async fn new() -> Fixture {
        let mut cluster = Cluster::default();
        cluster.snapshot_entries = 1_000;
        cluster.start(2).await;
        let folder = tempfile::tempdir().unwrap();
        let store =
            SnapshotStore::open(folder.path().to_owned(), "test", EnvelopeKey::new(&[1; 32])).unwrap();
        Fixture { cluster, folder, store }
    }

    fn snapshot(&self, index: u64) -> (State, SnapshotMeta, SnapshotFile) {
        let mut state = State::default();
        // Random text, which cannot be compressed in transit.
        let mut chance = index;
        let mut letter = || {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            char::from(b'!' + (chance >> 33) as u8 % 90)
        };
        state.cluster.name = (0..STATE_BYTES).map(|_| letter()).collect();
        let members = openraft::Membership::new(
            vec![[1].into()],
            [(1, BasicNode::new("n1")), (2, BasicNode::new("n2"))]
                .into_iter()
                .collect::<std::collections::BTreeMap<_, _>>(),
        );
        let meta = SnapshotMeta {
            last_log_id: Some(log_id(1, 1, index)),
            last_membership: StoredMembership::new(Some(log_id(1, 1, 1)), members.unwrap()),
        };
        let file = self.store.write(&meta, &state, || Ok(())).unwrap();
        (state, meta, file)
    }

    /// The client with which a leader sends snapshots.
    async fn peer(&self, to: SocketAddr) -> PeerClient {
        let mut factory = NetworkFactory {
            links: PeerChannels::new(1, "test", Arc::new(PlaintextDialer)),
            store: self.store.clone(),
        };
        factory.new_snapshot_client(2, &BasicNode::new(to.to_string())).await
    }

    /// Sends a snapshot as a leader does.
    async fn send(&self, to: SocketAddr, meta: &SnapshotMeta, file: &SnapshotFile) -> Result<(), String> {
        let mut peer = self.peer(to).await;
        let snapshot = openraft::Snapshot { meta: meta.clone(), snapshot: file.clone() };
        let option = RPCOption::new(Duration::from_secs(60));
        let sent = peer.full_snapshot(vote(), snapshot, std::future::pending(), option).await;
        sent.map(drop).map_err(|error| error.to_string())
    }

    /// The sizes of the drafts (unfinished snapshot files) on the receiver's disk.
    fn drafts(&self) -> Vec<u64> {
        let files = |folder: &Path| {
            let entries = std::fs::read_dir(folder).unwrap();
            let paths = entries.map(|entry| entry.unwrap().path());
            paths.filter(|path| path.extension().is_some_and(|end| end == "tmp")).collect::<Vec<PathBuf>>()
        };
        let found = files(&self.cluster.folder(2).join("snapshots"));
        found.iter().filter_map(|path| Some(std::fs::metadata(path).ok()?.len())).collect()
    }

    async fn until(&self, holds: impl Fn(&Fixture) -> bool) {
        let poll = async {
            while !holds(self) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), poll).await.expect("the condition was not met in time");
    }

    fn received(&self) -> reeve_domain::digest::Hash {
        self.cluster.nodes[&2].consensus.published().state.hash()
    }

    async fn client(&self) -> PeerServiceClient<Channel> {
        let address = format!("http://{}", self.cluster.address(2));
        PeerServiceClient::connect(address).await.unwrap()
    }
}

fn vote() -> Vote {
    vote_from_wal(((1, 1), 1))
}

fn envelope(meta: &SnapshotMeta) -> Option<wire::Envelope> {
    Some(wire::Envelope {
        cluster: "test".into(),
        from: 1,
        body: pack(&(vote(), meta)).unwrap(),
        ..Default::default()
    })
}

async fn offset(client: &mut PeerServiceClient<Channel>, meta: &SnapshotMeta, id: &[u8]) -> u64 {
    let request = wire::SnapshotOffsetRequest { envelope: envelope(meta), snapshot_id: id.to_vec().into() };
    client.snapshot_offset(request).await.unwrap().into_inner().offset
}

/// The messages of a whole transfer, from the beginning.
fn messages(world: &Fixture, meta: &SnapshotMeta, file: &SnapshotFile) -> Vec<wire::InstallSnapshotRequest> {
    let mut reader = world.store.blocks(file).unwrap();
    let mut all = vec![wire::InstallSnapshotRequest {
        envelope: envelope(meta),
        snapshot_id: reader.id().to_vec().into(),
        ..Default::default()
    }];
    let (mut offset, mut sum) = (0, Sha256::new());
    while let Some(block) = reader.next_block().unwrap() {
        sum.update(&block);
        let len = block.len() as u64;
        all.push(wire::InstallSnapshotRequest { offset, block: block.into(), ..Default::default() });
        offset += len;
    }
    all.push(wire::InstallSnapshotRequest {
        offset,
        sha256: sum.finalize().to_vec().into(),
        ..Default::default()
    });
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_transfer_resumes_where_it_stopped() {
    let world = Fixture::new().await;
    let (state, meta, file) = world.snapshot(50);
    let all = std::fs::metadata(&file.path).unwrap().len();
    let way = FaultProxy::to(world.cluster.address(2)).await;
    way.limit.send_replace(all / 2);
    let cut = async {
        world.until(|world| world.drafts().first().is_some_and(|bytes| *bytes > all / 3)).await;
        way.cut();
    };
    let (sent, ()) = tokio::join!(world.send(way.address, &meta, &file), cut);
    sent.expect_err("the transfer was interrupted");
    assert_ne!(world.received(), state.hash());
    let id = world.store.blocks(&file).unwrap().id();
    let kept = offset(&mut world.client().await, &meta, &id).await;
    assert!(kept > all / 4, "only {kept} of {all} bytes were kept");

    way.limit.send_replace(u64::MAX);
    let before = way.forwarded.load(Ordering::SeqCst);
    world.send(way.address, &meta, &file).await.unwrap();
    let again = way.forwarded.load(Ordering::SeqCst) - before;
    // Allow a tenth of the file's size for framing and headers. The part that was kept is much larger than that, so
    // this check fails if the transfer starts from the beginning.
    assert!(again < all - kept + all / 10, "{again} of {all} bytes were sent, although {kept} had been kept");
    assert_eq!(world.received(), state.hash());
    assert_eq!(world.drafts().len(), 0, "a draft is left over");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_with_a_corrupted_block_is_refused_and_discarded() {
    let world = Fixture::new().await;
    let (state, meta, file) = world.snapshot(50);
    let mut client = world.client().await;
    let mut changed = messages(&world, &meta, &file);
    let mut block = changed[7].block.to_vec();
    block[100] ^= 1;
    changed[7].block = block.into();
    let id = changed[0].snapshot_id.clone();
    let refused = client.install_snapshot(futures::stream::iter(changed)).await.unwrap_err();
    assert_eq!(refused.code(), Code::DataLoss, "{refused}");
    assert_eq!(offset(&mut client, &meta, &id).await, 0);
    assert_eq!(world.drafts().len(), 0);

    let mut short = messages(&world, &meta, &file);
    short.remove(9);
    let refused = client.install_snapshot(futures::stream::iter(short)).await.unwrap_err();
    assert!(refused.message().contains("a block of the snapshot is missing"), "{refused}");
    assert_ne!(world.received(), state.hash());
    let whole = messages(&world, &meta, &file);
    client.install_snapshot(futures::stream::iter(whole)).await.unwrap();
    assert_eq!(world.received(), state.hash());

    // Damage a snapshot. While the peer is unreachable, the sender does not even read the file. With a reachable
    // peer, the sender finds the damage and does not send the snapshot.
    let (_, meta, file) = world.snapshot(60);
    let mut bytes = std::fs::read(&file.path).unwrap();
    bytes[STATE_BYTES / 2] ^= 4;
    std::fs::write(&file.path, bytes).unwrap();
    let nobody = {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        listener.local_addr().unwrap()
    };
    let found = || world.store.damages().locations().len();
    world.send(nobody, &meta, &file).await.unwrap_err();
    assert_eq!(found(), 0, "the snapshot was read for an unreachable peer");
    world.send(world.cluster.address(2), &meta, &file).await.unwrap_err();
    assert_eq!((found(), world.store.is_owed()), (1, true));
    assert_eq!((world.received(), world.drafts().len()), (state.hash(), 0));
    let pauses: Vec<_> = world.peer(nobody).await.backoff().unwrap().take(9).collect();
    assert!(pauses.is_sorted() && pauses[0] < pauses[2], "{pauses:?}");
    assert!(pauses[8] < Duration::from_secs(5), "the backoff is too long for a returning node: {pauses:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_transfer_cancels_the_current_one_and_snapshots_never_mix() {
    let world = Fixture::new().await;
    let (state, meta, file) = world.snapshot(50);
    let all = messages(&world, &meta, &file);
    let id = all[0].snapshot_id.clone();
    let mut client = world.client().await;
    let kept: u64 = all[..60].iter().map(|message| message.block.len() as u64).sum();

    // This sender stalls in the middle of the transfer, but keeps its connection open.
    let (blocks, waiting) = mpsc::channel(64);
    let mut first = world.client().await;
    let stalled = tokio::spawn(async move {
        first.install_snapshot(tokio_stream::wrappers::ReceiverStream::new(waiting)).await
    });
    for message in &all[..60] {
        blocks.send(message.clone()).await.unwrap();
    }
    // Most of the data is on disk, and the rest is in the writer's buffer.
    world.until(|world| world.drafts().first().is_some_and(|bytes| *bytes > kept / 2)).await;
    let here = offset(&mut client, &meta, &id).await;
    assert!(here > kept / 3, "{here} of {kept}");
    let overtaken = stalled.await.unwrap().unwrap_err();
    assert_eq!(overtaken.code(), Code::Aborted, "{overtaken}");

    // A second file with the same State has a different snapshot id, so it cannot resume the first transfer.
    let twin = world.store.write(&meta, &state, || Ok(())).unwrap();
    let twins = messages(&world, &meta, &twin);
    assert_ne!(twins[0].snapshot_id, id);
    assert_eq!(offset(&mut client, &meta, &twins[0].snapshot_id).await, 0);
    let mut mixed = twins.clone();
    mixed[0].offset = here;
    let refused = client.install_snapshot(futures::stream::iter(mixed)).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    client.install_snapshot(futures::stream::iter(twins)).await.unwrap();
    assert_eq!(world.received(), state.hash());
    assert_eq!(world.drafts().len(), 0, "only one draft is ever kept");
    drop(world.folder);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_do_not_wait_for_snapshots() {
    let gate = Arc::new(super::BlockingSink::default());
    // The threshold is high enough that snapshots are made only on request.
    let mut cluster = Cluster::gated(1_000, gate.clone()).await;
    let leader = cluster.leader().await;
    let away = if leader == 3 { 2 } else { 3 };
    cluster.region(leader, "first", None).await;

    // Block the leader's snapshot while it is being built.
    gate.close();
    let building = cluster.nodes[&leader].consensus.clone();
    building.snapshot_now().await.unwrap();
    gate.is_waited_at().await;
    for n in 0..10 {
        assert!(cluster.region(leader, &format!("while-{n}"), None).await.outcome.is_ok());
    }
    let view = building.read(ReadConsistency::Linearizable, soon()).await.unwrap();
    assert!(view.state().regions.contains_key(&name("while-9")));
    gate.open();
    let has_one = |node: &Consensus| node.raft().metrics().borrow_watched().snapshot.is_some();
    cluster.wait_until(leader, has_one).await;

    // Make a follower fall so far behind that it needs a snapshot. Enlarge the snapshot's file before the follower
    // restarts, so that the leader never finishes reading the file.
    let had = cluster.nodes[&away].consensus.published().applied_index;
    cluster.kill(away).await;
    for n in 0..60 {
        cluster.region(leader, &format!("behind-{n}"), None).await;
    }
    building.snapshot_now().await.unwrap();
    let is_beyond = |node: &Consensus| {
        let purged = node.raft().metrics().borrow_watched().purged;
        purged.is_some_and(|purged| purged.index > had)
    };
    cluster.wait_until(leader, is_beyond).await;
    let (_, newest) = building.snapshots().newest().unwrap().unwrap();
    let newest = File::options().write(true).open(newest.path).unwrap();
    let size = newest.metadata().unwrap().len();
    newest.set_len(HOLE_BYTES).unwrap();
    gate.close_installing();
    cluster.start(away).await;
    cluster.wait_until(leader, |node| node.snapshots().is_read()).await;
    for n in 0..10 {
        assert!(cluster.region(leader, &format!("read-{n}"), None).await.outcome.is_ok());
    }
    assert!(building.snapshots().is_read(), "the leader should still be reading the snapshot");
    newest.set_len(size).unwrap();

    // The file shrank during the read, so the leader treats the snapshot as damaged and sends a new snapshot. `gate`
    // pauses the follower in the middle of installing the new snapshot.
    gate.is_waited_at().await;
    for n in 0..10 {
        assert!(cluster.region(leader, &format!("sent-{n}"), None).await.outcome.is_ok());
    }
    gate.open();
    cluster.wait_until(away, |node| node.published().state.regions.contains_key(&name("sent-9"))).await;
}
