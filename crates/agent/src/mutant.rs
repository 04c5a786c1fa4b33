//! Bugs that a test can inject, to show that its checks find them.
//!
//! With the feature `mutants`, `REEVE_MUTANT` names the one that a process carries. Without it, there are none.

/// A primary runs on after its leases have expired.
pub(crate) const IGNORE_LEASE: &str = "ignore_lease";
/// A primary confirms a synchronous quorum that its commits do not wait for.
pub(crate) const ASYNC_COMMITS: &str = "async_commits";

pub(crate) fn is_active(name: &str) -> bool {
    cfg!(feature = "mutants") && std::env::var_os("REEVE_MUTANT").is_some_and(|active| active == name)
}
