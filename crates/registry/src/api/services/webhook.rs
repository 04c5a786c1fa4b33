//! WebhookService: manages webhooks, and the list of hosts to which webhooks and change streams may send data.

use std::collections::BTreeSet;
use std::time::Duration;

use reeve_convert as convert;
use reeve_convert::{BadField, time};
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_domain::machine::request::Key;
use reeve_domain::secret::Sealed;
use reeve_domain::stream::allowed_hosts::{self, Destination};
use reeve_domain::stream::webhook::delivery::{Failing, Progress};
use reeve_domain::stream::webhook::event::EventType;
use reeve_domain::stream::webhook::{self, Spec, Update, Webhook, WebhookCommand};
use reeve_domain::values::Name;
use reeve_domain::{Command, Refusal, Stamp, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use reeve_proto::v1::webhook_service_server::WebhookService;
use reeve_storage::webhook::secret_text;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use super::changed_fields;
use crate::api::context::{HandlerContext, ProposalOutcome};
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::pagination::{self, Page};
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::request::{parse, sink};
use crate::controllers::wall;
use crate::policy::{self, Intent};
use crate::webhooks;

const OVERLAP_DEFAULT: Duration = Duration::from_secs(24 * 3_600);
const OVERLAP_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

pub(crate) struct WebhookHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl WebhookService for WebhookHandler {
    async fn create_webhook(
        &self,
        request: Request<v1::CreateWebhookRequest>,
    ) -> Result<Response<v1::CreateWebhookResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let spec = self.spec(&call, &wire)?;
        let name = spec.name.clone();
        let command = WebhookCommand::Create(Box::new(spec));
        let outcome = self.propose(&call, key, command, wire.validate_only).await?;
        // A retried request must not reveal any secret except the one that the first attempt created. So refuse the
        // retry if the secret has been rotated since, or if a newer webhook has taken the name.
        let hook = find(&outcome.state, &name)?;
        if hook.revision != outcome.revision || hook.rotation.is_some() {
            return Err(convert::refusal(&Refusal::AlreadyExists(format!("webhook {name}"))));
        }
        Ok(Response::new(v1::CreateWebhookResponse {
            webhook: Some(shown(&outcome.state, hook, &hook.progress)),
            secret_key: match wire.validate_only || !wire.signing_secret.is_empty() {
                true => String::new(),
                false => self.secret(hook)?,
            },
        }))
    }

    async fn update_webhook(
        &self,
        request: Request<v1::UpdateWebhookRequest>,
    ) -> Result<Response<v1::UpdateWebhookResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let mut update = self.update(&call, &wire)?;
        let name = update.name.clone();
        let before = self.ctx.read(&call, ReadConsistency::Linearizable).await?.state;
        let stored = before.webhooks.hooks.get(&name);
        if let Some(stored) = stored {
            self.drop_unchanged(&mut update, &stored.spec)?;
        }
        let command = WebhookCommand::Update(Box::new(update));
        let outcome = self.propose(&call, key, command, wire.validate_only).await?;
        let hook = find(&outcome.state, &name)?;
        let secret_key = match &hook.rotation {
            _ if wire.validate_only || !wire.rotate_secret => String::new(),
            Some(rotation) if rotation.revision == outcome.revision => self.secret(hook)?,
            // A retry must not get the secret of a later rotation, or of a newer webhook with the same name.
            _ => return Err(convert::refusal(&Refusal::RequestIdReused)),
        };
        let mut changed_fields = Vec::new();
        if let Some(stored) = stored.filter(|_| wire.validate_only) {
            changed_fields = self.changed_fields(&stored.spec, &hook.spec)?;
            if changed_fields.is_empty() && stored.spec.types == hook.spec.types && !wire.take_over {
                call.review.take();
            }
        }
        Ok(Response::new(v1::UpdateWebhookResponse {
            changed_fields,
            webhook: Some(shown(&outcome.state, hook, &self.ctx.node.webhooks.progress(hook))),
            secret_key,
        }))
    }

    async fn list_webhooks(
        &self,
        request: Request<v1::ListWebhooksRequest>,
    ) -> Result<Response<v1::ListWebhooksResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let page = Page::parse(wire.page_size, &wire.page_token, "webhooks".to_owned())?;
        let after = pagination::key(page.after.as_deref(), Name::parse)?;
        let reading = self.ctx.read(&call, ReadConsistency::Linearizable).await?;
        let state = &reading.state;
        policy::authorize_role(state, &call.caller, call.action())?;
        // Forward the call to the leader, which has the delivery progress.
        if !self.ctx.node.consensus.is_leader() {
            return self.ctx.at_leader(&call, &wire, |_| false).await.map(Response::new);
        }
        let entries = pagination::behind(&state.webhooks.hooks, after.as_ref())
            .map(|(_, hook)| shown(state, hook, &self.ctx.node.webhooks.progress(hook)));
        let (webhooks, next_page_token) = page.cut(entries, |hook| hook.name.clone());
        Ok(Response::new(v1::ListWebhooksResponse {
            webhooks,
            next_page_token,
            freshness: Some(reading.freshness),
        }))
    }

    async fn remove_webhook(
        &self,
        request: Request<v1::RemoveWebhookRequest>,
    ) -> Result<Response<v1::RemoveWebhookResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let command = WebhookCommand::Remove(parse::name("name", &wire.name)?);
        self.propose(&call, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::RemoveWebhookResponse {}))
    }

    async fn test_webhook(
        &self,
        request: Request<v1::TestWebhookRequest>,
    ) -> Result<Response<v1::TestWebhookResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let name = parse::name("name", &wire.name)?;
        // The leader has the delivery progress, which keeps the result.
        let keeps_result = self.ctx.state().cluster.version >= RELEASE_0_5;
        if keeps_result && !self.ctx.node.consensus.is_leader() {
            policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
            return self.ctx.at_leader(&call, &wire, |_| false).await.map(Response::new);
        }
        let outcome =
            self.propose(&call, key, WebhookCommand::Test(name.clone()), wire.validate_only).await?;
        if wire.validate_only {
            return Ok(Response::new(v1::TestWebhookResponse::default()));
        }
        let hook = find(&outcome.state, &name)?;
        // A retry must not send the test event to a newer webhook with the same name.
        if hook.revision > outcome.revision {
            return Err(convert::refusal(&Refusal::RequestIdReused));
        }
        let (event_id, error) =
            webhooks::send_test(&self.ctx.node, &outcome.state, hook, outcome.revision).await;
        if keeps_result {
            self.ctx.node.webhooks.record_test(hook, error.as_ref().map(|error| Failing::new(wall(), error)));
        }
        Ok(Response::new(v1::TestWebhookResponse {
            delivered: error.is_none(),
            error: error.unwrap_or_default(),
            event_id,
        }))
    }

    async fn replay_webhook(
        &self,
        request: Request<v1::ReplayWebhookRequest>,
    ) -> Result<Response<v1::ReplayWebhookResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let name = parse::name("name", &wire.name)?;
        let micros = wire.since.as_ref().and_then(time::micros);
        let micros = micros.ok_or_else(|| BadField::new("since", "must be a time from 1970 to 9999"))?;
        let since = Stamp(micros.unsigned_abs() / 1_000);
        let command = WebhookCommand::Replay { name: name.clone(), since };
        let outcome = self.propose(&call, key, command, wire.validate_only).await?;
        let (state, log) = (&outcome.state, &outcome.state.webhooks.log);
        let replayed = Progress { scanned: log.position_before(since), ..Progress::default() };
        let oldest = log.after(0).next().map(|(_, event)| event.at);
        Ok(Response::new(v1::ReplayWebhookResponse {
            events: webhooks::pending(state, find(state, &name)?, &replayed),
            oldest_event_time: oldest.filter(|oldest| since < *oldest).map(time::timestamp),
        }))
    }

    async fn get_allowed_hosts(
        &self,
        request: Request<v1::GetAllowedHostsRequest>,
    ) -> Result<Response<v1::GetAllowedHostsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::decide(&reading.state, &call.caller, call.action(), None)?;
        Ok(Response::new(v1::GetAllowedHostsResponse {
            hosts: reading.state.allowed_hosts.rules(),
            freshness: Some(reading.freshness),
        }))
    }

    async fn change_allowed_hosts(
        &self,
        request: Request<v1::ChangeAllowedHostsRequest>,
    ) -> Result<Response<v1::ChangeAllowedHostsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let command = WebhookCommand::ChangeAllowedHosts {
            add: each("add", &wire.add, allowed_hosts::parse_rule)?,
            remove: each("remove", &wire.remove, allowed_hosts::parse_rule)?,
        };
        let outcome = self.propose(&call, key, command, wire.validate_only).await?;
        Ok(Response::new(v1::ChangeAllowedHostsResponse { hosts: outcome.state.allowed_hosts.rules() }))
    }
}

