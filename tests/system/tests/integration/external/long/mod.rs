//! The parent module's tests that run only in the long tier.

mod certificates;
mod copies;
mod dev;
mod failover;
mod isolation;
mod outages;
mod patroni;
mod provider_copy;
mod recipes;
mod takeover;
mod upgrade;
