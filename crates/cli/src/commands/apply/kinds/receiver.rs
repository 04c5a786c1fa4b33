//! The section `receivers`.

use std::collections::BTreeMap;
use std::path::Path;

use reeve_client::v1;
use reeve_domain::monitoring::receiver::CONFIGURED;
use reeve_domain::stream::allowed_hosts::Destination;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::allowed_host::Hosts;
use super::hidden::{self, Named};
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{AnyChange, Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan, Step};
use crate::commands::apply::values::{Secret, is_default, normalize_name};
use crate::failure::Failure;
use crate::session::Session;

/// A place to which alerts are sent. Another kind or server needs the values of all its secrets.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Receiver {
    /// Up to 63 of a-z, 0-9 and "-".
    name: String,
    kind: ReceiverKind,
    /// The URL; for email, smtp://HOST or smtps://HOST. For PagerDuty, the default is its US endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret_url: Option<Secret>,
    /// The user of SMTP or of HTTP's basic authentication, unless the URL has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    secret_user: Option<Secret>,
    /// That user's password, unless the URL has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    password: Option<Secret>,
    /// For HTTP: sent as "Authorization: Bearer TOKEN".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bearer_token: Option<Secret>,
    /// For PagerDuty: the integration key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    routing_key: Option<Secret>,
    /// The CAs to trust instead of the public ones and the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ca_pem: Option<Secret>,
    /// For email: the sender. Default: the user if it is an address, or else the first recipient.
    #[serde(default, skip_serializing_if = "is_default")]
    email_from: String,
    /// For email: up to 20 recipients.
    #[serde(default, skip_serializing_if = "is_default")]
    email_to: Vec<String>,
    /// It gets alerts of at least this severity. Default: warning.
    #[serde(default, skip_serializing_if = "is_default")]
    min_severity: MinSeverity,
    /// It gets only alerts about tenants with all of these labels.
    #[serde(default, skip_serializing_if = "is_default")]
    labels: BTreeMap<String, String>,
    /// Its messages name tenants only by their ids.
    #[serde(default, skip_serializing_if = "is_default")]
    hide_tenant_slugs: bool,
    /// Empty for a listed receiver.
    #[serde(skip)]
    origin: String,
}

#[derive(Clone, Copy, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum ReceiverKind {
    Slack,
    Email,
    Pagerduty,
    Alertmanager,
    Webhook,
    Heartbeat,
}

const KINDS: [(ReceiverKind, v1::receiver::Kind); 6] = [
    (ReceiverKind::Slack, v1::receiver::Kind::Slack),
    (ReceiverKind::Email, v1::receiver::Kind::Email),
    (ReceiverKind::Pagerduty, v1::receiver::Kind::Pagerduty),
    (ReceiverKind::Alertmanager, v1::receiver::Kind::Alertmanager),
    (ReceiverKind::Webhook, v1::receiver::Kind::Webhook),
    (ReceiverKind::Heartbeat, v1::receiver::Kind::Heartbeat),
];

#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum MinSeverity {
    #[default]
    Warning,
    Critical,
}

