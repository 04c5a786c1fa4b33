//! The step `follow_changes`, which runs on the source of an online move. It applies the tenant's changes to the copy
//! on the target. When the registry allows the switch to the copy, the step closes the source database to the tenant
//! and applies the last changes.
//!
//! An attempt that is cancelled may leave the source closed. The next attempt or the undo reopens the source. Each
//! attempt first checks with the registry that it has not been superseded. Without that check, a delayed attempt could
//! reopen the source after the switch.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::BoxFuture;
use reeve_client::grpc::Api;
use reeve_convert::time::length;
use reeve_database::backup::bad_order;
use reeve_database::identifiers::literal;
use reeve_database::online::follow::{self, Follow};
use reeve_database::online::source::Source;
use reeve_database::online::switch::{Permission, Switch};
use reeve_database::online::{closing, login};
use reeve_database::roles::migrator;
use reeve_database::server::connector::through_relay;
use reeve_database::{Error, profile};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::tenant::profile::OTHER_SETTINGS;
use reeve_host::TlsFiles;
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_pki::relay::Target;
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{
    Endpoint, ErrorReason, FollowChanges, MovePhase, MoveProgress, MoveTarget, SyncMoveRequest,
    SyncMoveResponse,
};
use sqlx::Connection;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use super::kept_certificate::{PrivateRelay, is_kept};
use super::password;
use crate::cdc::departure::Departure;
use crate::steps::Context;

const STEP: &str = "follow_changes";
const SYNC_EVERY: Duration = Duration::from_millis(500);
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an attempt waits for the registry's first answer. Also how long it keeps trying to connect to the target.
const REACH_WITHIN: Duration = Duration::from_secs(120);
const SUPERSEDED: &str = "OVERTAKEN";

pub(in crate::steps) async fn forward(context: &Context<'_>) -> StepResult {
    let (Some(Input::FollowChanges(order)), Some(services), Some((key, epoch))) =
        (context.input, context.backups, context.attempt)
    else {
        return Err(bad_order("the step was sent without its input"));
    };
    let registry = Registry {
        api: &services.api,
        request: Mutex::new(SyncMoveRequest { key: Some(key.clone()), epoch, hold: false }),
        latest: watch::Sender::new(Err(unreachable("no request has been sent yet"))),
    };
    let until = Instant::now() + REACH_WITHIN;
    while let Err(error) = registry.sync(None).await {
        if error.code() == SUPERSEDED || Instant::now() >= until {
            return Err(error);
        }
        context.progress.keep_alive();
        sleep(SYNC_EVERY).await;
    }
    let departure = Departure::new(context.hosting.server(), &context.tenant.id);
    let lines = tokio::select! {
        lines = follow_target(context, order, &services.transfer.tls, &registry, &departure) => lines?,
        never = departure.watch() => match never {},
        never = registry.keep_syncing() => match never {},
    };
    Ok(departure.report(Outcome::Done(Proof { lines, ..Proof::default() })))
}

/// Undoes the step. The executor has already stopped the forward attempt.
pub(in crate::steps) async fn undo(context: &Context<'_>) -> StepResult {
    context.hosting.reopen_after_move(&context.tenant.id).await?;
    Ok(Outcome::Done(Proof::of("the move no longer blocks the source database")))
}

/// Applies the tenant's changes to the target. Starts over whenever the target's address or certificate authority
/// changes.
async fn follow_target(
    context: &Context<'_>,
    order: &FollowChanges,
    tls: &TlsFiles,
    registry: &Registry<'_>,
    departure: &Departure<'_>,
) -> Result<Vec<String>, Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let mut switch = MoveSwitch { context, registry, departure, compared: None };
    loop {
        switch.reopen().await?;
        switch.hold(false).await?;
        // On a shared server, the migration role has its own CONNECT privilege, so closing the source would not keep
        // it out. Disable the role instead. This is safe, since no migration runs during a move.
        migrator::disable(server, tenant).await?;
        let password = password::read(context, &order.name)?;
        let (target, options, _relay) = reach(context, registry, tls, &password).await?;
        switch.compared = order.compares_profile.then(|| options.clone());
        let follow = Follow {
            source: Source::of_tenant(server, tenant, &order.name),
            connection: None,
            target: options,
            progress: context.progress.clone(),
            max_pause: order.max_pause.as_ref().and_then(length),
            transaction_wait: order.transaction_wait.as_ref().and_then(length).unwrap_or_default(),
            accept_differences: Accept::new(order.accept_definition_differences, order.accept_differences),
        };
        let lines = tokio::select! {
            biased;
            lines = follow::run(follow, &mut switch) => lines?,
            () = registry.target_changes(&target) => continue,
        };
        failpoint::at(STEP, false, Failpoint::BeforeReport).await;
        return Ok(lines);
    }
}

