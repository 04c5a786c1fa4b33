//! Sends the contract's requests to one language's client.
//!
//! A driver is a program that configures a client from environment variables and then prints `{"id":0}`. It reads one
//! JSON request per line, and prints a reply with the same `id`. Replies may come in any order. The driver closes the
//! client when its input ends.
//!
//! | `op` | Fields | Reply |
//! |---|---|---|
//! | `resolve` | `kind`, `key` | `tenant`, `slug`, `settings` |
//! | `write` | `host`, `visit`, `hold_ms` | the columns of [`PROBE`], from a transaction that inserts the visit |
//! | `read` | `host` | the columns of [`PROBE`], from the read pool |
//! | `each` | optional `channel`, `labels`, `copies` | `slugs`: the sorted slugs of the tenants that a job ran for |
//!
//! The reply to a failed request has the field `error`. If the error comes from Reeve's client library, the reply also
//! has `status` and `reason`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use reeve_client::{JoinToken, Refused};
use reeve_interop::root;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use super::{TIMEOUT, rust_driver};

/// The drivers that run as child processes. Each has a language, and a command relative to the repository's root.
pub(super) const DRIVERS: &[(&str, &[&str])] =
    &[("node", &["scripts/clients/node.sh", "driver"]), ("python", &["scripts/clients/python.sh", "driver"])];

pub(super) const PROBE: &str = "SELECT current_database()::text AS database, session_user::text AS role, \
                                inet_server_port() AS port, pg_is_in_recovery() AS standby";
/// This timeout is long because a driver may install its libraries when it first starts.
const START_TIMEOUT: Duration = Duration::from_secs(900);

/// The requests that await a reply; `None` once the program's output has ended.
type Pending = Arc<Mutex<Option<HashMap<u64, oneshot::Sender<Value>>>>>;

pub(super) struct Driver {
    pub(super) language: &'static str,
    pub(super) identity: PathBuf,
    next_id: AtomicU64,
    backend: Backend,
}

enum Backend {
    Rust(reeve_client::Fleet),
    Program(Box<DriverProgram>),
}

struct DriverProgram {
    child: Mutex<Child>,
    input: Mutex<Option<ChildStdin>>,
    pending: Pending,
}

impl Driver {
    pub(super) async fn rust(nodes: &[String], identity: &Path, token: &JoinToken) -> Result<Driver> {
        let fleet = rust_driver::start(nodes, identity, token).await?;
        Ok(Driver::new("rust", identity, Backend::Rust(fleet)))
    }

    pub(super) async fn program(
        (language, command): (&'static str, &[&str]),
        nodes: &[String],
        identity: &Path,
        token: &JoinToken,
    ) -> Result<Driver> {
        let mut child = Command::new(root().join(command[0]))
            .args(&command[1..])
            .env("REEVE_NODES", nodes.join(","))
            .env("REEVE_IDENTITY", identity)
            .env("REEVE_JOIN_TOKEN", token.to_string())
            .envs(oidc_token_file(identity).map(|file| ("REEVE_OIDC_TOKEN_FILE", file)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        let first = timeout(START_TIMEOUT, lines.next_line()).await??;
        let first = first.with_context(|| format!("the {language} driver did not start"))?;
        ensure!(serde_json::from_str::<Value>(&first)? == json!({"id": 0}), "{first}");
        let pending: Pending = Arc::new(Mutex::new(Some(HashMap::new())));
        let waiting = pending.clone();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                let reply: Value = serde_json::from_str(&line).unwrap_or_default();
                let mut waiting = waiting.lock().await;
                let sender = reply["id"].as_u64().and_then(|id| waiting.as_mut()?.remove(&id));
                let Some(sender) = sender else {
                    eprintln!("the {language} driver printed {line:?}");
                    break;
                };
                // Ignore a failed send: the request may have timed out and dropped its receiver.
                let _ = sender.send(reply);
            }
            *waiting.lock().await = None;
        });
        let program =
            DriverProgram { input: Mutex::new(child.stdin.take()), child: Mutex::new(child), pending };
        Ok(Driver::new(language, identity, Backend::Program(Box::new(program))))
    }

