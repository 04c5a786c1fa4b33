//! A seeded simulation of one group. It runs the real failover planner against a model of agents and PostgreSQL.
//!
//! `SIM_SEEDS=20000` runs more seeds. `SIM_SEED=7 SIM_SEEDS=1` replays seed 7 and prints its events.

mod agent;
mod checks;
mod faults;
mod lease;
mod postgres;
mod registry;
mod world;

use agent::Bug;
use checks::Violation;
use world::World;

const SEEDS: u64 = 300;
/// The maximum number of members in a group. Members are identified by their index.
const HOSTS: usize = reeve_domain::group::replication::MEMBERS_MAX;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }

    fn index(&mut self, limit: usize) -> usize {
        self.below(limit as u64) as usize
    }

    fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }
}

#[allow(clippy::disallowed_methods, reason = "the environment chooses the seeds")]
fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn faults_cause_no_second_writer_no_lost_commit_and_no_lasting_outage() {
    run_seeds(false);
}

#[test]
fn faults_cause_no_violation_while_the_lease_is_lengthened_and_shortened() {
    run_seeds(true);
}

fn run_seeds(changes_lease: bool) {
    let (first, count) = (setting("SIM_SEED", 1), setting("SIM_SEEDS", SEEDS));
    let (mut promotions, mut commits) = (0, 0);
    for seed in first..first + count {
        let mut world = World::new(seed, None);
        world.faults.changes_lease = changes_lease;
        let outcome = world.run();
        if outcome.is_err() || count == 1 {
            println!("{}", world.events.join("\n"));
        }
        if let Err(violation) = outcome {
            panic!(
                "seed {seed}: {violation:?}\n\
                 Replay it: SIM_SEED={seed} SIM_SEEDS=1 scripts/cargo.sh test -p reeve-domain --test integration simulation::faults"
            );
        }
        promotions += world.registry.replication.history.len() as u64;
        commits += world.acknowledged.len() as u64;
    }
    println!("{count} seeds, {promotions} promotions, {commits} acknowledged commits");
    if count >= SEEDS {
        assert!(
            promotions > count && commits > 20 * count,
            "the simulation had too few promotions or commits to prove anything"
        );
    }
}

fn is_caught(bug: Bug, is_expected: fn(Violation) -> bool) -> bool {
    (1..=SEEDS).any(|seed| World::new(seed, Some(bug)).run().is_err_and(is_expected))
}

#[test]
fn the_checks_find_a_second_writer_if_agents_ignore_their_leases() {
    assert!(is_caught(Bug::IgnoresLease, |found| matches!(found, Violation::TwoWriters(..))));
}

#[test]
fn the_checks_find_a_lost_commit_if_agents_report_only_replayed_wal() {
    assert!(is_caught(Bug::ReportsBeforeReplayEnds, |found| matches!(found, Violation::LostCommit { .. })));
}
