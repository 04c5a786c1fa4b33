//! The agent, which runs on a database host and manages one PostgreSQL instance.
//!
//! ```text
//! link ── order ─► executor (fence ─► journal?) ─► steps ─► postgres (SQL, files, processes)
//!   ▲                                                │
//!   └──────────── report ◄── journal ◄───────────────┘
//! ```
//! `checks` observe health and isolation, and `repair` corrects what the isolation checks find.

pub mod admission;
pub mod agent;
pub mod audit_log;
mod backoff;
pub mod backup;
pub mod cdc;
pub mod checks;
pub mod config;
pub mod credentials;
pub mod disk;
mod encryption;
pub mod executor;
mod failpoint;
pub mod guard;
pub mod http;
pub mod identity;
pub mod isolation_loop;
pub mod link;
pub mod logins;
pub mod mask;
mod mutant;
mod panics;
pub mod pitr;
pub mod postgres;
pub mod records;
#[cfg(test)]
mod release_data;
pub mod repair;
pub mod replication;
pub mod schema;
mod software;
pub mod steps;
pub mod usage;
