//! Limits a listener's connections and concurrent handshakes, in total and for each caller.
//!
//! - A connection over the limit stays open briefly in a "rejection slot", so that the client can receive an error that
//!   gives the reason and when to retry. If no rejection slot is free, the connection is closed at once.
//! - Connections that have sent nothing wait in a bounded queue, without a handshake permit. When the queue is full,
//!   the oldest is dropped.
//! - Agents and nodes have reserved slots, so they can connect when other callers fill the listener.
//! - A handshake holds no permit while it waits for the client's next message, so a stalled handshake does not delay
//!   other clients at the same address.
//!
//! ```text
//! accepted ─► address permit ─► pre-handshake (bounded; oldest dropped) ─► hello ─► handshake ─► principal permit
//! ```

use std::{
    collections::BTreeMap,
    future::poll_fn,
    hash::{BuildHasher, RandomState},
    io,
    net::{IpAddr, Ipv6Addr},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::keyed_semaphore::{KeyedPermit, KeyedSemaphore, LimitReached, PermitLimit};
use crate::spiffe::{Kind, SpiffeId};

/// How many over-limit connections are accepted only to receive an error, in total and from one network.
const REJECTING_MAX: usize = 256;
const REJECTING_PER_ADDRESS: usize = 64;
/// The total number of extra connection slots that are reserved for agents and nodes. The process needs file
/// descriptors for these slots in addition to `ConnectionLimits::connections`.
pub const RESERVED_MAX: usize = 512;
/// How many of the reserved slots one agent or node may use.
const RESERVED_EACH: usize = 16;
/// The number of semaphores that limit handshakes per address. An address's hash selects its semaphore, so some
/// addresses share a semaphore.
const LINES: usize = 1_024;

/// The limits of one listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub connections: usize,
    pub connections_per_address: usize,
    pub connections_per_principal: usize,
    /// The total limit for clients without a certificate.
    pub connections_nameless: usize,
    pub connections_nameless_per_address: usize,
    /// The limit on connections that have not sent a ClientHello yet.
    pub connections_silent: usize,
    pub handshakes: usize,
    pub handshakes_per_address: usize,
    /// A handshake that takes longer is dropped. The time includes waiting for permits.
    pub handshake_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits {
            connections: 20_000,
            connections_per_address: 10_000,
            connections_per_principal: 10_000,
            connections_nameless: 1_000,
            connections_nameless_per_address: 200,
            connections_silent: 1_024,
            handshakes: 256,
            handshakes_per_address: 64,
            handshake_timeout: Duration::from_secs(3),
        }
    }
}

/// The key for the per-address limits. For IPv6 the key is the /64 prefix, because one client usually controls every
/// address in its /64.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(own) => IpAddr::V6(Ipv6Addr::from_bits(own.to_bits() & !u128::from(u64::MAX))),
        v4 => v4,
    }
}

/// Counts one listener's connections.
#[derive(Clone)]
pub(crate) struct ConnectionLimiter(Arc<Shared>);

struct Shared {
    by_address: KeyedSemaphore<IpAddr>,
    by_principal: KeyedSemaphore<SpiffeId>,
    nameless: KeyedSemaphore<IpAddr>,
    silent: PreHandshakeQueue,
    rejecting: KeyedSemaphore<IpAddr>,
    reserved: KeyedSemaphore<SpiffeId>,
    handshakes: Arc<Semaphore>,
    lines: Vec<Arc<Semaphore>>,
    hasher: RandomState,
    handshake_timeout: Duration,
}

/// The permits that a connection holds until it is closed.
pub(crate) struct ConnectionPermits {
    _seats: HeldPermit,
    /// The limit that this connection exceeded, if any. The connection's calls are then rejected with this limit as
    /// the reason.
    pub(crate) excess: Option<LimitReached>,
}

/// Each variant holds its permits only to release them on drop.
#[allow(dead_code, reason = "held, not read")]
enum HeldPermit {
    Handshake(KeyedPermit<IpAddr>),
    Named(KeyedPermit<IpAddr>, KeyedPermit<SpiffeId>),
    Unauthenticated(KeyedPermit<IpAddr>, KeyedPermit<IpAddr>),
    Rejection(KeyedPermit<IpAddr>),
    Reserved(KeyedPermit<SpiffeId>),
}

