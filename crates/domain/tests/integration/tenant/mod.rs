//! Tests of tenants: claims, counts, locales, passwords, isolation, maintenance and erasure.

pub mod adoption;
pub mod claims;
pub mod configure;
pub mod counts;
pub mod erase;
pub mod isolation;
pub mod lineage;
pub mod locale;
mod location_history;
pub mod maintenance;
mod profile;
pub mod registered;
pub mod rotation;
pub mod slots;
mod sources;
