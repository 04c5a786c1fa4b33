//! Allocates free loopback TCP ports from blocks that this process has locked.
//!
//! A port without a listener is not necessarily unused: it may belong to another fleet whose node is briefly down. So
//! each process first locks a block of ports, takes ports only from its own blocks, and holds the locks until it
//! exits.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use rand::seq::SliceRandom;

/// This range is below the ephemeral ports that the kernel assigns to outgoing connections. So an outgoing connection
/// cannot take the port of a process that was killed and will be restarted.
const RANGE: std::ops::Range<u16> = 20_000..32_000;
const BLOCK: u16 = 48;

/// The locks on this process's blocks, and the ports in those blocks that have not been allocated yet.
static OWN: Mutex<ReservedPorts> = Mutex::new(ReservedPorts { locks: Vec::new(), left: Vec::new() });

struct ReservedPorts {
    locks: Vec<UnixDatagram>,
    left: Vec<u16>,
}

/// Allocates `count` distinct ports that have no listener and are not allocated to any other process.
pub fn free(count: usize) -> Result<Vec<u16>> {
    let mut own = OWN.lock();
    let mut blocks: Vec<u16> = RANGE.step_by(usize::from(BLOCK)).collect();
    blocks.shuffle(&mut rand::rng());
    let mut found = Vec::new();
    loop {
        while let Some(port) = own.left.pop() {
            if is_free(port) {
                found.push(port);
            }
            if found.len() == count {
                return Ok(found);
            }
        }
        let Some(first) = blocks.pop() else {
            bail!("cannot find {count} free ports between {} and {}", RANGE.start, RANGE.end);
        };
        if let Some(lock) = lock(first)? {
            own.locks.push(lock);
            own.left.extend((first..RANGE.end.min(first + BLOCK)).rev());
        }
    }
}

/// Locks a block, or returns `None` if another process has locked it. The lock is a bound abstract Unix socket. Like a
/// port, such a socket is visible to every process in the network namespace, regardless of user or `TMPDIR`.
fn lock(first: u16) -> Result<Option<UnixDatagram>> {
    let address = SocketAddr::from_abstract_name(format!("reeve-ports-{first}"))?;
    match UnixDatagram::bind_addr(&address) {
        Ok(socket) => Ok(Some(socket)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
        Err(error) => Err(error).with_context(|| format!("locking the ports from {first}")),
    }
}

/// Whether the port can be bound now.
pub(crate) fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_port_is_allocated_twice_and_a_block_cannot_be_locked_twice() {
        let (one, two) = (free(60).unwrap(), free(60).unwrap());
        assert!(one.iter().all(|port| !two.contains(port)));
        // The lock belongs to a socket, so a second attempt fails even in the same process.
        let block = RANGE.step_by(usize::from(BLOCK)).rfind(|first| *first <= one[0]).unwrap();
        assert!(lock(block).unwrap().is_none());
    }
}
