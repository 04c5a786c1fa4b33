//! What PostgreSQL's statistics show of a tenant's application. `monitoring::traffic` produces these figures, and
//! rollouts read them. They never enter the Raft log.

use crate::ids::Stamp;

/// How much time before a migration its transactions are compared with.
pub const BASELINE_MS: u64 = 600_000;
/// Why an external server's counts lack the latest transactions.
pub const NOT_READ: &str = "its agent has not read PostgreSQL's latest counters";

/// The recent use of a tenant that has traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Traffic {
    /// How long ago the application last began a statement or a session.
    pub idle_ms: u64,
    /// The database's transactions in the last five minutes, including Reeve's own.
    pub transactions: u64,
}

impl Traffic {
    /// Adds the tenant's traffic on another member.
    pub fn and(self, other: Traffic) -> Traffic {
        Traffic {
            idle_ms: self.idle_ms.min(other.idle_ms),
            transactions: self.transactions.saturating_add(other.transactions),
        }
    }
}

/// One database's transactions between two readings of its counters. Old intervals cover many readings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    pub end: Stamp,
    pub commits: u64,
    pub rollbacks: u64,
    /// How many of the readings found that the application had finished a statement.
    pub active: u32,
    /// How many of the `active` readings found no new transaction. A session reports its transactions only once it has
    /// touched a table, so a session whose statements all fail before they run reports no rollbacks.
    pub unreported: u32,
}