/// Returns the current target, and the connection options for its first endpoint that accepts the move's login.
/// If a relay is returned too, the options work only until it is dropped.
async fn reach(
    context: &Context<'_>,
    registry: &Registry<'_>,
    tls: &TlsFiles,
    password: &str,
) -> Result<(MoveTarget, PgConnectOptions, Option<PrivateRelay>), Error> {
    let until = Instant::now() + REACH_WITHIN;
    loop {
        let target = registry.latest()?.and_then(|answer| answer.target).unwrap_or_default();
        let mut error = Error::retry("CONNECTION", "the registry lists no primary for the target group");
        for endpoint in &target.endpoints {
            match try_login(&target, endpoint, tls, password).await {
                Ok((options, relay)) => return Ok((target, options, relay)),
                // An earlier endpoint has refused the login. Keep that error, because it is more useful than an error
                // from an unreachable endpoint.
                Err(_) if error.is_permanent() => {}
                Err(refused) => {
                    error = refused.of(format!("the target at {}:{}", endpoint.host, endpoint.port));
                }
            }
            context.progress.keep_alive();
        }
        if error.is_permanent() || Instant::now() >= until {
            return Err(error);
        }
        context.progress.set_move(MoveProgress {
            phase: MovePhase::CatchingUp.into(),
            waiting_for: format!("a connection (the last attempt failed: {error})"),
            ..MoveProgress::default()
        });
        context.progress.keep_alive();
        sleep(SYNC_EVERY).await;
    }
}

async fn try_login(
    target: &MoveTarget,
    endpoint: &Endpoint,
    tls: &TlsFiles,
    password: &str,
) -> Result<(PgConnectOptions, Option<PrivateRelay>), Error> {
    let port = u16::try_from(endpoint.port).map_err(bad_order)?;
    let options = PgConnectOptions::new_without_pgpass()
        .username(&target.database)
        .database(&target.database)
        .password(password)
        .application_name("reeve-move");
    let (options, relay) = if target.external {
        (through_relay(options, Target::of_group(&endpoint.host, port, &target.ca_pem)), None)
    } else if is_kept(&target.ca_pem, &std::fs::read(&tls.ca)?) {
        let relay = PrivateRelay::open(&endpoint.host, port, &target.ca_pem, tls).await;
        let relay = relay.map_err(|error| Error::retry("CONNECTION", error))?;
        (relay.added_to(options), Some(relay))
    } else {
        let options = options
            .host(&endpoint.host)
            .port(port)
            .ssl_mode(PgSslMode::VerifyFull)
            .ssl_root_cert_from_pem(target.ca_pem.clone().into_bytes())
            .ssl_client_cert(&tls.agent_cert)
            .ssl_client_key(&tls.agent_key);
        (options, None)
    };
    let _ = login::connect(&options).await?.close().await;
    Ok((options, relay))
}

/// Makes one attempt's `SyncMove` calls to the registry, and keeps the latest result.
struct Registry<'a> {
    api: &'a Api,
    /// Locked during a call, which keeps the calls in order. Otherwise an earlier call could release the tenant's
    /// clients after a later call had asked the registry to hold them.
    request: Mutex<SyncMoveRequest>,
    latest: watch::Sender<Result<SyncMoveResponse, Error>>,
}

