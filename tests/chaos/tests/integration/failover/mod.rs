//! Failover tests. They make hosts, processes and network links fail while clients write to a group with standbys.

mod admission;
mod fixture;
mod health;
mod long;
mod primary_loss;
mod slow_link;