impl WebhookHandler {
    async fn propose(
        &self,
        call: &AdmittedCall,
        key: Key,
        command: WebhookCommand,
        validate_only: bool,
    ) -> Result<ProposalOutcome, Status> {
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let intent = Intent::new(Command::Webhook(command)).once(key);
        self.ctx.propose_or_dry_run(call, permit, intent, validate_only).await
    }

    fn spec(&self, call: &AdmittedCall, wire: &v1::CreateWebhookRequest) -> Result<Spec, Status> {
        let name = parse::name("name", &wire.name)?;
        let to = destination(&wire.url)?;
        let types = each("event_types", &wire.event_types, EventType::parse)?;
        let given = credentials(wire.credentials.as_ref())?;
        let ca_pem = match sink::ca("ca_pem", &wire.ca_pem)? {
            none if none.is_empty() => given.ca_pem.clone(),
            ca_pem if given.ca_pem.is_empty() || given.ca_pem == ca_pem => ca_pem,
            _ => {
                return Err(BadField::new("ca_pem", "differs from credentials.ca_pem; give only one").into());
            }
        };
        if to.scheme == "http" && !given.client_cert_pem.is_empty() {
            return Err(BadField::new("credentials.client_cert_pem", "needs an https URL").into());
        }
        let (client_certificate, bearer_token) = self.seal_credentials(&name, &given)?;
        Ok(Spec {
            origin: to.to_string(),
            url: self.seal(&name, "url", &to.url())?,
            secret: self.new_secret(&name, sink::signing_key(&wire.signing_secret, false)?)?,
            name,
            ca_pem,
            types: BTreeSet::from_iter(types),
            source: call.caller.address.ip().to_string(),
            groups: call.caller.groups().to_vec(),
            single_sign_on: call.caller.signed_in().is_some(),
            client_certificate,
            bearer_token,
        })
    }

