//! The section `streams`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use reeve_client::v1;
use reeve_convert::sink_url;
use reeve_domain::Refusal;
use reeve_domain::consequence;
use reeve_domain::stream::allowed_hosts::Destination;
use reeve_domain::stream::cdc::command::parse_tables;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::allowed_host::Hosts;
use super::hidden::{self, Credentials};
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{AnyChange, Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan, Step};
use crate::commands::apply::values::{Secret, is_default, normalize_name};
use crate::commands::cdc;
use crate::commands::mask::rules_file;
use crate::failure::Failure;
use crate::session::Session;

/// Sends the rows of a tenant or a channel, and then every change, to an HTTP endpoint or NATS JetStream.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Stream {
    /// A tenant's slug. Give either this or channel.
    #[serde(default, skip_serializing_if = "is_default")]
    tenant: String,
    /// A channel, for all its present and future tenants.
    #[serde(default, skip_serializing_if = "is_default")]
    channel: String,
    /// The sink's scheme, host and port, and for NATS the subject. With the tenant or channel, it identifies the stream.
    sink: String,
    /// Only for an existing stream that has the source and the sink of an older one: its id.
    #[serde(default, skip_serializing_if = "is_default")]
    id: String,
    /// The full URL, if it has more than the sink, such as a path or a password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sink_url: Option<Secret>,
    /// The region that the sink is in. Default: the only one that the tenants allow. An existing stream keeps its own.
    #[serde(default, skip_serializing_if = "is_default")]
    region: String,
    /// As TABLE or SCHEMA.TABLE. Default: all tables.
    #[serde(default, skip_serializing_if = "is_default")]
    tables: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mask: Option<Mask>,
    /// For HTTP: whsec_ and 24 to 64 random bytes in Base64. A new stream needs it. A former secret also signs for 24
    /// hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    signing_secret: Option<Secret>,
    #[serde(default, skip_serializing_if = "Credentials::is_empty")]
    credentials: Credentials,
    /// The id of every observed stream.
    #[serde(skip)]
    registry_id: String,
}

/// Masking rules. Without them, rows are sent as they are.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Mask {
    /// The file of rules.
    #[serde(default, skip_serializing)]
    file: Option<PathBuf>,
    /// Keeps the rules that the registry has.
    #[serde(default)]
    stored: bool,
    #[serde(skip)]
    rules: Option<v1::MaskRules>,
}

impl Kind for Stream {
    const KEY: &'static str = "streams";
    const NOUN: &'static str = "stream";
    const UNLISTED: Unlisted = Unlisted::AlwaysDrift;
    const HAS_SECRETS: bool = true;

    fn name(&self) -> String {
        // A tenant and a channel may have the same name.
        let source =
            if self.tenant.is_empty() { format!("channel {}", self.channel) } else { self.tenant.clone() };
        match self.id.as_str() {
            "" => format!("{source} to {}", self.sink),
            id => format!("{source} to {} ({id})", self.sink),
        }
    }

    fn normalize(&mut self, folder: &Path) -> Result<(), String> {
        if self.tenant.is_empty() == self.channel.is_empty() {
            return Err("tenant: a stream needs either a tenant or a channel".to_owned());
        }
        self.tenant.make_ascii_lowercase();
        for (field, name) in [("channel", &mut self.channel), ("region", &mut self.region)] {
            if !name.is_empty() {
                normalize_name(field, name)?;
            }
        }
        hidden::load(
            [("sink_url", &mut self.sink_url), ("signing_secret", &mut self.signing_secret)],
            folder,
        )?;
        self.normalize_sink()?;
        self.tables = parse_tables(&self.tables).map_err(|refusal| match refusal {
            Refusal::BadField { why, .. } => format!("tables: {why}"),
            other => format!("tables: {other}"),
        })?;
        if let Some(mask) = &mut self.mask {
            mask.load(folder)?;
        }
        self.credentials.load(folder)
    }

    async fn observe(session: &Session) -> Result<Vec<Stream>, Failure> {
        let mut listed = cdc::list(session, "", "").await?;
        listed.retain(|stream| stream.parent_id.is_empty());
        for stream in listed.iter_mut().filter(|stream| stream.tables.len() < stream.table_count as usize) {
            *stream = cdc::get(session, &stream.id).await?;
        }
        Ok(Stream::all_of(listed))
    }

