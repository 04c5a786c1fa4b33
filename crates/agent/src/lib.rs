//! The agent, which runs on a database host and manages one PostgreSQL instance.
//!
//! ```text
//! link ── order ─► executor (fence ─► journal?) ─► steps ─► reeve-database (SQL), reeve-host (files, processes)
//!   ▲                                                │
//!   └──────────── report ◄── journal ◄───────────────┘
//! ```
//! The module `checks` monitors health and isolation. `repair` corrects the faults that the isolation checks find.

pub mod account;
pub mod agent;
pub mod audit_log;
pub mod cdc;
pub mod channels;
pub mod checks;
pub mod config;
pub mod credentials;
pub mod emergency_psql;
pub mod executor;
pub mod external;
pub mod hosting;
pub mod http;
pub mod identity;
pub mod isolation_loop;
pub mod link;
pub mod logins;
mod panics;
mod plans;
pub mod program;
pub mod records;
#[cfg(test)]
mod release_data;
pub mod repair;
mod software;
pub mod steps;
mod stores;
mod unlisted;
pub mod usage;
