//! The parent module's tests that run only in the long tier.

mod admission;
mod elections;
mod fencing;
mod haproxy;
mod health;
mod injected_bugs;
mod leader_change;
mod lease;
mod membership;
mod rejoin;
mod slow_link;
mod slowness;
mod standby_loss;
mod state_files;
mod tenant_state;
mod upkeep;
