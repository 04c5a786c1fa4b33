//! Tests with failing, full and corrupted disks.

pub(crate) mod corruption;
pub(crate) mod durability;
pub(crate) mod full;
