//! Tests the two checkers against each other on random histories, and on the classic cases.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::register::{Op, OpResult, Register};
use super::{Completion, Event, Verdict, brute_force, check};

type RegisterEvent = Event<Op, OpResult>;

fn event(client: usize, op: Op, sent_ns: u64, response: OpResult, at_ns: u64) -> RegisterEvent {
    Event { client, key: "cho-ray".into(), op, sent_ns, answer: Completion::Known { response, at_ns } }
}

fn write(client: usize, value: &str, sent_ns: u64, revision: u64, at_ns: u64) -> RegisterEvent {
    event(client, Op::Write(value.into()), sent_ns, OpResult::Done { revision }, at_ns)
}

fn read(client: usize, value: &str, changed: u64, sent_ns: u64, at_ns: u64) -> RegisterEvent {
    let value = value.into();
    event(client, Op::Read, sent_ns, OpResult::Value { value, changed }, at_ns)
}

fn unheard(client: usize, op: Op, sent_ns: u64) -> RegisterEvent {
    Event { answer: Completion::Unknown, ..event(client, op, sent_ns, OpResult::Stale, 0) }
}

fn holds(events: &[RegisterEvent]) -> bool {
    let verdict = check::<Register>(events);
    let slow = brute_force::is_linearizable::<Register>(events);
    assert_eq!(verdict == Verdict::Linearizable, slow, "{verdict:?}\n{events:#?}");
    slow
}

#[test]
fn classic_cases_are_classified_correctly() {
    let w1 = write(1, "a", 0, 5, 10);
    assert!(holds(&[w1.clone(), read(2, "a", 5, 11, 12)]));
    assert!(holds(&[w1.clone(), write(2, "b", 5, 6, 20), read(3, "b", 6, 12, 30)]));
    let stale = [w1.clone(), write(1, "b", 11, 6, 12), read(2, "a", 5, 13, 14)];
    assert!(!holds(&stale), "a stale read");
    let lost = [w1.clone(), write(2, "b", 11, 6, 12), read(1, "a", 5, 13, 14), read(2, "b", 6, 15, 16)];
    assert!(!holds(&lost), "an update disappears and returns");
    let back = [w1.clone(), write(2, "b", 11, 6, 40), read(3, "b", 6, 12, 13), read(4, "a", 5, 14, 15)];
    assert!(!holds(&back), "a later read returns an older value");
    assert!(!holds(&[w1.clone(), write(2, "b", 11, 5, 12)]), "a revision is reused");
    assert!(
        !holds(&[w1.clone(), read(2, "a", 4, 11, 12)]),
        "a read returns a revision that was never written"
    );

    let never = unheard(2, Op::Write("b".into()), 11);
    assert!(
        holds(&[w1.clone(), never.clone(), read(3, "a", 5, 20, 21), read(3, "b", 9, 22, 23)]),
        "a write with an unknown outcome is applied late"
    );
    assert!(
        holds(&[w1.clone(), never.clone(), read(3, "a", 5, 20, 21)]),
        "a write with an unknown outcome is never applied"
    );
    assert!(
        !holds(&[w1.clone(), never, read(3, "b", 9, 20, 21), read(3, "a", 5, 22, 23)]),
        "an applied write disappears"
    );
    let failed = Event { answer: Completion::Failed, ..unheard(2, Op::Write("b".into()), 11) };
    assert!(!holds(&[w1.clone(), failed, read(3, "b", 9, 20, 21)]), "a failed write is read");

    let set = |changed, started, response, at| {
        event(3, Op::CompareAndSet { changed, value: "c".into() }, started, response, at)
    };
    assert!(holds(&[w1.clone(), set(5, 11, OpResult::Done { revision: 6 }, 12), read(1, "c", 6, 13, 14)]));
    assert!(holds(&[w1.clone(), set(4, 11, OpResult::Stale, 12), read(1, "a", 5, 13, 14)]));
    assert!(
        !holds(&[w1.clone(), set(4, 11, OpResult::Done { revision: 6 }, 12)]),
        "a compare-and-set succeeds with the wrong revision"
    );
    assert!(
        !holds(&[w1.clone(), set(5, 11, OpResult::Stale, 12)]),
        "a compare-and-set fails with the right revision"
    );
}

