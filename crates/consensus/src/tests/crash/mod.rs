//! Simulates power loss between any two system calls.
//!
//! ```text
//! script (a child under strace) ─► trace ─► Disk: which writes were synced
//!                                             └─► at any moment: an image in which each unsynced write is
//!                                                 kept, lost or torn by sectors ─► reopened ─► verified
//! ```

mod disk;
mod script;
mod trace;

use std::path::Path;
use std::process::Command;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use disk::{Disk, Event};

const POINTS: usize = 400;
const FOLDER: &str = "REEVE_CRASH_FOLDER";

/// Runs the workload in `script.rs`, and prints each acknowledged step. The other tests in this file run this test as
/// a child process under strace.
#[tokio::test]
async fn the_script_passes_verification_without_a_crash() {
    let own = tempfile::tempdir().unwrap();
    let given = std::env::var_os(FOLDER);
    let folder = given.as_deref().map_or(own.path(), Path::new);
    script::run(folder).await;
    let last = script::promises().len() - 1;
    script::verify(folder, last).await.unwrap();
}

fn traced() -> Vec<Event> {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().join("trace");
    let data = folder.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let run = Command::new("strace")
        .args(["-f", "-qq", "-y", "-xx", "-s", "4194304", "-e"])
        .arg(format!("trace={}", trace::CALLS))
        .arg("-o")
        .arg(&out)
        .arg(std::env::current_exe().unwrap())
        .args(["the_script_passes_verification_without_a_crash", "--nocapture"])
        .env(FOLDER, &data)
        // Keep a coverage build's profile out of the data directory.
        .env("LLVM_PROFILE_FILE", folder.path().join("counters"))
        .output()
        .expect("strace (a Debian package) is missing");
    assert!(run.status.success(), "{}", String::from_utf8_lossy(&run.stderr));
    disk::events(&trace::read(&out), &data)
}

/// Simulates power cuts at random moments. Returns the failures, and the number of images that lost a write.
async fn power_cuts(events: &[Event], points: usize) -> (Vec<String>, usize) {
    // Cut the power right after a write or an acknowledgement. A write may be lost, but an acknowledged step must
    // survive.
    let is_worth_it = |at: &usize| matches!(events[at - 1], Event::Wrote { .. } | Event::Ack(_));
    let moments: Vec<usize> = (1..=events.len()).filter(is_worth_it).collect();
    let (mut failures, mut torn) = (Vec::new(), 0);
    for seed in 0..points as u64 {
        let mut chance = StdRng::seed_from_u64(seed);
        let moment = *moments.choose(&mut chance).unwrap();
        let disk = Disk::after(&events[..moment]);
        let image = tempfile::tempdir().unwrap();
        torn += usize::from(disk.write_image(image.path(), &mut chance));
        if let Err(why) = script::verify(image.path(), disk.acked()).await {
            failures.push(format!("seed {seed}, event {moment}, step {}: {why}", disk.acked()));
        }
    }
    (failures, torn)
}

mod long {
    use super::*;

    #[tokio::test]
    async fn acknowledged_writes_survive_a_power_cut_at_any_moment() {
        let events = traced();
        let acks = events.iter().filter(|event| matches!(event, Event::Ack(_))).count();
        assert_eq!(acks, script::promises().len() - 1, "the trace is incomplete");
        let (failures, torn) = power_cuts(&events, POINTS).await;
        assert!(failures.is_empty(), "{} of {POINTS}: {failures:#?}", failures.len());
        assert!(torn > POINTS / 4, "only {torn} disk images lost a write");
    }

    /// Injects a bug by moving acknowledgements before their flushes, and checks that verification then fails.
    #[tokio::test]
    async fn verification_catches_an_acknowledgement_before_its_flush() {
        let mut events = traced();
        for at in 1..events.len() {
            let is_flush = matches!(events[at - 1], Event::SyncFile { .. });
            if is_flush && matches!(events[at], Event::Ack(_)) {
                events.swap(at - 1, at);
            }
        }
        let (failures, _) = power_cuts(&events, POINTS).await;
        assert!(!failures.is_empty());
    }
}