impl ConnectionLimiter {
    pub(crate) fn new(bounds: ConnectionLimits) -> ConnectionLimiter {
        let bound = |setting, most| PermitLimit { setting, most };
        let connections = bound("limits.connections", bounds.connections);
        let by_address = bound("limits.connections_per_address", bounds.connections_per_address);
        let by_principal = bound("limits.connections_per_principal", bounds.connections_per_principal);
        let nameless = bound("limits.connections_nameless", bounds.connections_nameless);
        let nameless_each =
            bound("limits.connections_nameless_per_address", bounds.connections_nameless_per_address);
        let rejecting = bound("connections being rejected", REJECTING_MAX);
        let rejecting_each = bound("connections being rejected", REJECTING_PER_ADDRESS);
        let reserved = bound("connections of agents and nodes", RESERVED_MAX);
        let reserved_each = bound("connections of one agent or node", RESERVED_EACH);
        let lines = (0..LINES).map(|_| Arc::new(Semaphore::new(bounds.handshakes_per_address)));
        ConnectionLimiter(Arc::new(Shared {
            by_address: KeyedSemaphore::new(connections, by_address),
            by_principal: KeyedSemaphore::new(connections, by_principal),
            nameless: KeyedSemaphore::new(nameless, nameless_each),
            silent: PreHandshakeQueue::new(bounds.connections_silent),
            rejecting: KeyedSemaphore::new(rejecting, rejecting_each),
            reserved: KeyedSemaphore::new(reserved, reserved_each),
            handshakes: Arc::new(Semaphore::new(bounds.handshakes)),
            lines: lines.collect(),
            hasher: RandomState::new(),
            handshake_timeout: bounds.handshake_timeout,
        }))
    }

    /// Takes the permit for a new connection. Returns `None` if the connection is over a limit and no rejection slot
    /// is free.
    pub(crate) fn admit(&self, address: IpAddr) -> Option<ConnectionPermits> {
        match self.0.by_address.take(network(address)) {
            Ok(seat) => Some(ConnectionPermits { _seats: HeldPermit::Handshake(seat), excess: None }),
            Err(full) => self.tell(full, address),
        }
    }

    /// After the handshake, counts a connection against its principal's limit. Returns `None` if the connection is
    /// over a limit and no rejection slot is free.
    pub(crate) fn recognise(
        &self,
        held: ConnectionPermits,
        address: IpAddr,
        principal: Option<&SpiffeId>,
    ) -> Option<ConnectionPermits> {
        let HeldPermit::Handshake(shaking) = held._seats else {
            return Some(self.reserved(principal).unwrap_or(held));
        };
        let seated = match principal {
            Some(id) => (self.0.by_principal.take(id.clone())).map(|seat| HeldPermit::Named(shaking, seat)),
            None => (self.0.nameless.take(network(address)))
                .map(|seat| HeldPermit::Unauthenticated(shaking, seat)),
        };
        match seated {
            Ok(_seats) => Some(ConnectionPermits { _seats, excess: None }),
            Err(full) => self.reserved(principal).or_else(|| self.tell(full, address)),
        }
    }

    fn tell(&self, full: LimitReached, address: IpAddr) -> Option<ConnectionPermits> {
        Some(ConnectionPermits {
            _seats: HeldPermit::Rejection(self.0.rejecting.take(network(address)).ok()?),
            excess: Some(full),
        })
    }

    /// Takes a reserved slot, if the principal is an agent or a node. Agents and nodes must be able to connect,
    /// because tenants depend on them.
    fn reserved(&self, principal: Option<&SpiffeId>) -> Option<ConnectionPermits> {
        let hand = principal.filter(|id| matches!(id.kind(), Kind::Agent(_) | Kind::Node(_)))?;
        Some(ConnectionPermits {
            _seats: HeldPermit::Reserved(self.0.reserved.take(hand.clone()).ok()?),
            excess: None,
        })
    }

