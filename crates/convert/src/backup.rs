//! Converts backup stores, policies and the backup catalog to and from protobuf messages.

use reeve_domain::backup::restore::Point;
use reeve_domain::backup::retention::{self, KeptAs};
use reeve_domain::backup::store::{self, S3};
use reeve_domain::backup::verify::Load;
use reeve_domain::backup::{
    Backup, Catalog, Failure, Kind, Policy, Status, Store, deleted, policy, schedule,
};
use reeve_domain::relocation::former_slugs;
use reeve_domain::schema::migration::versions;
use reeve_domain::{BackupId, Stamp, State, TenantId};

use crate::{BadField, time, wal_archive};
use reeve_proto::v1;

/// Converts a store. The result omits the credentials, and includes the number and total size of the store's backups.
pub fn store(state: &State, from: &Store, now: Stamp) -> v1::Store {
    let backups = state.backups.values().flat_map(|catalog| &catalog.backups);
    let original = state.store_copies.get(&from.name).map(|copy| &copy.of);
    let is_here = |b: &&Backup| b.at.store == from.name || (b.copied && Some(&b.at.store) == original);
    let sizes = backups.filter(is_here).map(|b| b.size_bytes);
    let (backups, size_bytes) =
        sizes.fold((0, 0u64), |(count, sum), size| (count + 1, sum.saturating_add(size)));
    v1::Store {
        name: from.name.to_string(),
        region: from.region.to_string(),
        url: from.url.clone(),
        s3: from.s3.as_ref().map(s3_options),
        pitr_days: from.pitr_days,
        create_time: Some(time::timestamp(from.added)),
        current: store::current(state, &from.region) == Some(from),
        backups,
        size_bytes,
        copy: super::backup_store::copy_status(state, from, now),
        no_registry_backups: state.stores_without_registry.contains(&from.name),
        registry_backups: None,
        read_only: from.is_read_only,
    }
}

/// The connection settings of a bucket, without the access keys.
pub fn s3_options(from: &S3) -> v1::S3Options {
    v1::S3Options {
        endpoint: from.endpoint.clone(),
        region: from.region.clone(),
        virtual_hosted: from.virtual_hosted,
        ca_pem: from.ca_pem.clone(),
        allow_plain_http: from.allow_plain_http,
        skip_checksum: from.skip_checksum,
        instance_role: from.keys.is_none(),
        sse_s3: from.sse_s3,
        sse_kms_key_id: from.sse_kms_key_id.clone(),
    }
}

/// A policy, with every field set.
pub fn policy(from: Policy) -> v1::BackupPolicy {
    v1::BackupPolicy {
        every: Some(time::millis(from.every_ms)),
        daily: Some(from.daily),
        weekly: Some(from.weekly),
        monthly: Some(from.monthly),
        yearly: Some(from.yearly),
        drill_every: Some(time::millis(from.drill_every_ms)),
        keep_replaced: Some(time::millis(from.keep_replaced_ms)),
    }
}

