//! A State that was split into pieces is reassembled exactly, or not at all.

use reeve_domain::machine::state::pieces::{self, StateAssembler};
use reeve_domain::{Command, Stamp, State, apply};

use crate::fixture::{self, TestCluster};
use crate::full_log;

fn cut(state: &State) -> Vec<Vec<u8>> {
    let written = pieces::of(state).map(|piece| rmp_serde::to_vec_named(&piece).unwrap());
    written.collect()
}

/// None: the last piece was not among them.
fn gather<'a>(pieces: impl IntoIterator<Item = &'a Vec<u8>>) -> Result<Option<State>, String> {
    let (mut gathering, mut state) = (StateAssembler::default(), None);
    for bytes in pieces {
        let taken = gathering.take(rmp_serde::from_slice(bytes).unwrap());
        state = taken.map_err(|unfit| unfit.to_string())?;
    }
    Ok(state)
}

/// By its hash, too: that is what nodes compare, and it has the order in which answers are forgotten.
fn check(state: &State) {
    let gathered = gather(&cut(state)).unwrap().unwrap();
    assert!(gathered == *state, "at revision {}", state.revision);
    assert_eq!(gathered.hash(), state.hash(), "at revision {}", state.revision);
}

#[test]
fn every_state_of_a_whole_life_is_gathered_as_it_was() {
    let mut state = State::default();
    check(&state);
    for entry in full_log::entries() {
        apply(&mut state, &entry);
        check(&state);
    }
}

/// More of everything than a piece holds. Requests of three principals, one's name the beginning of another's, come in
/// no order of their ids, and several at one stamp.
fn many() -> State {
    let mut world = TestCluster::with_regions(&["vn"]);
    for number in 1..=150 {
        let order = world.order(number, &format!("clinic-{number}"), "vn", None);
        world.ask(&format!("r-{number}"), 1, Command::CreateTenant(order));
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
fn many_rows_are_many_pieces_and_the_same_state() {
    let state = many();
    assert!(cut(&state).len() > 15);
    check(&state);
}

#[test]
fn pieces_that_come_twice_or_lack_an_end_make_no_state() {
    let pieces = cut(&many());
    let (end, others) = pieces.split_last().unwrap();
    assert_eq!(gather(others), Ok(None));
    assert!(gather(&pieces[1..]).unwrap_err().contains("first piece is missing"));
    for (at, twice) in others.iter().enumerate() {
        let gathered = gather(others.iter().chain([twice, end]));
        assert!(gathered.is_err(), "piece {at}");
    }
}
