//! A State that was split into pieces is reassembled exactly, or not at all.

use reeve_domain::machine::state::pieces::{self, StateAssembler};
use reeve_domain::{Command, Stamp, State, apply};

use crate::fixture::{self, TestCluster};
use crate::full_log;

fn cut(state: &State) -> Vec<Vec<u8>> {
    let written = pieces::of(state).map(|piece| rmp_serde::to_vec_named(&piece).unwrap());
    written.collect()
}

/// Reassembles a State. Returns `None` if the last piece is missing.
fn gather<'a>(pieces: impl IntoIterator<Item = &'a Vec<u8>>) -> Result<Option<State>, String> {
    let (mut gathering, mut state) = (StateAssembler::default(), None);
    for bytes in pieces {
        let taken = gathering.take(rmp_serde::from_slice(bytes).unwrap());
        state = taken.map_err(|unfit| unfit.to_string())?;
    }
    Ok(state)
}

/// Checks that splitting and reassembling gives the same State. Also compares the State hashes, as nodes do. The hash
/// covers the order in which remembered requests expire, so that order must be preserved too.
fn check(state: &State) {
    let gathered = gather(&cut(state)).unwrap().unwrap();
    assert!(gathered == *state, "at revision {}", state.revision);
    assert_eq!(gathered.hash(), state.hash(), "at revision {}", state.revision);
}

#[test]
fn every_state_of_the_full_log_is_reassembled_exactly() {
    let mut state = State::default();
    check(&state);
    for entry in full_log::entries() {
        apply(&mut state, &entry);
        check(&state);
    }
}

/// A State with more rows than fit in one piece. Its remembered requests are chosen to be hard to reassemble. One
/// principal's name (`ann`) is a prefix of another's (`anna`). The requests are not in id order, and several share a
/// timestamp.
fn many() -> State {
    let mut world = TestCluster::with_regions(&["vn"]);
    for number in 1..=150 {
        let command = world.order(number, &format!("clinic-{number}"), "vn", None);
        world.ask(&format!("r-{number}"), 1, Command::CreateTenant(command));
    }
    let mut state = world.state;
    let key = |number: u64| reeve_domain::machine::request::Key {
        id: reeve_domain::RequestId::parse(&format!("r-{}", number * 37 % 200)).unwrap(),
        hash: [1; 32],
    };
    let known = state.requests.recall(fixture::ADMIN, &key(1)).unwrap().unwrap().clone();
    for number in 0..200 {
        let who = ["ann", "anna", "bo"][number as usize % 3];
        state.requests.remember(Stamp(number / 7), who, &key(number), known.clone());
    }
    state
}

#[test]
fn a_state_of_many_pieces_is_reassembled_exactly() {
    let state = many();
    assert!(cut(&state).len() > 15);
    check(&state);
}

#[test]
fn duplicate_or_missing_pieces_yield_no_state() {
    let pieces = cut(&many());
    let (end, others) = pieces.split_last().unwrap();
    assert_eq!(gather(others), Ok(None));
    assert!(gather(&pieces[1..]).unwrap_err().contains("first piece is missing"));
    for (at, twice) in others.iter().enumerate() {
        let gathered = gather(others.iter().chain([twice, end]));
        assert!(gathered.is_err(), "piece {at}");
    }
}
