//! The gRPC handlers, one module per service.

pub(super) mod access;
pub(super) mod access_policy;
pub(super) mod agent;
pub(super) mod alert;
pub(super) mod audit;
pub(super) mod backup;
pub(super) mod bench;
pub(super) mod ca;
pub(super) mod cluster;
pub(super) mod database;
pub(super) mod encryption;
pub(super) mod erasure;
pub(super) mod group;
pub(super) mod health;
pub(super) mod identity;
pub(super) mod key;
pub(super) mod login;
pub(super) mod migration;
mod opening;
pub(super) mod operation;
pub(super) mod replication;
pub(super) mod resolver;
pub(super) mod schema;
pub(super) mod tenant;
mod tenant_search;
pub(super) mod usage;
pub(super) mod webhook;
