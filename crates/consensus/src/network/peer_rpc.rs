//! Calls to other nodes outside Raft: requests to the leader, and archive fetches.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use reeve_proto::internal::v1 as wire;

use super::channels::ChannelKind;
use crate::runtime::time;
use crate::{Consensus, Unavailable};

/// How long to wait for a peer's response.
const ASK_LIMIT: Duration = Duration::from_secs(5);
impl Consensus {
    /// Sends a request to the leader's handler, bypassing the log. On the leader, calls the handler directly.
    pub fn ask(&self, question: Bytes) -> BoxFuture<'_, Result<Bytes, Unavailable>> {
        Box::pin(async move {
            if self.is_leader() {
                return self.0.handlers.ask(question).await.map_err(Unavailable::Broken);
            }
            let mut leadership = self.leadership();
            let leader = leadership.borrow_and_update().leader.ok_or(Unavailable::NoLeader)?;
            let address = self.address_of(leader).ok_or(Unavailable::NoLeader)?;
            let mut client = self.0.links.client(leader, &address, ChannelKind::Forward);
            let envelope = Some(self.0.links.envelope_of(leader, question));
            let answer = tokio::select! {
                biased;
                answer = client.ask(wire::AskRequest { envelope }) => answer,
                // A frozen leader never responds, so give up when the leader changes.
                _ = leadership.wait_for(|now| now.leader != Some(leader)) => return Err(Unavailable::NoLeader),
                () = time::sleep(ASK_LIMIT) => return Err(Unavailable::NoLeader),
            };
            let answer = answer.map_err(|status| match status.code() {
                tonic::Code::Unavailable => Unavailable::NoLeader,
                _ => Unavailable::Broken(status.message().to_owned()),
            })?;
            Ok(answer.into_inner().body)
        })
    }

    /// Fetches a range of records from another node's archive, which is that node's copy of the audit log.
    pub fn fetch_archive(&self, from: u64, range: Bytes) -> BoxFuture<'_, Result<Vec<Bytes>, Unavailable>> {
        Box::pin(async move {
            let address = self.address_of(from).ok_or(Unavailable::NoLeader)?;
            let mut client = self.0.links.client(from, &address, ChannelKind::Snapshot);
            let envelope = Some(self.0.links.envelope_of(from, range));
            let broken = |status: tonic::Status| Unavailable::Broken(status.message().to_owned());
            let silent = |_| Unavailable::Broken(format!("node {from} stopped responding"));
            let call = client.fetch_archive(wire::FetchArchiveRequest { envelope });
            let answer = time::timeout(ASK_LIMIT, call).await.map_err(silent)?;
            let mut stream = answer.map_err(broken)?.into_inner();
            let mut found = Vec::new();
            loop {
                let next = time::timeout(ASK_LIMIT, stream.message());
                match next.await.map_err(silent)?.map_err(broken)? {
                    Some(item) => found.push(item.body),
                    None => return Ok(found),
                }
            }
        })
    }
}
