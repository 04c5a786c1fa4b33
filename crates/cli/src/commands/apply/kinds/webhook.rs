//! The section `webhooks`.

use std::collections::BTreeSet;
use std::path::Path;

use reeve_client::v1;
use reeve_domain::stream::allowed_hosts::Destination;
use reeve_domain::stream::webhook::event::EventType;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::allowed_host::Hosts;
use super::hidden::{self, Credentials, Named};
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{AnyChange, Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan, Step};
use crate::commands::apply::values::{Secret, normalize_name};
use crate::commands::webhook;
use crate::failure::Failure;
use crate::session::Session;

/// A URL that gets lifecycle events.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Webhook {
    /// Up to 63 of a-z, 0-9 and "-".
    name: String,
    /// An https URL on an allowed host. It is a secret, because its path may hold a key.
    url: Secret,
    /// Such as tenant.created. Default: all.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    event_types: BTreeSet<String>,
    /// whsec_ and 24 to 64 random bytes in Base64. A new webhook needs it. A former secret also signs for 24 hours.
    #[serde(default)]
    signing_secret: Secret,
    #[serde(default, skip_serializing_if = "Credentials::is_empty")]
    credentials: Credentials,
    /// The URL without its path. `None` for a listed URL that is stored.
    #[serde(skip)]
    origin: Option<Destination>,
}

impl Kind for Webhook {
    const KEY: &'static str = "webhooks";
    const NOUN: &'static str = "webhook";
    const UNLISTED: Unlisted = Unlisted::AlwaysDrift;
    const HAS_SECRETS: bool = true;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, folder: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)?;
        self.url.load("url", folder)?;
        self.origin = self.url.value().map(origin).transpose().map_err(|why| format!("url: {why}"))?;
        let parse = |text: &String| match EventType::parse(text) {
            Ok(known) => Ok(known.as_str().to_owned()),
            Err(why) => Err(format!("event_types: {text:?} {why}")),
        };
        self.event_types = self.event_types.iter().map(parse).collect::<Result<_, _>>()?;
        self.signing_secret.load("signing_secret", folder)?;
        hidden::check_signing_secret(Some(&self.signing_secret))?;
        self.credentials.load(folder)
    }

    async fn observe(session: &Session) -> Result<Vec<Webhook>, Failure> {
        Ok(webhook::all(session).await?.webhooks.into_iter().map(Webhook::of).collect())
    }

    fn plan(pairs: &[Pair<'_, Webhook>], _: &[Webhook], plan: &mut Plan) {
        let hosts = Hosts::of(plan);
        for pair in pairs {
            let Pair { wanted, current, .. } = *pair;
            let mut needed = if current.is_none() { wanted.secrets().to_vec() } else { Vec::new() };
            needed.extend(wanted.credentials.needed(current.map(|current| &current.credentials)));
            if !hidden::require(&needed, pair, plan) {
                continue;
            }
            let old = current.and_then(|current| current.origin.as_ref());
            let new = wanted.origin.as_ref().filter(|new| old != Some(*new));
            let mut differences = hidden::differences(current, wanted);
            let shown = old.map(Destination::to_string);
            differences.extend(new.and_then(|new| hidden::new_origin(shown.as_deref(), &new.to_string())));
            let edit = Edit { wanted: wanted.clone(), current: current.cloned(), known: differences.clone() };
            let is_probe = hidden::is_any_given(&wanted.secrets()) || wanted.credentials.wire().is_some();
            let mut step = Step { differences, is_probe, ..pair.step(edit) };
            match hosts.check_step(&mut step, new.or(old).cloned().as_slice(), new.is_some()) {
                Ok(()) => plan.add(step),
                Err(why) => plan.refuse(pair, why),
            }
        }
    }

    fn removal(&self) -> Option<Box<dyn AnyChange>> {
        Some(Box::new(Remove(self.name.clone())))
    }
}

impl Webhook {
    fn of(wire: v1::Webhook) -> Webhook {
        Webhook {
            url: Secret::default(),
            signing_secret: Secret::default(),
            credentials: Credentials::of(&wire.credential_kinds),
            origin: origin(&wire.origin).ok(),
            event_types: wire.event_types.into_iter().collect(),
            name: wire.name,
        }
    }

    fn secrets(&self) -> [Named<'_>; 2] {
        [("url", Some(&self.url)), ("signing_secret", Some(&self.signing_secret))]
    }
}

fn origin(url: &str) -> Result<Destination, String> {
    let to = Destination::parse(url)?;
    if !to.is_http() {
        return Err("a webhook needs an https URL".to_owned());
    }
    Ok(Destination { path: String::new(), ..to })
}

struct Edit {
    wanted: Webhook,
    current: Option<Webhook>,
    known: Vec<Difference>,
}

