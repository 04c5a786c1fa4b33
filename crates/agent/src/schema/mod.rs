//! Loads a channel's migration files and applies them to a tenant's database.
//!
//! Files run in a session of the tenant's migration role, never in a superuser session: `SET ROLE` is no sandbox,
//! because a trigger may `RESET ROLE`.

pub(crate) mod baseline;
pub(crate) mod checkpoint;
pub(crate) mod extensions;
mod failure;
pub mod folders;
pub(crate) mod ledger;
pub(crate) mod live;
pub(crate) mod lock_retry;
pub(crate) mod objects;
pub(crate) mod privileges;
mod pushed;
pub(crate) mod runner;

pub use pushed::PushedChannels;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use reeve_schema::{Layout, Migration};

/// The parsed files of a channel. Version N is `versions[N - 1]`.
#[derive(Debug)]
pub struct Channel {
    pub layout: Layout,
    pub versions: Vec<Migration>,
    pub repeatables: Vec<Migration>,
    pub seeds: Vec<Migration>,
    /// The objects that each version builds, as far as a drift check has needed them.
    pub(crate) expected: Mutex<BTreeMap<u32, Arc<objects::Expected>>>,
}
