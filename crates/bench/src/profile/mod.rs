//! Turns the output of `perf script` into a table of CPU shares by component and by thread.

mod components;
mod fold;
mod shares;

pub use self::fold::Stacks;
pub use self::shares::markdown;

/// What was recorded of the nodes under one load.
pub struct Profile {
    /// As a column of the table.
    pub load: &'static str,
    pub stacks: Stacks,
}
