//! The calls of AlertService that add, list, test and remove the receivers of alerts.

use std::time::Duration;

use futures::future::join_all;
use reeve_convert::{self as convert, BadField};
use reeve_domain::access::role::{self, Action};
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_domain::monitoring::receiver::{
    self, CONFIGURED, Create, Outcome, Receiver, ReceiverCommand, TestResult,
};
use reeve_domain::tenant::isolation::Severity;
use reeve_domain::values::Name;
use reeve_domain::{Command, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::{Rpc, v1};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tracing::{info, warn};

use super::changed_fields;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{parse, receiver as parse_receiver};
use crate::config::Alerts;
use crate::policy::{Intent, RoleGrant};
use crate::receiver_secret::Secret;
use crate::{NodeContext, notify};

pub(super) async fn create(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::CreateReceiverRequest,
) -> Result<v1::CreateReceiverResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let grant = super::alert::check(&state, call)?;
    check_access(&grant)?;
    let (mut order, secret) = order(ctx, &state, &wire)?;
    let is_admin = role::allows(grant.principal().role, Action::ChangeCluster);
    let permit = grant.permit(&state, None)?;
    let to = order.target.destination().map_err(|why| BadField::new("secret_url", why))?;
    // If allowing a host needs an approval, it must be asked for by its own call, which only admins may approve.
    order.allow_host = is_admin
        && state.allowed_hosts.allow(to.clone()).is_err()
        && permit.check_read(&state, Rpc::WebhookChangeAllowedHosts).is_ok();
    let allowed_host = if order.allow_host { to.rule() } else { String::new() };
    let is_retry = state.requests.recall(call.caller.id(), &key).is_some();
    let (name, consequences) = (order.name.clone(), order.consequences());
    let command = Command::Receiver(ReceiverCommand::Create(Box::new(order)));
    let intent = Intent::new(command).once(key).with_consequences(consequences);
    if !wire.validate_only && !is_retry {
        let planned = ctx.check_ahead(call, permit.clone(), &intent).await?;
        let new = find(&planned, &name)?;
        let sent = notify::send_test(&ctx.node, new, &secret, "");
        let outcome = within(test_timeout(call), sent).await;
        if let Some((_, why)) = outcome.failure() {
            return Err(test_failed(call, new, why));
        }
    }
    let after = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?.state;
    let new = find(&after, &name)?;
    let mut receiver =
        v1::Receiver { stored_fields: stored_fields(new, &secret), ..convert::receiver(&after, new) };
    let mut changed_fields = Vec::new();
    if wire.validate_only {
        receiver.last_delivery_time = None;
        if let Some(old) = state.alert_receivers.get(&name) {
            // A secret that cannot be decrypted can still be replaced.
            let stored = Secret::open(&ctx.node.authority, old).unwrap_or_default();
            changed_fields = hidden_changes((old, &stored), (new, &secret));
            let shown =
                |one: &Receiver| (one.target.clone(), one.min_severity, one.labels.clone(), one.tenant_slugs);
            if changed_fields.is_empty() && shown(old) == shown(new) {
                call.review.take();
            }
        }
    }
    Ok(v1::CreateReceiverResponse { receiver: Some(receiver), allowed_host, changed_fields })
}

fn hidden_changes((old, had): (&Receiver, &Secret), (new, has): (&Receiver, &Secret)) -> Vec<String> {
    let (had, has) = (parse_receiver::hidden_values(old, had), parse_receiver::hidden_values(new, has));
    let both = had.iter().zip(&has).map(|((name, was), (_, is))| (*name, was.as_bytes(), is.as_bytes()));
    changed_fields::of(&both.collect::<Vec<_>>())
}

fn stored_fields(receiver: &Receiver, secret: &Secret) -> Vec<String> {
    let values = parse_receiver::hidden_values(receiver, secret).into_iter();
    values.filter(|(_, value)| !value.is_empty()).map(|(name, _)| name.to_owned()).collect()
}

/// Only a caller who sees every tenant may add a receiver.
pub(super) fn check_access(grant: &RoleGrant<'_>) -> Result<(), Status> {
    if !grant.can_see_everything() {
        let why = "a receiver gets alerts about every tenant, and a policy hides some from you; ask an admin";
        return Err(error::status(Reason::PermissionDenied, why, &[]));
    }
    Ok(())
}

