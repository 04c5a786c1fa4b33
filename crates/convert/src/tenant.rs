//! Converts tenants, and the request that creates a tenant.

use std::collections::{BTreeMap, HashMap};

use reeve_domain::machine::operation::SchedulingOptions;
use reeve_domain::tenant::database_settings::{self, DatabaseSettings};
use reeve_domain::tenant::{AccessMode, Class, Setting, Status, suspension};
use reeve_domain::values::{Cidr, Claim, Name, Slug};
use reeve_domain::{State, Tenant};

use crate::{
    BadField, claim, claims_from_wire, labels_from_wire, line, not_ready, scheduling_from_wire,
    settings_from_wire, tenant_state, time,
};
use reeve_proto::v1;

pub fn tenant(state: &State, from: &Tenant) -> v1::Tenant {
    let group = state.groups.get(&from.placement.group);
    let access_mode = match from.access_mode {
        AccessMode::ReadWrite => v1::tenant::AccessMode::ReadWrite,
        AccessMode::ReadOnly => v1::tenant::AccessMode::ReadOnly,
        AccessMode::Fenced => v1::tenant::AccessMode::Fenced,
    };
    let version_name = |version| {
        reeve_domain::schema::migration::versions::name(state, &from.schema.channel, version).to_owned()
    };
    v1::Tenant {
        id: from.id.to_string(),
        slug: from.slug.to_string(),
        display_name: from.display_name.clone(),
        state: tenant_state(from.status) as i32,
        access_mode: access_mode as i32,
        region_policy: Some(v1::RegionPolicy {
            home: from.regions.first().map(ToString::to_string).unwrap_or_default(),
            allowed: from.regions.iter().map(ToString::to_string).collect(),
        }),
        class: class(from.class) as i32,
        claims: from.claims.iter().map(claim).collect(),
        placement: Some(v1::Placement {
            group: from.placement.group.to_string(),
            region: group.map(|g| g.region.to_string()).unwrap_or_default(),
            database: state.database_of(from).to_owned(),
            number: from.placement.number.0,
            epoch: group.map(|g| g.epoch.0).unwrap_or_default(),
        }),
        schema: Some(v1::SchemaPolicy {
            channel: from.schema.channel.to_string(),
            target_version: from.schema.target,
            applied_version: from.schema.applied,
            applied_checksum: from.schema.checksum.clone(),
        }),
        applied_version_name: version_name(from.schema.applied),
        target_version_name: version_name(from.schema.target),
        allowlist_cidrs: from.allowlist.iter().map(ToString::to_string).collect(),
        limits: Some(v1::Limits { connections: from.connections_max }),
        quota: reeve_domain::tenant::limits::quota_of(state, &from.id).map(super::usage::quota),
        settings: Some(crate::settings(&from.settings)),
        labels: from.labels.clone().into_iter().collect(),
        etag: from.etag(),
        create_time: Some(time::timestamp(from.created)),
        update_time: Some(time::timestamp(from.updated)),
        current_operation: from.operation.as_ref().map(ToString::to_string).unwrap_or_default(),
        credential_version: from.credential.version,
        mod_revision: from.modified.0,
        legal_hold: from.legal_hold,
        fenced_because: from
            .dispute
            .iter()
            .flat_map(|dispute| &dispute.clashes)
            .map(ToString::to_string)
            .collect(),
        not_ready: from.unready.as_deref().map(not_ready),
        group_silent: state.is_on_silent_group(from),
        is_copy: reeve_domain::backup::mask::copy::is_copy(state, &from.id),
        admission_pending: reeve_domain::group::primary_opening::is_pending(state, from),
        suspension: suspension::of(state, from).map(|known| v1::tenant::Suspension {
            actor: known.actor.clone(),
            reason: known.reason.clone(),
            suspend_time: Some(time::timestamp(known.at)),
        }),
        adoption: state.adoption_of(from).map(super::adoption::adoption),
        locale: state.locales.get(&from.id).cloned().unwrap_or_default(),
        database_settings: database_settings(state, &from.id),
    }
}

/// The settings of a tenant's database.
pub(super) fn database_settings(state: &State, id: &reeve_domain::TenantId) -> HashMap<String, String> {
    let settings = state.database_settings.get(id);
    settings.cloned().into_iter().flatten().collect()
}

/// Reads database settings, and puts their names in lower case.
pub fn database_settings_from_wire(
    field: &str,
    wire: Option<&HashMap<String, String>>,
) -> Result<DatabaseSettings, BadField> {
    let mut settings = DatabaseSettings::new();
    for (name, value) in wire.into_iter().flatten() {
        let bad = |why: String| BadField::new(field, why);
        let name = database_settings::check(name, value).map_err(|error| bad(error.to_string()))?;
        if settings.insert(name.clone(), value.clone()).is_some() {
            return Err(bad(format!("has {name} twice")));
        }
    }
    Ok(settings)
}

