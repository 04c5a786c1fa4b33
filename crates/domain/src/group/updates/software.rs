//! Describes the software that is installed with a member's PostgreSQL, and detects groups whose members would sort
//! text differently.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::group::Group;

/// The libraries and programs of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Software {
    /// The version of libc's collations. Empty if PostgreSQL has no versioned libc collation.
    pub libc_collation: String,
    /// The version of ICU's root collation. Empty without ICU.
    pub icu_collation: String,
    /// The default version of each installed extension. Only the extensions that the agent allows are listed.
    pub extensions: BTreeMap<String, String>,
    /// Why pgBackRest cannot archive this server. Empty if it can.
    pub pgbackrest_error: String,
}

/// Reads one library's version.
pub type CollationVersion = fn(&Software) -> &str;

/// The libraries that sort text.
pub const COLLATION_LIBRARIES: [(&str, CollationVersion); 2] = [
    ("ICU", |software| software.icu_collation.as_str()),
    ("libc", |software| software.libc_collation.as_str()),
];

/// Finds the collation libraries whose version differs within a group, and lists each member's version. Members that
/// report no version are left out.
///
/// A standby uses indexes that its primary sorted, so a standby with a different version may return wrong results.
pub fn collation_mismatch(group: &Group) -> Option<String> {
    let differing = COLLATION_LIBRARIES.iter().filter_map(|(library, version_of)| {
        let members = group.members.iter();
        let versions = members.filter_map(|m| Some((&m.name, version_of(m.facts.software.as_ref()?))));
        let versions: Vec<_> = versions.filter(|(_, version)| !version.is_empty()).collect();
        let distinct: BTreeSet<&str> = versions.iter().map(|(_, version)| *version).collect();
        let listed: Vec<String> =
            versions.iter().map(|(name, version)| format!("{version} on {name}")).collect();
        (distinct.len() > 1).then(|| format!("{library} {}", listed.join(", ")))
    });
    let differing: Vec<String> = differing.collect();
    (!differing.is_empty()).then(|| differing.join("; "))
}