pub(super) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ListReceiversRequest,
) -> Result<v1::ListReceiversResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let reading = ctx.read(call, level).await?;
    super::alert::check(&reading.state, call)?;
    let settings = &ctx.node.alerts;
    let receivers = all(&reading.state, settings).into_iter().map(|one| {
        let stored =
            one.map(|one| stored_fields(one, &Secret::open(&ctx.node.authority, one).unwrap_or_default()));
        v1::Receiver { stored_fields: stored.unwrap_or_default(), ..shown(&reading.state, settings, one) }
    });
    let receivers = receivers.collect();
    Ok(v1::ListReceiversResponse { receivers, freshness: Some(reading.freshness) })
}

pub(super) async fn delete(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::DeleteReceiverRequest,
) -> Result<v1::DeleteReceiverResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let name = parse_receiver::name(&wire.name)?.ok_or_else(|| BadField::new("name", "is required"))?;
    let state = ctx.state();
    let permit = super::alert::check(&state, call)?.permit(&state, None)?;
    let intent = Intent::new(Command::Receiver(ReceiverCommand::Delete(name))).once(key);
    ctx.propose_or_dry_run(call, permit, intent, wire.validate_only).await?;
    Ok(v1::DeleteReceiverResponse {})
}

pub(super) async fn test(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::TestReceiverRequest,
) -> Result<v1::TestReceiverResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let (name, note) = (parse_receiver::name(&wire.name)?, parse::note(wire.note)?);
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let permit = super::alert::check(&state, call)?.permit(&state, None)?;
    let settings = &ctx.node.alerts;
    let mut tested = all(&state, settings);
    if let Some(name) = &name {
        tested.retain(|one| name_of(*one) == name.as_str());
        if tested.is_empty() {
            find(&state, name)?;
        }
    }
    let intent = |results| Intent::new(Command::Receiver(ReceiverCommand::Test(results))).once(key.clone());
    // Below this version, only the configuration file's webhook exists, and State cannot store its result.
    let is_stored = state.cluster.version >= RELEASE_0_5;
    match (is_stored, wire.validate_only) {
        (false, _) => permit.check_read(&state, call.rpc)?,
        (true, true) => drop(ctx.propose_or_dry_run(call, permit.clone(), intent(Vec::new()), true).await?),
        (true, false) => drop(ctx.check_ahead(call, permit.clone(), &intent(Vec::new())).await?),
    }
    if wire.validate_only {
        let results = tested.iter().map(|one| result(shown(&state, settings, *one), None));
        return Ok(v1::TestReceiverResponse { results: results.collect() });
    }
    let (limit, mut sending) = (test_timeout(call), Vec::new());
    for one in &tested {
        sending.push(send_test(&ctx.node, &state, *one, &note, limit));
    }
    let sent = join_all(sending).await;
    let after = match is_stored {
        true => ctx.propose(call, permit, intent(sent.clone())).await?.state,
        false => {
            info!(caller = &**call.caller.id(), "the receivers of alerts were tested");
            state.clone()
        }
    };
    let results = tested.iter().zip(sent).map(|(one, sent)| {
        let current = one.map(|before| after.alert_receivers.get(&before.name).unwrap_or(before));
        result(shown(&after, settings, current), Some(sent.outcome))
    });
    Ok(v1::TestReceiverResponse { results: results.collect() })
}

fn order(
    ctx: &HandlerContext,
    state: &State,
    wire: &v1::CreateReceiverRequest,
) -> Result<(Create, Secret), Status> {
    let given_name = parse_receiver::name(&wire.name)?;
    let labels = convert::labels_from_wire("labels", &wire.labels)?;
    let min_severity = match v1::alert::Severity::try_from(wire.min_severity) {
        Ok(v1::alert::Severity::Unspecified | v1::alert::Severity::Warning) => Severity::Warning,
        Ok(v1::alert::Severity::Critical) => Severity::Critical,
        Err(_) => return Err(BadField::new("min_severity", "must be warning or critical").into()),
    };
    let parse_receiver::Endpoint { target, secret, ca_pem } = match &given_name {
        _ if wire.keep_fields.is_empty() => parse_receiver::endpoint(wire)?,
        Some(name) if wire.replace => {
            let old = find(state, name)?;
            let stored =
                Secret::open(&ctx.node.authority, old).map_err(|why| BadField::new("keep_fields", why))?;
            parse_receiver::endpoint_keeping(wire, old, &stored)?
        }
        _ => return Err(BadField::new("keep_fields", "needs a name and replace").into()),
    };
    let name = given_name.map_or_else(|| parse::name("name", target.kind()), Ok)?;
    let sealed = secret.seal(&ctx.node.authority, &name).map_err(super::webhook::sealed)?;
    let order = Create {
        name,
        target,
        secret: sealed,
        min_severity,
        labels,
        tenant_slugs: !wire.hide_tenant_slugs,
        ca_pem,
        replace: wire.replace,
        allow_host: false,
    };
    Ok((order, secret))
}

