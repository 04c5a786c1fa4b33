//! The compliance checks that apply to the whole fleet, not to one tenant.

use super::{AGE_MAX_MS, Check, Observation, Outcome, age, limit_of, passed_if};
use crate::audit::checkpoint::{self, Lock};
use crate::audit::store::{regional, verification};
use crate::cluster::keys::{self, Kind};
use crate::ids::Stamp;
use crate::machine::state::State;

/// Checks the keys and the audit log. `founded` is the time of the cluster's first audit record.
pub fn fleet(state: &State, founded: Option<Stamp>, now: Stamp) -> Vec<Check> {
    let days = state.checkpoints.settings().retention_days;
    let retention = passed_if(
        days >= checkpoint::RETENTION_DAYS_DEFAULT,
        format!(
            "records are kept for {days} days, and six years ({} days) are required",
            checkpoint::RETENTION_DAYS_DEFAULT
        ),
    );
    vec![
        Check::of("key_age", key_ages(state, founded, now)),
        Check::of("audit_checkpoints", [checkpoints(state, now)]),
        Check::of("audit_verification", [verified(state, now)]),
        Check::of("audit_object_lock", std::iter::once(object_lock(state)).chain(regional_locks(state))),
        Check::of("audit_retention", [retention]),
    ]
}

fn checkpoints(state: &State, now: Stamp) -> Observation {
    match (checkpoint::overdue(state, now), &state.checkpoints.last) {
        (Some(why), _) => (Outcome::Failed, format!("a checkpoint is overdue: {why}")),
        (None, None) => (Outcome::Failed, "no checkpoint has been signed".to_owned()),
        (None, Some(last)) => {
            let (number, time) = (last.number, last.at.rfc3339());
            (
                Outcome::Passed,
                format!("checkpoint {number} was signed at {time} and written to store {}", last.store),
            )
        }
    }
}

fn verified(state: &State, now: Stamp) -> Observation {
    let known = &state.audit_verification;
    if let Some(problems) = known.open_problems() {
        return (Outcome::Failed, problems.summary());
    }
    match (verification::unverified(state, now), known.completed) {
        (Some(why), _) => (Outcome::NotChecked, why),
        (None, None) => (Outcome::NotChecked, "the audit stores have not been verified yet".to_owned()),
        (None, Some(at)) => {
            let accepted = known.problems.as_ref().map_or_else(String::new, |problems| {
                format!(", except for what an admin has accepted: {}", problems.summary())
            });
            (Outcome::Passed, format!("the audit stores were intact at {}{accepted}", at.rfc3339()))
        }
    }
}

fn regional_locks(state: &State) -> impl Iterator<Item = Observation> {
    regional::present(state).map(|(region, used)| {
        let lock = state.audit_verification.locks.get(&used.name);
        let (outcome, what) = match lock.unwrap_or(&Lock::NotChecked) {
            Lock::Locked => (Outcome::Passed, "has Object Lock"),
            Lock::NotLocked => (Outcome::Failed, "has no Object Lock"),
            Lock::NotChecked => (Outcome::NotChecked, "has not been checked for Object Lock"),
        };
        (outcome, format!("store {} of region {region} {what}", used.name))
    })
}

fn object_lock(state: &State) -> Observation {
    let (outcome, evidence) = match state.checkpoints.lock() {
        Lock::Locked => (Outcome::Passed, "the last checkpoint was written under Object Lock"),
        Lock::NotLocked => (
            Outcome::Failed,
            "the audit store has no Object Lock, so whoever can write to it can delete records",
        ),
        Lock::NotChecked => {
            (Outcome::NotChecked, "no checkpoint has shown whether the audit store has Object Lock")
        }
    };
    (outcome, evidence.to_owned())
}

fn key_ages(state: &State, founded: Option<Stamp>, now: Stamp) -> Vec<Observation> {
    let every_ms = state.keys.schedule.map_or(0, |schedule| schedule.every_ms);
    let kinds = [
        (Kind::Root, "the root key", limit_of(every_ms)),
        (Kind::Wal, "the WAL key", AGE_MAX_MS),
        (Kind::Backup, "the oldest backup key in use", AGE_MAX_MS),
    ];
    let one = |(kind, what, limit_ms): (Kind, &str, u64)| {
        let current = state.keys.ring.as_ref().and_then(|ring| ring.current(kind));
        // If this kind of key was never rotated, the cluster's first key is still in use. That key has no creation
        // time, so use the cluster's creation time.
        let rotated = current.filter(|key| key.generation > 0).map(|key| key.created);
        match rotated.or(founded) {
            Some(since) => age(what, since, limit_ms, now),
            None => (Outcome::NotChecked, format!("the age of {what} is not known")),
        }
    };
    let stalled = keys::needs::overdue(state, now).into_iter();
    stalled.map(|why| (Outcome::Failed, why)).chain(kinds.map(one)).collect()
}
