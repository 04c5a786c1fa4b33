//! Manages a node's keys: the key ring saved in the node's folder, and the node's data key. A background loop switches
//! the node to each new key ring.
//!
//! ```text
//! provider ──► keyring ──root key──► encrypts secrets in State      (every node can decrypt them)
//!                            └─wraps─► node.key ──data key──► log payloads, snapshot blocks, archive values
//! ```

pub mod failpoint;
pub mod follow;
mod node_key;
pub mod provider_check;
pub mod restore;
pub mod saved;

pub use node_key::open_or_make;
pub use reeve_keys::{Error, KeyFile, KeyProvider, KeyRing, RootKey};
