//! The cluster versions, and the range of versions that this program supports. A cluster's version decides which
//! features and storage formats its nodes use.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The inclusive range of cluster versions that a program supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Versions {
    pub min: u32,
    pub max: u32,
}

impl Versions {
    /// The versions that this program supports.
    pub const KNOWN: Versions = Versions { min: OLDEST, max: RELEASE_0_5 };

    /// Whether the range includes this version.
    pub fn holds(self, version: u32) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Versions { min: 0, max: 0 } => write!(f, "none reported"),
            Versions { min, max } if min == max => write!(f, "{min}"),
            Versions { min, max } => write!(f, "{min} to {max}"),
        }
    }
}

/// Refuses a program that is older than [`LAST_RELEASE`]. `who` names it, and `release` is the version that it reports,
/// such as `0.3.0`. Text that is not a version is accepted.
pub fn check_release(who: &str, release: &str) -> Result<(), String> {
    let mut numbers = release.split('.').map(|number| number.parse::<u32>().ok());
    let (major, minor) = LAST_RELEASE;
    match numbers.next().flatten().zip(numbers.next().flatten()) {
        Some(found) if found < LAST_RELEASE => Err(format!(
            "{who} runs release {release}, which cannot work with release {}; upgrade every node and agent to \
             {major}.{minor} first",
            env!("CARGO_PKG_VERSION")
        )),
        _ => Ok(()),
    }
}

/// The oldest cluster version that any release has written. A node refuses to open data whose version is lower.
pub const OLDEST: u32 = 8;
/// The lowest cluster version at which a cluster accepts changes: that of the last release. A cluster that starts on
/// older data first raises its version.
pub const SUPPORTED: u32 = RELEASE_0_4;
/// The last release, as major and minor version. This program refuses to work with an older node or agent.
pub const LAST_RELEASE: (u32, u32) = (0, 4);
/// The first cluster version, which predates every release. No node runs a cluster at this version, because it is below
/// `OLDEST`. It remains as the default when a stored bootstrap command, `Bootstrap`, has no version field, and as the
/// required version of `RaiseVersion`, which every node must be able to read.
pub const FIRST: u32 = 1;

// The three versions below predate `OLDEST`, but the code must still check for them. A node's cluster version is 0
// until the node has applied `Bootstrap`. During that time, the node writes the formats that precede these versions.

/// From this version on, a node's snapshot stores the registry's `State` in separately encoded pieces.
pub const PIECES: u32 = 5;
/// From this version on, a node's archive appends its blocks to a separate file.
pub const BLOCK_FILE: u32 = 6;
/// From this version on, a node's archive keeps the index of audit records in pages.
pub const INDEX_PAGES: u32 = 7;

/// The version of release 0.1, which added pushed schemas, rollouts, standbys, group settings, tenants' backups and
/// moves.
pub const RELEASE_0_1: u32 = 9;
/// The version of release 0.2, which added checked restores, single sign-on, policies, key rotation, the audit store,
/// masking, webhooks and change streams, among others.
pub const RELEASE_0_2: u32 = 10;
/// The version of release 0.3, which added external groups, online moves, maintenance runs and integrity checks, among
/// others.
pub const RELEASE_0_3: u32 = 11;
/// The version of release 0.4, which added adoption, automatic registry backups and the recovery of a whole fleet, among
/// others.
pub const RELEASE_0_4: u32 = 12;
/// The version of release 0.5. Its formats may change until it is released.
pub const RELEASE_0_5: u32 = 13;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_older_than_the_last_release_is_refused() {
        for release in ["0.1.0", "0.3.9"] {
            let why = check_release("agent vn-1", release).unwrap_err();
            assert!(why.starts_with(&format!("agent vn-1 runs release {release}")), "{why}");
            assert!(why.ends_with("upgrade every node and agent to 0.4 first"), "{why}");
        }
        for release in ["0.4.0", "0.5.0-as-12", "0.10.0", "1.0.0", "", "0", "test"] {
            assert_eq!(check_release("agent vn-1", release), Ok(()), "{release}");
        }
    }
}
