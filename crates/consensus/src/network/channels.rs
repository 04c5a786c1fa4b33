//! gRPC channels to peers. Each peer has four channels, which are kept until the peer's address changes.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_proto::internal::v1::Envelope;
use reeve_proto::internal::v1::peer_service_client::PeerServiceClient;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;

use crate::Dialer;
use crate::data_dir::rollback_guard::RollbackGuard;
use crate::runtime::{self, PeerTransport};

pub(crate) type Client = PeerServiceClient<PeerTransport>;

/// The largest message between nodes.
pub(crate) const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// The purpose of a channel. Heartbeats have their own channel, so that data never delays them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ChannelKind {
    Append,
    Beat,
    Snapshot,
    Forward,
}

/// The channels, keyed by node and kind. Each is stored with the address that was dialled.
type ChannelMap = HashMap<(u64, ChannelKind), (String, PeerTransport)>;

/// The channels of one node.
#[derive(Clone)]
pub(crate) struct PeerChannels {
    pub(crate) node: u64,
    pub(crate) cluster: String,
    pub(crate) others: RollbackGuard,
    dialer: Arc<dyn Dialer>,
    channels: Arc<Mutex<ChannelMap>>,
    /// The consensus runtime, on which channels are dialled. `None` in a simulation.
    ///
    /// A channel's tasks stay on the runtime that dialled the channel. If the channel were dialled on the caller's
    /// runtime, a heavy API load could delay these tasks.
    home: Option<Handle>,
}

impl PeerChannels {
    pub(crate) fn new(node: u64, cluster: &str, dialer: Arc<dyn Dialer>) -> PeerChannels {
        PeerChannels {
            node,
            cluster: cluster.to_owned(),
            others: RollbackGuard::default(),
            dialer,
            channels: Arc::default(),
            home: Handle::try_current().ok(),
        }
    }

    pub(crate) fn client(&self, to: u64, address: &str, line: ChannelKind) -> Client {
        let mut channels = self.channels.lock();
        let known = channels.get(&(to, line)).filter(|(dialed, _)| dialed == address);
        let channel = match known {
            Some((_, channel)) => channel.clone(),
            None => {
                let _home = self.home.as_ref().map(Handle::enter);
                let channel = runtime::dial(self.dialer.as_ref(), to, address);
                channels.insert((to, line), (address.to_owned(), channel.clone()));
                channel
            }
        };
        PeerServiceClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    pub(crate) fn envelope<T: Serialize>(
        &self,
        to: u64,
        message: &T,
    ) -> Result<Option<Envelope>, tonic::Status> {
        Ok(Some(self.envelope_of(to, pack(message)?)))
    }

    pub(crate) fn envelope_of(&self, to: u64, body: bytes::Bytes) -> Envelope {
        Envelope {
            cluster: self.cluster.clone(),
            from: self.node,
            body,
            receiver_held: self.others.held_by(to),
        }
    }
}

pub(crate) fn pack<T: Serialize>(message: &T) -> Result<bytes::Bytes, tonic::Status> {
    let packed = rmp_serde::to_vec_named(message);
    packed.map(Into::into).map_err(|error| tonic::Status::internal(format!("cannot encode: {error}")))
}

pub(crate) fn unpack<T: DeserializeOwned>(body: &[u8]) -> Result<T, tonic::Status> {
    rmp_serde::from_slice(body)
        .map_err(|error| tonic::Status::invalid_argument(format!("cannot decode a peer's message: {error}")))
}
