//! A proxy's listening socket. Optionally, it monitors the proxy's target and refuses connections while the target is
//! down.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

use super::{FaultState, ProxyMode};

const BACKLOG: u32 = 1_024;
const CHECK_EVERY: Duration = Duration::from_millis(10);

pub(super) struct Listener {
    address: SocketAddr,
    /// The target's port, if the target is monitored. The proxy then refuses connections while nothing listens on that
    /// port.
    followed: Option<u16>,
    socket: Socket,
}

enum Socket {
    Listening(TcpListener),
    /// Not listening. The bound socket keeps the port reserved. `None` means that the bind failed.
    Refusing(Option<TcpSocket>),
}

impl Listener {
    pub(super) fn bind(address: SocketAddr, followed: Option<u16>) -> io::Result<Listener> {
        let listener = bound(address)?.listen(BACKLOG)?;
        Ok(Listener { address: listener.local_addr()?, followed, socket: Socket::Listening(listener) })
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) async fn accept(&mut self, faults: &watch::Receiver<FaultState>) -> io::Result<TcpStream> {
        loop {
            if let Some(target) = self.followed {
                // Keep listening while the link is frozen. A freeze simulates a lost host, and connections to a lost
                // host hang rather than being refused.
                let is_frozen = faults.borrow().mode == ProxyMode::Freeze;
                self.set_listening(is_frozen || is_taken(target));
            }
            let Socket::Listening(listener) = &self.socket else {
                tokio::time::sleep(CHECK_EVERY).await;
                continue;
            };
            tokio::select! {
                accepted = listener.accept() => return Ok(accepted?.0),
                () = tokio::time::sleep(CHECK_EVERY), if self.followed.is_some() => {}
            }
        }
    }

    /// Starts or stops listening. A failure is retried at the next check.
    fn set_listening(&mut self, should_listen: bool) {
        if matches!(
            (&self.socket, should_listen),
            (Socket::Listening(_), true) | (Socket::Refusing(Some(_)), false)
        ) {
            return;
        }
        self.socket = Socket::Refusing(None);
        let Ok(socket) = bound(self.address) else {
            return;
        };
        self.socket = match should_listen {
            true => socket.listen(BACKLOG).map_or(Socket::Refusing(None), Socket::Listening),
            // Turn SO_REUSEADDR off, or another program could still bind the reserved port.
            false => Socket::Refusing(socket.set_reuseaddr(false).ok().map(|()| socket)),
        };
    }
}

fn bound(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Whether something listens on a loopback port. The check binds the port instead of connecting, because a connection
/// would appear in PostgreSQL's log.
///
/// Both this check and the server set SO_REUSEADDR, which lets two sockets bind the same port as long as neither is
/// listening. So the check's bind fails only if the server is listening. For the same reason, the check's socket
/// cannot make the server's own bind fail.
fn is_taken(port: u16) -> bool {
    bound((Ipv4Addr::LOCALHOST, port).into()).is_err()
}