impl Change for Edit {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let wanted = &self.wanted;
        let (request_id, name) = (reeve_client::request_id(), wanted.name.clone());
        let (url, signing_secret) =
            (hidden::text(Some(&wanted.url)), hidden::text(Some(&wanted.signing_secret)));
        let event_types: Vec<String> = wanted.event_types.iter().cloned().collect();
        let credentials = wanted.credentials.wire();
        let Some(current) = &self.current else {
            let request = session.ask(v1::CreateWebhookRequest {
                request_id,
                name,
                url,
                event_types,
                ca_pem: String::new(),
                validate_only,
                credentials,
                signing_secret,
            });
            session.api()?.webhooks().create_webhook(request).await?;
            return Ok(Findings::default());
        };
        // Policies treat any event types in a request as a new subscription.
        let has_new_types = wanted.event_types != current.event_types;
        let request = session.ask(v1::UpdateWebhookRequest {
            request_id,
            name,
            url,
            all_event_types: has_new_types && event_types.is_empty(),
            event_types: if has_new_types { event_types } else { Vec::new() },
            credentials,
            clear_credentials: wanted.credentials.clears(&current.credentials),
            signing_secret,
            validate_only,
            ..Default::default()
        });
        let response = session.api()?.webhooks().update_webhook(request).await.map_err(|status| {
            let failure = Failure::from(status);
            let command = format!("first run `reeve webhook set {} --take-over`", wanted.name);
            Failure { what: failure.what.replace("add --take-over", &command), ..failure }
        })?;
        Ok(hidden::findings(response.into_inner().changed_fields, &self.known))
    }
}

struct Remove(String);

impl Change for Remove {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = v1::RemoveWebhookRequest {
            request_id: reeve_client::request_id(),
            name: self.0.clone(),
            validate_only,
        };
        session.api()?.webhooks().remove_webhook(session.ask(request)).await?;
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
        let (url, other) = (secrets.of("https://a.example/hunter2"), secrets.of("https://b.example/hunter2"));
        let (signing, token) = (secrets.of(TestSecrets::SIGNING), secrets.of("hunter2"));
        let hook = |fields: &str| format!("webhooks: [{{name: a, {fields}}}]");
        let both = "credentials: {ca_pem: {stored: true}, bearer_token: {stored: true}}";
        let same = hook(&format!("url: {url}, {both}"));
        let fleet = format!("allowed_hosts: [{{host: a.example}}]\n{same}");
        assert_export_matches(&fleet);
        assert_export_matches(&same);
        let steps = planned(&fleet, &same).unwrap().steps;
        assert!(steps[0].is_probe && steps[0].differences.is_empty());
        let moved = hook(&format!("url: {other}"));
        for (file, expected) in [
            (hook(&format!("url: {url}")), r#"- credentials.bearer_token: "(hidden)""#),
            (
                hook(&format!("url: {url}, credentials: {{ca_pem: {{stored: true}}}}")),
                "ca_pem: this change needs",
            ),
            (hook(&format!("url: {url}, {both}, event_types: [reeve.tenant.moved]")), r#"["tenant.moved"]"#),
            (hook(&format!("url: {url}, event_types: [born]")), "must be one of"),
            (hook(&format!("url: {url}, signing_secret: {token}")), "signing_secret: must be whsec_"),
            (hook(&format!("url: {url}, credentials: {{client_key_pem: {token}}}")), "together with"),
            (moved.clone(), r#"~ origin: "https://a.example" -> "https://b.example""#),
            (format!("allowed_hosts: [{{host: b.example}}]\n{moved}"), "b.example:443 is an allowed host"),
            (format!("allowed_hosts: []\n{same}"), "allowed_hosts lacks its host"),
            (format!("webhooks: [{{name: b, url: {url}}}]"), "signing_secret: this change needs"),
            (format!("webhooks: [{{name: b, url: {url}, signing_secret: {signing}}}]"), "remove webhook a"),
        ] {
            let text = shown(&fleet, &file);
            assert!(text.contains(expected) && !text.contains("hunter2"), "{file}\n{text}");
        }
    }

    #[test]
    fn the_fleets_webhook_matches_its_listing() {
        let yaml = "{name: A, url: {stored: true}, event_types: [tenant.moved, backup.failed], \
                    credentials: {client_cert_pem: {stored: true}, client_key_pem: {stored: true}}}";
        let mut listed: Webhook = serde_saphyr::from_str(yaml).unwrap();
        listed.normalize(Path::new(".")).unwrap();
        let wire = v1::Webhook {
            name: "a".into(),
            event_types: vec!["tenant.moved".into(), "backup.failed".into()],
            credential_kinds: vec!["client_certificate".into()],
            ..Default::default()
        };
        assert_eq!(Webhook::of(wire).to_json(), listed.to_json());
    }
}
