//! A named TCP proxy that injects network faults. Every link between two processes passes through one.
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

/// What a hop does with the bytes and connections that come by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    Pass,
    /// Connections are reset, and new ones too.
    Cut,
    /// Connections are kept and new ones taken, but no byte moves: a machine that hangs.
    Freeze,
    /// Every byte arrives this much later.
    Delay(Duration),
    /// The same, and each connection carries at most this much in each direction.
    Slow {
        bytes_per_second: u32,
        delay: Duration,
    },
    /// Bytes from the caller are lost; those back to it arrive. Connections that lost any are reset after.
    DropForth,
    /// Bytes back to the caller are lost; those from it arrive. Connections that lost any are reset after.
    DropBack,
    /// As a wire that loses packets looks to whoever speaks TCP: no byte is lost, but so many chunks of a hundred are
    /// held up this long, and all behind them.
    Stutter {
        percent: u8,
        pause: Duration,
    },
}

/// What all connections of a hop obey.
#[derive(Clone, Copy)]
struct FaultState {
    mode: ProxyMode,
    /// Connections from before the last of so many strandings are dead, and nobody is told.
    stranded: u64,
}

/// One link.
pub struct FaultProxy {
    name: String,
    address: SocketAddr,
    taken: Arc<AtomicU64>,
    weather: watch::Sender<FaultState>,
    branches: Arc<Mutex<Vec<Branch>>>,
    /// `None` for a branch, which shares another link's listener.
    task: Option<JoinHandle<()>>,
}

/// The connections to a listener that come from one host's processes.
#[derive(Clone)]
struct Branch {
    host_dir: PathBuf,
    taken: Arc<AtomicU64>,
    weather: watch::Receiver<FaultState>,
}

impl FaultProxy {
    /// Listens at `port` and leads to `target`, both on the loopback.
    pub async fn open(name: &str, port: u16, target: u16) -> Result<FaultProxy> {
        FaultProxy::open_at(name, (Ipv4Addr::LOCALHOST, port).into(), target).await
    }

    /// Listens at an address of its own, as a gateway of another network does.
    pub async fn open_at(name: &str, address: SocketAddr, target: u16) -> Result<FaultProxy> {
        FaultProxy::start(name, address, target, false)
    }

    /// Like [`FaultProxy::open`], but it refuses connections while nothing listens at `target`. libpq tries a URL's next
    /// host after a refusal, but not after a connection that is accepted and then closed.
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

    /// Makes a link of its own for the connections from one host. All members of a group dial a peer at the same
    /// address, so the caller is identified by the process that owns the socket.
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

    /// The link, as `n1->n2`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Where to dial instead of the target.
    pub fn address(&self) -> String {
        self.address.to_string()
    }

    /// Connections that came by so far.
    pub fn connections(&self) -> u64 {
        self.taken.load(Ordering::SeqCst)
    }

    /// Changes what happens from now on, on open connections too.
    pub fn set(&self, mode: ProxyMode) {
        self.weather.send_modify(|weather| weather.mode = mode);
    }

    pub fn mode(&self) -> ProxyMode {
        self.weather.borrow().mode
    }

    /// What is open now is dead from here on, and neither end is told; new connections are as good as ever.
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
        // Without a free descriptor there is nothing to do but try again with the next caller.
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
    // A sender that is gone is a hop that is gone; the connection ends with it.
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
