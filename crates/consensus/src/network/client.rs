//! Implements openraft's network: the RPCs that a leader or candidate sends to one peer.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use reeve_proto::backoff;
use reeve_proto::internal::v1 as wire;
use sha2::{Digest, Sha256};
use tonic::Code;

use super::channels::{ChannelKind, Client, PeerChannels, unpack};
use super::messages::{AppendResponse, VoteMessage};
use super::pipeline;
use crate::runtime;
use crate::runtime::time;
use crate::snapshot::{Reader, SnapshotFile, SnapshotStore};
use crate::types::{C, Vote};

pub(crate) type RpcResult<T> = Result<T, RPCError<C>>;
type TransferLeaderResponse = openraft::raft::TransferLeaderResponse<C>;

/// A stream with unanswered requests is closed after this long without a response.
pub(crate) const IDLE_MAX: Duration = Duration::from_millis(500);
/// The timeout of a vote request. It includes the time to connect.
const VOTE_TIMEOUT: Duration = Duration::from_secs(2);
const SNAPSHOT_QUEUE: usize = 4;
/// How long a peer may take to report how much of a snapshot it has.
const OFFSET_MAX: Duration = Duration::from_secs(5);
/// A snapshot transfer is abandoned and retried if it makes no progress and gets no response for this long. Without a
/// limit, one lost response would stall the transfer, and the follower would not catch up until the leader changed.
const SNAPSHOT_STILL_MAX: Duration = Duration::from_secs(60);
/// The backoff after a failed snapshot transfer starts at the minimum and doubles up to the maximum.
const SNAPSHOT_AGAIN_MIN: Duration = Duration::from_millis(200);
const SNAPSHOT_AGAIN_MAX: Duration = Duration::from_secs(2);

/// Creates the clients for peers. The clients share their channels.
pub(crate) struct NetworkFactory {
    pub(crate) links: PeerChannels,
    pub(crate) store: SnapshotStore,
}

impl NetworkFactory {
    fn peer(&self, target: u64, node: &BasicNode, line: ChannelKind) -> PeerClient {
        PeerClient {
            links: self.links.clone(),
            store: self.store.clone(),
            target,
            address: node.addr.clone(),
            line,
        }
    }
}

impl RaftNetworkFactory<C> for NetworkFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.peer(target, node, ChannelKind::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.peer(target, node, ChannelKind::Beat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        self.peer(target, node, ChannelKind::Snapshot)
    }
}

/// The client for one peer, over one kind of channel.
pub(crate) struct PeerClient {
    links: PeerChannels,
    store: SnapshotStore,
    target: u64,
    address: String,
    line: ChannelKind,
}

impl PeerClient {
    fn client(&self) -> Client {
        self.links.client(self.target, &self.address, self.line)
    }

    /// Makes a call with a timeout. The kind of error determines whether openraft backs off.
    async fn call<T, F>(&self, action: RPCTypes, limit: Duration, future: F) -> RpcResult<T>
    where
        F: Future<Output = Result<T, tonic::Status>>,
    {
        match time::timeout(limit, future).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(status)) => Err(failed(&status)),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.links.node,
                target: self.target,
                timeout: limit,
            })),
        }
    }
}

pub(crate) fn failed(status: &tonic::Status) -> RPCError<C> {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => {
            RPCError::Unreachable(Unreachable::from_string(status.message()))
        }
        _ => RPCError::Network(NetworkError::from_string(status.message())),
    }
}

impl RaftNetworkV2<C> for PeerClient {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<C>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<C>> {
        let limit = option.hard_ttl().max(IDLE_MAX);
        self.call(RPCTypes::AppendEntries, limit, async {
            let request = wire::AppendRequest { envelope: self.links.envelope(self.target, &rpc)? };
            let response: AppendResponse = unpack(&self.client().append(request).await?.into_inner().body)?;
            let result = response.into_result(&rpc);
            result
                .ok_or_else(|| tonic::Status::internal("the peer reported a conflict before the first entry"))
        })
        .await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<C>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<C>> + openraft::OptionalSend + Unpin + 'static,
    {
        if self.line == ChannelKind::Beat {
            return stream_append_sequential(self, input, option);
        }
        let client = self.client();
        Box::pin(pipeline::open(self.links.clone(), self.target, client, input))
    }

    async fn vote(&mut self, rpc: VoteRequest<C>, _option: RPCOption) -> RpcResult<VoteResponse<C>> {
        self.request_vote(rpc, |envelope, mut client| async move {
            let answer = client.vote(wire::VoteRequest { envelope }).await?.into_inner();
            Ok((answer.body, answer.caller_held))
        })
        .await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<C>, _option: RPCOption) -> RpcResult<VoteResponse<C>> {
        self.request_vote(rpc, |envelope, mut client| async move {
            let answer = client.pre_vote(wire::PreVoteRequest { envelope }).await?.into_inner();
            Ok((answer.body, answer.caller_held))
        })
        .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<C, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + openraft::OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<C>, StreamingError<C>> {
        let unreachable = |why: String| StreamingError::Unreachable(Unreachable::from_string(why));
        let first = self
            .links
            .envelope(self.target, &(&vote, &snapshot.meta))
            .map_err(|e| unreachable(e.to_string()))?;
        tokio::pin!(cancel);
        let file = snapshot.snapshot;
        let id = self.with_snapshot(&file, SnapshotStore::id_of).await;
        let id = id.map_err(|error| unreachable(error.to_string()))?;
        // Ask the peer first, so that the snapshot is not read for an unreachable node.
        let from = tokio::select! {
            biased;
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            response = self.offset_of(&id, first.clone()) => response.map_err(unreachable)?,
        };
        let reader = self.with_snapshot(&file, SnapshotStore::blocks).await;
        let reader = reader.map_err(|error| unreachable(error.to_string()))?;
        if reader.id() != id {
            return Err(unreachable("a newer snapshot has replaced the snapshot being sent".to_owned()));
        }
        let (sender, receiver) = tokio::sync::mpsc::channel(SNAPSHOT_QUEUE);
        let taken = Arc::new(AtomicU64::new(0));
        let feed = runtime::spawn(feed(reader, first, from, sender, taken.clone()));
        let mut client = self.client();
        let send = client.install_snapshot(tokio_stream::wrappers::ReceiverStream::new(receiver));
        let answer = tokio::select! {
            biased;
            closed = &mut cancel => return Err(StreamingError::Closed(closed)),
            answer = send => answer.map_err(|status| unreachable(status.message().to_owned()))?,
            () = stands_still(&taken) => return Err(unreachable("the snapshot's receiver has stopped".to_owned())),
        };
        match feed.await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(unreachable(error.to_string())),
            Err(error) => return Err(unreachable(error.to_string())),
        }
        unpack(&answer.into_inner().body).map_err(|status| unreachable(status.message().to_owned()))
    }

