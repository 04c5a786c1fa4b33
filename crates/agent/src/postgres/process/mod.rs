//! The PostgreSQL server process, its programs, files and liveness.

pub(super) mod activity;
mod auto_conf;
pub(super) mod binaries;
mod control_file;
pub(super) mod data_dir;
pub(super) mod health;
mod in_place;
pub(super) mod leftovers;
pub(super) mod liveness;
pub(super) mod logs;
pub(super) mod orphan;
pub(super) mod os_user;
pub(super) mod postmaster;
pub(super) mod programs;
mod replace;
pub(super) mod standby;
mod unlogged;
