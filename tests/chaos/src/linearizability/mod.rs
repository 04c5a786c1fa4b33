//! Checks whether a history of concurrent operations is linearizable.
//!
//! ```text
//! history: calls and responses with their times ─► by key ─► wgl: finds an order that the model allows, or none
//!                                                            brute_force: the same, for small histories
//! ```

pub mod brute_force;
pub mod history;
pub mod register;
#[cfg(test)]
mod tests;
pub mod wgl;

use std::fmt::Debug;
use std::hash::Hash;

pub use history::{Completion, Event};
pub use wgl::{Verdict, check};

/// The sequential specification of one key.
pub trait Model {
    type State: Clone + Debug + Default + Eq + Hash;
    type Op: Clone + Debug;
    type Response: Clone + Debug;

    /// Returns the state after `op`, or `None` if `op` cannot produce `response` in `state`.
    ///
    /// If the operation's outcome is unknown, `response` is `None` and the model treats the operation as applied.
    fn step(state: &Self::State, op: &Self::Op, response: Option<&Self::Response>) -> Option<Self::State>;
}

/// An event of this model.
pub type EventOf<M> = Event<<M as Model>::Op, <M as Model>::Response>;
