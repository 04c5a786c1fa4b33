//! A handle with which request handlers detect that a connection has stalled, and close it.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Context,
};

use futures::task::AtomicWaker;

/// A handle with which request handlers can close their connection. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ConnectionHandle(Arc<ConnectionState>);

#[derive(Debug, Default)]
struct ConnectionState {
    is_cut: AtomicBool,
    connection: AtomicWaker,
    is_watched: AtomicBool,
    /// Two counters of unfinished sends. A new send is counted in `in_flight[phase]`, and each stall check flips
    /// `phase` between 0 and 1. So the other counter holds the sends that began before the last check.
    in_flight: [AtomicUsize; 2],
    phase: AtomicUsize,
}

/// A weak reference to a connection, for the task that checks it for stalls. It does not keep a closed connection's
/// state alive.
#[derive(Debug)]
pub struct StallMonitor(Weak<ConnectionState>);

/// Counts as one send in flight on a connection, until it is dropped.
#[derive(Debug)]
pub struct InFlight {
    line: ConnectionHandle,
    phase: usize,
}

impl ConnectionHandle {
    /// Closes the connection and all its streams. Returns false if it was already closed this way.
    pub fn cut(&self) -> bool {
        let is_first = !self.0.is_cut.swap(true, Ordering::AcqRel);
        self.0.connection.wake();
        is_first
    }

    /// Counts a send as in flight until the returned guard is dropped.
    pub fn in_flight(self) -> InFlight {
        let phase = self.0.phase.load(Ordering::Relaxed);
        self.0.in_flight[phase].fetch_add(1, Ordering::Relaxed);
        InFlight { line: self, phase }
    }

    /// Returns a stall monitor on the first call, and `None` on later calls. A connection needs only one monitor.
    pub fn watch(&self) -> Option<StallMonitor> {
        let is_watched = &self.0.is_watched;
        let is_first = !is_watched.load(Ordering::Relaxed) && !is_watched.swap(true, Ordering::Relaxed);
        is_first.then(|| StallMonitor(Arc::downgrade(&self.0)))
    }

    /// Whether a send that began before the previous check is still unfinished. Only the task that holds the
    /// [`StallMonitor`] may call this.
    pub fn check_stalled(&self) -> bool {
        let before = 1 - self.0.phase.load(Ordering::Relaxed);
        let is_stuck = self.0.in_flight[before].load(Ordering::Relaxed) > 0;
        self.0.phase.store(before, Ordering::Relaxed);
        is_stuck
    }

    /// Fails once `cut` has been called. The connection calls this on every read and write.
    pub(crate) fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        self.0.connection.register(cx.waker());
        match self.0.is_cut.load(Ordering::Acquire) {
            true => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the server closed the connection")),
            false => Ok(()),
        }
    }
}

impl StallMonitor {
    /// The connection, unless it is gone.
    pub fn line(&self) -> Option<ConnectionHandle> {
        self.0.upgrade().map(ConnectionHandle)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.line.0.in_flight[self.phase].fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_send_that_spans_a_whole_check_interval_is_stalled_despite_other_traffic() {
        let line = ConnectionHandle::default();
        let send = || line.clone().in_flight();
        assert!(!line.check_stalled() && !line.check_stalled(), "an idle connection is not stalled");
        let slow = send();
        assert!(!line.check_stalled(), "the send may have just begun");
        drop(send());
        assert!(line.check_stalled());
        drop(slow);

        let mut last = send();
        for _ in 0..5 {
            assert!(!line.check_stalled(), "each send ends within one interval");
            last = send();
        }
        drop(last);
    }

    #[test]
    fn a_connection_has_one_monitor_which_does_not_keep_it_alive() {
        let connection = ConnectionHandle::default();
        let watch = connection.watch().unwrap();
        assert!(connection.watch().is_none());
        let sent = connection.in_flight();
        assert!(watch.line().is_some());
        drop(sent);
        assert!(watch.line().is_none());
    }
}