    /// Waits for the ClientHello, then runs the handshake. Each poll of the handshake takes a permit for the address
    /// and then a global permit. No permit is held while waiting for the client.
    pub(crate) async fn shake<H, T, F: Future<Output = io::Result<T>>>(
        &self,
        address: IpAddr,
        hello: impl Future<Output = io::Result<H>>,
        hands: impl FnOnce(H) -> F,
    ) -> io::Result<T> {
        let line = self.0.hasher.hash_one(network(address)) as usize % LINES;
        let queued = async {
            let received = self.0.silent.until(hello).await?;
            let mut hands = pin!(hands(received));
            loop {
                let own = acquire(&self.0.lines[line]).await?;
                let one = acquire(&self.0.handshakes).await?;
                let worked = poll_fn(|cx| Poll::Ready(hands.as_mut().poll(cx))).await;
                drop((own, one));
                match worked {
                    Poll::Ready(shaken) => return shaken,
                    Poll::Pending => woken().await,
                }
            }
        };
        tokio::time::timeout(self.0.handshake_timeout, queued).await?
    }
}

/// Connections that have not sent a ClientHello. When the queue is full, the oldest connection is dropped. It is the
/// least likely to be a real client, because real clients send their ClientHello at once.
struct PreHandshakeQueue {
    most: usize,
    waiting: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    last: u64,
    /// One sender for each waiting connection. When a sender is removed, `until` fails for that connection.
    all: BTreeMap<u64, oneshot::Sender<()>>,
}

impl PreHandshakeQueue {
    fn new(most: usize) -> PreHandshakeQueue {
        PreHandshakeQueue { most, waiting: Mutex::default() }
    }

    /// Waits for the first read. Fails if newer connections push this one out of the queue meanwhile.
    async fn until<T>(&self, first_read: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let (_slot, leaves) = self.enter();
        tokio::select! {
            biased;
            received = first_read => received,
            _ = leaves => Err(io::Error::new(io::ErrorKind::TimedOut, "the client sent no TLS handshake, and newer connections needed its slot")),
        }
    }

    fn enter(&self) -> (QueueSlot<'_>, oneshot::Receiver<()>) {
        let (stays, leaves) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        while waiting.all.len() >= self.most {
            waiting.all.pop_first();
        }
        waiting.last += 1;
        let number = waiting.last;
        waiting.all.insert(number, stays);
        let slot = QueueSlot { silent: self, number };
        (slot, leaves)
    }
}

struct QueueSlot<'a> {
    silent: &'a PreHandshakeQueue,
    number: u64,
}

impl Drop for QueueSlot<'_> {
    fn drop(&mut self) {
        self.silent.waiting.lock().all.remove(&self.number);
    }
}

/// Suspends the task until it is next woken. This function registers no waker, because the caller has just polled the
/// handshake, and that poll registered the task's waker.
async fn woken() {
    let mut has_yielded = false;
    let rest = poll_fn(|_| match std::mem::replace(&mut has_yielded, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    });
    rest.await;
}

