//! The section `tenants`.

mod change;
mod checks;
mod fields;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use reeve_client::v1::{self, tenant::State};
use reeve_convert as convert;
use reeve_domain::TenantId;
use reeve_domain::schema::migration::private_channel;
use reeve_domain::tenant::limits::QUOTA_BYTES_MIN;
use reeve_domain::tenant::{ALLOWLIST_MAX, CLAIMS_MAX, locale};
use reeve_domain::text::bytes_from_mib;
use reeve_domain::values::{Claim, Slug};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::fields::{Class, Limits, ListedClaim, Quota, RegionPolicy, SchemaPolicy, SettingValue, Size};
use super::backup_policy::BackupPolicy;
use crate::commands::apply::kind::{Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan};
use crate::commands::apply::values::{is_default, normalize_database_settings};
use crate::commands::tenant::set::{edit::claims_of, setting};
use crate::commands::{backup, tenant};
use crate::failure::Failure;
use crate::session::Session;

/// A customer with a database of its own. Removing it from the files does not delete it.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Tenant {
    /// Up to 40 of a-z, 0-9 and "-".
    slug: String,
    /// Default: the slug.
    #[serde(default, skip_serializing_if = "is_default")]
    display_name: String,
    region_policy: RegionPolicy,
    schema: SchemaPolicy,
    /// What selects the tenant in addition to its slug.
    #[serde(default, skip_serializing_if = "is_default")]
    claims: BTreeSet<ListedClaim>,
    #[serde(default, skip_serializing_if = "is_default")]
    labels: BTreeMap<String, String>,
    /// Settings for the tenant's services.
    #[serde(default, deserialize_with = "fields::settings", skip_serializing_if = "is_default")]
    settings: BTreeMap<String, SettingValue>,
    /// PostgreSQL settings of its database, such as timezone.
    #[serde(default, skip_serializing_if = "is_default")]
    database_settings: BTreeMap<String, String>,
    /// The addresses from which its services may connect. Default: the agent's postgres.default_cidrs.
    #[serde(default, skip_serializing_if = "is_default")]
    allowlist_cidrs: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    limits: Limits,
    #[serde(skip_serializing_if = "Option::is_none")]
    quota: Option<Quota>,
    /// Whether other tenants may share its PostgreSQL server. Default: shared.
    #[serde(default, skip_serializing_if = "is_default")]
    class: Class,
    /// The ICU locale by which its database sorts text, such as vi-VN. It cannot be changed.
    #[serde(default, skip_serializing_if = "is_default")]
    locale: String,
    /// Keeps it only on members that are encrypted at rest.
    #[serde(default, skip_serializing_if = "is_default")]
    require_encryption: bool,
    /// Default: it follows the fleet's policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_policy: Option<BackupPolicy>,
    #[serde(skip)]
    id: String,
    /// The operation that creates the tenant, unless it has succeeded.
    #[serde(skip)]
    onboarding: Option<String>,
}

impl Kind for Tenant {
    const KEY: &'static str = "tenants";
    const NOUN: &'static str = "tenant";
    const UNLISTED: Unlisted = Unlisted::DriftInSection;

    fn name(&self) -> String {
        self.slug.clone()
    }

    fn normalize(&mut self, _: &Path) -> Result<(), String> {
        *self = Tenant {
            allowlist_cidrs: self.check()?,
            require_encryption: self.require_encryption,
            backup_policy: self.backup_policy.take().filter(|policy| !is_default(policy)),
            database_settings: normalize_database_settings("database_settings", &self.database_settings)?,
            ..Tenant::of(&self.wire())
        };
        Ok(())
    }

    async fn observe(session: &Session) -> Result<Vec<Tenant>, Failure> {
        let (tenants, _) = tenant::list(session, "", State::Unspecified).await?;
        let summaries = backup::list_summaries(session).await?.summaries;
        let own = summaries.into_iter().filter(|summary| summary.own_policy);
        let policies: BTreeMap<String, v1::BackupPolicy> =
            own.filter_map(|summary| Some((summary.tenant_id, summary.policy?))).collect();
        let request = session.ask(v1::GetEncryptionRequest::default());
        let response = session.api()?.encryption().get_encryption(request).await?.into_inner();
        let encrypted = response.encryption.unwrap_or_default().tenants;
        let observed = |wire: &v1::Tenant| Tenant {
            require_encryption: encrypted.contains(&wire.slug),
            backup_policy: policies.get(&wire.id).map(BackupPolicy::of),
            ..Tenant::of(wire)
        };
        Ok(tenants.iter().filter(|wire| is_customer(wire)).map(observed).collect())
    }

