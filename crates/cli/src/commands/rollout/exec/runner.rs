//! Connects to each agent that is waiting to migrate a database, and runs the user's command through that connection.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reeve_client::tunnel::{Event, Tunnel};
use reeve_client::v1;
use reeve_schema::limits::FILE_BYTES_MAX;
use tokio::time::{Instant, sleep};
use tokio_rustls::TlsConnector;
use zeroize::Zeroizing;

use super::command::{self, Login};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::{transfer, wait};

const POLL_EVERY: Duration = Duration::from_millis(100);
/// How long to wait after a migration attempt before connecting to the agent again. The registry reports the port on
/// which the agent listens, but keeps reporting the old port until the agent's next heartbeat. After this wait, a
/// reported port belongs to a new attempt.
const RECONNECT_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Runner<'a> {
    session: &'a Session,
    connector: TlsConnector,
    command: Vec<OsString>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(session: &'a Session, command: Vec<OsString>) -> Result<Runner<'a>, Failure> {
        let connector = transfer::connector(session)?;
        Ok(Runner { session, connector, command })
    }

    /// Runs the command for every tenant migration that the rollout starts. Returns only on a failure.
    pub(super) async fn serve_rollout(&self, id: &str) -> Failure {
        let (mut seen, mut serving) = (BTreeSet::new(), FuturesUnordered::new());
        let mut poll = Box::pin(self.running_tenants(id));
        loop {
            tokio::select! {
                polled = &mut poll => {
                    let tenants = match polled {
                        Ok(tenants) => tenants,
                        Err(failure) => return failure,
                    };
                    for tenant in tenants.into_iter().filter(|tenant| seen.insert(tenant.operation_id.clone())) {
                        serving.push(self.serve_tenant(tenant));
                    }
                    poll = Box::pin(self.running_tenants(id));
                }
                Some(served) = serving.next() => if let Err(failure) = served {
                    return failure;
                },
            }
        }
    }

    async fn running_tenants(&self, id: &str) -> Result<Vec<v1::RolloutTenant>, Failure> {
        sleep(POLL_EVERY).await;
        match crate::commands::rollout::get(self.session, id).await {
            Ok(rollout) => {
                let is_running =
                    |tenant: &v1::RolloutTenant| !tenant.failed && !tenant.operation_id.is_empty();
                Ok(rollout.tenants.into_iter().filter(is_running).collect())
            }
            Err(failure) if failure.exit == Exit::Unavailable => Ok(Vec::new()),
            Err(failure) => Err(failure),
        }
    }

    async fn serve_tenant(&self, tenant: v1::RolloutTenant) -> Result<(), Failure> {
        let served = self.serve_operation(&tenant.operation_id, Some(&tenant.slug)).await;
        served.map(drop)
    }

    /// Runs the command for each attempt of an operation, until the operation ends. `slug` is `None` for the operation
    /// that builds the template. In that case, the template's dump is returned too.
    pub(super) async fn serve_operation(
        &self,
        id: &str,
        slug: Option<&str>,
    ) -> Result<(v1::Operation, Option<Vec<u8>>), Failure> {
        let (mut dump, mut not_before) = (None, Instant::now());
        loop {
            let operation = self.operation(id).await?;
            if wait::has_ended(&operation) {
                return Ok((operation, dump));
            }
            let endpoints = operation.progress.unwrap_or_default().transfer_endpoints;
            if endpoints.is_empty() || Instant::now() < not_before {
                sleep(POLL_EVERY).await;
                continue;
            }
            match transfer::dial(&self.connector, endpoints).await {
                Ok(connection) => {
                    let _ = connection.get_ref().0.set_nodelay(true);
                    dump = self.attempt(Tunnel::new(connection), &operation.tenant_id, slug).await?;
                }
                // Keep trying. If no connection succeeds for a minute, the agent gives up and the rollout pauses.
                Err(failure) => self.session.print_warning(&format!("warning: {id}: {failure}")),
            }
            not_before = Instant::now() + RECONNECT_AFTER;
        }
    }

    async fn operation(&self, id: &str) -> Result<v1::Operation, Failure> {
        loop {
            let request = self.session.ask(v1::GetOperationRequest { operation: id.to_owned(), read: None });
            let response = self.session.api()?.operations().get_operation(request).await;
            match response.map_err(Failure::from) {
                Err(failure) if failure.exit == Exit::Unavailable => sleep(10 * POLL_EVERY).await,
                response => return Ok(response?.into_inner().operation.unwrap_or_default()),
            }
        }
    }

    /// Runs the command once. Returns the template's dump, if the agent sent a complete one. A connection that ends
    /// early is not an error here, because the operation reports the cause.
    async fn attempt(
        &self,
        mut tunnel: Tunnel,
        tenant: &str,
        slug: Option<&str>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let Some(Event::Message(message)) = tunnel.recv().await else {
            return Ok(None);
        };
        let message = Zeroizing::new(message);
        // Check that the login is for this tenant. If the agent uses one fixed port for all migrations, this
        // connection may have reached another tenant's migration.
        let Some(login) = Login::parse(&message).filter(|login| login.is_of(tenant)) else {
            return Ok(None);
        };
        let ran = command::run(self.session, &self.command, &login, slug, &mut tunnel).await;
        let Some(status) =
            ran.map_err(|error| Failure::error("the command could not be run", error.to_string()))?
        else {
            return Ok(None);
        };
        let failure = (!status.success()).then(|| status.to_string());
        tunnel.send(failure.unwrap_or_default().as_bytes()).await;
        let mut dump = Vec::new();
        while let Some(Event::Message(piece)) = tunnel.recv().await {
            if piece.is_empty() || dump.len() as u64 > FILE_BYTES_MAX {
                return Ok(Some(dump));
            }
            dump.extend(piece);
        }
        Ok(None)
    }
}