    fn plan(pairs: &[Pair<'_, Stream>], fleet: &[Stream], plan: &mut Plan) {
        guard_joining_tenants(fleet, plan);
        let hosts = Hosts::of(plan);
        for pair in pairs {
            if !has_all_values(pair, plan) {
                continue;
            }
            let Pair { wanted, current, .. } = *pair;
            let mut differences = hidden::differences(current, wanted);
            if current.is_some() {
                differences.retain(|one| match one.field.as_str() {
                    "region" => !wanted.region.is_empty(),
                    field => field != "sink_url",
                });
            }
            if let Some(current) = current {
                if wanted.has_more_tables_than(current) || wanted.mask.is_some() != current.mask.is_some() {
                    differences.push(snapshot());
                }
            } else {
                guard_shared_sink(wanted, fleet, plan);
            }
            let has_new_region = current.is_none() || differences.iter().any(|one| one.field == "region");
            let edit = Edit { wanted: wanted.clone(), current: current.cloned(), known: differences.clone() };
            let mut step = Step { differences, is_probe: wanted.has_hidden_values(), ..pair.step(edit) };
            if has_new_region {
                defer_for_source(pair, &mut step, plan);
            }
            let servers = Destination::parse_all(&wanted.sink).unwrap_or_default();
            match hosts.check_step(&mut step, &servers, has_new_region) {
                Ok(()) => plan.add(step),
                Err(why) => plan.refuse(pair, why),
            }
        }
    }

    fn removal(&self) -> Option<Box<dyn AnyChange>> {
        Some(Box::new(Remove(self.registry_id.clone())))
    }
}

fn snapshot() -> Difference {
    let to = "all rows of each table that is added, or whose masking changes".into();
    Difference { field: "sent again".to_owned(), from: Value::Null, to }
}

/// A tenant that changes its channel gets that channel's streams.
fn guard_joining_tenants(fleet: &[Stream], plan: &mut Plan) {
    for stream in fleet.iter().filter(|stream| !stream.channel.is_empty()) {
        let joins = |one: &Difference| {
            one.field == "schema.channel" && !one.from.is_null() && one.to == stream.channel
        };
        let steps = plan.steps.iter().filter(|step| step.differences.iter().any(joins));
        let tenants: Vec<String> = steps.map(Step::subject).collect();
        if !tenants.is_empty() {
            let why = format!("{}: rows are sent to {}", consequence::some_names(tenants), stream.sink);
            plan.consequences.push(consequence::Kind::WiderAccess.because(why));
        }
    }
}

/// A new stream can loosen what a sink gets just as an edit can, whether or not the earlier stream is removed.
fn guard_shared_sink(new: &Stream, fleet: &[Stream], plan: &mut Plan) {
    for old in fleet.iter().filter(|old| old.sink == new.sink && old.may_share_tenants(new)) {
        let what = match (&old.mask, &new.mask) {
            (Some(_), None) => "may send without masking what is masked by",
            (Some(_), Some(_)) => "may mask less than",
            (None, _) if new.has_more_tables_than(old) => "sends tables that are left out by",
            (None, _) => continue,
        };
        let why = format!("stream {} {what} stream {}", new.name(), old.name());
        plan.consequences.push(consequence::Kind::WiderAccess.because(why));
    }
}

/// Adds a problem for each thing that is listed as stored, and that the registry lacks. Returns whether there is none.
fn has_all_values(pair: &Pair<'_, Stream>, plan: &mut Plan) -> bool {
    let Pair { wanted, current, .. } = *pair;
    if current.is_none() && !wanted.id.is_empty() {
        plan.refuse(pair, "id: no stream needs this id to differ from an older one; omit it");
        return false;
    }
    let mut needed = wanted.credentials.needed(current.map(|current| &current.credentials));
    if current.is_none() {
        needed.extend([
            ("sink_url", wanted.sink_url.as_ref()),
            ("signing_secret", wanted.signing_secret.as_ref()),
        ]);
    }
    let has_secrets = hidden::require(&needed, pair, plan);
    if !has_secrets && current.is_none() {
        plan.refuse(pair, "the fleet lacks this stream, or a policy hides one of its tenants from you");
    }
    let lacks_rules =
        wanted.mask.is_some() && wanted.rules().is_none() && current.is_none_or(|one| one.mask.is_none());
    if lacks_rules {
        plan.refuse(pair, "mask: the registry has no rules for it; give them as {file: PATH}");
    }
    has_secrets && !lacks_rules
}

/// The registry checks the sink's region against the tenants, and takes its default from them.
fn defer_for_source(pair: &Pair<'_, Stream>, step: &mut Step, plan: &mut Plan) {
    let Stream { tenant, channel, region, .. } = pair.wanted;
    if pair.current.is_none() {
        let (section, name) = if tenant.is_empty() { ("channels", channel) } else { ("tenants", tenant) };
        plan.needs(step, section, name);
    }
    if !region.is_empty() {
        plan.needs(step, "regions", region);
    }
    let changes_source = |earlier: &Step| {
        earlier.noun == "tenant"
            && (tenant.is_empty() || earlier.name == *tenant)
            && earlier
                .differences
                .iter()
                .any(|one| ["region_policy", "schema"].iter().any(|field| one.field.starts_with(field)))
    };
    if !step.is_deferred && plan.steps.iter().any(changes_source) {
        step.defer("the tenants have been changed");
    }
}

impl Stream {
    /// The oldest of several streams with one name keeps it.
    fn all_of(mut listed: Vec<v1::Stream>) -> Vec<Stream> {
        listed.sort_by_key(|stream| stream.create_time.map(|time| (time.seconds, time.nanos)));
        let mut streams: Vec<Stream> = listed.into_iter().map(Stream::of).collect();
        let mut names = BTreeSet::new();
        for stream in &mut streams {
            if !names.insert(stream.name()) {
                stream.id.clone_from(&stream.registry_id);
            }
        }
        streams
    }

