//! The parent module's tests that run only in the long tier.

mod failover_slots;
mod faults;
mod wal_level;