    fn new(language: &'static str, identity: &Path, backend: Backend) -> Driver {
        Driver { language, identity: identity.to_owned(), next_id: AtomicU64::new(1), backend }
    }

    pub(super) async fn resolve(&self, kind: &str, key: &str) -> Result<Value> {
        self.send(json!({"op": "resolve", "kind": kind, "key": key})).await
    }

    pub(super) async fn read(&self, host: &str) -> Result<Value> {
        self.send(json!({"op": "read", "host": host})).await
    }

    /// Inserts a new row into the table `visit`. Adds the row's id to the reply, in the field `visit`.
    pub(super) async fn write(&self, host: &str, hold_ms: u64) -> Result<Value> {
        let visit = format!("{}-{}", self.language, self.next_id.fetch_add(1, Ordering::Relaxed));
        let request = json!({"op": "write", "host": host, "visit": visit, "hold_ms": hold_ms});
        let mut reply = self.send(request).await?;
        reply["visit"] = visit.into();
        Ok(reply)
    }

    /// The expected status and reason for a suspended tenant. The Rust client differs from the other clients: it
    /// returns 503 to stay compatible with its earlier releases.
    pub(super) fn suspended(&self) -> (u16, &'static str) {
        match self.backend {
            Backend::Rust(_) => (503, "TENANT_NOT_SERVING"),
            Backend::Program(_) => (403, "TENANT_SUSPENDED"),
        }
    }

    pub(super) async fn close(&self) -> Result<()> {
        match &self.backend {
            Backend::Rust(fleet) => timeout(TIMEOUT, fleet.close()).await?,
            Backend::Program(program) => {
                program.input.lock().await.take();
                let status = timeout(TIMEOUT, program.child.lock().await.wait()).await??;
                ensure!(status.success(), "the {} driver ended with {status}", self.language);
            }
        }
        Ok(())
    }

    pub(super) async fn send(&self, mut request: Value) -> Result<Value> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        request["id"] = id.into();
        let reply = async {
            match &self.backend {
                Backend::Rust(fleet) => Ok(rust_driver::serve(fleet, &request).await.unwrap_or_else(failure)),
                Backend::Program(program) => program.send(id, &request).await,
            }
        };
        let reply = timeout(TIMEOUT, reply).await.context("no reply").and_then(|reply| reply);
        reply.with_context(|| format!("{}: {request}", self.language))
    }
}

impl DriverProgram {
    async fn send(&self, id: u64, request: &Value) -> Result<Value> {
        let (sender, reply) = oneshot::channel();
        self.pending.lock().await.as_mut().context("the driver has ended")?.insert(id, sender);
        let line = format!("{request}\n");
        let mut input = self.input.lock().await;
        input.as_mut().context("the driver is closed")?.write_all(line.as_bytes()).await?;
        drop(input);
        reply.await.context("the driver has ended")
    }
}

/// The file with the JWT that a driver presents when it enrolls, if the test has put one in the driver's folder.
pub(super) fn oidc_token_file(identity: &Path) -> Option<PathBuf> {
    Some(identity.join("jwt")).filter(|file| file.exists())
}

/// Converts an error of the Rust client to a driver's JSON reply.
fn failure(error: anyhow::Error) -> Value {
    let text = format!("{error:#}");
    match error.downcast::<reeve_client::Error>() {
        Ok(reeve_client::Error::Invalid { .. }) => {
            json!({"error": text, "status": 400, "reason": "TENANT_UNREADABLE"})
        }
        Ok(error) => {
            let refused = Refused::from(error);
            json!({"error": text, "status": refused.status().as_u16(), "reason": refused.reason()})
        }
        Err(_) => json!({"error": text}),
    }
}