    fn backoff(&self) -> Option<Backoff> {
        let pauses = (0..).map(|retry| backoff::pause(SNAPSHOT_AGAIN_MIN, SNAPSHOT_AGAIN_MAX, retry));
        (self.line == ChannelKind::Snapshot).then(|| Backoff::new(pauses))
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<C>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse> {
        self.call(RPCTypes::TransferLeader, option.hard_ttl(), async {
            let request = wire::TransferLeaderRequest { envelope: self.links.envelope(self.target, &rpc)? };
            unpack(&self.client().transfer_leader(request).await?.into_inner().body)
        })
        .await
    }
}

impl PeerClient {
    /// Sends a vote or pre-vote request. It uses the heartbeat connection, so that no replication data delays it.
    ///
    /// The peer remembers how far this node had flushed its log, and returns that index in the response. If the local
    /// log ends before that index, the local data directory was rolled back. This node then stops, so that it cannot
    /// be elected.
    async fn request_vote<F>(
        &self,
        rpc: VoteRequest<C>,
        ask: impl FnOnce(Option<wire::Envelope>, Client) -> F,
    ) -> RpcResult<VoteResponse<C>>
    where
        F: Future<Output = Result<(Bytes, u64), tonic::Status>>,
    {
        self.call(RPCTypes::Vote, VOTE_TIMEOUT, async {
            let envelope = self.links.envelope(self.target, &VoteMessage::of(rpc))?;
            let client = self.links.client(self.target, &self.address, ChannelKind::Beat);
            let (body, held) = ask(envelope, client).await?;
            self.links.others.remind(held)?;
            unpack(&body)
        })
        .await
    }

    /// Accesses a snapshot on a low-priority thread. The calling thread must not block, because it also sends vote and
    /// append requests.
    async fn with_snapshot<T: Send + 'static>(
        &self,
        file: &SnapshotFile,
        inspect: impl FnOnce(&SnapshotStore, &SnapshotFile) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (store, file) = (self.store.clone(), file.clone());
        runtime::in_background(move || inspect(&store, &file)).await?
    }

    /// How many bytes of this snapshot the peer already has.
    async fn offset_of(&self, id: &[u8], envelope: Option<wire::Envelope>) -> Result<u64, String> {
        let request = wire::SnapshotOffsetRequest { envelope, snapshot_id: id.to_vec().into() };
        let mut client = self.client();
        match time::timeout(OFFSET_MAX, client.snapshot_offset(request)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner().offset),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("the peer did not report how much of the snapshot it has".to_owned()),
        }
    }
}

/// Sends a snapshot block by block, starting at the byte offset `from`.
/// Earlier blocks are read but not sent, because the checksum covers the entire snapshot.
async fn feed(
    mut reader: Reader,
    envelope: Option<wire::Envelope>,
    from: u64,
    sender: tokio::sync::mpsc::Sender<wire::InstallSnapshotRequest>,
    taken: Arc<AtomicU64>,
) -> io::Result<()> {
    let gone = |_| io::Error::other("the receiver is gone");
    let request = wire::InstallSnapshotRequest {
        envelope,
        offset: from,
        snapshot_id: reader.id().to_vec().into(),
        ..Default::default()
    };
    sender.send(request).await.map_err(gone)?;
    let (mut sum, mut offset) = (Sha256::new(), 0);
    loop {
        let read = runtime::spawn_blocking(move || {
            let block = reader.next_block();
            let hashed = block.as_ref().ok().and_then(Option::as_ref);
            hashed.inspect(|block| sum.update(block));
            (reader, sum, block)
        });
        let block;
        (reader, sum, block) = read.await.map_err(io::Error::other)?;
        let Some(block) = block? else { break };
        let len = block.len() as u64;
        if offset >= from {
            let request = wire::InstallSnapshotRequest { offset, block: block.into(), ..Default::default() };
            sender.send(request).await.map_err(gone)?;
        }
        taken.fetch_add(1, Ordering::Relaxed);
        offset += len;
    }
    let request =
        wire::InstallSnapshotRequest { offset, sha256: sum.finalize().to_vec().into(), ..Default::default() };
    sender.send(request).await.map_err(gone)
}

/// Returns once `count` has not changed for `SNAPSHOT_STILL_MAX`.
async fn stands_still(count: &AtomicU64) {
    loop {
        let before = count.load(Ordering::Relaxed);
        time::sleep(SNAPSHOT_STILL_MAX).await;
        if count.load(Ordering::Relaxed) == before {
            return;
        }
    }
}