impl Kind for Receiver {
    const KEY: &'static str = "receivers";
    const NOUN: &'static str = "receiver";
    const UNLISTED: Unlisted = Unlisted::DriftInSection;
    const HAS_SECRETS: bool = true;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, folder: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)?;
        match self.kind {
            ReceiverKind::Pagerduty if self.routing_key.is_none() => {
                return Err("routing_key: is required".to_owned());
            }
            ReceiverKind::Pagerduty => {}
            _ if self.secret_url.is_none() => return Err("secret_url: is required".to_owned()),
            _ => {}
        }
        let secrets = [
            ("secret_url", &mut self.secret_url),
            ("secret_user", &mut self.secret_user),
            ("password", &mut self.password),
            ("bearer_token", &mut self.bearer_token),
            ("routing_key", &mut self.routing_key),
            ("ca_pem", &mut self.ca_pem),
        ];
        hidden::load(secrets, folder)
    }

    async fn observe(session: &Session) -> Result<Vec<Receiver>, Failure> {
        let request = session.ask(v1::ListReceiversRequest::default());
        let receivers = session.api()?.alerts().list_receivers(request).await?.into_inner().receivers;
        receivers.into_iter().filter(|one| one.name != CONFIGURED).map(Receiver::of).collect()
    }

    fn plan(pairs: &[Pair<'_, Receiver>], _: &[Receiver], plan: &mut Plan) {
        let hosts = Hosts::of(plan);
        for pair in pairs {
            let Pair { wanted, current, .. } = *pair;
            let (secrets, mut differences) = (wanted.secrets(), hidden::differences(current, wanted));
            let is_probe = hidden::is_any_given(&secrets);
            if current.is_some() {
                // Only the registry normalises addresses, and finds a login in the URL.
                let has_url = wanted.secret_url.as_ref().and_then(Secret::value).is_some();
                differences.retain(|one| match one.field.as_str() {
                    "email_from" => !is_probe && !wanted.email_from.is_empty(),
                    "email_to" => !is_probe,
                    "secret_user" | "password" => !has_url,
                    field => field != "secret_url",
                });
            }
            if !is_probe && differences.is_empty() {
                let to = current.and_then(|current| Destination::parse_receiver(&current.origin).ok());
                if let Some(Err(why)) = to.map(|to| hosts.check(&to, false)) {
                    plan.refuse(pair, why);
                }
            } else if hidden::require(&wanted.needed(current), pair, plan) {
                let (known, hosts) = (differences.clone(), hosts.clone());
                let replace = Replace { wanted: wanted.clone(), current: current.cloned(), known, hosts };
                plan.add(Step { differences, is_probe, ..pair.step(replace) });
            }
        }
    }

    fn removal(&self) -> Option<Box<dyn AnyChange>> {
        Some(Box::new(Remove(self.name.clone())))
    }
}

impl Receiver {
    fn of(wire: v1::Receiver) -> Result<Receiver, Failure> {
        let Some((kind, _)) = KINDS.into_iter().find(|(_, known)| *known == wire.kind()) else {
            let what =
                format!("receiver {} is of a kind that this version of reeve does not know", wire.name);
            return Err(Failure::error(what, "").fix("upgrade reeve"));
        };
        let stored = |field: &str| wire.stored_fields.iter().any(|one| one == field).then(Secret::default);
        Ok(Receiver {
            kind,
            secret_url: Some(Secret::default()),
            secret_user: stored("secret_user"),
            password: stored("password"),
            bearer_token: stored("bearer_token"),
            routing_key: (kind == ReceiverKind::Pagerduty).then(Secret::default),
            ca_pem: stored("ca_pem"),
            min_severity: match wire.min_severity() {
                v1::alert::Severity::Critical => MinSeverity::Critical,
                _ => MinSeverity::Warning,
            },
            name: wire.name,
            email_from: wire.email_from,
            email_to: wire.email_to,
            labels: wire.labels.into_iter().collect(),
            hide_tenant_slugs: wire.hide_tenant_slugs,
            origin: wire.origin,
        })
    }

    fn secrets(&self) -> [Named<'_>; 6] {
        [
            ("secret_url", self.secret_url.as_ref()),
            ("secret_user", self.secret_user.as_ref()),
            ("password", self.password.as_ref()),
            ("bearer_token", self.bearer_token.as_ref()),
            ("routing_key", self.routing_key.as_ref()),
            ("ca_pem", self.ca_pem.as_ref()),
        ]
    }

