//! Compares values that the registry stores and never returns. Only its dry run can find that one differs.

use std::path::Path;

use reeve_client::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::commands::apply::diff::{self, Difference};
use crate::commands::apply::kind::{Findings, Kind};
use crate::commands::apply::plan::{Pair, Plan};
use crate::commands::apply::values::Secret;
use crate::output::ToJson;

const HIDDEN: &str = "(hidden)";

/// A secret's field, and the secret if the object has it.
pub(super) type Named<'a> = (&'static str, Option<&'a Secret>);

/// The differences that are known without a dry run, such as a secret that is added or removed.
pub(super) fn differences<K: Kind>(current: Option<&K>, wanted: &K) -> Vec<Difference> {
    let mut found = diff::between(&current.to_json(), &wanted.to_json());
    for one in found.iter_mut().filter(|one| one.from.is_boolean() || one.to.is_boolean()) {
        if let Some(field) = one.field.strip_suffix(".stored").map(str::to_owned) {
            let hide = |value: &Value| if value.is_null() { Value::Null } else { HIDDEN.into() };
            *one = Difference { field, from: hide(&one.from), to: hide(&one.to) };
        }
    }
    found
}

/// A dry run's `changed_fields`, except those that the plan shows already.
pub(super) fn findings(changed_fields: Vec<String>, known: &[Difference]) -> Findings {
    let new = changed_fields.into_iter().filter(|field| known.iter().all(|one| one.field != *field));
    let differences = new.map(|field| Difference { field, from: HIDDEN.into(), to: "(changed)".into() });
    Findings { differences: differences.collect(), ..Findings::default() }
}

/// A dry run names a removed value as it names a changed one.
pub(super) fn show_as_removed(findings: &mut Findings, field: &str) {
    for one in findings.differences.iter_mut().filter(|one| one.field == field) {
        one.to = Value::Null;
    }
}

/// Shows where a secret URL leads, if that changes.
pub(super) fn new_origin(current: Option<&str>, wanted: &str) -> Option<Difference> {
    (current != Some(wanted)).then(|| Difference {
        field: "origin".to_owned(),
        from: current.to_json(),
        to: wanted.into(),
    })
}

pub(super) fn load<'a>(
    secrets: impl IntoIterator<Item = (&'static str, &'a mut Option<Secret>)>,
    folder: &Path,
) -> Result<(), String> {
    for (field, secret) in secrets {
        if let Some(secret) = secret {
            secret.load(field, folder)?;
        }
    }
    Ok(())
}

/// The secret for a request. Empty if it is omitted or stored.
pub(super) fn text(secret: Option<&Secret>) -> String {
    secret.and_then(Secret::value).unwrap_or_default().to_owned()
}

