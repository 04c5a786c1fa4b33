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

/// The end of one connection, in the hands of whoever answers its calls. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ConnectionHandle(Arc<ConnectionState>);

#[derive(Debug, Default)]
struct ConnectionState {
    is_cut: AtomicBool,
    connection: AtomicWaker,
    is_watched: AtomicBool,
    /// What is in flight, by the turn that it began in. A look begins the next turn, and there are two of them.
    in_flight: [AtomicUsize; 2],
    phase: AtomicUsize,
}

/// What somebody has who looks after a connection. It does not keep what is left of one that is closed.
#[derive(Debug)]
pub struct StallMonitor(Weak<ConnectionState>);

/// Something that is being sent by a connection, until it is dropped.
#[derive(Debug)]
pub struct InFlight {
    line: ConnectionHandle,
    phase: usize,
}

impl ConnectionHandle {
    /// Closes the connection, and all that is open on it with it. False when that was done already.
    pub fn cut(&self) -> bool {
        let is_first = !self.0.is_cut.swap(true, Ordering::AcqRel);
        self.0.connection.wake();
        is_first
    }

    /// Counts something that is sent by this connection.
    pub fn in_flight(self) -> InFlight {
        let phase = self.0.phase.load(Ordering::Relaxed);
        self.0.in_flight[phase].fetch_add(1, Ordering::Relaxed);
        InFlight { line: self, phase }
    }

    /// For the first who asks, and for nobody after: one is enough to look after a connection.
    pub fn watch(&self) -> Option<StallMonitor> {
        let is_watched = &self.0.is_watched;
        let is_first = !is_watched.load(Ordering::Relaxed) && !is_watched.swap(true, Ordering::Relaxed);
        is_first.then(|| StallMonitor(Arc::downgrade(&self.0)))
    }

    /// Whether something is in flight since before the last look. For the one who has the watch.
    pub fn check_stalled(&self) -> bool {
        let before = 1 - self.0.phase.load(Ordering::Relaxed);
        let is_stuck = self.0.in_flight[before].load(Ordering::Relaxed) > 0;
        self.0.phase.store(before, Ordering::Relaxed);
        is_stuck
    }

    /// For the connection itself, whenever it reads or writes: an error once it was cut.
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
    fn what_is_in_flight_for_a_whole_turn_is_stuck_however_much_comes_and_goes_beside_it() {
        let line = ConnectionHandle::default();
        let send = || line.clone().in_flight();
        assert!(!line.check_stalled() && !line.check_stalled(), "nothing is sent");
        let slow = send();
        assert!(!line.check_stalled(), "it may have begun a moment ago");
        drop(send());
        assert!(line.check_stalled());
        drop(slow);

        let mut last = send();
        for _ in 0..5 {
            assert!(!line.check_stalled(), "each is gone before the next look but one");
            last = send();
        }
        drop(last);
    }

    #[test]
    fn one_looks_after_a_connection_until_it_is_gone() {
        let connection = ConnectionHandle::default();
        let watch = connection.watch().unwrap();
        assert!(connection.watch().is_none());
        let sent = connection.in_flight();
        assert!(watch.line().is_some());
        drop(sent);
        assert!(watch.line().is_none());
    }
}
