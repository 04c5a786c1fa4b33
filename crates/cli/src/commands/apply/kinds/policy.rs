//! The section `policies`.

use std::path::Path;

use reeve_client::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::commands::apply::kind::{AnyChange, Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan};
use crate::commands::apply::values::{Text, normalize_name};
use crate::failure::Failure;
use crate::session::Session;

/// Cedar rules that forbid some of what roles allow.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Policy {
    /// Up to 63 of a-z, 0-9 and "-".
    name: String,
    /// Its `forbid` rules.
    text: Text,
}

impl Kind for Policy {
    const KEY: &'static str = "policies";
    const NOUN: &'static str = "policy";
    const UNLISTED: Unlisted = Unlisted::DriftInSection;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, folder: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)?;
        self.text.load("text", folder)
    }

    async fn observe(session: &Session) -> Result<Vec<Policy>, Failure> {
        let request = session.ask(v1::ListPoliciesRequest::default());
        let policies = session.api()?.policies().list_policies(request).await?.into_inner().policies;
        Ok(policies.into_iter().map(|one| Policy { text: Text::new(&one.text), name: one.name }).collect())
    }

    fn plan(pairs: &[Pair<'_, Policy>], _: &[Policy], plan: &mut Plan) {
        for pair in pairs {
            // The registry reviews a policy together with the stored ones, so they change one at a time.
            plan.next_stage();
            plan.add(pair.step(pair.wanted.clone()));
        }
    }

    fn removal(&self) -> Option<Box<dyn AnyChange>> {
        Some(Box::new(Remove(self.name.clone())))
    }
}

impl Change for Policy {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = session.ask(v1::ApplyPolicyRequest {
            request_id: reeve_client::request_id(),
            name: self.name.clone(),
            text: format!("{}\n", self.text.as_str()),
            validate_only,
        });
        let warnings = session.api()?.policies().apply_policy(request).await?.into_inner().warnings;
        for warning in warnings.iter().filter(|_| validate_only) {
            session.print_warning(&format!("warning: policy {}: {warning}", self.name));
        }
        Ok(Findings::default())
    }
}

struct Remove(String);

impl Change for Remove {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = v1::RemovePolicyRequest {
            request_id: reeve_client::request_id(),
            name: self.0.clone(),
            validate_only,
        };
        session.api()?.policies().remove_policy(session.ask(request)).await?;
        Ok(Findings::default())
    }
}