impl Registry<'_> {
    /// Calls `SyncMove`. `Some(hold)` sets whether this and later calls ask the registry to hold the tenant's clients.
    async fn sync(&self, hold: Option<bool>) -> Result<SyncMoveResponse, Error> {
        let mut request = self.request.lock().await;
        request.hold = hold.unwrap_or(request.hold);
        let mut agents = self.api.agents();
        let answer = match timeout(SYNC_TIMEOUT, agents.sync_move(request.clone())).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) if reeve_client::grpc::reason(&status) == Some(ErrorReason::Fenced) => {
                Err(Error::retry(SUPERSEDED, "the registry has ended this attempt"))
            }
            Ok(Err(status)) => Err(unreachable(status.message())),
            Err(_) => Err(unreachable("it does not answer")),
        };
        self.latest.send_modify(|latest| latest.clone_from(&answer));
        answer
    }

    async fn keep_syncing(&self) -> Infallible {
        loop {
            sleep(SYNC_EVERY).await;
            // `sync` stores any error in `latest`.
            let _ = self.sync(None).await;
        }
    }

    /// Returns the latest response, or `None` if the last call failed. Returns an error only if the registry has ended
    /// this attempt.
    fn latest(&self) -> Result<Option<SyncMoveResponse>, Error> {
        match self.latest.borrow().clone() {
            Err(error) if error.code() == SUPERSEDED => Err(error),
            answer => Ok(answer.ok()),
        }
    }

    /// Waits until the target changes. A target that briefly has no primary does not count as changed.
    async fn target_changes(&self, known: &MoveTarget) {
        let has_changed = |answer: &Result<SyncMoveResponse, Error>| {
            let target = answer.as_ref().ok().and_then(|answer| answer.target.as_ref());
            target.is_some_and(|target| !target.endpoints.is_empty() && target != known)
        };
        // This cannot fail, because the sender lives as long as `self`.
        let _ = self.latest.subscribe().wait_for(has_changed).await;
    }
}

fn unreachable(why: &str) -> Error {
    Error::retry("REGISTRY", format!("cannot reach the registry: {why}"))
}

struct MoveSwitch<'a> {
    context: &'a Context<'a>,
    registry: &'a Registry<'a>,
    departure: &'a Departure<'a>,
    /// The copy, if its profile must be the source's.
    compared: Option<PgConnectOptions>,
}

impl Switch for MoveSwitch<'_> {
    async fn permission(&mut self) -> Result<Permission, Error> {
        Ok(match self.registry.latest()? {
            Some(answer) => {
                let stream = self.departure.obstacle(&answer.streams, answer.force);
                Permission {
                    may_switch: answer.may_switch && stream.is_none(),
                    force: answer.force,
                    comparisons_requested: answer.comparisons_requested,
                    waiting_for: stream.unwrap_or(answer.waiting_for),
                }
            }
            None => {
                Permission { waiting_for: "an answer from the registry".to_owned(), ..Permission::default() }
            }
        })
    }

    /// Asks the registry to hold the tenant's clients, or to release them. Returns true only if the registry responds
    /// that they are held.
    async fn hold(&mut self, is_on: bool) -> Result<bool, Error> {
        if is_on {
            failpoint::at(STEP, false, Failpoint::BeforeHold).await;
        }
        let answer = self.registry.sync(Some(is_on)).await;
        Ok(answer.is_ok_and(|answer| answer.holding))
    }

    /// Closes the source database, which ends only the sessions of the tenant's logins. This step's sessions do not
    /// use those logins, so `_own_pids` is unused.
    async fn close(&mut self, _own_pids: &[i32]) -> Result<(), Error> {
        self.context.hosting.close_for_move(&self.context.tenant.id).await?;
        failpoint::at(STEP, false, Failpoint::Closed).await;
        Ok(())
    }

    async fn drain(&mut self) -> Result<Option<String>, Error> {
        self.departure.drain().await
    }

    fn check_profile(&self) -> BoxFuture<'static, Result<(), Error>> {
        let (server, tenant) = (self.context.hosting.server().clone(), self.context.tenant.id.clone());
        let copy = self.compared.clone();
        Box::pin(async move {
            let Some(copy) = copy else {
                return Ok(());
            };
            let differences = profile::differences(&server, &tenant, &copy).await?;
            if differences.is_empty() {
                return Ok(());
            }
            let why = format!(
                "in the copy, {}. Start again, which copies the present settings, or add --allow-other-settings",
                differences.join("; ")
            );
            Err(Error::permanent(OTHER_SETTINGS, why))
        })
    }

    async fn reopen(&mut self) -> Result<(), Error> {
        self.context.hosting.reopen_after_move(&self.context.tenant.id).await
    }

    fn tenant_sessions(&self) -> String {
        format!("usename ~ {}", literal(&closing::logins_of(&self.context.tenant.id)))
    }

    /// Does nothing, because heartbeats already carry the step's progress.
    fn report(&mut self, _progress: &MoveProgress) {}
}
