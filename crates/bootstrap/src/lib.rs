//! Writes the files that a new cluster or registry node starts from: CAs, keys, certificates and configuration.
//!
//! This crate is used by `reeve cluster init`, `add-node` and `snapshot restore`, and by the `reeve-local` crate.

pub mod files;
mod init;
mod node_config;
pub mod tables;

pub use init::{
    IdentityFiles, InitOptions, NewCluster, Region, cluster_init, cluster_init_with_key, renew_admin,
    renew_identity,
};
pub use node_config::{AdvertisedAddresses, ListenAddresses, NodeConfig};