pub(super) fn is_any_given(secrets: &[Named<'_>]) -> bool {
    secrets.iter().any(|(_, secret)| secret.and_then(Secret::value).is_some())
}

/// Adds a problem for each secret that is `{stored: true}`. Returns whether there is none.
pub(super) fn require<K: Kind>(secrets: &[Named<'_>], pair: &Pair<'_, K>, plan: &mut Plan) -> bool {
    let mut is_complete = true;
    for why in secrets.iter().filter_map(|&(field, secret)| secret?.required(field).err()) {
        plan.refuse(pair, why);
        is_complete = false;
    }
    is_complete
}

pub(super) fn check_signing_secret(secret: Option<&Secret>) -> Result<(), String> {
    let key = secret.and_then(Secret::value).map(reeve_storage::webhook::chosen_key);
    key.transpose().map(drop).map_err(|why| format!("signing_secret: {why}"))
}

/// How Reeve and the endpoint authenticate each other.
#[derive(Clone, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Credentials {
    /// The CAs to trust instead of the public ones and the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ca_pem: Option<Secret>,
    /// A client certificate and its chain. It may also hold the private key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client_cert_pem: Option<Secret>,
    /// The client certificate's private key.
    #[serde(default, skip_serializing)]
    client_key_pem: Option<Secret>,
    /// For HTTP: sent as "Authorization: Bearer TOKEN".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bearer_token: Option<Secret>,
    /// For NATS: a .creds file or an NKey seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    nats_credentials: Option<Secret>,
}

impl Credentials {
    /// The stored credentials, from the API's `credential_kinds`.
    pub fn of(kinds: &[String]) -> Credentials {
        let stored = |kind: &str| kinds.iter().any(|one| one == kind).then(Secret::default);
        Credentials {
            ca_pem: stored("ca"),
            client_cert_pem: stored("client_certificate"),
            client_key_pem: None,
            bearer_token: stored("bearer_token"),
            nats_credentials: stored("nats_credentials"),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.secrets().iter().all(|(_, secret)| secret.is_none())
    }

    pub fn load(&mut self, folder: &Path) -> Result<(), String> {
        let secrets = [
            ("credentials.ca_pem", &mut self.ca_pem),
            ("credentials.client_cert_pem", &mut self.client_cert_pem),
            ("credentials.client_key_pem", &mut self.client_key_pem),
            ("credentials.bearer_token", &mut self.bearer_token),
            ("credentials.nats_credentials", &mut self.nats_credentials),
        ];
        load(secrets, folder)?;
        let is_given = |secret: Option<&Secret>| secret.map(|secret| secret.value().is_some());
        let (cert, key) = (is_given(self.client_cert_pem.as_ref()), is_given(self.client_key_pem.as_ref()));
        if key.is_some() && key != cert {
            return Err("credentials.client_key_pem: give it together with client_cert_pem".to_owned());
        }
        Ok(())
    }

    /// Leaves out the private key, which counts as a part of its certificate.
    pub fn secrets(&self) -> [Named<'_>; 4] {
        [
            ("credentials.ca_pem", self.ca_pem.as_ref()),
            ("credentials.client_cert_pem", self.client_cert_pem.as_ref()),
            ("credentials.bearer_token", self.bearer_token.as_ref()),
            ("credentials.nats_credentials", self.nats_credentials.as_ref()),
        ]
    }

    /// Whether one of `current` is removed. The API can remove only all of them.
    pub fn clears(&self, current: &Credentials) -> bool {
        let mut both = self.secrets().into_iter().zip(current.secrets());
        both.any(|((_, wanted), (_, stored))| wanted.is_none() && stored.is_some())
    }

    /// Those for which the change cannot use a stored value.
    pub fn needed(&self, current: Option<&Credentials>) -> Vec<Named<'_>> {
        let mut needed = self.secrets().to_vec();
        if let Some(current) = current.filter(|current| !self.clears(current)) {
            let stored = current.secrets();
            needed.retain(|(field, _)| stored.iter().any(|(name, one)| name == field && one.is_none()));
        }
        needed
    }

    /// `None` if no value is given.
    pub fn wire(&self) -> Option<v1::SinkCredentials> {
        is_any_given(&self.secrets()).then(|| v1::SinkCredentials {
            ca_pem: text(self.ca_pem.as_ref()),
            client_cert_pem: text(self.client_cert_pem.as_ref()),
            client_key_pem: text(self.client_key_pem.as_ref()),
            bearer_token: text(self.bearer_token.as_ref()),
            nats_credentials: text(self.nats_credentials.as_ref()),
        })
    }
}

/// Secrets in temporary files, for the tests of each kind.
#[cfg(test)]
pub(super) struct TestSecrets(tempfile::TempDir);

#[cfg(test)]
impl TestSecrets {
    pub const SIGNING: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    pub fn create() -> TestSecrets {
        TestSecrets(tempfile::tempdir().unwrap())
    }

    /// The YAML that refers to this value.
    pub fn of(&self, value: &str) -> String {
        let path = self.0.path().join(reeve_client::request_id());
        std::fs::write(&path, value).unwrap();
        format!("{{file: \"{}\"}}", path.display())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_secret_is_named_once() {
        let known = [Difference { field: "mask".to_owned(), from: Value::Null, to: HIDDEN.into() }];
        let found = findings(vec!["mask".to_owned(), "sink_url".to_owned()], &known);
        let lines: Vec<String> = found.differences.iter().flat_map(Difference::lines).collect();
        assert_eq!(lines, [r#"~ sink_url: "(hidden)" -> "(changed)""#]);
    }
}
