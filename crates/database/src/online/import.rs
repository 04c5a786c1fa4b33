//! The messages between an import's client and the step `receive_changes`.
//!
//! They share a tunnel with the client's sessions in the side database. The client sends [`START`], and the agent answers
//! with the temporary login's name and password on two lines. Each of the client's messages begins with its kind.

/// Followed by the LSN that the loaded dump is from, in 8 bytes, big-endian.
pub const START: u8 = b'S';
/// Followed by a `MoveProgress`.
pub const PROGRESS: u8 = b'P';
/// Followed by lines that list what the client has verified. The source is closed, and the copy is complete.
///
/// The step cannot succeed without this message, so a client that has not sent it may safely reopen the source.
pub const DONE: u8 = b'D';

/// The step's error code if the client disconnects before it sends [`DONE`].
pub const INTERRUPTED: &str = "IMPORT_INTERRUPTED";