/// Parses a request to update a backup policy.
pub fn policy_update_from_wire(wire: &v1::UpdatePolicyRequest) -> Result<policy::Update, BadField> {
    let values = wire.policy.unwrap_or_default();
    if !wire.reset && values == v1::BackupPolicy::default() {
        return Err(BadField::new("policy", "must set at least one field, unless reset is set"));
    }
    let read = |field: &str, length: Option<prost_types::Duration>| {
        let ms = |length| {
            let length =
                time::length(&length).ok_or_else(|| BadField::new(field, "is not a valid duration"))?;
            // Round up, so that an interval under 1 ms is later refused as too short. Rounding down would give 0,
            // which turns the schedule off.
            Ok(u64::try_from(length.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
        };
        length.map(ms).transpose()
    };
    Ok(policy::Update {
        tenant: None,
        reset: wire.reset,
        every_ms: read("policy.every", values.every)?,
        daily: values.daily,
        weekly: values.weekly,
        monthly: values.monthly,
        yearly: values.yearly,
        drill_every_ms: read("policy.drill_every", values.drill_every)?,
        keep_replaced_ms: read("policy.keep_replaced", values.keep_replaced)?,
    })
}

/// Reads a backup's id. Returns `None` if the text is "latest".
pub fn backup_id_from_wire(field: &str, text: &str) -> Result<Option<BackupId>, BadField> {
    match text {
        "latest" => Ok(None),
        id => BackupId::parse(id).map(Some).map_err(|_| {
            BadField::new(
                field,
                "must be \"latest\", or an id such as b_0123456789abcdef from `reeve backup ls TENANT`",
            )
        }),
    }
}

/// Reads the source of a restore, which is a backup or a point in time.
pub fn point_from_wire(wire: Option<&v1::RestoreSource>) -> Result<Point, BadField> {
    match wire.and_then(|wire| wire.source.as_ref()) {
        Some(v1::restore_source::Source::Backup(id)) => {
            Ok(backup_id_from_wire("source.backup", id)?.map_or(Point::Latest, Point::Backup))
        }
        Some(v1::restore_source::Source::Time(at)) => time::micros(at)
            .map(Point::Time)
            .ok_or_else(|| BadField::new("source.time", "is not a time between 1970 and 9999")),
        Some(v1::restore_source::Source::LatestTime(true)) => Ok(Point::LatestTime),
        Some(v1::restore_source::Source::LatestTime(false)) => {
            Err(BadField::new("source.latest_time", "must be true, or left out"))
        }
        None => Err(BadField::new("source", "is required: a backup or a time")),
    }
}

/// A tenant's backups, newest first.
pub fn backups(state: &State, tenant: &TenantId, now: Stamp) -> Vec<v1::Backup> {
    let reviewed = retention::review(state, tenant, now).into_iter().rev();
    let convert = |(one, kept_as)| Some(backup(state, tenant, state.backups.get(tenant)?, one, kept_as));
    reviewed.filter_map(convert).collect()
}

fn backup(
    state: &State,
    tenant: &TenantId,
    catalog: &Catalog,
    from: &Backup,
    kept_as: Option<KeptAs>,
) -> v1::Backup {
    let channel = state.tenants.get(tenant).map(|tenant| &tenant.schema.channel);
    let version_name = channel.map_or("", |channel| versions::name(state, channel, from.schema_version));
    let (drilled, load_failed) = match catalog.last_load(from) {
        Some(Load::Drilled(at)) => (Some(at), None),
        Some(Load::Failed(at)) => (None, Some(at)),
        None => (None, None),
    };
    let kind = match from.kind {
        Kind::Scheduled => v1::backup::Kind::Scheduled,
        Kind::Manual => v1::backup::Kind::Manual,
        Kind::Final => v1::backup::Kind::Final,
        Kind::PointInTime => v1::backup::Kind::PointInTime,
        Kind::Move => v1::backup::Kind::Move,
    };
    let state = match from.status {
        Status::Verified => v1::backup::State::Verified,
        Status::Damaged => v1::backup::State::Damaged,
        Status::NoKey => v1::backup::State::NoKey,
        Status::Expiring => v1::backup::State::Expiring,
    };
    v1::Backup {
        id: from.at.id.to_string(),
        kind: kind.into(),
        state: state.into(),
        store: from.at.store.to_string(),
        owner_id: from.at.owner.to_string(),
        data_time: Some(time::timestamp(from.data_time)),
        verify_time: Some(time::timestamp(from.verified)),
        size_bytes: from.size_bytes,
        database_bytes: from.database_bytes,
        rows: from.rows,
        schema_version: from.schema_version,
        schema_version_name: version_name.to_owned(),
        kept_as: kept_as.map_or("", KeptAs::as_str).to_owned(),
        drill_time: drilled.map(time::timestamp),
        load_failure_time: load_failed.map(time::timestamp),
    }
}

/// The tenants that can be undeleted or reclaimed, of those that the caller `sees`.
pub fn recoverable(state: &State, sees: &dyn Fn(&TenantId) -> bool) -> Vec<v1::RecoverableTenant> {
    let mut found = Vec::new();
    for (id, catalog) in &state.backups {
        if let Some(gone) = deleted::get(state, id).filter(|_| catalog.latest().is_some() && sees(id)) {
            found.push(v1::RecoverableTenant {
                tenant_id: id.to_string(),
                slug: gone.profile.slug.to_string(),
                claims: gone.profile.claims.iter().map(crate::claim).collect(),
                deleted: true,
            });
        }
    }
    for id in former_slugs::reclaimable(state).into_iter().filter(|id| sees(id)) {
        found.extend(former_slugs::of(state, id).map(|slug| v1::RecoverableTenant {
            tenant_id: id.to_string(),
            slug: slug.to_string(),
            ..Default::default()
        }));
    }
    found
}

/// Summarizes a tenant's backups. The tenant may have been deleted.
pub fn summary(state: &State, id: &TenantId, now: Stamp) -> v1::BackupSummary {
    let empty = Catalog::default();
    let catalog = state.backups.get(id).map_or(&empty, AsRef::as_ref);
    let tenant = state.tenants.get(id);
    let store = tenant.and_then(|tenant| store::for_tenant(state, tenant));
    let latest = retention::review(state, id, now).into_iter().rfind(|(b, _)| b.protects());
    let error = |failure: &Option<Failure>| failure.as_ref().map(|f| f.error.clone()).unwrap_or_default();
    let replaced = catalog.kept.iter().rev().map(|kept| v1::ReplacedDatabase {
        name: kept.name.clone(),
        group: kept.group.to_string(),
        replace_time: Some(time::timestamp(kept.replaced)),
        keep_until: Some(time::timestamp(kept.until)),
    });
    let leftovers = catalog.leftovers.iter().map(|leftover| v1::MoveLeftover {
        group: leftover.group.to_string(),
        operation_id: leftover.operation.to_string(),
        time: Some(time::timestamp(leftover.since)),
    });
    v1::BackupSummary {
        tenant_id: id.to_string(),
        slug: deleted::slug_of(state, id).map(ToString::to_string).unwrap_or_default(),
        policy: Some(policy(policy::of(state, id))),
        own_policy: catalog.policy.is_some(),
        legal_hold: policy::is_held(state, id),
        store: store.map(|store| store.name.to_string()).unwrap_or_default(),
        backups: catalog.backups.len() as u32,
        size_bytes: catalog.backups.iter().fold(0, |sum, b| b.size_bytes.saturating_add(sum)),
        latest: latest.map(|(one, kept_as)| backup(state, id, catalog, one, kept_as)),
        next_time: tenant.and_then(|t| schedule::next_backup(state, t)).map(time::timestamp),
        overdue: tenant.is_some_and(|tenant| schedule::is_overdue(state, tenant, now)),
        backup_error: error(&catalog.backup_failure),
        expiry_error: error(&catalog.expiry_failure),
        last_drill: catalog.drill.as_ref().map(|drill| v1::Drill {
            backup_id: drill.backup.to_string(),
            time: Some(time::timestamp(drill.at)),
            took: drill.error.is_none().then(|| time::millis(drill.took_ms)),
            error: drill.error.clone().unwrap_or_default(),
        }),
        replaced: replaced.collect(),
        move_leftovers: leftovers.collect(),
        delete_time: deleted::get(state, id).map(|deleted| time::timestamp(deleted.at)),
        undelete_until: deleted::undelete_until(state, id).map(time::timestamp),
        window: Some(wal_archive::window(state, id, now))
            .filter(|window| tenant.is_some() || !window.ranges.is_empty()),
        restore_error: error(&catalog.restore_failure),
    }
}
