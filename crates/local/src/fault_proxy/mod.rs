//! A named TCP proxy that injects network faults. Every link between two processes passes through such a proxy.
//!
//! ```text
//! a ──► listener ──► relay ──► b       one task per proxy, one per connection, two per direction
//!                ◄── relay ◄──         all follow the proxy's mode, which may change at any moment
//! ```

mod listener;
mod relay;
mod set;

pub use set::FaultProxies;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::listener::Listener;
use crate::system::host;

/// How a proxy treats connections and their bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    Pass,
    /// Existing and new connections are reset.
    Cut,
    /// Connections stay open and new ones are accepted, but no byte is forwarded, as if the machine had hung.
    Freeze,
    /// Every byte is delayed by the given duration.
    Delay(Duration),
    /// Adds a delay, and limits each connection's bandwidth in each direction.
    Slow {
        bytes_per_second: u32,
        delay: Duration,
    },
    /// Drops the bytes that the caller sends. When this mode ends, each connection that lost bytes is reset.
    DropForth,
    /// Drops the bytes sent back to the caller. When this mode ends, each connection that lost bytes is reset.
    DropBack,
    /// Simulates the effect of packet loss on a TCP connection. No byte is lost, but `percent` of the chunks are
    /// delayed by `pause`. A delayed chunk also holds up the data that follows it.
    Stutter {
        percent: u8,
        pause: Duration,
    },
}

/// The fault settings that apply to all of a proxy's connections.
#[derive(Clone, Copy)]
struct FaultState {
    mode: ProxyMode,
    /// The number of calls to `strand`. Connections opened before the latest call silently drop all data.
    stranded: u64,
}

/// The proxy of one link.
pub struct FaultProxy {
    name: String,
    address: SocketAddr,
    taken: Arc<AtomicU64>,
    weather: watch::Sender<FaultState>,
    branches: Arc<Mutex<Vec<Branch>>>,
    /// The task that accepts connections. `None` if this proxy is a [`Branch`] and so has no listener of its own.
    task: Option<JoinHandle<()>>,
}

/// A link that shares another link's listener. It handles only the connections from one simulated host.
#[derive(Clone)]
struct Branch {
    host_dir: PathBuf,
    taken: Arc<AtomicU64>,
    weather: watch::Receiver<FaultState>,
}

impl FaultProxy {
    /// Listens on `port` and forwards to `target`, both on the loopback address.
    pub async fn open(name: &str, port: u16, target: u16) -> Result<FaultProxy> {
        FaultProxy::open_at(name, (Ipv4Addr::LOCALHOST, port).into(), target).await
    }

    /// Like [`FaultProxy::open`], but listens on `address`. The proxy can then act as a gateway from another network.
    pub async fn open_at(name: &str, address: SocketAddr, target: u16) -> Result<FaultProxy> {
        FaultProxy::start(name, address, target, false)
    }

    /// Like [`FaultProxy::open`], but refuses connections while nothing listens at `target`. This matters for a URL
    /// with several hosts: libpq tries the next host if a connection is refused, but not if it is accepted and then
    /// closed.
    pub fn open_while_target_listens(name: &str, port: u16, target: u16) -> Result<FaultProxy> {
        FaultProxy::start(name, (Ipv4Addr::LOCALHOST, port).into(), target, true)
    }

    fn start(name: &str, address: SocketAddr, target: u16, follows_target: bool) -> Result<FaultProxy> {
        let listener = Listener::bind(address, follows_target.then_some(target))
            .with_context(|| format!("proxy {name} cannot listen on {address}"))?;
        let address = listener.address();
        let taken = Arc::new(AtomicU64::new(0));
        let (weather, watched) = watch::channel(FaultState { mode: ProxyMode::Pass, stranded: 0 });
        let branches = Arc::<Mutex<Vec<Branch>>>::default();
        let task = tokio::spawn(serve(listener, target, watched, taken.clone(), branches.clone()));
        Ok(FaultProxy { name: name.to_owned(), address, taken, weather, branches, task: Some(task) })
    }

    /// Creates a separate link for the connections that one simulated host makes to this proxy. All members of a group
    /// connect to a peer at the same address, so the address does not show which host is calling. The proxy finds the
    /// host by looking up the process that owns the calling socket.
    pub(crate) fn branch(&self, name: &str, host_dir: PathBuf) -> FaultProxy {
        let taken = Arc::new(AtomicU64::new(0));
        let (weather, watched) = watch::channel(FaultState { mode: ProxyMode::Pass, stranded: 0 });
        self.branches.lock().push(Branch { host_dir, taken: taken.clone(), weather: watched });
        FaultProxy {
            name: name.to_owned(),
            address: self.address,
            taken,
            weather,
            branches: Arc::default(),
            task: None,
        }
    }

    /// The link's name, such as `n1->n2`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The address to connect to instead of the target.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// The number of connections accepted so far.
    pub fn connections(&self) -> u64 {
        self.taken.load(Ordering::SeqCst)
    }

    /// Changes the mode, also for open connections.
    pub fn set(&self, mode: ProxyMode) {
        self.weather.send_modify(|weather| weather.mode = mode);
    }

    pub fn mode(&self) -> ProxyMode {
        self.weather.borrow().mode
    }

    /// Makes all open connections drop their data from now on, without notifying either end. New connections are not
    /// affected.
    pub fn strand(&self) {
        self.weather.send_modify(|weather| weather.stranded += 1);
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

async fn serve(
    mut listener: Listener,
    target: u16,
    weather: watch::Receiver<FaultState>,
    taken: Arc<AtomicU64>,
    branches: Arc<Mutex<Vec<Branch>>>,
) {
    loop {
        // An accept can fail for lack of file descriptors; just try again.
        let Ok(caller) = listener.accept(&weather).await else {
            tokio::task::yield_now().await;
            continue;
        };
        taken.fetch_add(1, Ordering::SeqCst);
        let (weather, branches) = (weather.clone(), branches.lock().clone());
        if branches.is_empty() {
            tokio::spawn(connection(caller, target, weather));
            continue;
        }
        tokio::spawn(async move {
            let branch = find_branch(&caller, branches).await;
            let branch = branch.inspect(|branch| {
                branch.taken.fetch_add(1, Ordering::SeqCst);
            });
            connection(caller, target, branch.map_or(weather, |branch| branch.weather)).await;
        });
    }
}

async fn find_branch(caller: &TcpStream, branches: Vec<Branch>) -> Option<Branch> {
    let (from, to) = (caller.peer_addr().ok()?.port(), caller.local_addr().ok()?.port());
    let find = move || {
        let socket = host::socket_name(from, to)?;
        branches.into_iter().find(|branch| host::has_socket(&branch.host_dir, &socket))
    };
    tokio::task::spawn_blocking(find).await.ok()?
}

async fn connection(caller: TcpStream, target: u16, mut weather: watch::Receiver<FaultState>) {
    // If the proxy is dropped, `changed` fails and the connection ends.
    while weather.borrow_and_update().mode == ProxyMode::Freeze {
        if weather.changed().await.is_err() {
            return;
        }
    }
    if weather.borrow_and_update().mode == ProxyMode::Cut {
        return relay::reset(&caller);
    }
    match TcpStream::connect(("127.0.0.1", target)).await {
        Ok(callee) => relay::both(caller, callee, weather).await,
        Err(_) => relay::reset(&caller),
    }
}

#[cfg(test)]
mod tests;