    fn of(wire: v1::Stream) -> Stream {
        Stream {
            id: String::new(),
            sink_url: Some(Secret::default()),
            mask: wire.masked.then_some(Mask { file: None, stored: true, rules: None }),
            signing_secret: wire.sink.starts_with("http").then(Secret::default),
            credentials: Credentials::of(&wire.credential_kinds),
            tenant: wire.tenant,
            channel: wire.channel,
            sink: wire.sink,
            region: wire.region,
            tables: wire.tables,
            registry_id: wire.id,
        }
    }

    fn normalize_sink(&mut self) -> Result<(), String> {
        let sink = sink_url::parse(&self.sink).map_err(|bad| format!("sink: {}", bad.why))?;
        if sink.whole.trim_end_matches('/') != sink.shown {
            return Err(format!(
                "sink: write only {}, and give the full URL as the secret sink_url",
                sink.shown
            ));
        }
        if let Some(url) = self.sink_url.as_ref().and_then(Secret::value) {
            let shown = sink_url::parse(url).map_err(|bad| bad.to_string())?.shown;
            if shown != sink.shown {
                return Err(format!("sink_url: leads to {shown}, but the sink is {}", sink.shown));
            }
        }
        if sink.is_http {
            self.signing_secret.get_or_insert_default();
        } else if self.signing_secret.is_some() {
            return Err("signing_secret: only an HTTP sink has one".to_owned());
        }
        self.sink = sink.shown;
        hidden::check_signing_secret(self.signing_secret.as_ref())
    }

    fn has_more_tables_than(&self, other: &Stream) -> bool {
        !other.tables.is_empty()
            && (self.tables.is_empty() || self.tables.iter().any(|one| !other.tables.contains(one)))
    }

    /// Any tenant may be on a channel, or join it later.
    fn may_share_tenants(&self, other: &Stream) -> bool {
        self.tenant.is_empty() != other.tenant.is_empty()
            || (self.tenant == other.tenant && self.channel == other.channel)
    }

    /// Empty if the stored URL stays.
    fn url(&self) -> String {
        self.sink_url.as_ref().map_or_else(|| self.sink.clone(), |url| hidden::text(Some(url)))
    }

    fn rules(&self) -> Option<&v1::MaskRules> {
        self.mask.as_ref()?.rules.as_ref()
    }

    /// Whether it has a value that only the registry can compare.
    fn has_hidden_values(&self) -> bool {
        !self.url().is_empty()
            || self.rules().is_some()
            || self.signing_secret.as_ref().and_then(Secret::value).is_some()
            || self.credentials.wire().is_some()
    }
}

impl Mask {
    fn load(&mut self, folder: &Path) -> Result<(), String> {
        if self.file.is_some() == self.stored {
            return Err("mask: must be {file: PATH} or {stored: true}".to_owned());
        }
        if let Some(path) = &self.file {
            let rules = rules_file::read(&folder.join(path));
            let rules = rules.map_err(|failure| format!("mask: {}: {}", failure.what, failure.why))?;
            reeve_convert::mask::rules_from_wire("mask", &rules).map_err(|bad| bad.to_string())?;
            (self.rules, self.stored) = (Some(rules), true);
        }
        Ok(())
    }
}

struct Edit {
    wanted: Stream,
    current: Option<Stream>,
    known: Vec<Difference>,
}

impl Change for Edit {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let (mut findings, has_new_rules) = match &self.current {
            None => (self.create(session, validate_only).await.map(|()| Findings::default())?, true),
            Some(current) => self.update(current, session, validate_only).await?,
        };
        if has_new_rules {
            findings.not_checked.push("whether the tables can be streamed".to_owned());
        }
        Ok(findings)
    }
}

