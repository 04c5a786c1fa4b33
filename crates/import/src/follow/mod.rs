//! Imports a live database that keeps accepting writes. When the import switches to the new tenant, it closes the
//! source database to all sessions.
//!
//! ```text
//! needs ─► publication ─► queue ─► slot ─► dump ─► load ─► follow ─► close the source ─► confirm ─► the tenant is active
//!          └──────────── a failure here undoes everything, and reopens the source ──────┘  └─ the registry decides ──┘
//! ```
//! Once the import has confirmed that the copy is complete, the source is reopened only if the registry undoes the
//! operation.
//!
//! The replication slot is temporary, so PostgreSQL drops it if the import is killed. A killed import therefore cannot
//! fill the source's disk with WAL, but it also cannot be resumed.
//!
//! A caller opens the [`Foreign`] database, checks its [`Needs`], and awaits [`Run::copy`]. The caller must then await
//! [`Run::conclude`], even if the copy failed or its future was dropped.

mod closing;
mod closure;
mod copy;
mod ending;
mod error;
mod failure;
mod former;
mod history;
mod needs;
mod other_slots;
mod own_wal;
mod queue;
mod server;
mod source;
mod switch;
mod target;
mod url;

use std::time::Duration;

use futures::future::LocalBoxFuture;
use reeve_client::tunnel::Tunnel;
use reeve_client::v1;
use reeve_domain::backup::restore::differences::Accept;

pub use self::closing::Closer;
pub use self::closure::Closure;
pub use self::copy::Run;
pub use self::ending::{CANCEL_REASON, Outcome};
pub use self::error::{CallerError, FollowError};
pub use self::former::{Differences, Former, Reader};
pub use self::needs::{Need, Needs, Plan, SLOTS};
pub use self::server::{Database, databases};
pub use self::source::Foreign;
pub use self::url::{Address, UrlError, with_database};
use crate::dump::Dump;

/// The user's options for an import.
pub struct Options {
    pub slug: String,
    /// Whether the import waits for the user to run `reeve tenant switch` before it switches to the new tenant.
    pub is_switch_manual: bool,
    pub max_pause: Option<Duration>,
    pub transaction_wait: Option<Duration>,
    /// The import gives up if its slot makes the source retain more than this many bytes of WAL.
    pub max_retained_wal: u64,
    pub accept_differences: Accept,
    /// The slots of other tools that the switch does not wait for.
    pub abandoned_slots: Vec<String>,
}

/// The future that a fallible method of [`Caller`] or [`Loader`] returns.
pub type Call<'a, T> = LocalBoxFuture<'a, Result<T, CallerError>>;

/// The import's interface to the user, the registry and the agent. The program that runs the import implements it.
pub trait Caller: Sync {
    /// Shows a progress message.
    fn progress(&self, message: &str);

    /// Shows a message that the user must see, even if progress messages are turned off.
    fn notice(&self, message: &str);

    /// Reads an operation. `None` if no node answers.
    fn operation<'a>(&'a self, id: &'a str) -> LocalBoxFuture<'a, Option<v1::Operation>>;

    /// Returns the operation once it has ended, however long that takes.
    fn wait<'a>(&'a self, id: &'a str) -> Call<'a, v1::Operation>;

    /// Asks the registry to undo an operation. Check the operation's state to see whether the request took effect.
    fn cancel<'a>(&'a self, id: &'a str, reason: &'a str) -> LocalBoxFuture<'a, ()>;

    /// Connects to the agent that listens at these addresses.
    fn dial(&self, endpoints: Vec<v1::Endpoint>) -> Call<'_, Tunnel>;
}

/// Creates the tenant from a dump, in the same way as an import without `--follow`.
pub trait Loader {
    /// Starts a dump of the source that uses the exported `snapshot`. Returns the dump and the import request for the
    /// registry.
    fn read(&mut self, snapshot: String) -> Call<'_, (Dump, v1::Import)>;

    /// Starts the operation that creates the tenant.
    fn start(&self, order: v1::Import) -> Call<'_, v1::Operation>;

    /// Sends the dump to the operation's agent.
    fn upload<'a>(&'a self, dump: Dump, operation: &'a v1::Operation) -> Call<'a, ()>;
}
