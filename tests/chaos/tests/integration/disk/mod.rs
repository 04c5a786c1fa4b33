//! Tests with failing, full and corrupted disks.

pub(crate) mod corruption;
mod long;
