//! Runs watchers against every node and checks that their streams are consistent.
//!
//! ```text
//! changes (acknowledged, by revision) ────────────────┐
//! watchers: start, follow, pause, resume ─► streams ──┴─► checker: the six properties of a watch
//! ```

pub mod changes;
pub mod checker;
pub mod watchers;

use std::collections::BTreeMap;

use reeve_client::v1::Resolution;

/// One message of a stream.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamMessage {
    Initial(Box<Resolution>),
    InitialDone(u64),
    Delta(u64, Change),
    Bookmark(u64),
    Lagged(u64),
    Compacted(u64),
}

/// The changes of one revision, by tenant; `None` for a removed tenant.
pub type Change = BTreeMap<String, Option<Resolution>>;

/// One stream from its first message to its last.
#[derive(Clone, Debug)]
pub struct Stream {
    pub watcher: usize,
    pub node: u64,
    /// The revision after which the stream resumed, or 0 if the stream began by listing all tenants.
    pub after: u64,
    pub messages: Vec<StreamMessage>,
}
