//! Two releases must derive the same State from the same log, because both releases run together during an upgrade.
//! If their States differed, the audit chains would diverge and the nodes in the minority would stop permanently.
//!
//! `golden_commands.rs` pins the bytes of commands, and this module pins the result of applying them. Each cluster
//! version has a recorded log, with the hash of State after each entry. The log contains every command, and every
//! refusal that State stores.
//!
//! Rewording a message can make these tests fail, because many messages affect the hash of State. Examples are refusal
//! reasons, the reason why an operation is waiting, and the text of audit records.

use std::collections::BTreeSet;

use reeve_domain::cluster::version;
use reeve_domain::{Entry, Refusal, State, Versions, apply, digest};

use crate::full_log;
use crate::gold;

/// Refusals that State does not store, or that do not come from `apply`.
const UNKEPT: [&str; 7] = [
    "ClusterVersionTooLow",
    "DiskFull",
    "PolicyChanged",
    "PrincipalRevoked",
    "RequestIdReused",
    "TooManyRequestsRemembered",
    "Unauthenticated",
];

#[test]
fn each_recorded_log_replays_to_its_recorded_hashes() {
    let newest = Versions::KNOWN.max;
    let folder = gold::folder().join("replay");
    let path = |version: u32| folder.join(format!("v{version}.txt"));
    if gold::updates() && !path(newest).exists() {
        let log = full_log::entries();
        gold::kept(&format!("replay/v{newest}"), &log);
        std::fs::write(path(newest), replay(&log).join("\n") + "\n").unwrap();
    }
    for version in Versions::KNOWN.min..=newest {
        assert!(path(version).exists(), "version {version} has no log; `UPDATE=1` writes the newest");
        let log = log(version);
        let then = std::fs::read_to_string(path(version)).unwrap();
        let now = replay(&log);
        assert_eq!(then.lines().count(), now.len(), "v{version}");
        for (number, (then, now)) in then.lines().zip(&now).enumerate() {
            assert_eq!(
                then,
                now,
                "\nline {} of replay/v{version}.txt: this program derives a different State from {:?} than the releases of cluster \
                 version {version}. In a rolling upgrade the nodes would diverge. Keep the old behaviour for clusters at their \
                 version, and enable the new behaviour with a new version (`Versions::KNOWN`, and `state.cluster.version` where \
                 it applies); `UPDATE=1` then records a log for that version",
                number + 1,
                log[number].command,
            );
        }
    }
}

/// A recorded log never changes. If you add a command or a refusal, put it in the log of the next cluster version.
#[test]
fn the_newest_log_has_every_command_and_every_refusal_that_state_stores() {
    let log = match gold::updates() {
        true => full_log::entries(),
        false => log(Versions::KNOWN.max),
    };
    let names = |all: Vec<&'static str>| all.into_iter().map(str::to_owned).collect::<BTreeSet<_>>();
    let commands: BTreeSet<String> = log.iter().map(|e| version::name(&e.command)).collect();
    assert_eq!(commands, names(gold::command_variants()));
    let mut state = State::default();
    let refused = log.iter().filter_map(|entry| apply(&mut state, entry).outcome.err());
    let refused: BTreeSet<String> = refused.map(|refusal| gold::variant_name(&refusal)).collect();
    let mut all = names(gold::variants::<Refusal>());
    all.retain(|refusal| !UNKEPT.contains(&refusal.as_str()));
    assert_eq!(refused, all);
}

fn log(version: u32) -> Vec<Entry> {
    rmp_serde::from_slice(&gold::bytes(&format!("replay/v{version}"))).unwrap()
}

/// Applies the log and returns one line per entry: the hash of State after that entry, and the name of its command.
fn replay(log: &[Entry]) -> Vec<String> {
    let mut state = State::default();
    let lines = log.iter().map(|entry| {
        apply(&mut state, entry);
        format!("{} {}", digest::hex(&state.hash()), version::name(&entry.command))
    });
    lines.collect()
}
