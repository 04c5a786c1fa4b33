//! Two releases must derive the same State from the same log. During an upgrade nodes of both take part; if they
//! differ, the minority is stopped for good and the audit chains diverge.
//!
//! `golden_commands.rs` fixes the bytes; this fixes what `apply` makes of them. For each cluster version a log is kept,
//! with every command and every refusal that State stores, and the hash of State after each entry. Many messages are
//! part of State: why a request was refused, what an operation waits for, what an audit record says.

use std::collections::BTreeSet;

use reeve_domain::cluster::version;
use reeve_domain::{Command, Entry, Refusal, State, Versions, apply, digest};

use crate::full_log;
use crate::gold;

/// Refusals that are answered and not written down, or come from elsewhere.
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
fn a_kept_log_makes_the_state_that_it_has_always_made() {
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
                "\nline {} of replay/v{version}.txt: this program makes another State of {:?} than the releases of cluster \
                 version {version}. In a rolling upgrade the nodes would part. Leave the old way for clusters at their \
                 version, and let the new one in with a new version (`Versions::KNOWN`, and `state.cluster.version` where \
                 it is done); `UPDATE=1` then keeps a log of that version beside this one",
                number + 1,
                log[number].command,
            );
        }
    }
}

/// What is new gets its line in the next log: a version's own is kept as it is.
#[test]
fn the_newest_log_has_every_command_and_every_refusal_that_is_remembered() {
    let log = match gold::updates() {
        true => full_log::entries(),
        false => log(Versions::KNOWN.max),
    };
    let names = |all: Vec<&'static str>| all.into_iter().map(str::to_owned).collect::<BTreeSet<_>>();
    let commands: BTreeSet<String> = log.iter().map(|e| version::name(&e.command)).collect();
    assert_eq!(commands, names(gold::variants::<Command>()));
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

/// The hash of the State after each entry, and the entry's command.
fn replay(log: &[Entry]) -> Vec<String> {
    let mut state = State::default();
    let lines = log.iter().map(|entry| {
        apply(&mut state, entry);
        format!("{} {}", digest::hex(&state.hash()), version::name(&entry.command))
    });
    lines.collect()
}
