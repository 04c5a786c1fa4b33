//! Scenarios that add and remove nodes.

pub mod leader_killed_mid_change;
pub mod remove_leader;
pub mod replace_all_nodes_one_by_one;