    fn update(&self, call: &AdmittedCall, wire: &v1::UpdateWebhookRequest) -> Result<Update, Status> {
        let name = parse::name("name", &wire.name)?;
        let to = (!wire.url.is_empty()).then(|| destination(&wire.url)).transpose()?;
        let types = BTreeSet::from_iter(each("event_types", &wire.event_types, EventType::parse)?);
        if wire.all_event_types && !types.is_empty() {
            return Err(BadField::new("all_event_types", "cannot be given with event_types").into());
        }
        let signing_key = sink::signing_key(&wire.signing_secret, wire.rotate_secret)?;
        let has_secret = wire.rotate_secret || signing_key.is_some();
        let overlap = match &wire.overlap {
            None => OVERLAP_DEFAULT,
            Some(_) if !has_secret => {
                return Err(BadField::new("overlap", "needs rotate_secret").into());
            }
            Some(overlap) => time::length(overlap)
                .filter(|overlap| *overlap <= OVERLAP_MAX)
                .ok_or_else(|| BadField::new("overlap", "must be from 0 to 30 days"))?,
        };
        let given = credentials(wire.credentials.as_ref())?;
        let (client_certificate, bearer_token) = self.seal_credentials(&name, &given)?;
        let update = Update {
            url: match to {
                Some(to) => Some((to.to_string(), self.seal(&name, "url", &to.url())?)),
                None => None,
            },
            types: (wire.all_event_types || !types.is_empty()).then_some(types),
            clear_credentials: wire.clear_credentials,
            ca_pem: Some(given.ca_pem).filter(|pem| !pem.is_empty()),
            client_certificate,
            bearer_token,
            secret: has_secret.then(|| self.new_secret(&name, signing_key)).transpose()?,
            overlap_ms: overlap.as_millis() as u64,
            take_over: wire.take_over,
            name,
            source: call.caller.address.ip().to_string(),
            groups: call.caller.groups().to_vec(),
            single_sign_on: call.caller.signed_in().is_some(),
        };
        match update.summary().is_empty() {
            true => {
                Err(BadField::new("name", "the request changes nothing; set at least one other field").into())
            }
            false => Ok(update),
        }
    }

