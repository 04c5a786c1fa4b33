//! `--queue` and `--priority`: scheduling options of the commands that start an operation.

use clap::{Args, ValueEnum};
use reeve_client::v1::{self, operation, turn};

/// An operation's priority in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Priority {
    Urgent,
    #[default]
    Normal,
    Background,
}

/// `--priority` without `--queue`, for operations that cannot conflict with other operations.
#[derive(Clone, Copy, Debug, Args)]
pub struct PriorityArgs {
    /// The operation's priority in the queue.
    ///
    /// Operations are queued when the server or region is at its limit of concurrent operations.
    #[arg(long, value_enum, default_value_t, value_name = "PRIORITY")]
    priority: Priority,
}

/// `--priority` and `--queue`, for operations that lock a tenant.
#[derive(Clone, Copy, Debug, Args)]
pub struct SchedulingArgs {
    /// If another operation is running on the tenant, wait for it instead of failing
    #[arg(long)]
    queue: bool,
    #[command(flatten)]
    order: PriorityArgs,
}

impl PriorityArgs {
    pub fn wire(self) -> Option<v1::Turn> {
        SchedulingArgs { queue: false, order: self }.wire()
    }
}

impl SchedulingArgs {
    /// The same as `--queue` with normal priority.
    pub fn queued() -> SchedulingArgs {
        SchedulingArgs { queue: true, order: PriorityArgs { priority: Priority::Normal } }
    }

    /// Converts the flags for an API request. Returns `None` if both flags have their defaults, so that the request is
    /// the same as in releases without these flags.
    pub fn wire(self) -> Option<v1::Turn> {
        let priority = match self.order.priority {
            Priority::Urgent => operation::Priority::Urgent,
            Priority::Normal => operation::Priority::Unspecified,
            Priority::Background => operation::Priority::Background,
        };
        let on_conflict = match self.queue {
            true => turn::OnConflict::Queue,
            false => turn::OnConflict::Unspecified,
        };
        let wire = v1::Turn { on_conflict: on_conflict.into(), priority: priority.into() };
        (wire != v1::Turn::default()).then_some(wire)
    }
}
