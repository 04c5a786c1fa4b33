//! The messages between the CLI, which runs an import, and the agent's step `receive_changes`.
//!
//! The messages share a tunnel with the CLI's database sessions. The CLI sends [`START`]. The agent answers with the
//! name and password of a temporary login for the new database, on two lines. Each of the CLI's messages begins with
//! one of the bytes below.

/// Begins the first message. The rest is the LSN at which the loaded dump was taken, as 8 big-endian bytes.
pub const START: u8 = b'S';
/// Begins a progress report. The rest is a `MoveProgress`.
pub const PROGRESS: u8 = b'P';
/// Begins the message before [`DONE`], from cluster version 12. The rest is the number of milliseconds since the source
/// was closed, as 4 big-endian bytes.
pub const CLOSED: u8 = b'C';
/// Begins the last message, which reports that the source is closed and the copy is complete. The rest is lines of
/// text that list what the CLI has verified.
///
/// The agent's step cannot succeed without this message, so the copy cannot go live before it is sent. Until then, the
/// CLI can safely reopen the source.
pub const DONE: u8 = b'D';

/// The step's error code if the CLI disconnects before it sends [`DONE`].
pub const INTERRUPTED: &str = "IMPORT_INTERRUPTED";