pub(super) fn class(class: Class) -> v1::tenant::Class {
    match class {
        Class::Shared => v1::tenant::Class::Shared,
        Class::Dedicated => v1::tenant::Class::Dedicated,
    }
}

/// Reads a class; unset means shared.
pub fn class_from_wire(wire: i32) -> Result<Class, BadField> {
    match v1::tenant::Class::try_from(wire) {
        Ok(v1::tenant::Class::Dedicated) => Ok(Class::Dedicated),
        Ok(v1::tenant::Class::Shared | v1::tenant::Class::Unspecified) => Ok(Class::Shared),
        Err(_) => Err(BadField::new("class", "must be SHARED or DEDICATED")),
    }
}

/// Reads the tenant state that a request filters by. Returns `None` if the state is unset or `Deleted`.
pub fn status_from_wire(wire: v1::tenant::State) -> Option<Status> {
    match wire {
        v1::tenant::State::Provisioning => Some(Status::Provisioning),
        v1::tenant::State::Active => Some(Status::Active),
        v1::tenant::State::Suspended => Some(Status::Suspended),
        v1::tenant::State::Deleting => Some(Status::Deleting),
        v1::tenant::State::Failed => Some(Status::Failed),
        v1::tenant::State::Deleted | v1::tenant::State::Unspecified => None,
    }
}

/// A validated request to create a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewTenantSpec {
    pub slug: Slug,
    pub display_name: String,
    /// The allowed regions, starting with the home region.
    pub regions: Vec<Name>,
    pub class: Class,
    pub claims: Vec<Claim>,
    pub channel: Name,
    pub target: u32,
    pub allowlist: Vec<Cidr>,
    pub connections_max: u32,
    pub settings: BTreeMap<String, Setting>,
    pub labels: BTreeMap<String, String>,
    pub scheduling: SchedulingOptions,
    pub locale: Option<String>,
    pub zone: Option<Name>,
    pub encrypted: bool,
    pub database_settings: DatabaseSettings,
}

/// A new tenant's connection limit, if the request does not set a limit.
pub const CONNECTIONS_DEFAULT: u32 = 50;
/// The maximum number of allowed regions for a tenant.
const REGIONS_MAX: usize = 64;
/// The maximum length of a display name.
pub const DISPLAY_NAME_BYTES_MAX: usize = 200;

/// Reads address ranges.
pub fn allowlist_from_wire(wire: &[String]) -> Result<Vec<Cidr>, BadField> {
    let read = wire.iter().enumerate().map(|(i, cidr)| {
        let bad = |error| BadField::new(format!("allowlist_cidrs[{i}]"), error);
        Cidr::parse(cidr).map_err(bad)
    });
    read.collect()
}

/// Reads the allowed regions, with the home region first.
pub(super) fn regions_from_wire(policy: Option<&v1::RegionPolicy>) -> Result<Vec<Name>, BadField> {
    let policy = policy.ok_or_else(|| BadField::new("region_policy.home", "is required"))?;
    let home = Name::parse(&policy.home).map_err(|e| BadField::new("region_policy.home", e))?;
    let got = policy.allowed.len();
    if got > REGIONS_MAX {
        let why = format!("has {got}; at most {REGIONS_MAX} are allowed");
        return Err(BadField::new("region_policy.allowed", why));
    }
    let mut regions = vec![home];
    for (i, region) in policy.allowed.iter().enumerate() {
        let region =
            Name::parse(region).map_err(|e| BadField::new(format!("region_policy.allowed[{i}]"), e))?;
        if !regions.contains(&region) {
            regions.push(region);
        }
    }
    Ok(regions)
}

/// Reads and validates a request to create a tenant.
pub fn wanted_from_wire(wire: &v1::CreateTenantRequest) -> Result<NewTenantSpec, BadField> {
    let slug = Slug::parse(&wire.slug).map_err(|e| BadField::new("slug", e))?;
    let regions = regions_from_wire(wire.region_policy.as_ref())?;
    let claims = claims_from_wire("claims", &wire.claims)?;
    let schema = wire.schema.as_ref().ok_or_else(|| BadField::new("schema.channel", "is required"))?;
    let channel = Name::parse(&schema.channel).map_err(|e| BadField::new("schema.channel", e))?;
    let allowlist = allowlist_from_wire(&wire.allowlist_cidrs)?;
    line("display_name", &wire.display_name, DISPLAY_NAME_BYTES_MAX)?;
    let connections = wire.limits.as_ref().map_or(0, |l| l.connections);
    Ok(NewTenantSpec {
        display_name: if wire.display_name.is_empty() { slug.to_string() } else { wire.display_name.clone() },
        slug,
        regions,
        class: class_from_wire(wire.class)?,
        claims,
        channel,
        target: schema.target_version,
        allowlist,
        connections_max: if connections == 0 { CONNECTIONS_DEFAULT } else { connections },
        settings: settings_from_wire("settings", wire.settings.as_ref())?,
        labels: labels_from_wire("labels", &wire.labels)?,
        scheduling: scheduling_from_wire(wire.turn.as_ref())?,
        database_settings: database_settings_from_wire(
            "import.database_settings",
            wire.import.as_ref().map(|import| &import.database_settings),
        )?,
        encrypted: wire.require_encryption,
        zone: match wire.zone.as_str() {
            "" => None,
            text => Some(Name::parse(text).map_err(|error| BadField::new("zone", error))?),
        },
        locale: match wire.locale.as_str() {
            "" => None,
            text => Some(reeve_domain::tenant::locale::parse(text).map_err(|e| BadField::new("locale", e))?),
        },
    })
}

