//! Tests of tenants: claims, counts, health, locales, placement and silent groups.

pub(crate) mod claims;
pub(crate) mod counts;
pub(crate) mod health;
pub(crate) mod locale;
pub(crate) mod placement;
pub(crate) mod silence;
