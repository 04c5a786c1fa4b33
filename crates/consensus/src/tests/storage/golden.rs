//! Golden-file tests for the formats of the data directory, the log payloads and the messages between nodes.
//!
//! The current code must be able to read each golden file. If the code still writes that format, it must also produce
//! the same bytes. `UPDATE=1` adds missing files.

use std::fs;
use std::path::{Path, PathBuf};

use openraft::impls::leader_id_adv::LeaderId;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
    VoteResponse,
};
use openraft::storage::RaftLogStorage;
use openraft::{BasicNode, EntryPayload, Membership, RaftLogReader};
use reeve_domain::group::Region;
use reeve_domain::machine::entry::FORMAT;
use reeve_domain::{Actor, Answer, Command, Refusal, Revision, Stamp, State};
use reeve_storage::envelope::EnvelopeKey;

use super::log_store::append_all;
use crate::Fatal;
use crate::decode::decode;
use crate::gold;
use crate::log::LogStore;
use crate::log::wal;
use crate::network::messages::{AppendResponse, VoteMessage};
use crate::propose::{ForwardedProposal, LeaderDecision};
use crate::snapshot::SnapshotStore;
use crate::tests::cluster::name;
use crate::types::{C, Committed, Entry, Payload, SnapshotMeta, StoredMembership, Vote, log_id};

/// An encoded State, taken from a golden file of the domain crate.
const STATE: &str = include_str!("../../../../domain/tests/golden/state.v1/busy.hex");

fn state() -> State {
    let text: String = STATE.split_whitespace().collect();
    reeve_codec::state::decode(&hex::decode(text).unwrap()).unwrap()
}

fn vote() -> Vote {
    Vote { leader_id: LeaderId { term: 3, node_id: 2 }, committed: true }
}

fn command() -> reeve_domain::Entry {
    let region = Region { name: name("vn"), display_name: "Việt Nam".into() };
    reeve_domain::Entry {
        format: FORMAT,
        stamp: Stamp(1_700_000_000_000),
        actor: Actor::Controller,
        principal_rev: 0,
        policy_rev: 1,
        request: None,
        seed: Default::default(),
        command: Command::CreateRegion(region),
    }
}

fn membership() -> Membership<u64, BasicNode> {
    let node = |id: u64| (id, BasicNode::new(format!("127.0.0.1:{id}")));
    let nodes: std::collections::BTreeMap<_, _> = [1, 2, 3, 4].map(node).into();
    Membership::new(vec![[1, 2].into(), [1, 2, 3].into()], nodes).unwrap()
}

fn entries() -> Vec<Entry> {
    let payload = Payload(rmp_serde::to_vec_named(&command()).unwrap().into());
    let payloads =
        [EntryPayload::Blank, EntryPayload::Normal(payload), EntryPayload::Membership(membership())];
    (1..).zip(payloads).map(|(index, payload)| Entry { log_id: log_id(2, 1, index), payload }).collect()
}

fn meta() -> SnapshotMeta {
    let at = log_id(2, 1, 2);
    SnapshotMeta { last_log_id: Some(at), last_membership: StoredMembership::new(Some(at), membership()) }
}

/// Checks the payloads' bytes before encryption.
#[test]
fn every_log_payload_is_read_as_it_was_written() {
    for entry in entries() {
        let kind = match &entry.payload {
            EntryPayload::Blank => "Blank",
            EntryPayload::Normal(_) => "Normal",
            EntryPayload::Membership(_) => "Membership",
        };
        gold::check(&format!("log.v1/{kind}"), &entry.payload);
        if let EntryPayload::Normal(payload) = &entry.payload {
            assert_eq!(decode(2, &payload.0), Ok(command()));
        }
    }
}

fn folder() -> PathBuf {
    gold::folder().join("folder.v1")
}

fn sealer() -> EnvelopeKey {
    EnvelopeKey::new(&[7; 32])
}

fn open(folder: &Path) -> LogStore {
    LogStore::open(folder, sealer(), Fatal::new(|why| panic!("{why}"))).unwrap()
}

async fn write(folder: &Path) {
    let mut log = open(folder);
    append_all(&mut log, entries()).await;
    log.save_vote(&vote()).await.unwrap();
    log.save_mark().unwrap();
    let snapshots = SnapshotStore::open(folder.join("snapshots"), "hospital", sealer()).unwrap();
    snapshots.write(&meta(), &state(), || Ok(())).unwrap();
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}