/// Every receiver, sorted by name. `None` stands for the webhook of the configuration file.
fn all<'a>(state: &'a State, settings: &Alerts) -> Vec<Option<&'a Receiver>> {
    let mut all: Vec<Option<&Receiver>> = state.alert_receivers.values().map(Some).collect();
    all.extend((!settings.webhook.is_empty()).then_some(None));
    all.sort_by_key(|one| name_of(*one));
    all
}

fn name_of(receiver: Option<&Receiver>) -> &str {
    receiver.map_or(CONFIGURED, |receiver| receiver.name.as_str())
}

fn find<'a>(state: &'a State, name: &Name) -> Result<&'a Receiver, Status> {
    receiver::get(state, name).map_err(|refusal| convert::refusal(&refusal))
}

fn shown(state: &State, settings: &Alerts, receiver: Option<&Receiver>) -> v1::Receiver {
    match receiver {
        Some(receiver) => convert::receiver(state, receiver),
        None => {
            let origin = url::Url::parse(&settings.webhook).map(|url| url.origin().ascii_serialization());
            convert::configured_receiver(state, origin.unwrap_or_default(), settings.tenant_slugs)
        }
    }
}

/// `outcome` is `None` in a dry run.
fn result(receiver: v1::Receiver, outcome: Option<Outcome>) -> v1::ReceiverTest {
    let delivered = outcome == Some(Outcome::Delivered);
    let error =
        outcome.as_ref().and_then(Outcome::failure).map(|(_, why)| why.to_owned()).unwrap_or_default();
    v1::ReceiverTest { receiver: Some(receiver), delivered, error }
}

/// Tests a stored receiver, or with `None` the webhook of the configuration file.
async fn send_test(
    node: &NodeContext,
    state: &State,
    receiver: Option<&Receiver>,
    note: &str,
    limit: Duration,
) -> TestResult {
    let outcome = match receiver {
        None => within(limit, notify::send_configured_test(node, note)).await,
        Some(receiver) => {
            match receiver.check_host(state).and_then(|()| Secret::open(&node.authority, receiver)) {
                Ok(secret) => within(limit, notify::send_test(node, receiver, &secret, note)).await,
                Err(why) => Outcome::Failed(why),
            }
        }
    };
    TestResult {
        receiver: receiver.map(|receiver| receiver.name.clone()),
        receiver_revision: receiver.map(|receiver| receiver.revision).unwrap_or_default(),
        outcome,
    }
}

/// Most of the call's remaining time. The rest is for storing the result.
fn test_timeout(call: &AdmittedCall) -> Duration {
    call.deadline.saturating_duration_since(Instant::now()) * 4 / 5
}

async fn within(limit: Duration, sent: impl Future<Output = Result<(), notify::DeliveryError>>) -> Outcome {
    match timeout(limit, sent).await {
        Ok(Ok(())) => Outcome::Delivered,
        Ok(Err(error)) => error.outcome(),
        Err(_) => Outcome::Failed(format!("it did not answer within {:.0} s", limit.as_secs_f64())),
    }
}

/// Nothing is stored, so the node's log is the only record of this request to another host.
fn test_failed(call: &AdmittedCall, new: &Receiver, why: &str) -> Status {
    let (origin, caller) = (new.target.origin(), &**call.caller.id());
    warn!(caller, %origin, why, "a new receiver did not accept its test");
    let message = format!("{origin} did not accept the test, so nothing was stored: {why}");
    error::status(Reason::ReceiverTestFailed, message, &[])
}
