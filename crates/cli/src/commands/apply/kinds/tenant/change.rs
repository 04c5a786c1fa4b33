//! The calls that create and update a tenant.

use std::collections::BTreeMap;

use reeve_client::v1::{self, ErrorReason};

use super::Tenant;
use super::fields::Class;
use crate::commands::apply::kind::{Change, Findings};
use crate::commands::tenant::apply::{ended, finish, shortage, with_current};
use crate::commands::{group, tenant};
use crate::failure::{Exit, Failure};
use crate::output::ToJson;
use crate::session::Session;
use crate::wait;

pub(super) struct Create {
    pub wanted: Tenant,
    /// What the dry run asks for.
    pub trial: Tenant,
}

pub(super) struct Update {
    pub before: Tenant,
    pub wanted: Tenant,
    /// What the dry run asks for.
    pub trial: Tenant,
}

/// Checks that a region can take several new tenants. It changes nothing.
pub(super) struct Capacity {
    pub region: String,
    pub class: Class,
    pub count: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Backups,
    Encryption,
    Fields,
    Allowlist,
    DatabaseSettings,
    Channel,
}

/// Each call with the fields that it changes. Those of `Fields` are also the paths of the update mask.
const CALLS: [(Call, &[&str]); 6] = [
    // First, because PostgreSQL may reject what the dry run has accepted.
    (Call::DatabaseSettings, &["database_settings"]),
    (Call::Backups, &["backup_policy"]),
    (Call::Encryption, &["require_encryption"]),
    (
        Call::Fields,
        &["display_name", "claims", "labels", "settings", "region_policy", "class", "limits", "quota"],
    ),
    (Call::Allowlist, &["allowlist_cidrs"]),
    (Call::Channel, &["schema"]),
];

impl Change for Create {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let tenant = if validate_only { &self.trial } else { &self.wanted };
        let request_id = reeve_client::request_id();
        let request = v1::CreateTenantRequest { request_id, validate_only, ..tenant.create_request() };
        let created = session.api()?.tenants().create_tenant(session.ask(request)).await?.into_inner();
        if !validate_only {
            // The request has no place for the last three fields.
            let before = Tenant {
                id: created.tenant.unwrap_or_default().id,
                onboarding: Some(wait::started(created.operation)?.id),
                database_settings: BTreeMap::new(),
                quota: None,
                backup_policy: None,
                ..self.wanted.clone()
            };
            update(session, &before, &self.wanted).await?;
        }
        Ok(Findings::default())
    }
}

impl Change for Update {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let mut findings = Findings::default();
        if !validate_only {
            return update(session, &self.before, &self.wanted).await.map(|()| findings);
        }
        for (call, fields) in calls(&self.before, &self.trial) {
            let edit = Edit { call, fields: &fields, before: &self.before, wanted: &self.trial };
            match edit.send(session, "", true).await {
                Err(failure) if failure.reason == Some(ErrorReason::OperationInProgress) => {
                    let fields = fields.join(", ");
                    findings
                        .not_checked
                        .push(format!("{fields}, because an operation is running on the tenant"));
                }
                result => drop(result?),
            }
        }
        Ok(findings)
    }
}

impl Change for Capacity {
    async fn send(&self, session: &Session, _: bool) -> Result<Findings, Failure> {
        let groups = group::all(session, "").await?.groups;
        match shortage(&groups, &self.region, self.class.wire(), self.count) {
            Some(why) => Err(Failure::usage(why, "")),
            None => Ok(Findings::default()),
        }
    }
}

/// The calls that turn `before` into `wanted`, each with the fields that differ.
pub(super) fn calls(before: &Tenant, wanted: &Tenant) -> Vec<(Call, Vec<&'static str>)> {
    let (before, wanted) = (before.to_json(), wanted.to_json());
    let mut needed = Vec::new();
    for (call, fields) in CALLS {
        let differing: Vec<&str> =
            fields.iter().copied().filter(|field| before[*field] != wanted[*field]).collect();
        if !differing.is_empty() {
            needed.push((call, differing));
        }
    }
    needed
}

async fn update(session: &Session, before: &Tenant, wanted: &Tenant) -> Result<(), Failure> {
    if let Some(operation) = &before.onboarding {
        finish(session, operation).await?;
    }
    for (call, fields) in calls(before, wanted) {
        let edit = Edit { call, fields: &fields, before, wanted };
        with_current(session, &before.id, async |live| edit.make(session, live).await).await?;
    }
    Ok(())
}

