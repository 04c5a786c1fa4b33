//! Failover tests. They make hosts, processes and network links fail while clients write to a group with standbys.

mod admission;
mod elections;
mod fencing;
mod fixture;
mod haproxy;
mod health;
mod injected_bugs;
mod leader_change;
mod membership;
mod primary_loss;
mod rejoin;
mod slow_link;
mod slowness;
mod standby_loss;
mod state_files;
mod tenant_state;
mod upkeep;