    /// The stored URL needs no take-over, and the stored secret must not end the overlap of the former one.
    fn drop_unchanged(&self, update: &mut Update, stored: &Spec) -> Result<(), Status> {
        let is_same = |part: &str, old: &Sealed, new: &Sealed| {
            let (old, new) = (self.open(stored, part, Some(old)), self.open(stored, part, Some(new))?);
            // A value that cannot be decrypted can still be replaced.
            Ok::<_, Status>(old.is_ok_and(|old| changed_fields::is_same(&old, &new)))
        };
        if let Some((_, url)) = &update.url
            && is_same("url", &stored.url, url)?
        {
            update.url = None;
        }
        if let Some(secret) = &update.secret
            && is_same("secret", &stored.secret, secret)?
        {
            update.secret = None;
        }
        Ok(())
    }

    fn changed_fields(&self, old: &Spec, new: &Spec) -> Result<Vec<String>, Status> {
        let mut changed =
            changed_fields::of(&[("credentials.ca_pem", old.ca_pem.as_bytes(), new.ca_pem.as_bytes())]);
        for (field, part, before, after) in [
            ("url", "url", Some(&old.url), Some(&new.url)),
            ("signing_secret", "secret", Some(&old.secret), Some(&new.secret)),
            (
                "credentials.client_cert_pem",
                "client-certificate",
                old.client_certificate.as_ref(),
                new.client_certificate.as_ref(),
            ),
            (
                "credentials.bearer_token",
                "bearer-token",
                old.bearer_token.as_ref(),
                new.bearer_token.as_ref(),
            ),
        ] {
            if !changed_fields::is_same(&self.open(old, part, before)?, &self.open(new, part, after)?) {
                changed.push(field.to_owned());
            }
        }
        Ok(changed)
    }

    /// Returns two encrypted values. The first holds the client certificate and its private key. The second holds the
    /// bearer token.
    fn seal_credentials(
        &self,
        name: &Name,
        given: &v1::SinkCredentials,
    ) -> Result<(Option<Sealed>, Option<Sealed>), Status> {
        let seal = |part, text: &str| (!text.is_empty()).then(|| self.seal(name, part, text)).transpose();
        let identity = [given.client_cert_pem.as_str(), &given.client_key_pem].concat();
        Ok((seal("client-certificate", &identity)?, seal("bearer-token", &given.bearer_token)?))
    }

    fn seal(&self, name: &Name, part: &str, text: &str) -> Result<Sealed, Status> {
        let authority = &self.ctx.node.authority;
        authority.seal(&webhook::aad(name, part), text.as_bytes()).map_err(sealed)
    }

    /// An absent value is empty.
    fn open(&self, spec: &Spec, part: &str, value: Option<&Sealed>) -> Result<Zeroizing<Vec<u8>>, Status> {
        let opened = value.map(|value| self.ctx.node.authority.open(value, &webhook::aad(&spec.name, part)));
        Ok(opened.transpose().map_err(sealed)?.unwrap_or_default())
    }

