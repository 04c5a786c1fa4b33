//! The clock, task spawning, blocking threads and peer transport that consensus runs on.
//!
//! A normal build uses tokio, tonic and the system clock directly. This crate's tests can replace them with a
//! simulation (`tests/sim`). So all code in this crate that waits or spawns a task must use this module.

#[cfg(not(test))]
mod real {
    use std::time::{SystemTime, UNIX_EPOCH};

    use crate::Dialer;

    pub(crate) use crate::threads::in_background;
    pub use openraft_rt_tokio::TokioRuntime as Runtime;
    pub(crate) use tokio::spawn;
    pub(crate) use tokio::task::spawn_blocking;
    /// The transport for calls to peers.
    pub(crate) type PeerTransport = tonic::transport::Channel;

    pub(crate) fn dial(dialer: &dyn Dialer, node: u64, address: &str) -> PeerTransport {
        dialer.channel(node, address)
    }

    pub(crate) mod time {
        pub(crate) use tokio::time::{interval, sleep, timeout, timeout_at};

        pub(crate) fn now() -> tokio::time::Instant {
            tokio::time::Instant::now()
        }
    }

    /// This machine's wall clock, in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms() -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |since| since.as_millis() as u64)
    }
}

#[cfg(not(test))]
pub use real::Runtime;
#[cfg(not(test))]
pub(super) use real::{PeerTransport, dial, in_background, spawn, spawn_blocking, time, wall_ms};

#[cfg(test)]
pub use crate::tests::sim::environment::runtime::Runtime;
#[cfg(test)]
pub(super) use crate::tests::sim::environment::runtime::{
    PeerTransport, dial, in_background, spawn, spawn_blocking, time, wall_ms,
};
