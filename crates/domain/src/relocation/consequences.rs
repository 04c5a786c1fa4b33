//! Finds the consequences of a move that an operator must allow: a newer major version of PostgreSQL, and the loss of
//! point-in-time recovery. Single moves, drains, upgrades and rebalancing all use these checks.

use super::online::Options;
use crate::backup::wal_archive;
use crate::cluster::version::RELEASE_0_4;
use crate::group::external::features::{self, Feature};
use crate::group::{Group, Member};
use crate::machine::state::State;

/// One consequence of a move from one group to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consequence {
    pub description: String,
    /// The flag that the operator has yet to pass. `None` if the move may have this consequence.
    pub missing_flag: Option<&'static str>,
}

impl std::fmt::Display for Consequence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.missing_flag {
            Some(flag) => write!(f, "{}; the move needs {flag}", self.description),
            None => f.write_str(&self.description),
        }
    }
}

/// Whether moves are checked. Nodes of release 0.3 do not check them, and all nodes must decide alike.
pub fn are_checked(state: &State) -> bool {
    state.cluster.version >= RELEASE_0_4
}

/// The consequences of a move with these options.
pub fn of(state: &State, from: &Group, to: &Group, options: Options) -> Vec<Consequence> {
    let all = [
        (major_upgrade(from, to), options.allow_major_upgrade, "--allow-major-upgrade"),
        (lost_recovery(state, from, to), options.allow_no_pitr, "--allow-no-pitr"),
    ];
    let found = all.into_iter().filter_map(|(description, is_allowed, flag)| {
        let missing_flag = (are_checked(state) && !is_allowed).then_some(flag);
        Some(Consequence { description: description?, missing_flag })
    });
    found.collect()
}

/// Checks that the options allow every consequence of the move.
pub(super) fn check(state: &State, from: &Group, to: &Group, options: Options) -> Result<(), String> {
    let all = of(state, from, to, options);
    let refused: Vec<String> =
        all.iter().filter(|one| one.missing_flag.is_some()).map(Consequence::to_string).collect();
    match refused.is_empty() {
        true => Ok(()),
        false => Err(refused.join("; ")),
    }
}

fn major_upgrade(from: &Group, to: &Group) -> Option<String> {
    let (old, new) = (from.major_version()?, to.major_version()?);
    (new > old).then(|| {
        format!(
            "group {} would upgrade the tenant from PostgreSQL {old} to {new}, and later writes cannot return to the \
             older major version",
            to.name
        )
    })
}

fn lost_recovery(state: &State, from: &Group, to: &Group) -> Option<String> {
    wal_archive::archiving_store(state, from)?;
    if from.primary_member().and_then(pgbackrest_error).is_some() {
        return None;
    }
    let why = if features::lacks(state, &to.name, Feature::PointInTimeRestore) {
        "it is external".to_owned()
    } else if wal_archive::archiving_store(state, to).is_none() {
        format!("region {} has no backup store with --pitr-days above 0", to.region)
    } else {
        // A failover may make any member the primary.
        to.members.iter().find_map(pgbackrest_error)?
    };
    Some(format!("the tenant would lose Reeve's point-in-time recovery on group {} ({why})", to.name))
}

fn pgbackrest_error(member: &Member) -> Option<String> {
    let error = &member.facts.software.as_ref()?.pgbackrest_error;
    (!error.is_empty()).then(|| format!("{}: {error}", member.name))
}
