//! Upgrades a group's tenants to a newer major PostgreSQL version, by moving them to another group. An upgrade checks
//! the target group, runs a "trial load" of a copy of each tenant there, and then moves the tenants in waves.

use serde::{Deserialize, Serialize};

use super::consequences;
use super::evacuation::{Entry, Method, Progress};
use super::online::Options;
use crate::backup::store;
use crate::group::external::features::{self, Feature};
use crate::group::updates::software::{self, COLLATION_LIBRARIES, Software};
use crate::group::{Group, Member};
use crate::machine::refusal::Refusal;
use crate::machine::state::State;
use crate::values::Name;

/// The number of tenants in a wave, unless the request sets another number.
pub const WAVE_SIZE_DEFAULT: u32 = 4;
/// The largest wave.
pub const WAVE_SIZE_MAX: u32 = 64;

/// The options of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upgrade {
    pub to: Name,
    /// The number of tenants per wave. The first wave always has just one tenant.
    pub wave_size: u32,
    /// If set, the upgrade ends after the trial loads.
    pub trial_only: bool,
}

/// The result of a check that did not refuse the upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Check {
    pub name: String,
    pub is_warning: bool,
    pub detail: String,
}

impl Check {
    fn new(name: &str, is_warning: bool, detail: String) -> Check {
        Check { name: name.to_owned(), is_warning, detail }
    }
}

impl Upgrade {
    /// Compares the two groups, and refuses the upgrade if it finds a problem that affects every tenant. Problems that
    /// affect only individual tenants are found later, by the trial loads.
    pub(super) fn check(
        &self,
        state: &State,
        source: &Group,
        options: Options,
    ) -> Result<Vec<Check>, Refusal> {
        if !(1..=WAVE_SIZE_MAX).contains(&self.wave_size) {
            return Err(Refusal::field("wave_size", format!("must be 1 to {WAVE_SIZE_MAX}")));
        }
        let target = state.group(&self.to)?;
        if target.name == source.name {
            return Err(refuse("is the group itself; name one that runs the newer PostgreSQL".to_owned()));
        }
        if source.fenced {
            let why = "is fenced; unfence it, or use `reeve group recover` if it is lost";
            return Err(Refusal::field("group", why));
        }
        let checks = match state.is_external(&source.name) || state.is_external(&target.name) {
            true => with_external(state, source, target)?,
            false => between_own_groups(state, source, target)?,
        };
        if !self.trial_only {
            let found = consequences::between(state, source, target);
            consequences::check(state, &found, Options { allow_major_upgrade: true, ..options })
                .map_err(refuse)?;
        }
        Ok(checks)
    }

    /// The number of the wave that moves the tenant at `index`. Waves are numbered from 1.
    pub fn wave(&self, index: usize) -> u32 {
        1 + (index as u32).div_ceil(self.wave_size.max(1))
    }

    /// The tenant whose trial load or move may start now. Trial loads come first, then the moves, wave by wave.
    pub(super) fn next(&self, tenants: &[Entry]) -> Option<usize> {
        let is_waiting = |entry: &Entry| entry.progress == Progress::Waiting;
        if tenants.iter().any(|entry| entry.method == Method::Trial) {
            let running = tenants.iter().filter(|entry| entry.progress == Progress::Running);
            let waiting = tenants.iter().position(|e| e.method == Method::Trial && is_waiting(e));
            return waiting.filter(|_| running.count() < self.wave_size as usize);
        }
        let unfinished = tenants.iter().position(|entry| entry.progress != Progress::Done)?;
        let waiting = tenants.iter().position(is_waiting)?;
        (self.wave(waiting) == self.wave(unfinished)).then_some(waiting)
    }

    /// Once all trial loads have passed, queues a move for each tenant. If a move has failed, returns the reason for
    /// stopping the upgrade.
    pub(super) fn review(&self, tenants: &mut [Entry]) -> Option<String> {
        let has_failed = |e: &Entry| matches!(e.progress, Progress::Refused(_) | Progress::Failed { .. });
        if tenants.iter().all(|entry| entry.method == Method::Move) {
            let failed = tenants.iter().find(|entry| has_failed(entry))?;
            return Some(format!("the move of {} failed", failed.slug));
        }
        if !self.trial_only && tenants.iter().all(|entry| entry.progress == Progress::Done) {
            for entry in tenants {
                (entry.method, entry.progress, entry.operation) = (Method::Move, Progress::Waiting, None);
            }
        }
        None
    }
}

fn refuse(why: String) -> Refusal {
    Refusal::field("to", why)
}

fn between_own_groups(state: &State, source: &Group, target: &Group) -> Result<Vec<Check>, Refusal> {
    let (old, new) = (primary_software(source)?, primary_software(target)?);
    let members = members_software(target)?;
    Ok(vec![
        version(source, target)?,
        extensions(old, new, &members),
        collations(old, new, target)?,
        pgbackrest(state, target, &members)?,
    ])
}

