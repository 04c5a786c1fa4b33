//! Turns a seed into a sequence.

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::lifecycle::sequence::Operation::{self, *};
use crate::lifecycle::sequence::{Account, Origin, Place, Sequence, Stage, State};

/// This many sequences share a fleet. So do the seeds from each multiple of it, because they have the same account.
pub const BATCH: u64 = 25;
/// How many operations follow the one that makes the tenant.
const LENGTH: usize = 8;

pub fn sequence(seed: u64) -> Sequence {
    let mut rng = StdRng::seed_from_u64(seed);
    let origin = *[Origin::New, Origin::Icu, Origin::IcuNumeric, Origin::LibcC].choose(&mut rng).unwrap();
    let (mut state, mut operations) = (State::new(origin), Vec::new());
    while operations.len() <= LENGTH {
        let weigh = |next: &Operation| state.after(*next).map_or(0, |_| weight(*next, state, &operations));
        let next = *Operation::ALL.choose_weighted(&mut rng, weigh).unwrap();
        state = state.after(next).unwrap();
        operations.push(next);
    }
    Sequence { account: account(seed), origin, operations }
}

/// A sequence with an adoption and a takeover in either order, which ends by giving the server back.
pub fn takeover_sequence(seed: u64) -> Sequence {
    let mut rng = StdRng::seed_from_u64(seed);
    let origin = *[Origin::Icu, Origin::IcuNumeric, Origin::LibcC].choose(&mut rng).unwrap();
    // A restore before the takeover leaves a replaced database, which the new agent must know.
    let starts: [&[Operation]; 3] = [&[TakeOver, Adopt], &[Adopt, TakeOver], &[Adopt, Restore, TakeOver]];
    let operations = starts[(seed % 3) as usize].to_vec();
    let mut sequence = Sequence { account: account(seed), origin, operations };
    while sequence.operations.len() < LENGTH {
        let next = *Operation::WHILE_TAKEN_OVER.choose(&mut rng).unwrap();
        // As in `weight`, the team's tool applies at most one file between two rollouts.
        let mut since_rollout = sequence.operations.iter().rev().take_while(|earlier| **earlier != Rollout);
        let is_repeated = sequence.operations.last() == Some(&next)
            || next == Deploy && since_rollout.any(|earlier| *earlier == Deploy);
        sequence.operations.push(next);
        if is_repeated || !sequence.is_valid() {
            sequence.operations.pop();
        }
    }
    sequence.operations.push(GiveBack);
    sequence
}

fn account(seed: u64) -> Account {
    if (seed / BATCH).is_multiple_of(2) { Account::Superuser } else { Account::Ordinary }
}

/// The seed's sequence, with each of the long tier's operations at a random place where it is valid.
pub fn long_sequence(seed: u64) -> Sequence {
    let (mut rng, mut long) = (StdRng::seed_from_u64(!seed), sequence(seed));
    for operation in Operation::LONG_ONLY {
        let inserted = |at: usize| {
            let mut longer = long.clone();
            longer.operations.insert(at, operation);
            longer
        };
        let valid: Vec<Sequence> =
            (0..=long.operations.len()).map(inserted).filter(Sequence::is_valid).collect();
        long = valid.choose(&mut rng).cloned().unwrap_or(long);
    }
    long
}

/// An operation that is valid in few states weighs more there. One that ends an adoption for good weighs less.
fn weight(next: Operation, state: State, earlier: &[Operation]) -> u32 {
    match next {
        _ if earlier.last() == Some(&next) => 0,
        Rehearse | Repair | TakeOver | GiveBack => 0,
        Deploy if earlier.is_empty() || state.is_tool_ahead => 0,
        Failover if state.place != Place::Managed || earlier.contains(&Failover) => 0,
        // No move, failover or recovery can follow an upgrade.
        Upgrade if earlier.len() < LENGTH - 2 => 0,
        Copy | Undelete if state.stage == Stage::Adopted => 1,
        Rollout if state.is_tool_ahead => 9,
        Adopt | Undo => 12,
        Seal | Deploy => 10,
        Release => 6,
        Import | ImportFollowing | Failover | Upgrade => 5,
        Create | Rollout | Restore | Move | MoveOffline | MoveOut => 3,
        RestoreFirst | Copy | TryCopy | Undelete | Recover => 2,
    }
}

#[test]
fn the_seeds_give_valid_sequences_that_reach_every_operation_often() {
    let sequences: Vec<Sequence> = (0..200).map(long_sequence).collect();
    for one in &sequences {
        let drawn = one.operations.iter().filter(|operation| !Operation::LONG_ONLY.contains(operation));
        assert!(one.is_valid() && drawn.count() == 1 + LENGTH, "{one}");
        assert_eq!(one.to_string().parse::<Sequence>().unwrap(), *one);
    }
    let quick = crate::lifecycle::QUICK_SEEDS.map(sequence);
    assert!(quick.iter().all(|one| one.account == Account::Superuser), "the quick seeds need two fleets");
    for operation in Operation::ALL.into_iter().filter(|one| !Operation::TAKEOVER_ONLY.contains(one)) {
        let count = |all: &[Sequence]| all.iter().filter(|one| one.operations.contains(&operation)).count();
        assert!(count(&sequences) >= 30, "only {} of 200 sequences have {operation:?}", count(&sequences));
        assert_eq!(
            count(&quick) == 0,
            Operation::LONG_ONLY.contains(&operation),
            "{operation:?} in the quick seeds"
        );
    }
    assert!("Superuser,Icu,Adopt,Move".parse::<Sequence>().is_err(), "an unsealed tenant cannot move");
}

#[test]
fn the_takeover_seeds_give_valid_sequences_that_reach_every_operation_often() {
    let sequences: Vec<Sequence> = (0..200).map(takeover_sequence).collect();
    for one in &sequences {
        assert_eq!(one.to_string().parse::<Sequence>().unwrap(), *one);
    }
    for operation in Operation::WHILE_TAKEN_OVER.into_iter().chain(Operation::TAKEOVER_ONLY) {
        let count = sequences.iter().filter(|one| one.operations.contains(&operation)).count();
        assert!(count >= 30, "only {count} of 200 sequences have {operation:?}");
    }
    for invalid in
        ["Icu,Adopt,GiveBack", "Icu,TakeOver,Import", "Icu,TakeOver,GiveBack,Adopt", "New,Create,TakeOver"]
    {
        assert!(format!("Superuser,{invalid}").parse::<Sequence>().is_err(), "{invalid}");
    }
}