    /// The secrets for which a change cannot use a stored value.
    fn needed(&self, current: Option<&Receiver>) -> Vec<Named<'_>> {
        let mut needed = self.secrets().to_vec();
        if let Some(current) = current.filter(|current| current.kind == self.kind) {
            let stored = current.secrets();
            needed.retain(|(field, _)| stored.iter().any(|(name, one)| name == field && one.is_none()));
        }
        needed
    }

    fn request(&self, replace: bool, validate_only: bool) -> v1::CreateReceiverRequest {
        let kind = KINDS.into_iter().find(|(known, _)| *known == self.kind).map(|(_, wire)| wire);
        let min_severity = match self.min_severity {
            MinSeverity::Warning => v1::alert::Severity::Warning,
            MinSeverity::Critical => v1::alert::Severity::Critical,
        };
        v1::CreateReceiverRequest {
            request_id: reeve_client::request_id(),
            name: self.name.clone(),
            kind: kind.unwrap_or_default().into(),
            secret_url: hidden::text(self.secret_url.as_ref()),
            secret_user: hidden::text(self.secret_user.as_ref()),
            password: hidden::text(self.password.as_ref()),
            bearer_token: hidden::text(self.bearer_token.as_ref()),
            routing_key: hidden::text(self.routing_key.as_ref()),
            email_from: self.email_from.clone(),
            email_to: self.email_to.clone(),
            min_severity: min_severity.into(),
            labels: self.labels.clone().into_iter().collect(),
            hide_tenant_slugs: self.hide_tenant_slugs,
            ca_pem: hidden::text(self.ca_pem.as_ref()),
            replace,
            validate_only,
            keep_fields: (self.secrets().into_iter())
                .filter(|(_, secret)| secret.is_some_and(|secret| secret.value().is_none()))
                .map(|(field, _)| field.to_owned())
                .collect(),
        }
    }
}

struct Replace {
    wanted: Receiver,
    current: Option<Receiver>,
    known: Vec<Difference>,
    hosts: Hosts,
}

impl Change for Replace {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = self.wanted.request(self.current.is_some(), validate_only);
        let new_host = Destination::parse_receiver(&request.secret_url).ok().filter(|to| self.hosts.adds(to));
        let response = session.api()?.alerts().create_receiver(session.ask(request)).await;
        match (response.map_err(Failure::from), new_host) {
            (Ok(response), _) if validate_only => self.findings(response.into_inner()),
            (Ok(_), _) => Ok(Findings::default()),
            // A receiver allows its own host, unless that needs an approval. So the dry run is not deferred at first.
            (Err(failure), Some(to)) if validate_only && failure.field.as_deref() == Some("secret_url") => {
                Ok(Findings {
                    differences: Vec::from_iter(hidden::new_origin(None, &to.to_string())),
                    not_checked: vec![format!(
                        "the registry can check it only when {} is an allowed host",
                        to.rule()
                    )],
                    refusal: None,
                })
            }
            (Err(failure), _) => Err(failure),
        }
    }
}

impl Replace {
    fn findings(&self, response: v1::CreateReceiverResponse) -> Result<Findings, Failure> {
        let new = Receiver::of(response.receiver.unwrap_or_default())?;
        let mut findings = hidden::findings(response.changed_fields, &self.known);
        for (field, _) in new.secrets().into_iter().filter(|(_, secret)| secret.is_none()) {
            hidden::show_as_removed(&mut findings, field);
        }
        let (found, current) = (&mut findings.differences, self.current.as_ref());
        found.extend(hidden::new_origin(current.map(|current| current.origin.as_str()), &new.origin));
        if current.is_some() {
            found.extend(hidden::differences(current, &new).into_iter().filter(|one| {
                one.field.starts_with("email_") && self.known.iter().all(|known| known.field != one.field)
            }));
        }
        if let Ok(to) = Destination::parse_receiver(&new.origin) {
            self.hosts.check(&to, true).map_err(|why| Failure::usage(why, ""))?;
            if !response.allowed_host.is_empty() && !self.hosts.adds(&to) {
                let field = "allowed_host".to_owned();
                found.push(Difference { field, from: Value::Null, to: response.allowed_host.into() });
            }
        }
        Ok(findings)
    }
}

