//! The cluster version: which commands may be proposed, and which releases may take part.
//!
//! ```text
//! every node tells (min ..= max) ─► plan::raise: all of the roll, lately ─► RaiseVersion ─► State.cluster.version
//!                    a command of a later version is refused until then ◄───────────────────────┘
//! ```
//! A program that knows a version knows every command, field and layout that may be written at it. What is new comes
//! with a new version: a number here, and a line in `tests/golden/since.txt`.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::ids::NodeId;
use crate::refusal::Refusal;
use crate::state::{Change, State};

/// The cluster versions that a program knows, both ends included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Versions {
    pub min: u32,
    pub max: u32,
}

impl Versions {
    /// What this program knows.
    pub const KNOWN: Versions = Versions {
        min: OLDEST,
        max: RELEASE_0_3,
    };

    /// Whether a cluster at this version may be taken part in.
    pub fn holds(self, version: u32) -> bool {
        (self.min..=self.max).contains(&version)
    }
}

impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Versions { min: 0, max: 0 } => write!(f, "none that it told"),
            Versions { min, max } if min == max => write!(f, "{min}"),
            Versions { min, max } => write!(f, "{min} to {max}"),
        }
    }
}

/// The oldest version that a release wrote. A node refuses to run a cluster at a lower one.
pub const OLDEST: u32 = 8;
/// The version of a `Found` command that names none.
pub const FIRST: u32 = 1;

// A node's version is 0 until it has applied `Found`, so it can write the layouts from before these three in any cluster.
/// Since here a node's snapshot holds State in pieces.
pub const PIECES: u32 = 5;
/// Since here a node's archive appends its blocks to a file of their own.
pub const BLOCK_FILE: u32 = 6;
/// Since here a node's archive keeps the index of audit records in pages.
pub const INDEX_PAGES: u32 = 7;

/// The version of release 0.1, which added pushed schemas, rollouts, standbys, group settings, tenants' backups and moves.
pub const RELEASE_0_1: u32 = 9;
/// The version of release 0.2, which added checked restores, single sign-on, policies, key rotation, the audit store,
/// masking, webhooks and change streams, among others.
pub const RELEASE_0_2: u32 = 10;
/// The version of release 0.3. Its formats may change until it is released.
pub const RELEASE_0_3: u32 = 11;

/// Layouts of a log entry, and since which version each is written.
const ENTRY_FORMATS: [(u32, u16); 1] = [(1, 1)];

/// The layout of an entry that is written at a version.
pub fn entry_format(version: u32) -> u16 {
    let written = ENTRY_FORMATS.iter().rev().find(|(since, _)| *since <= version);
    written.map_or(ENTRY_FORMATS[0].1, |(_, format)| *format)
}

/// Whether a program that knows these versions can read an entry of this layout.
pub fn reads_entry(known: Versions, format: u16) -> bool {
    ENTRY_FORMATS
        .iter()
        .any(|(since, written)| *written == format && *since <= known.max)
}

/// Since which version a command may be proposed. One that uses a later field needs that field's version.
pub fn since(command: &Command) -> u32 {
    command.describe().since
}

/// The name of a command, as its bytes have it. Its derived `Debug` begins with that name.
pub fn name(command: &Command) -> String {
    let text = format!("{command:?}");
    text.chars().take_while(char::is_ascii_alphanumeric).collect()
}

/// Refuses a command that not every node of the cluster is known to understand.
pub fn check(state: &State, command: &Command) -> Result<(), Refusal> {
    let (needs, is) = (since(command), state.cluster.version);
    if needs <= is {
        return Ok(());
    }
    Err(Refusal::ClusterVersionTooLow {
        command: name(command),
        needs,
        is,
        behind: String::new(),
    })
}

/// An order to let the commands of a version in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RaiseVersion {
    pub to: u32,
    /// What each node of the roll said that it knows. One that came in meanwhile ends the order.
    pub known: BTreeMap<NodeId, Versions>,
}

/// Raises the version; it never falls, and no node of the roll is left behind.
pub fn raise(state: &mut State, order: &RaiseVersion) -> Result<Change, Refusal> {
    if order.to <= state.cluster.version {
        return Ok(Change::none());
    }
    let knows = |id: &NodeId| order.known.get(id).is_some_and(|known| known.holds(order.to));
    if let Some(behind) = state.nodes.keys().find(|id| !knows(id)) {
        let why = format!(
            "node {behind} is not known to know version {}; upgrade it first",
            order.to
        );
        return Err(Refusal::Fenced(why));
    }
    state.cluster.version = order.to;
    Ok(Change::of("cluster".to_owned()))
}
