//! Golden tests of the archive's formats. They cover a single change, and a block of two changes.

use reeve_domain::cluster::version;
use reeve_domain::{Command, Event, Revision, State, apply};

use crate::archive::{Change, block};
use crate::gold;

/// Returns two changes, built from the domain's golden log entries. The first bootstraps a cluster, and the second
/// creates a region.
fn changes() -> Vec<Change> {
    let mut state = State::default();
    let found = include_str!("../../../../domain/tests/golden/v1/Found.hex");
    let region = include_str!("../../../../domain/tests/golden/v1/CreateRegion.hex");
    let mut changes = Vec::new();
    for (text, actor) in [(found, reeve_domain::Actor::FirstNode), (region, reeve_domain::Actor::Controller)]
    {
        let text: String = text.split_whitespace().collect();
        let mut entry: reeve_domain::Entry = reeve_codec::entry::decode(&hex::decode(text).unwrap()).unwrap();
        (entry.actor, entry.request) = (actor, None);
        if let Command::Bootstrap(found) = &mut entry.command {
            found.version = version::OLDEST;
        }
        let applied = apply(&mut state, &entry);
        changes.extend(Change::of(&applied));
    }
    // A change also stores the finished operations that it removes from the `State`. Add a few finished operations to
    // the second change, to cover that part of the format.
    let busy = include_str!("../../../../domain/tests/golden/state.v1/busy.hex");
    let busy: String = busy.split_whitespace().collect();
    let busy: State = reeve_codec::state::decode(&hex::decode(busy).unwrap()).unwrap();
    let ended = busy.operations.values().filter(|operation| operation.has_ended());
    changes[1].retired = ended.map(|operation| (**operation).clone()).collect();
    changes[1].events = [&changes[1].events[..], &[Event::Node]].concat().into();
    changes
}

#[test]
fn golden_changes_are_read_as_written_both_singly_and_as_a_block() {
    let changes = changes();
    assert_eq!(changes.len(), 2);
    assert!(!changes[1].retired.is_empty() && changes[1].record.is_some());
    let mut written = Vec::new();
    for change in &changes {
        let name = format!("archive.v1/change_{}", change.revision);
        let kept = gold::kept(&name, change);
        assert_eq!(kept.revision, change.revision);
        assert_eq!((kept.events.len(), kept.retired.len()), (change.events.len(), change.retired.len()));
        written.extend(gold::bytes(&name));
    }

    let read = block::unpack(1, &written).unwrap();
    let revisions: Vec<Revision> = read.iter().map(|change| change.revision).collect();
    assert_eq!(revisions, [Revision(1), Revision(2)]);
    let packed = block::pack(&read).unwrap();
    let again: Vec<u8> = packed.into_iter().flat_map(|block| block.bytes).collect();
    assert_eq!(again, written);
}
