//! Asks each member in a store's region to test the store's settings before they are used.
//!
//! A check does not save the settings. Each member writes a marker to the store and then lists all markers. If two
//! members really share the store, the member that writes second must see the first member's marker.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::backup::{Store, store};
use crate::cluster::version::RELEASE_0_5;
use crate::group::Member;
use crate::group::liveness::AgentLiveness;
use crate::ids::Stamp;
use crate::machine::audit_resource::AuditResource;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};
use crate::values::Name;

/// The capability that an agent reports if it can check and copy stores.
pub const CAPABILITY: &str = "sync_stores";
/// How long the registry waits for the members' answers. An agent uses a shorter timeout for the store, so the agent
/// still has time to report an unresponsive store as a failure.
pub const TIMEOUT_MS: u64 = 90_000;
/// Within this time a new leader receives a heartbeat from every running agent.
const HEARTBEAT_GRACE_MS: u64 = 10_000;
const NOT_CAPABLE: &str = "its agent is too old, or has never connected";

/// A check, running or ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Check {
    pub id: String,
    /// The store with the settings to test.
    pub store: Store,
    pub copy_of: Option<Name>,
    pub started: Stamp,
    pub results: BTreeMap<Name, Outcome>,
}

/// The result of one member's test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Outcome {
    pub error: Option<String>,
    /// Says which test the member had to skip, and why.
    pub skipped: Option<String>,
    /// The members whose markers this member saw.
    pub seen: BTreeSet<Name>,
}

impl Outcome {
    /// A member that was left out of the check has seen no marker, not even its own.
    fn has_marker(&self) -> bool {
        self.error.is_none() && !(self.skipped.is_some() && self.seen.is_empty())
    }
}

/// A member's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Report {
    pub agent: Name,
    pub check: String,
    pub outcome: Outcome,
}

/// Whether the store works for one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pending,
    Passed,
    Failed(String),
    NotChecked(String),
}

/// The running checks that this member takes part in. For each check, the member tests the store, and keeps its marker
/// in that store until the check ends.
pub fn open_to<'a>(state: &'a State, agent: &'a Name, now: Stamp) -> impl Iterator<Item = &'a Check> {
    state.store_checks.values().filter(move |check| {
        let asked = || members(state, &check.store.region).filter(|member| is_capable(member));
        !check.has_expired(now)
            && asked().any(|member| member.name == *agent)
            && asked().any(|member| !check.results.contains_key(&member.name))
    })
}

impl Check {
    /// The verdict for each member in the store's region.
    pub fn verdicts<'a>(
        &self,
        state: &'a State,
        liveness: &AgentLiveness,
        now: Stamp,
    ) -> Vec<(&'a Name, Verdict)> {
        let verdict = |member: &Member| match self.results.get(&member.name) {
            Some(outcome) => self.verdict_of(&member.name, outcome),
            None if !is_capable(member) => Verdict::NotChecked(NOT_CAPABLE.to_owned()),
            None if now.millis_since(self.started) >= HEARTBEAT_GRACE_MS
                && !liveness.has_recent_heartbeat(&member.name, now) =>
            {
                Verdict::NotChecked("its agent sends no heartbeats".to_owned())
            }
            None if self.has_expired(now) => {
                Verdict::NotChecked(format!("its agent did not answer in {} s", TIMEOUT_MS / 1_000))
            }
            None => Verdict::Pending,
        };
        members(state, &self.store.region).map(|member| (&member.name, verdict(member))).collect()
    }

    fn verdict_of(&self, member: &Name, outcome: &Outcome) -> Verdict {
        if let Some(error) = &outcome.error {
            return Verdict::Failed(error.clone());
        }
        let elsewhere = self.results.iter().find(|(other, theirs)| {
            let have_met = outcome.seen.contains(*other) || theirs.seen.contains(member);
            *other != member && outcome.has_marker() && theirs.has_marker() && !have_met
        });
        match (elsewhere, &outcome.skipped) {
            (Some((other, _)), _) => Verdict::Failed(format!(
                "it does not see what {other} wrote there; every host must reach the same folder or bucket"
            )),
            (None, Some(skipped)) => Verdict::NotChecked(skipped.clone()),
            (None, None) => Verdict::Passed,
        }
    }

    fn has_expired(&self, now: Stamp) -> bool {
        now.millis_since(self.started) >= TIMEOUT_MS
    }
}

/// Starts a check, replacing any earlier check of the same store.
pub(crate) fn start(state: &mut State, at: Stamp, command: store::Add) -> Result<Change, Refusal> {
    let (store, copy_of) = store::validate(state, at, command)?;
    let checks = state.store_checks.clone().into_iter();
    state.store_checks = checks.filter(|(_, check)| !check.has_expired(at)).collect();
    let name = store.name.clone();
    // An agent that connects later would look for markers that the others have deleted by then.
    let left_out = members(state, &store.region)
        .filter(|member| state.cluster.version >= RELEASE_0_5 && !is_capable(member));
    let skipped = Outcome { skipped: Some(NOT_CAPABLE.to_owned()), ..Outcome::default() };
    let results = left_out.map(|member| (member.name.clone(), skipped.clone())).collect();
    let check = Check {
        // The id includes the timestamp, so that two clusters that share a store do not use the same id.
        id: format!("{}-{}", at.0, state.revision.next().0),
        store,
        copy_of,
        started: at,
        results,
    };
    state.store_checks.insert(name.clone(), check);
    Ok(changed(&name))
}

pub(crate) fn report(state: &mut State, at: Stamp, report: Report) -> Result<Change, Refusal> {
    let is_awaited = |check: &&Check| check.id == report.check && !check.results.contains_key(&report.agent);
    let Some(mut check) = open_to(state, &report.agent, at).find(is_awaited).cloned() else {
        return Ok(Change::none());
    };
    let name = check.store.name.clone();
    check.results.insert(report.agent, report.outcome);
    state.store_checks.insert(name.clone(), check);
    Ok(changed(&name))
}

fn members<'a>(state: &'a State, region: &Name) -> impl Iterator<Item = &'a Member> {
    let groups = state.groups.values().filter(move |group| group.region == *region);
    groups.flat_map(|group| &group.members)
}

pub(crate) fn is_capable(member: &Member) -> bool {
    member.facts.steps.contains(CAPABILITY)
}

fn changed(store: &Name) -> Change {
    Change::of(AuditResource::StoreCheck(store.clone()))
}
