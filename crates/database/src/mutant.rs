//! Bugs that a test can inject, to show that its checks find them.
//!
//! They exist only with the feature `mutants`. `REEVE_MUTANT` names the bug to activate in a process.

/// A primary keeps running after its lease has expired.
pub const IGNORE_LEASE: &str = "ignore_lease";
/// A primary confirms its synchronous quorum, although its commits do not wait for that quorum.
pub const ASYNC_COMMITS: &str = "async_commits";
/// Certificate renewal panics.
pub const PANIC_IN_RENEWAL: &str = "panic_in_renewal";
/// The certificate renewal task returns, although it should run forever.
pub const RETURN_IN_RENEWAL: &str = "return_in_renewal";
/// The first attempt of an operation's first step panics.
pub const PANIC_IN_STEP: &str = "panic_in_step";
/// A copy of a tenant's database lacks the settings of the original.
pub const DROP_SETTING: &str = "drop_setting";
/// An adoption gives the old logins more privileges than they had.
pub const WIDEN_PRIVILEGE: &str = "widen_privilege";
/// A migration runs although the history of the team's tool lists it.
pub const REPEAT_MIGRATION: &str = "repeat_migration";

pub fn panic_if_active(name: &str) {
    assert!(!is_active(name), "injected bug: {name}");
}

pub fn is_active(name: &str) -> bool {
    cfg!(feature = "mutants") && std::env::var_os("REEVE_MUTANT").is_some_and(|active| active == name)
}