struct Remove(String);

impl Change for Remove {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = v1::DeleteReceiverRequest {
            request_id: reeve_client::request_id(),
            name: self.0.clone(),
            validate_only,
        };
        session.api()?.alerts().delete_receiver(session.ask(request)).await?;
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
    fn a_change_keeps_the_stored_secrets_and_shows_a_removed_one() {
        let secrets = TestSecrets::create();
        let url = secrets.of("https://chat.example/hunter2");
        let chat = |fields: &str| format!("receivers: [{{name: chat, kind: slack, {fields}}}]");
        let fleet = chat("secret_url: {stored: true}");
        assert_export_matches(&fleet);
        assert!(planned(&fleet, &fleet).unwrap().steps.is_empty());
        let steps = planned(&fleet, &chat(&format!("secret_url: {url}, secret_user: {url}"))).unwrap().steps;
        assert!(steps[0].is_probe && steps[0].differences.is_empty());
        let with_token = chat("secret_url: {stored: true}, bearer_token: {stored: true}");
        assert_export_matches(&with_token);
        assert!(shown(&with_token, &fleet).contains(r#"- bearer_token: "(hidden)""#));
        for (file, expected) in [
            (fleet.replace("slack", "webhook"), "secret_url: this change needs"),
            (chat("secret_url: {stored: true}, min_severity: warning"), "1 unchanged"),
            (chat("secret_url: {stored: true}, min_severity: critical"), r#"+ min_severity: "critical""#),
            (chat(&format!("secret_url: {url}, password: {{stored: true}}")), "password: this change needs"),
            (chat(&format!("secret_url: {url}, labels: {{tier: gold}}")), r#"+ labels.tier: "gold""#),
            (chat("labels: {}"), "secret_url: is required"),
            ("receivers: [{name: a, kind: pagerduty}]".to_owned(), "routing_key: is required"),
            ("receivers: []".to_owned(), "remove receiver chat"),
        ] {
            let text = shown(&fleet, &file);
            assert!(text.contains(expected) && !text.contains("hunter2"), "{file}\n{text}");
        }
    }

    #[test]
    fn the_dry_run_finds_the_host_and_the_addresses() {
        let wire = |origin: &str, to: &str| v1::Receiver {
            name: "mail".into(),
            kind: v1::receiver::Kind::Email.into(),
            origin: origin.into(),
            email_to: vec![to.into()],
            stored_fields: vec!["secret_url".into(), "ca_pem".into()],
            ..Default::default()
        };
        let current = Receiver::of(wire("smtp://a.example:587", "a@example.com")).unwrap();
        let yaml = "{name: mail, kind: email, secret_url: {stored: true}, ca_pem: {stored: true}, email_to: [a@example.com]}";
        let wanted: Receiver = serde_saphyr::from_str(yaml).unwrap();
        assert_eq!(current.to_json(), wanted.to_json());
        assert_eq!(wanted.request(true, true).keep_fields, ["secret_url", "ca_pem"]);
        let found = |file: &str| {
            let hosts = Hosts::of(&planned("", file).unwrap());
            let replace =
                Replace { wanted: wanted.clone(), current: Some(current.clone()), known: Vec::new(), hosts };
            let findings = replace.findings(v1::CreateReceiverResponse {
                receiver: Some(wire("smtp://b.example:587", "b@example.com")),
                allowed_host: "b.example:587".into(),
                changed_fields: vec!["secret_url".into()],
            });
            match findings {
                Ok(found) => found.differences.into_iter().map(|one| one.field).collect::<Vec<_>>().join(" "),
                Err(failure) => failure.what,
            }
        };
        assert_eq!(found(""), "secret_url origin email_to allowed_host");
        assert_eq!(found("allowed_hosts: [{host: b.example}]"), "secret_url origin email_to");
        assert!(found("allowed_hosts: []").starts_with("allowed_hosts lacks its host"));
    }
}
