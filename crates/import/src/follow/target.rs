//! The connection to the agent that runs the `receive_changes` step.
//!
//! The import copies the source into a new database on the agent's server, called the side database. The connection
//! also carries a tunnel from a local loopback port to that database.

use std::net::Ipv4Addr;
use std::time::Duration;

use prost::Message;
use reeve_client::tunnel::{Event, FRAME_BYTES_MAX, Tunnel};
use reeve_client::v1;
use reeve_database::online::import::{CLOSED, DONE, PROGRESS, START};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use zeroize::Zeroizing;

use super::{Caller, FollowError};

/// How long the agent may take to verify that the copy is complete.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Target {
    tunnel: Tunnel,
    listener: TcpListener,
}

impl Target {
    /// Connects to the agent. `lsn` is the WAL position of the dump's snapshot. Returns the `Target` and the options
    /// for connecting to the side database. Those options work only while [`Target::serve`] runs.
    pub(super) async fn connect(
        caller: &dyn Caller,
        endpoints: Vec<v1::Endpoint>,
        lsn: u64,
    ) -> Result<(Target, PgConnectOptions), FollowError> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.map_err(FollowError::Listen)?;
        let port = listener.local_addr().map_err(FollowError::Listen)?.port();
        let mut tunnel = caller.dial(endpoints).await.map_err(FollowError::Caller)?;
        tunnel.send(&[&[START][..], &lsn.to_be_bytes()].concat()).await;
        let Some(Event::Message(answer)) = tunnel.recv().await else {
            return Err(FollowError::AgentLost);
        };
        let answer = Zeroizing::new(answer);
        let login = str::from_utf8(&answer).ok().and_then(|text| text.split_once('\n'));
        let (name, password) = login.ok_or(FollowError::AgentLost)?;
        let options = PgConnectOptions::new_without_pgpass()
            .host("127.0.0.1")
            .port(port)
            .ssl_mode(PgSslMode::Disable)
            .database(name)
            .username(name)
            .password(password);
        Ok((Target { tunnel, listener }, options))
    }

    /// Forwards database sessions and progress reports to the agent. Returns only when the connection to the agent has
    /// ended.
    pub(super) async fn serve(&mut self, mut reports: watch::Receiver<v1::MoveProgress>) -> FollowError {
        let mut sessions = JoinSet::new();
        loop {
            tokio::select! {
                Ok((mut socket, _)) = self.listener.accept() => if let Some(mut stream) = self.tunnel.open().await {
                    let _ = socket.set_nodelay(true);
                    sessions.spawn(async move { tokio::io::copy_bidirectional(&mut socket, &mut stream).await });
                },
                Ok(()) = reports.changed() => {
                    let message = [vec![PROGRESS], reports.borrow_and_update().encode_to_vec()].concat();
                    self.tunnel.send(&message).await;
                }
                Some(_) = sessions.join_next() => {}
                _ = self.tunnel.recv() => return FollowError::AgentLost,
            }
        }
    }

    /// Asks the agent to complete the step. The operation's state later shows whether the step succeeded.
    /// `closed_for` is the time since the source was closed.
    pub(super) async fn finish(mut self, proof: &[String], closed_for: Option<Duration>) {
        let mut message = [vec![DONE], proof.join("\n").into_bytes()].concat();
        message.truncate(FRAME_BYTES_MAX);
        let closed = async {
            if let Some(time) = closed_for {
                let ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
                self.tunnel.send(&[&[CLOSED][..], &ms.to_be_bytes()].concat()).await;
            }
            self.tunnel.send(&message).await;
            self.tunnel.recv().await
        };
        let _ = tokio::time::timeout(VERIFY_TIMEOUT, closed).await;
    }
}
