//! Turns the output of `perf script` into a table of CPU shares by component and by thread.

mod components;
mod fold;
mod shares;

pub use self::fold::Stacks;
pub use self::shares::markdown;

/// The nodes' CPU profile under one load.
pub struct Profile {
    /// The load's name, used as a column heading.
    pub load: &'static str,
    pub stacks: Stacks,
}
