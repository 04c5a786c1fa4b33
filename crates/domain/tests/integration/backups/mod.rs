//! Backups, restores and their schedules, with simulated agents.

mod deletion;
pub mod differences;
pub mod fixture;
pub mod golden;
mod locks;
mod relocate;
mod restore;
mod schedule;
mod stores;
mod wal_archive;