/// One call.
pub(super) struct Edit<'a> {
    pub call: Call,
    pub fields: &'a [&'static str],
    pub before: &'a Tenant,
    pub wanted: &'a Tenant,
}

impl Edit<'_> {
    async fn make(&self, session: &Session, mut live: v1::Tenant) -> Result<(), Failure> {
        let is_operation = matches!(self.call, Call::Allowlist | Call::DatabaseSettings | Call::Channel);
        if is_operation && !live.current_operation.is_empty() {
            ended(session, &live.current_operation).await?;
            live = tenant::get(session, &live.id).await?.0;
        }
        if let Some(field) = self.changed_since_plan(&live) {
            let why = "another client has changed it since the plan was made";
            return Err(Failure::new(Exit::Conflict, format!("{field} was not changed"), why));
        }
        match self.send(session, &live.etag, false).await? {
            Some(operation) => finish(session, &operation.id).await,
            None => Ok(()),
        }
    }

    /// The planned etag cannot decide this, because the same run's rollout changes it.
    pub fn changed_since_plan(&self, live: &v1::Tenant) -> Option<&'static str> {
        let live = Tenant {
            require_encryption: self.before.require_encryption,
            backup_policy: self.before.backup_policy.clone(),
            ..Tenant::of(live)
        };
        let (live, before) = (live.to_json(), self.before.to_json());
        self.fields.iter().copied().find(|field| live[*field] != before[*field])
    }

    async fn send(
        &self,
        session: &Session,
        etag: &str,
        validate_only: bool,
    ) -> Result<Option<v1::Operation>, Failure> {
        let (api, request_id, tenant) = (session.api()?, reeve_client::request_id(), self.before.id.clone());
        match self.call {
            Call::Fields | Call::DatabaseSettings => {
                let request =
                    v1::UpdateTenantRequest { request_id, validate_only, ..self.update_request(etag) };
                Ok(api.tenants().update_tenant(session.ask(request)).await?.into_inner().operation)
            }
            Call::Allowlist => {
                let request = v1::SetAllowlistRequest {
                    request_id,
                    tenant,
                    etag: etag.to_owned(),
                    allowlist_cidrs: self.wanted.allowlist_cidrs.iter().cloned().collect(),
                    validate_only,
                    ..Default::default()
                };
                Ok(api.tenants().set_allowlist(session.ask(request)).await?.into_inner().operation)
            }
            Call::Channel => {
                let (slug, channel) = (&self.wanted.slug, &self.wanted.schema.channel);
                let request = v1::SetTenantChannelRequest {
                    request_id,
                    tenant,
                    channel: channel.clone(),
                    validate_only,
                };
                let response = api.migrations().set_tenant_channel(session.ask(request)).await?.into_inner();
                if !validate_only && response.schema.is_some_and(|schema| schema.behind) {
                    session.print_note(&format!(
                        "{slug} lacks migrations of {channel}; the next rollout applies them"
                    ));
                }
                Ok(response.operation)
            }
            Call::Encryption => {
                let waive = !self.wanted.require_encryption;
                let request = v1::RequireEncryptionRequest {
                    request_id,
                    tenant,
                    waive,
                    validate_only,
                    ..Default::default()
                };
                api.encryption().require_encryption(session.ask(request)).await?;
                Ok(None)
            }
            Call::Backups => {
                let policy = self.wanted.backup_policy.clone().unwrap_or_default();
                policy.store(session, &tenant, validate_only).await.map(|()| None)
            }
        }
    }

    pub fn update_request(&self, etag: &str) -> v1::UpdateTenantRequest {
        let (before, wanted) = (&self.before.database_settings, &self.wanted.database_settings);
        // The request names only the settings that change. An empty value removes one.
        let changed =
            before.keys().chain(wanted.keys()).filter(|name| before.get(*name) != wanted.get(*name));
        let changed = changed.map(|name| (name.clone(), wanted.get(name).cloned().unwrap_or_default()));
        v1::UpdateTenantRequest {
            tenant: Some(v1::Tenant {
                id: self.before.id.clone(),
                etag: etag.to_owned(),
                database_settings: changed.collect(),
                ..self.wanted.wire()
            }),
            update_mask: self.fields.iter().map(ToString::to_string).collect(),
            ..Default::default()
        }
    }
}
