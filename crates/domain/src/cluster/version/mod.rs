//! The cluster version: which commands may be proposed, and which releases may take part.
//!
//! ```text
//! every node tells (min ..= max) ─► plan::raise: all of the roll, lately ─► RaiseVersion ─► State.cluster.version
//!                    a command of a later version is refused until then ◄───────────────────────┘
//! ```
//! A program that knows a version knows every command, field and layout that may be written at it. What is new comes
//! with a new version: a number in `reeve_types::version`, and a line in `tests/golden/since.txt`.

pub mod plan;

use std::collections::BTreeMap;

pub use reeve_types::version::*;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::machine::command::Command;
use crate::machine::refusal::Refusal;
use crate::machine::state::{Change, State};

/// Layouts of a log entry, and since which version each is written.
const ENTRY_FORMATS: [(u32, u16); 1] = [(1, 1)];

/// The layout of an entry that is written at a version.
pub fn entry_format(version: u32) -> u16 {
    let written = ENTRY_FORMATS.iter().rev().find(|(since, _)| *since <= version);
    written.map_or(ENTRY_FORMATS[0].1, |(_, format)| *format)
}

/// Whether a program that knows these versions can read an entry of this layout.
pub fn reads_entry(known: Versions, format: u16) -> bool {
    ENTRY_FORMATS.iter().any(|(since, written)| *written == format && *since <= known.max)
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
    Err(Refusal::ClusterVersionTooLow { command: name(command), needs, is, behind: String::new() })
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
        let why = format!("node {behind} is not known to know version {}; upgrade it first", order.to);
        return Err(Refusal::Fenced(why));
    }
    state.cluster.version = order.to;
    Ok(Change::of("cluster".to_owned()))
}
