//! An edit of a tenant's name, claims, labels and settings. Both `tenant set` and `tenant apply` use it.

use std::collections::{BTreeMap, BTreeSet};

use reeve_client::v1;
use reeve_convert as convert;
use reeve_domain::tenant::Setting;
use reeve_domain::values::Claim;

use super::setting;
use crate::failure::Failure;
use crate::session::Session;

#[derive(Clone)]
pub(crate) struct Fields {
    pub display_name: String,
    pub claims: BTreeSet<Claim>,
    pub labels: BTreeMap<String, String>,
    pub settings: BTreeMap<String, Setting>,
}

pub(crate) struct Edit {
    id: String,
    etag: String,
    before: Fields,
    pub wanted: Fields,
}

impl Edit {
    /// An edit that changes nothing until the caller modifies `wanted`.
    pub fn of(tenant: &v1::Tenant) -> Edit {
        let before = Fields {
            display_name: tenant.display_name.clone(),
            claims: claims_of(tenant),
            labels: tenant.labels.clone().into_iter().collect(),
            settings: setting::all(tenant.settings.as_ref()),
        };
        Edit { id: tenant.id.clone(), etag: tenant.etag.clone(), wanted: before.clone(), before }
    }

    /// Drops the etag, for a dry run that must not fail if the tenant has changed since it was read.
    pub fn without_etag(mut self) -> Edit {
        self.etag.clear();
        self
    }

    /// Describes the changes: a new name, added and removed claims, and new or changed labels and settings.
    pub fn changes(&self) -> Vec<String> {
        let (before, wanted) = (&self.before, &self.wanted);
        let mut changes = Vec::new();
        if wanted.display_name != before.display_name {
            changes.push(format!("name \"{}\"", wanted.display_name));
        }
        changes.extend(wanted.claims.difference(&before.claims).map(|claim| format!("+{claim}")));
        changes.extend(before.claims.difference(&wanted.claims).map(|claim| format!("-{claim}")));
        let labels = wanted.labels.iter().filter(|(name, value)| before.labels.get(*name) != Some(value));
        changes.extend(labels.map(|(name, value)| format!("label {name}={value}")));
        let settings =
            wanted.settings.iter().filter(|(name, value)| before.settings.get(*name) != Some(value));
        changes.extend(settings.map(|(name, value)| format!("setting {name}={}", setting::json(value))));
        changes
    }

    /// Sends the fields that differ.
    pub async fn send(self, session: &Session, validate_only: bool) -> Result<(), Failure> {
        let (before, wanted) = (&self.before, &self.wanted);
        let fields = [
            ("display_name", wanted.display_name != before.display_name),
            ("claims", wanted.claims != before.claims),
            ("labels", wanted.labels != before.labels),
            ("settings", wanted.settings != before.settings),
        ];
        let request = self.request(reeve_client::request_id(), fields, validate_only);
        session.api()?.tenants().update_tenant(session.ask(request)).await?;
        Ok(())
    }

    /// Builds a request that updates the fields marked true in `fields`. The registry refuses the request if the
    /// tenant has changed since it was read.
    pub fn request(
        self,
        request_id: String,
        fields: [(&str, bool); 4],
        validate_only: bool,
    ) -> v1::UpdateTenantRequest {
        let mut request = v1::UpdateTenantRequest { request_id, validate_only, ..Default::default() };
        let tenant = request.tenant.insert(v1::Tenant { id: self.id, etag: self.etag, ..Default::default() });
        // Fill in only the selected fields. A retry with the same request id then sends the same values, even if the
        // tenant's other fields have changed in the meantime.
        for (path, _) in fields.into_iter().filter(|(_, is_sent)| *is_sent) {
            match path {
                "claims" => tenant.claims = self.wanted.claims.iter().map(convert::claim).collect(),
                "labels" => tenant.labels = self.wanted.labels.clone().into_iter().collect(),
                "settings" => tenant.settings = Some(convert::settings(&self.wanted.settings)),
                _ => tenant.display_name.clone_from(&self.wanted.display_name),
            }
            request.update_mask.push(path.to_owned());
        }
        request
    }
}

pub(crate) fn claims_of(tenant: &v1::Tenant) -> BTreeSet<Claim> {
    let known = |claim| convert::claim_from_wire("claims", Some(claim)).ok();
    tenant.claims.iter().filter_map(known).collect()
}
