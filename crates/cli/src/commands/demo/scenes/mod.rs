//! The parts of the demo. Each shows one feature, or injects one failure.

mod audit_log;
mod billing;
mod failover;
mod isolation;
pub(crate) mod leader_kill;
mod moving;
mod onboarding_faults;
mod restore;
mod rollout;
