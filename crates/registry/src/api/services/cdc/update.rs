//! Edits a stream: derives its new spec from the stored one and the request.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use reeve_convert as convert;
use reeve_convert::{BadField, time};
use reeve_domain::ids::StreamId;
use reeve_domain::stream::cdc::edit::{self, Edit};
use reeve_domain::stream::cdc::{self, CdcCommand, Sink, Spec, command};
use reeve_domain::values::Name;
use reeve_domain::{Command, Revision, State};
use reeve_proto::v1;
use tonic::Status;

use super::secrets::{self, Secrets};
use super::{is_for_leader, not_found, read, rules, stream_id};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::api::request::sink::SinkUrl;
use crate::api::request::{parse, sink};
use crate::api::services::changed_fields;
use crate::authority::Authority;
use crate::controllers;
use crate::policy::{self, Intent};

const OVERLAP_MS: u64 = 24 * 3_600_000;
const OVERLAP_MAX: Duration = Duration::from_millis(30 * OVERLAP_MS);

/// A request whose fields were validated, but not yet checked against the stored stream.
struct Request<'a> {
    wire: &'a v1::UpdateStreamRequest,
    url: Option<SinkUrl>,
    region: Option<Name>,
    signing_secret: Option<String>,
    overlap_ms: u64,
    tables: Vec<String>,
    added: Vec<String>,
    removed: Vec<String>,
    /// The edit's id. A retry of the request has the same id.
    id: StreamId,
}

pub(crate) async fn update(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::UpdateStreamRequest,
) -> Result<v1::UpdateStreamResponse, Status> {
    if is_for_leader(ctx, call)? {
        return ctx.at_leader(call, wire, |_| false).await;
    }
    let key = ctx.key(call, wire)?;
    let id = stream_id("stream", &wire.stream)?;
    let request = Request::parse(wire, cdc::id_from(&(&**call.caller.id(), &wire.request_id)))?;

    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    if !read::may_see(&state, &grant, &id) {
        return Err(not_found(&id));
    }
    let known = edit::definition(&state, &id).map_err(|refusal| convert::refusal(&refusal))?;
    let permit = grant.permit(&state, known.spec.source.tenant())?;
    // Answer a retry from the stored response. The first attempt has changed the stream, so the same request may no
    // longer pass validation.
    let first = state.requests.recall(call.caller.id(), &key).and_then(Result::ok);
    if let Some(first) = first.filter(|first| first.outcome.is_ok()) {
        return request.response(ctx, &state, &id, first.revision);
    }
    let order =
        Edit { spec: request.spec(&ctx.node.authority, &state, &known.spec)?, base: known.edits.changed };
    let mut changed_fields = Vec::new();
    if wire.validate_only {
        let (old, new) = (&known.spec, &order.spec);
        let open = |spec: &Spec| Secrets::open(&ctx.node.authority, &id, &spec.secrets);
        changed_fields = open(old)?.changed_fields(&open(new)?)?;
        changed_fields.extend((old.mask != new.mask).then(|| "mask".to_owned()));
        // Policies restrict changes, and this is none. Only an admin who may see the stream gets this far.
        if changed_fields.is_empty() && old.sink == new.sink && old.tables == new.tables {
            return request.response(ctx, &state, &id, state.revision);
        }
    }
    let intent = Intent::new(Command::Cdc(CdcCommand::Edit(Box::new(order)))).once(key);
    let outcome = ctx.propose_or_dry_run(call, permit, intent, wire.validate_only);
    let outcome = outcome.await?;
    Ok(v1::UpdateStreamResponse {
        changed_fields,
        ..request.response(ctx, &outcome.state, &id, outcome.revision)?
    })
}