impl Edit {
    async fn create(&self, session: &Session, validate_only: bool) -> Result<(), Failure> {
        let wanted = &self.wanted;
        let request = session.ask(v1::CreateStreamRequest {
            request_id: reeve_client::request_id(),
            tenant: wanted.tenant.clone(),
            channel: wanted.channel.clone(),
            sink_url: wanted.url(),
            region: wanted.region.clone(),
            tables: wanted.tables.clone(),
            mask: wanted.rules().cloned(),
            validate_only,
            credentials: wanted.credentials.wire(),
            signing_secret: hidden::text(wanted.signing_secret.as_ref()),
            unique: true,
        });
        let stream = session.api()?.cdc().create_stream(request).await?.into_inner().stream;
        if !validate_only {
            cdc::create::until_accepted(session, stream.unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Also returns whether agents must check the edit.
    async fn update(
        &self,
        current: &Stream,
        session: &Session,
        validate_only: bool,
    ) -> Result<(Findings, bool), Failure> {
        let wanted = &self.wanted;
        let request = session.ask(v1::UpdateStreamRequest {
            request_id: reeve_client::request_id(),
            stream: current.registry_id.clone(),
            sink_url: wanted.url(),
            region: wanted.region.clone(),
            credentials: wanted.credentials.wire(),
            clear_credentials: wanted.credentials.clears(&current.credentials),
            tables: wanted.tables.clone(),
            all_tables: wanted.tables.is_empty(),
            mask: wanted.rules().cloned(),
            clear_mask: wanted.mask.is_none(),
            signing_secret: hidden::text(wanted.signing_secret.as_ref()),
            validate_only,
            ..Default::default()
        });
        let response = match session.api()?.cdc().update_stream(request).await {
            Ok(response) => response.into_inner(),
            // The registry asks the policies only if something differs.
            Err(status) if validate_only && self.known.is_empty() && is_from_policy(&status) => {
                let found = hidden::findings(vec!["a secret or the mask".to_owned()], &[]);
                return Ok((Findings { refusal: Some(status.into()), ..found }, false));
            }
            Err(status) => return Err(status.into()),
        };
        let has_new_rules =
            wanted.tables != current.tables || response.changed_fields.iter().any(|one| one == "mask");
        if !validate_only {
            cdc::set::until_in_force(session, response.stream.unwrap_or_default(), response.edit).await?;
        }
        let mut findings = hidden::findings(response.changed_fields, &self.known);
        if self.known.iter().any(|one| one.field == "credentials.client_cert_pem" && one.to.is_null()) {
            hidden::show_as_removed(&mut findings, "credentials.client_key_pem");
        }
        if wanted.sink_url.is_none() {
            hidden::show_as_removed(&mut findings, "sink_url");
        }
        if findings.differences.iter().any(|one| one.field == "mask") && !self.known.contains(&snapshot()) {
            findings.differences.push(snapshot());
        }
        Ok((findings, has_new_rules))
    }
}

fn is_from_policy(status: &tonic::Status) -> bool {
    reeve_proto::error::info(status).metadata.contains_key("policy")
}

struct Remove(String);

impl Change for Remove {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        cdc::remove(session, &self.0, reeve_client::request_id(), validate_only).await?;
        Ok(Findings::default())
    }
}

#[cfg(test)]
mod tests {
    use super::hidden::TestSecrets;
    use super::*;
    use crate::commands::apply::tests::{assert_export_matches, planned, shown};
    use crate::output::ToJson;

    #[test]
    fn a_plan_shows_what_changes_and_no_secret() {
        let secrets = TestSecrets::create();
        let (url, rules) =
            (secrets.of("https://a.example/hunter2"), secrets.of("empty = [\"public.visit\"]"));
        let stream =
            |fields: &str| format!("streams: [{{tenant: a, sink: 'https://A.example:443/', {fields}}}]");
        let fleet = stream("sink_url: {stored: true}, region: vn, mask: {stored: true}");
        assert_export_matches(&fleet);
        assert!(
            planned(&fleet, &stream("sink_url: {stored: true}, mask: {stored: true}"))
                .unwrap()
                .steps
                .is_empty()
        );
        let steps = planned(&fleet, &stream(&format!("sink_url: {url}, mask: {rules}"))).unwrap().steps;
        assert!(steps[0].is_probe && steps[0].differences.is_empty());
        let other = |fields: &str| format!("streams: [{{tenant: a, {fields}}}]");
        for (file, expected) in [
            (stream(&format!("sink_url: {url}")), r#"- mask: "(hidden)""#),
            (stream("sink_url: {stored: true}"), r#"+ sent again: "all rows"#),
            (stream("tables: [b, a, public.a]"), r#"+ tables: ["public.a","public.b"]"#),
            (stream("mask: {}"), "mask: must be"),
            (stream("channel: a"), "either a tenant or a channel"),
            (stream("id: cdc_0123456789ab"), "omit it"),
            (other("sink: 'https://a.example/hunter2'"), "write only https://a.example,"),
            (other("sink: 'tls://a:hunter2@a.example/ehr'"), "write only tls://a.example/ehr,"),
            (other(&format!("sink: 'https://b.example', sink_url: {url}")), "leads to https://a.example,"),
            (other("sink: 'https://b.example'"), "signing_secret: this change needs"),
            (other("sink: 'tls://b.example/ehr', mask: {stored: true}"), "has no rules"),
            (other("sink: 'tls://b.example/ehr', signing_secret: {stored: true}"), "only an HTTP sink"),
            ("streams: []".to_owned(), "remove stream a to https://a.example"),
        ] {
            let text = shown(&fleet, &file);
            assert!(text.contains(expected) && !text.contains("hunter2"), "{file}\n{text}");
        }
    }

    #[test]
    fn the_fleets_streams_match_their_listing_and_have_different_names() {
        let wire = |id: &str, seconds: i64| v1::Stream {
            id: id.into(),
            channel: "ehr".into(),
            sink: "https://a.example".into(),
            masked: true,
            create_time: Some(prost_types::Timestamp { seconds, nanos: 0 }),
            ..Default::default()
        };
        let streams = Stream::all_of(vec![wire("cdc_1", 2), wire("cdc_2", 1)]);
        let names: Vec<String> = streams.iter().map(Stream::name).collect();
        assert_eq!(names, ["channel ehr to https://a.example", "channel ehr to https://a.example (cdc_1)"]);
        let yaml =
            "{channel: EHR, sink: 'https://a.example', sink_url: {stored: true}, mask: {stored: true}}";
        let mut listed: Stream = serde_saphyr::from_str(yaml).unwrap();
        listed.normalize(Path::new(".")).unwrap();
        assert_eq!(streams[0].to_json(), listed.to_json());
    }

    #[test]
    fn a_new_stream_that_gives_a_sink_more_needs_acceptance() {
        let secrets = TestSecrets::create();
        let masked = format!("tenant: a, mask: {}", secrets.of("empty = [\"public.visit\"]"));
        let file = |fields: &str, host: &str| {
            format!(
                "regions: [{{name: vn}}]\nchannels: [{{name: ehr}}]\ntenants: [\
                 {{slug: a, schema: {{channel: ehr}}, region_policy: {{home: vn}}}}, \
                 {{slug: b, schema: {{channel: ehr}}, region_policy: {{home: vn}}}}]\n\
                 allowed_hosts: [{{host: 'a.example:*'}}, {{host: 'b.example:*'}}]\n\
                 streams: [{{sink: 'tls://{host}.example/ehr', {fields}}}]"
            )
        };
        let masked_channel = masked.replace("tenant: a", "channel: ehr");
        for (old, new, host, expected) in [
            (masked.as_str(), "channel: ehr", "a", true),
            (masked.as_str(), masked_channel.as_str(), "a", true),
            (masked_channel.as_str(), "tenant: b", "a", true),
            ("tenant: a, tables: [visit]", "channel: ehr", "a", true),
            ("tenant: a", "channel: ehr", "a", false),
            (masked.as_str(), "tenant: b", "a", false),
            (masked.as_str(), "channel: ehr", "b", false),
        ] {
            let plan = planned(&file(old, "a"), &file(new, host)).unwrap();
            let is_wider = plan.consequences.iter().any(|one| one.kind == consequence::Kind::WiderAccess);
            assert_eq!(is_wider, expected, "{old} -> {new} to {host}");
        }
    }
}
