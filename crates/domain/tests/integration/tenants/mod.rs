//! Tests of tenants: claims, counts, health, locales and placement.

pub(crate) mod claims;
pub(crate) mod counts;
pub(crate) mod health;
pub(crate) mod locale;
pub(crate) mod placement;