/// The checks for an upgrade from or to an external group. An agent cannot see what is installed on such a server.
fn with_external(state: &State, source: &Group, target: &Group) -> Result<Vec<Check>, Refusal> {
    let not_checked = |name| {
        let detail = "not checked on an external server; the trial loads show whether each tenant loads";
        Check::new(name, true, detail.to_owned())
    };
    let archive = match features::obstacle(state, &target.name, Feature::PointInTimeRestore) {
        Some(why) => Check::new("pgbackrest", true, why),
        None => pgbackrest(state, target, &members_software(target)?)?,
    };
    Ok(vec![version(source, target)?, not_checked("extensions"), not_checked("collations"), archive])
}

fn members_software(group: &Group) -> Result<Vec<(&Name, &Software)>, Refusal> {
    let members = group.members.iter();
    members.map(|member| Ok((&member.name, reported_software(member)?))).collect()
}

fn primary_software(group: &Group) -> Result<&Software, Refusal> {
    let primary = group.primary_member();
    reported_software(
        primary.ok_or_else(|| refuse(format!("group {} has no primary; wait for one", group.name)))?,
    )
}

fn reported_software(member: &Member) -> Result<&Software, Refusal> {
    member.facts.software.as_ref().ok_or_else(|| {
        refuse(format!(
            "agent {} has not reported its extensions and libraries; start its PostgreSQL, or upgrade the agent",
            member.name
        ))
    })
}

fn version(source: &Group, target: &Group) -> Result<Check, Refusal> {
    let [old, new] = [source, target].map(|group| group.major_version().unwrap_or_default());
    if new < old {
        return Err(refuse(format!(
            "group {} runs PostgreSQL {new}, which cannot load a dump of version {old}; \
             `reeve tenant move-back` returns a tenant to its kept source",
            target.name
        )));
    }
    Ok(Check::new("version", false, format!("PostgreSQL {old} to {new}")))
}

fn extensions(old: &Software, new: &Software, members: &[(&Name, &Software)]) -> Check {
    let (mut missing, mut changed) = (Vec::new(), Vec::new());
    for (name, version) in &old.extensions {
        let lacking = members.iter().filter(|(_, has)| !has.extensions.contains_key(name));
        let lacking: Vec<&str> = lacking.map(|(member, _)| member.as_str()).collect();
        if !lacking.is_empty() {
            missing.push(format!("{name} on {}", lacking.join(" and ")));
        } else if let Some(newer) = new.extensions.get(name).filter(|newer| *newer != version) {
            changed.push(format!("{name} {version} to {newer}"));
        }
    }
    let mut detail = match missing.is_empty() {
        true => format!("the target has all {} that the source allows", old.extensions.len()),
        false => format!("not installed or not allowed: {}", missing.join(", ")),
    };
    if !changed.is_empty() {
        detail = format!("{detail}; other versions: {}", changed.join(", "));
    }
    Check::new("extensions", !missing.is_empty(), detail)
}

fn collations(old: &Software, new: &Software, target: &Group) -> Result<Check, Refusal> {
    if let Some(mismatch) = software::collation_mismatch(target) {
        return Err(refuse(format!(
            "the members of group {} have different collation versions ({mismatch}); give them the same libraries",
            target.name
        )));
    }
    let shown = |version: &str| if version.is_empty() { "none" } else { version }.to_owned();
    let (mut parts, mut differs) = (Vec::new(), false);
    for (library, version_of) in COLLATION_LIBRARIES {
        let (old, new) = (shown(version_of(old)), shown(version_of(new)));
        differs |= old != new;
        parts.push(match old == new {
            true => format!("{library} {old} on both"),
            false => format!("{library} {old} to {new}"),
        });
    }
    let consequence = if differs { "; indexes are built anew, and text may sort differently" } else { "" };
    Ok(Check::new("collations", differs, parts.join(", ") + consequence))
}

fn pgbackrest(state: &State, target: &Group, members: &[(&Name, &Software)]) -> Result<Check, Refusal> {
    let archives = store::current(state, &target.region).is_some_and(|store| store.pitr_days > 0);
    let unable = members.iter().find(|(_, has)| !has.pgbackrest_error.is_empty());
    let unable = unable.map(|(member, has)| format!("{member}: {}", has.pgbackrest_error));
    let (is_warning, detail) = match unable {
        None => (false, "can archive every member of the target".to_owned()),
        Some(why) if archives && consequences::are_checked(state) => {
            (true, format!("tenants have no point-in-time recovery there: {why}"))
        }
        Some(why) if archives => {
            return Err(refuse(format!("tenants would have no point-in-time recovery there: {why}")));
        }
        Some(why) => (true, format!("not needed while region {} archives no WAL; {why}", target.region)),
    };
    Ok(Check::new("pgbackrest", is_warning, detail))
}
