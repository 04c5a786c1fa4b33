//! Runs the simulation for many seeds.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use super::faults::ALL;
use super::faults::Fault::{self, *};
use super::run::{InjectedBug, RunReport, play};
use crate::mutant::Mutant;

/// The default number of seeds.
const SEEDS: u64 = 60;
/// An injected bug must be found within this many seeds.
const MUTANT_SEEDS: u64 = 300;

fn number(variable: &str, otherwise: u64) -> u64 {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty());
    text.map_or(otherwise, |text| text.parse().expect("a number"))
}

fn threads() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).min(8)
}

fn kept(seed: u64, report: &RunReport) -> PathBuf {
    let folder = PathBuf::from(
        std::env::var("CARGO_TARGET_TMPDIR").unwrap_or_else(|_| std::env::temp_dir().display().to_string()),
    );
    let path = folder.join(format!("reeve-sim-{seed}.txt"));
    // The test reports the failure even if its history cannot be saved.
    let _ = std::fs::write(&path, report.history.text());
    path
}

#[test]
fn a_seed_always_gives_the_same_run() {
    for seed in [1, 2, 3, 4, 5] {
        let (one, two) = (play(seed, None, &ALL), play(seed, None, &ALL));
        let (first, second) = (one.history.text(), two.history.text());
        let differs = first.lines().zip(second.lines()).find(|(one, two)| one != two);
        assert_eq!(differs, None, "two runs of seed {seed} differ");
        assert_eq!(one.hash, two.hash, "two runs of seed {seed} differ");
    }
    assert_ne!(play(1, None, &ALL).hash, play(2, None, &ALL).hash);
}

/// Runs seeds until one fails. Returns that seed and its failure.
fn found_by(planted: InjectedBug, faults: &[Fault], seeds: std::ops::Range<u64>) -> Option<(u64, String)> {
    let next = AtomicU64::new(seeds.start);
    let found = parking_lot::Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..threads() {
            scope.spawn(|| {
                while found.lock().is_none() {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let report = play(seed, planted, faults);
                    if let Some(wrong) = report.wrong.clone() {
                        eprintln!("{planted:?}, seed {seed}: {}", kept(seed, &report).display());
                        found.lock().get_or_insert((seed, wrong));
                    }
                }
            });
        }
    });
    found.into_inner()
}

/// Requires that the simulation detects an injected bug within `MUTANT_SEEDS` seeds.
fn is_found(mutant: Mutant, node: Option<u64>, faults: &[Fault]) {
    let first = number("SIM_SEED", 1);
    let (seed, wrong) = found_by(Some((mutant, node)), faults, first..first + MUTANT_SEEDS)
        .unwrap_or_else(|| panic!("{mutant:?} was not found in {MUTANT_SEEDS} runs from seed {first}"));
    let days = seed - first + 1;
    eprintln!("{mutant:?} was found after about {days} runs: {wrong}");
}

mod long {
    use super::*;

    #[test]
    fn random_faults_lose_no_acknowledged_write_and_the_cluster_recovers() {
        let (first, count) = (number("SIM_SEED", 1), number("SIM_SEEDS", SEEDS));
        let began = std::time::Instant::now();
        let next = AtomicU64::new(first);
        let failed = std::thread::scope(|scope| {
            let work = || {
                let (mut failed, mut acknowledged) = (Vec::new(), 0);
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count {
                        return (failed, acknowledged);
                    }
                    let report = play(seed, None, &ALL);
                    acknowledged += report.acknowledged;
                    if report.wrong.is_some() || count == 1 {
                        eprintln!("the history of seed {seed}: {}", kept(seed, &report).display());
                    }
                    if let Some(wrong) = &report.wrong {
                        failed.push(format!("seed {seed}: {wrong}\n  again: make sim SEED={seed} SEEDS=1"));
                    }
                }
            };
            let players: Vec<_> = (0..threads()).map(|_| scope.spawn(work)).collect();
            let played: Vec<_> = players.into_iter().map(|player| player.join().unwrap()).collect();
            let acknowledged: usize = played.iter().map(|(_, acknowledged)| acknowledged).sum();
            let took = began.elapsed();
            eprintln!(
                "{count} runs from seed {first}: {acknowledged} writes acknowledged, {took:?}, {:.1} runs a second",
                count as f64 / took.as_secs_f64()
            );
            played.into_iter().flat_map(|(failed, _)| failed).collect::<Vec<_>>()
        });
        assert!(failed.is_empty(), "{}", failed.join("\n"));
    }

    #[test]
    fn the_simulation_catches_an_acknowledgement_before_its_flush() {
        is_found(Mutant::AnswerBeforeFlush, None, &[CrashAll, DiskStall, CrashMajority]);
    }

    #[test]
    fn the_simulation_catches_a_vote_lost_in_a_crash() {
        is_found(Mutant::ForgetVote, None, &[CrashAll, CrashOne, CrashLeader, Isolate, DiskStall]);
    }

    #[test]
    fn the_simulation_catches_a_request_that_is_applied_twice() {
        is_found(Mutant::ForgetRequest, None, &[CrashOne]);
    }

    #[test]
    fn the_simulation_catches_a_linearizable_read_without_a_read_index() {
        is_found(Mutant::ReadWithoutIndex, None, &[SlowLinks, Isolate]);
    }

    #[test]
    fn the_simulation_catches_a_read_served_before_its_index_is_applied() {
        is_found(Mutant::ReadBeforeApplied, None, &[SlowLinks, OneWay]);
    }

    #[test]
    fn the_simulation_catches_an_incomplete_snapshot() {
        is_found(Mutant::ShortSnapshot, None, &[Behind, CrashOne]);
    }

    #[test]
    fn the_simulation_catches_an_unfinished_joint_configuration() {
        is_found(Mutant::LeaveJoint, None, &[CrashInChange]);
    }

    #[test]
    fn the_simulation_catches_a_learner_that_waits_forever_for_a_complete_archive() {
        is_found(Mutant::WaitForCompleteArchive, None, &[LoseArchives, Snapshot, Join]);
    }

    #[test]
    fn the_simulation_catches_a_diverging_state() {
        is_found(Mutant::StrayState, Some(2), &[CrashOne]);
    }

    #[test]
    fn the_simulation_catches_a_leader_that_uses_only_its_own_clock() {
        is_found(Mutant::OwnClock, None, &[ClockFarAhead]);
    }

    #[test]
    fn the_simulation_catches_nodes_that_reject_a_voter_before_its_removal_commits() {
        is_found(Mutant::DenyRemovedCandidate, None, &[CrashInRemoval]);
    }
}