    fn plan(pairs: &[Pair<'_, Tenant>], fleet: &[Tenant], plan: &mut Plan) {
        steps::add(pairs, fleet, plan);
    }
}

/// Copies, previews and the scratch databases of trials end by themselves, as does a deletion.
fn is_customer(wire: &v1::Tenant) -> bool {
    let channel = wire.schema.as_ref().map(|schema| &schema.channel);
    let is_scratch =
        TenantId::parse(&wire.id).is_ok_and(|id| channel == Some(&private_channel::name_of(&id)));
    !wire.is_copy && !is_scratch && wire.state() != State::Deleting
}

impl Tenant {
    /// Leaves out the backup policy and the requirement of encryption, which other calls return.
    fn of(wire: &v1::Tenant) -> Tenant {
        let regions = wire.region_policy.clone().unwrap_or_default();
        let mut claims = claims_of(wire);
        claims.retain(|claim| !matches!(claim, Claim::Slug(slug) if slug.as_str() == wire.slug));
        let settings = setting::all(wire.settings.as_ref()).into_iter();
        let is_onboarding = matches!(wire.state(), State::Provisioning | State::Failed);
        Tenant {
            slug: wire.slug.clone(),
            display_name: if wire.display_name == wire.slug {
                String::new()
            } else {
                wire.display_name.clone()
            },
            region_policy: RegionPolicy {
                allowed: regions.allowed.iter().filter(|region| **region != regions.home).cloned().collect(),
                home: regions.home,
            },
            schema: SchemaPolicy { channel: wire.schema.clone().unwrap_or_default().channel },
            claims: claims.iter().map(ListedClaim::of).collect(),
            labels: wire.labels.clone().into_iter().collect(),
            settings: settings.map(|(name, value)| (name, SettingValue(value))).collect(),
            database_settings: wire.database_settings.clone().into_iter().collect(),
            allowlist_cidrs: wire.allowlist_cidrs.iter().cloned().collect(),
            limits: Limits { connections: wire.limits.unwrap_or_default().connections },
            quota: wire
                .quota
                .map(|quota| Quota { size_bytes: Size(quota.size_bytes), block_growth: quota.block_growth }),
            class: if wire.class() == v1::tenant::Class::Dedicated {
                Class::Dedicated
            } else {
                Class::Shared
            },
            // An adopted database can have a locale that a new tenant cannot.
            locale: locale::parse(&wire.locale).unwrap_or_else(|_| wire.locale.clone()),
            require_encryption: false,
            backup_policy: None,
            id: wire.id.clone(),
            onboarding: is_onboarding.then(|| wire.current_operation.clone()),
        }
    }

    fn wire(&self) -> v1::Tenant {
        let slug = self.slug.to_ascii_lowercase();
        let settings = self.settings.iter().map(|(name, value)| (name.clone(), value.0.clone())).collect();
        v1::Tenant {
            display_name: if self.display_name.is_empty() { slug.clone() } else { self.display_name.clone() },
            slug,
            region_policy: Some(v1::RegionPolicy {
                home: self.region_policy.home.to_ascii_lowercase(),
                allowed: self.region_policy.allowed.iter().map(|name| name.to_ascii_lowercase()).collect(),
            }),
            schema: Some(v1::SchemaPolicy {
                channel: self.schema.channel.to_ascii_lowercase(),
                ..Default::default()
            }),
            claims: self
                .claims
                .iter()
                .filter_map(|one| one.parse().ok())
                .map(|one| convert::claim(&one))
                .collect(),
            labels: self.labels.clone().into_iter().collect(),
            settings: Some(convert::settings(&settings)),
            allowlist_cidrs: self.allowlist_cidrs.iter().cloned().collect(),
            limits: Some(v1::Limits { connections: self.limits.connections }),
            quota: self
                .quota
                .map(|quota| v1::Quota { size_bytes: quota.size_bytes.0, block_growth: quota.block_growth }),
            class: self.class.wire().into(),
            locale: self.locale.clone(),
            ..Default::default()
        }
    }

    fn create_request(&self) -> v1::CreateTenantRequest {
        let wire = self.wire();
        v1::CreateTenantRequest {
            slug: wire.slug,
            display_name: wire.display_name,
            region_policy: wire.region_policy,
            class: wire.class,
            claims: wire.claims,
            schema: wire.schema,
            allowlist_cidrs: wire.allowlist_cidrs,
            limits: wire.limits,
            settings: wire.settings,
            labels: wire.labels,
            locale: wire.locale,
            require_encryption: self.require_encryption,
            ..Default::default()
        }
    }

    /// Makes the registry's checks that need no state, because a step may have no dry run. Returns the allowlist as the
    /// registry writes it.
    fn check(&self) -> Result<BTreeSet<String>, String> {
        for claim in &self.claims {
            claim.parse().map_err(|why| format!("claims: {:?} {why}", claim.key))?;
        }
        let request = v1::CreateTenantRequest { locale: String::new(), ..self.create_request() };
        let parsed = convert::wanted_from_wire(&request).map_err(|bad| bad.to_string())?;
        for (field, count, max) in [
            ("claims", self.claims.len(), CLAIMS_MAX - 1),
            ("allowlist_cidrs", self.allowlist_cidrs.len(), ALLOWLIST_MAX),
        ] {
            if count > max {
                return Err(format!("{field}: has {count}; at most {max} are allowed"));
            }
        }
        if !(1..=1000).contains(&self.limits.connections) {
            return Err("limits.connections: must be 1 to 1000".to_owned());
        }
        if self.quota.is_some_and(|quota| quota.size_bytes.0 < QUOTA_BYTES_MIN) {
            return Err(format!("quota.size_bytes: must be at least {}", bytes_from_mib(QUOTA_BYTES_MIN)));
        }
        Ok(parsed.allowlist.iter().map(ToString::to_string).collect())
    }

    /// With its slug.
    fn all_claims(&self) -> BTreeSet<Claim> {
        let slug = Slug::parse(&self.slug).ok().map(Claim::Slug);
        self.claims.iter().filter_map(|claim| claim.parse().ok()).chain(slug).collect()
    }

    fn without_claims(&self, claims: &BTreeSet<Claim>) -> Tenant {
        let mut rest = self.clone();
        rest.claims.retain(|listed| !listed.parse().is_ok_and(|claim| claims.contains(&claim)));
        rest
    }
}
