//! Pauses the callers of one sqlx pool while a tenant switches to another group. Such a pause is called a *hold*. When
//! the hold ends, the callers continue on the new server, or on the old server if the tenant did not move.
//!
//! sqlx runs one hook before it hands out an idle connection, and another after it has opened a new connection.
//! Callers can wait in these hooks.
//!
//! sqlx has no hook that runs before it connects. A new connection would go to the old server, which may refuse the
//! login, and the caller would get an error. So during a hold, the pool connects to a local listener in this process
//! instead. When the hold ends, the listener answers "cannot connect now", and sqlx tries again with the pool's
//! current options.

use std::{
    io,
    net::Ipv4Addr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use sqlx::{
    PgPool,
    postgres::{PgConnectOptions, PgSslMode},
};
use tokio::{
    io::{AsyncWriteExt, copy, sink},
    net::{TcpListener, TcpStream},
    runtime::Handle,
    sync::watch,
    time::{sleep, timeout},
};

use super::connections::NO_SERVER;
use crate::trace::warn;

/// An ErrorResponse of PostgreSQL's protocol, with the SQLSTATE `cannot_connect_now`.
const CANNOT_CONNECT_NOW: &[u8] = b"E\0\0\0\x20SFATAL\0VFATAL\0C57P03\0Mheld\0\0";
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The hold state of one pool. The pool's owner changes the state, and the pool's hooks wait on it.
#[derive(Default)]
pub(super) struct Gate {
    state: watch::Sender<State>,
    /// The port of the local listener, which starts with the first hold and stops with the pool.
    port: OnceLock<Option<u16>>,
}

#[derive(Default)]
struct State {
    /// The connect options that the pool had before the hold. `None` unless the pool is held.
    held: Option<Arc<PgConnectOptions>>,
    /// When the last hold ended.
    released_at: Option<Instant>,
    /// When the tenant last moved. Connections that were opened earlier are connected to its old server.
    moved_at: Option<Instant>,
}

impl Gate {
    pub(super) fn is_held(&self) -> bool {
        self.state.borrow().held.is_some()
    }

    /// Whether the pool is held, or has been at any time after `since`.
    pub(super) fn was_held(&self, since: Instant) -> bool {
        let state = self.state.borrow();
        state.held.is_some() || state.released_at >= Some(since)
    }

    /// Waits while the pool is held. Returns whether a connection that was opened at `opened` may still be used.
    pub(super) async fn pass(&self, opened: Instant) -> bool {
        let mut state = self.state.subscribe();
        let open = state.wait_for(|state| state.held.is_none()).await;
        open.is_ok_and(|state| state.moved_at.is_none_or(|moved_at| moved_at <= opened))
    }

    pub(super) fn hold(&self, pool: &PgPool, runtime: &Handle) {
        if self.is_held() {
            return;
        }
        let options = pool.connect_options();
        self.state.send_modify(|state| state.held = Some(options.clone()));
        let port = self.port.get_or_init(|| {
            let port = self.listen(runtime);
            port.inspect_err(|error| {
                warn!(%error, "cannot open the local port where new connections wait during a tenant's switch")
            })
            .ok()
        });
        if let Some(port) = *port {
            let local = PgConnectOptions::clone(&options)
                .host(&Ipv4Addr::LOCALHOST.to_string())
                .hostaddr(Ipv4Addr::LOCALHOST)
                .port(port)
                .password("")
                .ssl_mode(PgSslMode::Disable);
            pool.set_connect_options(local);
        }
    }

    /// Ends a hold. `change` receives the connect options that the pool had before the hold, and returns the options
    /// to use next. If `has_moved` is true, the pool's connections are replaced.
    pub(super) fn release(
        &self,
        pool: &PgPool,
        has_moved: bool,
        change: impl FnOnce(PgConnectOptions) -> PgConnectOptions,
    ) {
        self.state.send_if_modified(|state| {
            let Some(options) = state.held.take() else {
                return false;
            };
            pool.set_connect_options(change(Arc::unwrap_or_clone(options)));
            state.released_at = Some(Instant::now());
            if has_moved {
                state.moved_at = state.released_at;
            }
            true
        });
    }

    /// If the pool is held, closes it. The waiting callers then get an error.
    pub(super) fn close(&self, pool: &PgPool) {
        if self.is_held() {
            // The call to `close` marks the pool as closed. The returned future only waits for connections, so drop it.
            drop(pool.close());
            self.release(pool, true, |options| options.socket(NO_SERVER));
        }
    }

    fn listen(&self, runtime: &Handle) -> io::Result<u16> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let _entered = runtime.enter();
        let listener = TcpListener::from_std(listener)?;
        let (state, mut alive) = (self.state.subscribe(), self.state.subscribe());
        runtime.spawn(async move {
            tokio::select! {
                () = accept(listener, state) => {}
                () = async { while alive.changed().await.is_ok() {} } => {}
            }
        });
        Ok(port)
    }
}

async fn accept(listener: TcpListener, state: watch::Receiver<State>) {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => drop(tokio::spawn(refuse_later(socket, state.clone()))),
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn refuse_later(mut socket: TcpStream, mut state: watch::Receiver<State>) -> io::Result<()> {
    let (mut input, mut output) = socket.split();
    let mut discarded = sink();
    tokio::select! {
        _ = async { state.wait_for(|state| state.held.is_none()).await.is_ok() } => {}
        // The caller has given up.
        read = copy(&mut input, &mut discarded) => return read.map(drop),
    }
    output.write_all(CANNOT_CONNECT_NOW).await?;
    // Read the remaining input. Closing a socket with unread input would reset the connection, and sqlx does not
    // retry after a reset.
    let read = timeout(CLOSE_TIMEOUT, copy(&mut input, &mut discarded)).await?;
    read.map(drop)
}