    fn new_secret(&self, name: &Name, given: Option<Zeroizing<Vec<u8>>>) -> Result<Sealed, Status> {
        let (authority, aad) = (&self.ctx.node.authority, webhook::aad(name, "secret"));
        match given {
            Some(key) => authority.seal(&aad, &key).map_err(sealed),
            None => authority.new_key_sealed(&aad).map_err(sealed),
        }
    }

    fn secret(&self, hook: &Webhook) -> Result<String, Status> {
        Ok(secret_text(&self.open(&hook.spec, "secret", Some(&hook.spec.secret))?).to_string())
    }
}

fn destination(url: &str) -> Result<Destination, BadField> {
    let to = Destination::parse(url).map_err(|why| BadField::new("url", why))?;
    if let Err(error) = url::Url::parse(&to.url()) {
        return Err(BadField::new("url", format!("the URL is not valid: {error}")));
    }
    match to.is_http() {
        true => Ok(to),
        false => Err(BadField::new("url", "a webhook needs an https URL")),
    }
}

fn credentials(wire: Option<&v1::SinkCredentials>) -> Result<v1::SinkCredentials, BadField> {
    match wire {
        None => Ok(v1::SinkCredentials::default()),
        Some(wire) if wire.nats_credentials.is_empty() => sink::normalise("credentials", wire),
        Some(_) => Err(BadField::new("credentials.nats_credentials", "a webhook does not use NATS")),
    }
}

/// Parses the items of a repeated field.
fn each<T>(field: &str, items: &[String], parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, BadField> {
    if items.len() > allowed_hosts::RULES_MAX {
        let why = format!("at most {} are allowed", allowed_hosts::RULES_MAX);
        return Err(BadField::new(field, why));
    }
    let parsed = items.iter().enumerate();
    parsed.map(|(i, text)| parse(text).map_err(|why| BadField::new(format!("{field}[{i}]"), why))).collect()
}

fn find<'a>(state: &'a State, name: &Name) -> Result<&'a Webhook, Status> {
    state.webhooks.get(name).map_err(|refusal| convert::refusal(&refusal))
}

pub(super) fn sealed(cause: crate::keys::Error) -> Status {
    let message = format!("this node cannot use the root key now ({cause}); retry on another node");
    error::status(Reason::Sealed, message, &[])
}

fn shown(state: &State, hook: &Webhook, progress: &Progress) -> v1::Webhook {
    let (failing, failed_test) = (progress.failing.as_ref(), progress.failed_test.as_ref());
    let kinds = [
        ("ca", !hook.spec.ca_pem.is_empty()),
        ("client_certificate", hook.spec.client_certificate.is_some()),
        ("bearer_token", hook.spec.bearer_token.is_some()),
    ];
    let kinds = kinds.into_iter().filter(|(_, is_stored)| *is_stored);
    v1::Webhook {
        name: hook.spec.name.to_string(),
        origin: hook.spec.origin.clone(),
        event_types: hook.spec.types.iter().map(|known| known.as_str().to_owned()).collect(),
        creator: hook.creator.clone(),
        create_time: Some(time::timestamp(hook.created)),
        delivered: progress.delivered,
        pending: webhooks::pending(state, hook, progress),
        missed: progress.missed,
        failing_since: failing.map(|failing| time::timestamp(failing.since)),
        error: failing.map(|failing| failing.error.clone()).unwrap_or_default(),
        credential_kinds: kinds.map(|(kind, _)| kind.to_owned()).collect(),
        overlap_end_time: hook.overlap(wall()).map(|rotation| time::timestamp(rotation.overlap_end)),
        test_failure_time: failed_test.map(|failed| time::timestamp(failed.since)),
        test_error: failed_test.map(|failed| failed.error.clone()).unwrap_or_default(),
    }
}
