//! Fault injection against real processes.

// Fixtures.
mod held;

// Tests.
mod bucket;
mod compare;
mod corruption;
mod disk;
mod disk_full;
mod first_tenants;
mod flood;
mod kill_matrix;
mod linear;
mod many_watchers;
mod once;
mod power_cut;
mod promises;
mod recovering;
mod rotation;
mod scenarios;
mod two_commands;
mod upgrade;
mod watch;