/// Reads the field `allowed_regions`, and drops duplicates.
pub(super) fn allowed_regions_from_wire(wire: &[String]) -> Result<Vec<Name>, BadField> {
    let got = wire.len();
    if got > REGIONS_MAX {
        return Err(BadField::new(
            "allowed_regions",
            format!("has {got}; at most {REGIONS_MAX} are allowed"),
        ));
    }
    let mut regions = Vec::new();
    for (i, region) in wire.iter().enumerate() {
        let region = Name::parse(region).map_err(|e| BadField::new(format!("allowed_regions[{i}]"), e))?;
        if !regions.contains(&region) {
            regions.push(region);
        }
    }
    Ok(regions)
}

/// Reads and validates a request to reclaim a tenant. The caller must put the home region at the start of `regions`.
pub fn reclaimed_from_wire(wire: &v1::ReclaimTenantRequest) -> Result<NewTenantSpec, BadField> {
    let slug = Slug::parse(&wire.slug).map_err(|e| BadField::new("slug", e))?;
    let regions = allowed_regions_from_wire(&wire.allowed_regions)?;
    Ok(NewTenantSpec {
        display_name: slug.to_string(),
        slug,
        regions,
        class: Class::Shared,
        claims: claims_from_wire("claims", &wire.claims)?,
        channel: Name::parse(&wire.channel).map_err(|e| BadField::new("channel", e))?,
        target: 0,
        allowlist: allowlist_from_wire(&wire.allowlist_cidrs)?,
        connections_max: CONNECTIONS_DEFAULT,
        settings: BTreeMap::new(),
        labels: BTreeMap::new(),
        scheduling: SchedulingOptions::default(),
        database_settings: Default::default(),
        encrypted: false,
        zone: None,
        locale: match wire.locale.as_str() {
            "" => None,
            text => Some(reeve_domain::tenant::locale::parse(text).map_err(|e| BadField::new("locale", e))?),
        },
    })
}

#[cfg(test)]
mod tests {
    use prost_types::value::Kind;

    use super::*;
    use crate::settings;

    fn request() -> v1::CreateTenantRequest {
        v1::CreateTenantRequest {
            slug: "cho-ray".into(),
            region_policy: Some(v1::RegionPolicy {
                home: "vn".into(),
                allowed: vec!["vn".into(), "eu".into()],
            }),
            schema: Some(v1::SchemaPolicy { channel: "ehr".into(), ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn omitted_fields_get_defaults() {
        let wanted = wanted_from_wire(&request()).unwrap();
        assert_eq!(wanted.connections_max, 50);
        assert_eq!(wanted.display_name, "cho-ray");
        assert_eq!(wanted.regions.len(), 2);
    }

    #[test]
    fn the_error_names_the_invalid_field() {
        let named = |change: fn(&mut v1::CreateTenantRequest)| {
            let mut wire = request();
            change(&mut wire);
            wanted_from_wire(&wire).unwrap_err().field
        };
        assert_eq!(named(|r| r.slug = "Chợ Rẫy".into()), "slug");
        assert_eq!(named(|r| r.region_policy = None), "region_policy.home");
        assert_eq!(named(|r| r.schema = None), "schema.channel");
        assert_eq!(
            named(|r| r.allowlist_cidrs = vec!["10.0.0.0/8".into(), "10.0.0.1/8".into()]),
            "allowlist_cidrs[1]"
        );
        assert_eq!(named(|r| r.claims = vec![v1::Claim::default()]), "claims[0].kind");
        let odd = prost_types::Value { kind: Some(Kind::NumberValue(0.5)) };
        let settings = prost_types::Struct { fields: [("beds".to_owned(), odd)].into() };
        assert_eq!(settings_from_wire("settings", Some(&settings)).unwrap_err().field, "settings.beds");
    }

    #[test]
    fn settings_round_trip() {
        let given: BTreeMap<_, _> = [
            ("beds".to_owned(), Setting::Int(900)),
            ("teaching".to_owned(), Setting::Bool(true)),
            ("lang".to_owned(), Setting::Text("vi".into())),
        ]
        .into();
        assert_eq!(settings_from_wire("settings", Some(&settings(&given))), Ok(given));
    }
}