impl<'a> Request<'a> {
    fn parse(wire: &'a v1::UpdateStreamRequest, id: StreamId) -> Result<Request<'a>, Status> {
        let has_url = !wire.sink_url.is_empty();
        let request = Request {
            wire,
            url: has_url.then(|| sink::parse(&wire.sink_url)).transpose()?,
            region: parse::name_or_none("region", &wire.region)?,
            signing_secret: secrets::given_signing_secret(&wire.signing_secret, wire.rotate_secret)?,
            overlap_ms: overlap_ms(wire)?,
            tables: rules::tables("tables", &wire.tables)?,
            added: rules::tables("add_tables", &wire.add_tables)?,
            removed: rules::tables("remove_tables", &wire.remove_tables)?,
            id,
        };
        let amends = !request.added.is_empty() || !request.removed.is_empty();
        let ways = [!request.tables.is_empty(), amends, wire.all_tables];
        if ways.into_iter().filter(|is_used| *is_used).count() > 1 {
            let field = if wire.all_tables { "all_tables" } else { "tables" };
            let why = "choose only one: replace the table list, add or remove tables, or stream all tables";
            return Err(BadField::new(field, why).into());
        }
        let mut added = request.added.iter();
        if let Some(both) = added.find(|name| request.removed.binary_search(name).is_ok()) {
            return Err(
                BadField::new("remove_tables", format!("{both} cannot be both added and removed")).into()
            );
        }
        if wire.clear_mask && wire.mask.is_some() {
            return Err(BadField::new("clear_mask", "cannot be given with masking rules").into());
        }
        let changes_sink =
            has_url || request.region.is_some() || wire.rotate_secret || request.signing_secret.is_some();
        let changes_credentials = wire.credentials.is_some() || wire.clear_credentials;
        let changes_rules = ways.contains(&true) || wire.mask.is_some() || wire.clear_mask;
        if !changes_sink && !changes_credentials && !changes_rules {
            let why = "the request changes nothing; give a sink, credentials, tables or rules, or rotate the secret";
            return Err(BadField::new("stream", why).into());
        }
        Ok(request)
    }

    fn spec(&self, authority: &Authority, state: &State, old: &Spec) -> Result<Spec, Status> {
        let mut secrets = Secrets::open(authority, &old.id, &old.secrets)?;
        let stored_url = sink::parse(&secrets.url)?;
        let url = self.url.as_ref().unwrap_or(&stored_url);
        let has_new_origin = origin(&url.shown) != origin(&old.sink.url);
        let region = match &self.region {
            Some(region) => Ok(region.clone()),
            None if has_new_origin => command::only_region(state, &old.source),
            None => Ok(old.sink.region.clone()),
        };
        secrets.url.clone_from(&url.whole);
        let credentials = self.credentials(secrets.credentials()?, has_new_origin)?;
        let credentials = secrets.set_credentials(&credentials, url)?;

        let now = controllers::now(state);
        let mut former_secret_until = old.former_secret_until.filter(|until| *until > now);
        let is_new =
            |given: &String| !changed_fields::is_same(given.as_bytes(), secrets.signing_secret.as_bytes());
        let given = self.signing_secret.clone().filter(is_new);
        if !url.is_http && self.wire.rotate_secret {
            return Err(secrets::needs_http("rotate_secret"));
        } else if !url.is_http && self.signing_secret.is_some() {
            return Err(secrets::needs_http("signing_secret"));
        } else if !url.is_http {
            (secrets.signing_secret, former_secret_until) = (String::new(), None);
        } else if self.wire.rotate_secret || given.is_some() || secrets.signing_secret.is_empty() {
            let new = given.unwrap_or_else(secrets::new_signing_secret);
            secrets.former_secret = mem::replace(&mut secrets.signing_secret, new);
            secrets.made_by = Some(self.id.clone());
            let overlaps = self.overlap_ms > 0 && !secrets.former_secret.is_empty();
            former_secret_until = overlaps.then(|| now.plus_millis(self.overlap_ms));
        }
        if former_secret_until.is_none() {
            secrets.former_secret.clear();
        }

        let tables = self.tables(&old.tables)?;
        Ok(Spec {
            id: old.id.clone(),
            source: old.source.clone(),
            sink: Sink {
                url: url.shown.clone(),
                host: url.host.clone(),
                region: region.map_err(|refusal| convert::refusal(&refusal))?,
            },
            mask: self.mask(old, &tables)?,
            tables,
            secrets: secrets.seal(authority, &old.id)?,
            credentials,
            former_secret_until,
        })
    }

    /// Returns the sink's credentials after the edit. Refuses to keep a stored token or stored NATS credentials if the
    /// sink's host changes, because they must not be sent to a different host.
    fn credentials(
        &self,
        stored: v1::SinkCredentials,
        has_new_origin: bool,
    ) -> Result<v1::SinkCredentials, BadField> {
        let stored = match self.wire.clear_credentials {
            true => v1::SinkCredentials::default(),
            false => stored,
        };
        let given = self.wire.credentials.clone().unwrap_or_default();
        let is_kept = |given: &str, stored: &str| given.is_empty() && !stored.is_empty();
        if has_new_origin
            && (is_kept(&given.bearer_token, &stored.bearer_token)
                || is_kept(&given.nats_credentials, &stored.nats_credentials))
        {
            let why =
                "the stored token or NATS credentials are for another host; give them again, or clear them";
            return Err(BadField::new("sink_url", why));
        }
        let pick = |given: String, stored: String| if given.is_empty() { stored } else { given };
        Ok(v1::SinkCredentials {
            ca_pem: pick(given.ca_pem, stored.ca_pem),
            client_cert_pem: pick(given.client_cert_pem, stored.client_cert_pem),
            client_key_pem: pick(given.client_key_pem, stored.client_key_pem),
            bearer_token: pick(given.bearer_token, stored.bearer_token),
            nats_credentials: pick(given.nats_credentials, stored.nats_credentials),
        })
    }

    fn tables(&self, old: &[String]) -> Result<Vec<String>, BadField> {
        if self.wire.all_tables || !self.tables.is_empty() {
            return Ok(self.tables.clone());
        }
        let field = match (self.added.is_empty(), self.removed.is_empty()) {
            (true, true) => return Ok(old.to_vec()),
            (false, _) => "add_tables",
            (true, false) => "remove_tables",
        };
        if old.is_empty() {
            let why = "the stream sends all tables; to send only some, list the tables to send";
            return Err(BadField::new(field, why));
        }
        let mut tables: BTreeSet<&String> = old.iter().chain(&self.added).collect();
        if let Some(unknown) = self.removed.iter().find(|name| !tables.remove(name)) {
            let why =
                format!("the stream does not include {unknown}; `reeve cdc status -o json` lists its tables");
            return Err(BadField::new("remove_tables", why));
        }
        // Refuse an empty list, which would mean all tables.
        if tables.is_empty() {
            return Err(BadField::new("remove_tables", "no table would be left; remove the stream instead"));
        }
        rules::tables(field, &Vec::from_iter(tables.into_iter().cloned()))
    }

    fn mask(&self, old: &Spec, tables: &[String]) -> Result<Option<Vec<u8>>, Status> {
        if self.wire.clear_mask || self.wire.mask.is_some() {
            return Ok(rules::encode(self.wire.mask.as_ref(), tables)?);
        }
        let adds_tables = !old.tables.is_empty()
            && (tables.is_empty() || tables.iter().any(|name| old.tables.binary_search(name).is_err()));
        if adds_tables && old.mask.is_some() {
            let why = "is required to add tables to a masked stream, because the stored rules may not cover the new \
                       tables; give the rules for all of the stream's tables";
            return Err(BadField::new("mask", why).into());
        }
        Ok(rules::encode(rules::decode(old.mask.as_deref())?.as_ref(), tables)?)
    }

    fn response(
        &self,
        ctx: &HandlerContext,
        state: &State,
        id: &StreamId,
        revision: Revision,
    ) -> Result<v1::UpdateStreamResponse, Status> {
        let mut signing_secret = String::new();
        if let Some(known) = state.cdc.definitions.get(id).filter(|_| !self.wire.validate_only) {
            let proposal = known.edits.proposal.as_ref();
            let own = proposal.filter(|proposal| proposal.number == revision.0);
            let spec = own.map_or(&known.spec, |proposal| &proposal.spec);
            let secrets = Secrets::open(&ctx.node.authority, id, &spec.secrets)?;
            if secrets.made_by.as_ref() == Some(&self.id) && self.signing_secret.is_none() {
                signing_secret = secrets.signing_secret;
            }
        }
        Ok(v1::UpdateStreamResponse {
            stream: Some(read::one(ctx, state, id).ok_or_else(|| not_found(id))?),
            signing_secret,
            edit: revision.0,
            changed_fields: Vec::new(),
        })
    }
}

fn overlap_ms(wire: &v1::UpdateStreamRequest) -> Result<u64, BadField> {
    let Some(overlap) = &wire.overlap else {
        return Ok(OVERLAP_MS);
    };
    match time::length(overlap).filter(|length| *length <= OVERLAP_MAX) {
        Some(length) if wire.rotate_secret || !wire.signing_secret.is_empty() => {
            Ok(length.as_millis() as u64)
        }
        Some(_) => Err(BadField::new("overlap", "applies only when the secret is rotated")),
        None => Err(BadField::new("overlap", "must be from 0 to 30 days")),
    }
}

/// A sink's scheme and servers, without a NATS subject.
fn origin(shown: &str) -> &str {
    shown.match_indices('/').nth(2).map_or(shown, |(at, _)| &shown[..at])
}
