//! How a node becomes a member: it creates the cluster, joins it, or rejoins it under a new id.

pub mod first_node;
pub mod join;
pub mod rejoin;