/// Covers the log, the vote, the durable watermark and a snapshot, encrypted with a test key.
#[tokio::test]
async fn a_data_folder_is_read_as_it_was_written() {
    if gold::updates() && !folder().exists() {
        write(&folder()).await;
    }
    // Opening the log modifies the directory, so open a copy.
    let here = tempfile::tempdir().unwrap();
    copy(&folder(), here.path());
    let mut log = open(here.path());
    let read = log.try_get_log_entries(1..10).await.unwrap();
    assert_eq!(read, entries());
    let kept = log.read_vote().await.unwrap().unwrap();
    assert_eq!(wal::vote_to_wal(&kept), wal::vote_to_wal(&vote()));
    let snapshots = SnapshotStore::open(here.path().join("snapshots"), "hospital", sealer()).unwrap();
    let (found, whole) = snapshots.best(None).unwrap().unwrap();
    assert_eq!((found, &whole), (meta(), &state()));

    let fresh = tempfile::tempdir().unwrap();
    write(fresh.path()).await;
    let mark = |folder: &Path| fs::read_to_string(folder.join("durable.json")).unwrap();
    assert_eq!(mark(fresh.path()), mark(&folder()), "the watermark's format has changed");
    // Compare the decrypted contents. The files themselves differ, because each encryption has its own nonce, and
    // because test builds write smaller blocks.
    let blocks = |folder: &Path| {
        let store = SnapshotStore::open(folder.join("snapshots"), "hospital", sealer()).unwrap();
        let (_, file) = store.newest().unwrap().unwrap();
        let mut reader = store.blocks(&file).unwrap();
        std::iter::from_fn(|| reader.next_block().unwrap()).collect::<Vec<_>>().concat()
    };
    assert_eq!(blocks(fresh.path()), blocks(here.path()));
}

#[test]
fn every_message_between_nodes_is_read_as_it_was_written() {
    let last = Some(log_id(2, 1, 3));
    let append = AppendEntriesRequest::<C> {
        vote: vote(),
        prev_log_id: Some(log_id(1, 1, 0)),
        entries: entries(),
        leader_commit: last,
    };
    gold::kept("message.v1/append_request", &append);
    let responses = [
        ("success", AppendResponse::Success),
        ("partial", AppendResponse::PartialSuccess(last)),
        ("conflict", AppendResponse::Conflict),
        ("higher_vote", AppendResponse::HigherVote(vote())),
    ];
    for (kind, response) in responses {
        gold::kept(&format!("message.v1/append_response_{kind}"), &response);
    }
    let streamed: [(&str, StreamAppendResult<C>); 3] = [
        ("success", Ok(last)),
        ("conflict", Err(StreamAppendError::Conflict(log_id(2, 1, 3)))),
        ("higher_vote", Err(StreamAppendError::HigherVote(vote()))),
    ];
    for (kind, result) in streamed {
        gold::check(&format!("message.v1/stream_result_{kind}"), &result);
    }
    let mut ask = VoteMessage {
        vote: vote(),
        last_log_id: last,
        leadership_transfer: true,
        leadership_transfer_from: None,
    };
    gold::check("message.v1/vote_request", &ask);
    ask.leadership_transfer_from = Some(vote());
    gold::check("message.v3/vote_request", &ask);
    gold::check("message.v1/vote_response", &VoteResponse::<C>::new(vote(), last, true));
    gold::check("message.v2/read_index_request", &vote());
    gold::check("message.v1/snapshot_head", &(vote(), meta()));
    gold::check("message.v1/snapshot_response", &SnapshotResponse::<C>::new(vote()));
    gold::check("message.v1/transfer_request", &TransferLeaderRequest::<C>::new(vote(), 3, last));
}

#[test]
fn every_proposal_and_verdict_is_read_as_it_was_written() {
    let forwarded = ForwardedProposal { entry: command(), caller: vec![1, 2, 3] };
    let read = gold::kept("message.v1/forwarded", &forwarded);
    assert_eq!((read.entry, read.caller), (forwarded.entry, forwarded.caller));
    let committed = |outcome| LeaderDecision::Committed(Committed { revision: Revision(9), outcome });
    let verdicts = [
        ("Committed", committed(Ok(Answer::Done))),
        ("Committed_refusal", committed(Err(Refusal::TokenUsed))),
        ("Refused", LeaderDecision::Refused(Refusal::PolicyChanged)),
        ("Again", LeaderDecision::Again),
    ];
    for (kind, verdict) in verdicts {
        gold::kept(&format!("message.v1/verdict_{kind}"), &verdict);
    }
    assert_eq!(gold::variants::<LeaderDecision>(), ["Committed", "Refused", "Again"]);
}