/// Generates a linearizable history. Each response is lost with a probability of `1 / unheard_in`.
fn truthful(chance: &mut StdRng, ops: usize, clients: usize, unheard_in: u32) -> Vec<RegisterEvent> {
    let mut events = Vec::new();
    let (mut value, mut changed, mut revision) = (String::new(), 0, 0);
    let mut free = vec![0u64; clients];
    let mut done_ns = 0;
    for number in 0..ops {
        let client = (0..clients).min_by_key(|client| (free[*client], *client)).unwrap();
        let sent_ns = free[client] + chance.random_range(1..20);
        // The operation takes effect between its call and its response, and after all earlier operations.
        done_ns = sent_ns.max(done_ns + 1) + chance.random_range(0..5);
        let at_ns = done_ns + chance.random_range(0..30);
        free[client] = at_ns;
        let (op, response, written) = match chance.random_range(0..4) {
            0 | 1 => (Op::Read, OpResult::Value { value: value.clone(), changed }, None),
            2 => {
                revision += chance.random_range(1..3);
                let new = format!("v{number}");
                (Op::Write(new.clone()), OpResult::Done { revision }, Some(new))
            }
            _ => {
                let expected = if chance.random_bool(0.6) { changed } else { changed.saturating_sub(1) };
                let new = format!("c{number}");
                let op = Op::CompareAndSet { changed: expected, value: new.clone() };
                if expected == changed && changed > 0 {
                    revision += 1;
                    (op, OpResult::Done { revision }, Some(new))
                } else if expected == changed {
                    // Before the first write there is no revision to compare with, so read instead.
                    (Op::Read, OpResult::Value { value: value.clone(), changed }, None)
                } else {
                    (op, OpResult::Stale, None)
                }
            }
        };
        if let Some(new) = written {
            (value, changed) = (new, revision);
        }
        let mut event = event(client, op, sent_ns, response, at_ns);
        if chance.random_range(0..unheard_in) == 0 {
            event.answer = Completion::Unknown;
        }
        events.push(event);
    }
    events
}

/// Corrupts one time or one response of a history.
fn lie(chance: &mut StdRng, events: &mut [RegisterEvent]) {
    let responses: Vec<OpResult> = events.iter().filter_map(|event| event.response().cloned()).collect();
    let at = chance.random_range(0..events.len());
    let event = &mut events[at];
    let Completion::Known { response: now, at_ns } = &mut event.answer else {
        return;
    };
    match chance.random_range(0..3) {
        0 => *at_ns = event.sent_ns,
        1 => {
            let same_kind = |other: &&OpResult| std::mem::discriminant(*other) == std::mem::discriminant(now);
            let others: Vec<&OpResult> = responses.iter().filter(same_kind).collect();
            if let Some(other) = others.choose(chance) {
                *now = (*other).clone();
            }
        }
        _ => event.sent_ns = *at_ns,
    }
}

#[test]
fn both_checkers_agree_on_thousands_of_small_histories() {
    let (mut yes, mut no) = (0, 0);
    for seed in 0..2_000 {
        let mut chance = StdRng::seed_from_u64(seed);
        let mut events = truthful(&mut chance, 6, 3, 10);
        if seed % 5 == 0 {
            assert!(holds(&events), "seed {seed}: a linearizable history was rejected");
        }
        for _ in 0..seed % 5 {
            lie(&mut chance, &mut events);
        }
        match holds(&events) {
            true => yes += 1,
            false => no += 1,
        }
    }
    assert!(yes > 400 && no > 400, "{yes} are linearizable and {no} are not");
}

#[test]
fn keys_are_checked_separately_and_a_history_round_trips_as_lines() {
    let mut other = write(2, "b", 11, 5, 12);
    other.key = "bach-mai".into();
    let events = [write(1, "a", 0, 5, 10), other];
    assert_eq!(check::<Register>(&events), Verdict::Linearizable);
    let lines = super::history::to_lines(&events).unwrap();
    let again: Vec<RegisterEvent> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(again, events);
}

mod long {
    use super::*;

    #[test]
    fn long_history_is_checked_and_its_contradiction_reported() {
        let mut chance = StdRng::seed_from_u64(1);
        let mut events = truthful(&mut chance, 10_000, 10, 2_000);
        assert_eq!(check::<Register>(&events), Verdict::Linearizable);
        let lied = events
            .iter()
            .rposition(|event| matches!(event.response(), Some(OpResult::Value { .. })))
            .unwrap();
        let Completion::Known { response, .. } = &mut events[lied].answer else { unreachable!() };
        *response = OpResult::Value { value: "never written".into(), changed: 3 };
        let Verdict::Not(found) = check::<Register>(&events) else {
            panic!("the corrupted history was accepted")
        };
        assert!(found.to_string().contains("never written"), "{found}");
    }
}
