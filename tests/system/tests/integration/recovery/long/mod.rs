//! The parent module's tests that run only in the long tier.

mod release_0_4;
mod standbys;
