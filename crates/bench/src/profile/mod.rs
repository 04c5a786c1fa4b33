//! Turns the output of `perf script` into a table that shows each component's and each thread's share of the CPU time.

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