async fn acquire(line: &Arc<Semaphore>) -> io::Result<OwnedSemaphorePermit> {
    line.clone().acquire_owned().await.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_clients_are_counted_by_their_64_bit_prefix() {
        let of = |text: &str| network(text.parse().unwrap()).to_string();
        assert_eq!(of("2001:db8:0:1:2:3:4:5"), "2001:db8:0:1::");
        assert_eq!(of("2001:db8:0:1:ffff::1"), "2001:db8:0:1::");
        assert_ne!(of("2001:db8:0:2::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), "10.0.0.1");
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
    }

    fn limiter(bounds: impl FnOnce(&mut ConnectionLimits)) -> ConnectionLimiter {
        let mut own = ConnectionLimits::default();
        bounds(&mut own);
        ConnectionLimiter::new(own)
    }

    fn setting(held: Option<ConnectionPermits>) -> Option<&'static str> {
        held.expect("the connection gets at least a rejection slot").excess.map(|full| full.setting)
    }

    #[test]
    fn one_network_at_its_limit_does_not_block_another() {
        let limiter = limiter(|b| (b.connections, b.connections_per_address) = (10, 1));
        let [one, neighbour, other] =
            ["2001:db8::1", "2001:db8::2", "2001:db8:0:1::1"].map(|text| text.parse().unwrap());
        let _held = limiter.admit(one);
        assert_eq!(setting(limiter.admit(neighbour)), Some("limits.connections_per_address"));
        assert_eq!(setting(limiter.admit(other)), None);
    }

    #[test]
    fn agents_and_nodes_are_admitted_when_the_listener_is_full() {
        let limiter = limiter(|b| (b.connections, b.connections_per_principal) = (1, 1));
        let addresses: [IpAddr; 2] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().unwrap());
        let [flooder, other] = addresses;
        let come = |address, who: &str| {
            let id = SpiffeId::parse(who).unwrap();
            limiter.recognise(limiter.admit(address)?, address, Some(&id))
        };
        let _full = come(flooder, "spiffe://clinic/svc/web");
        assert_eq!(setting(come(other, "spiffe://clinic/svc/web")), Some("limits.connections"));
        assert_eq!(setting(come(other, "spiffe://clinic/person/ann")), Some("limits.connections"));
        let hands = (0..RESERVED_EACH).map(|_| come(other, "spiffe://clinic/agent/vn-1"));
        let hands: Vec<_> = hands.collect();
        assert!(hands.iter().all(|held| held.as_ref().is_some_and(|held| held.excess.is_none())));
        assert_eq!(
            setting(come(other, "spiffe://clinic/agent/vn-1")),
            Some("limits.connections"),
            "one agent's reserved slots are limited"
        );
        assert_eq!(setting(come(other, "spiffe://clinic/node/2")), None);
    }

    #[test]
    fn one_network_cannot_take_all_rejection_slots() {
        let limiter = limiter(|b| b.connections = 0);
        let [flooder, other]: [IpAddr; 2] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().unwrap());
        let rejecting: Vec<_> = (0..REJECTING_MAX).map_while(|_| limiter.admit(flooder)).collect();
        assert_eq!(rejecting.len(), REJECTING_PER_ADDRESS);
        assert!(limiter.admit(other).is_some());
    }

    #[test]
    fn one_address_cannot_take_all_unauthenticated_slots() {
        let limiter = limiter(|b| (b.connections_nameless, b.connections_nameless_per_address) = (2, 1));
        let addresses: [IpAddr; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"].map(|text| text.parse().unwrap());
        let come = |address| limiter.recognise(limiter.admit(address)?, address, None);
        let [first, second, third] = addresses;
        let _first = come(first);
        assert_eq!(setting(come(first)), Some("limits.connections_nameless_per_address"));
        let held = come(second);
        assert_eq!(held.as_ref().map(|held| held.excess), Some(None));
        assert_eq!(setting(come(third)), Some("limits.connections_nameless"));
    }

    #[tokio::test]
    async fn stalled_handshakes_do_not_delay_others_from_the_same_address() {
        let limiter = limiter(|b| (b.handshakes, b.handshakes_per_address) = (1, 1));
        let address: IpAddr = "10.0.0.1".parse().unwrap();
        let hello = || std::future::ready(Ok(()));
        let stalls = || limiter.shake(address, hello(), |()| std::future::pending::<io::Result<()>>());
        let mut half_done: Vec<_> = (0..100).map(|_| Box::pin(stalls())).collect();
        for one in &mut half_done {
            assert!(futures::poll!(one.as_mut()).is_pending());
        }
        // This handshake waits for the client's next message, and continues when the message arrives.
        let (answer, answered) = oneshot::channel();
        let mut honest = Box::pin(
            limiter.shake(address, hello(), |()| async move { answered.await.map_err(io::Error::other) }),
        );
        assert!(futures::poll!(honest.as_mut()).is_pending());
        answer.send(7).unwrap();
        let shaken = tokio::time::timeout(Duration::from_secs(1), honest).await;
        assert_eq!(shaken.expect("the handshake was blocked by the stalled ones").unwrap(), 7);
    }

    #[tokio::test]
    async fn the_oldest_idle_connection_is_dropped_for_a_new_one() {
        let silent = PreHandshakeQueue::new(2);
        let mut waiting: Vec<_> =
            (0..3).map(|_| Box::pin(silent.until(std::future::pending::<io::Result<()>>()))).collect();
        for slot in &mut waiting {
            assert!(futures::poll!(slot.as_mut()).is_pending());
        }
        assert!(futures::poll!(waiting[0].as_mut()).is_ready(), "the oldest is dropped");
        assert!(futures::poll!(waiting[1].as_mut()).is_pending());
        assert_eq!(silent.until(async { Ok(7) }).await.unwrap(), 7, "a client that sends at once is served");
        assert!(futures::poll!(waiting[1].as_mut()).is_ready(), "that client pushed out the next oldest");
        assert!(futures::poll!(waiting[2].as_mut()).is_pending());
        drop(waiting);
        assert!(silent.waiting.lock().all.is_empty());
    }
}
