//! Writes a tenant's deletion marker to the backup store, and looks for the marker before a tenant is recovered.

use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use reeve_client::grpc::Api;
use reeve_convert::time;
use reeve_database::Error;
use reeve_domain::backup::deleted::marker::{DELETED, ERASED};
use reeve_host::store;
use reeve_proto::v1::{CheckDeletion, MarkDeletion, StoreAccess};
use reeve_storage::backup::deletion::{self, Deletion};
use reeve_storage::backup::{Expected, clock};

use super::Context;
use crate::stores::access;

/// The timeout for each store. A store that is down must not block a deletion or a recovery.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// A marker with the current time.
pub(super) fn now(is_erased: bool) -> Deletion {
    Deletion { is_erased, micros: Timestamp::now().as_microsecond() }
}

/// Writes the marker to the backup store. If that store is copied to a second store, writes the marker there too.
/// Returns a warning for each write that failed.
pub(super) async fn write(context: &Context<'_>, order: &MarkDeletion) -> Vec<String> {
    let warning = |name: &str, error: Error| {
        format!(
            "store {name} has no marker of this deletion, so a registry restored from an older backup may not \
             know that the tenant was deleted: {error}"
        )
    };
    let (first, copy) = match stores(context, &order.store).await {
        Ok(stores) => stores,
        Err(error) => return vec![warning(&order.store, error)],
    };
    // `write_to` checks that a store's folder has these contents, so that it never writes the marker into an empty
    // mount point.
    let expected = Expected { backups: order.store_has_backups, archives: order.store_has_archives };
    let in_copy = Expected { backups: order.copy_is_started, archives: false };
    let mut warnings = Vec::new();
    for (access, expected) in [(first, expected)].into_iter().chain(copy.map(|copy| (copy, in_copy))) {
        if let Err(error) = in_time(write_to(&access, expected, context.tenant.id.as_str())).await {
            warnings.push(warning(&access.name, error));
        }
    }
    warnings
}

async fn write_to(access: &StoreAccess, expected: Expected, tenant: &str) -> Result<(), Error> {
    let store = store::store(access)?;
    expected.check_mounted(&store)?;
    Ok(deletion::write(&store, tenant, now(false)).await?)
}

/// Fails if a store has a marker that forbids the recovery. Otherwise returns warnings, such as for a store that could
/// not be read.
pub(super) async fn check(
    context: &Context<'_>,
    order: Option<&CheckDeletion>,
) -> Result<Vec<String>, Error> {
    let Some(order) = order else {
        return Ok(Vec::new());
    };
    let mut all = Vec::new();
    for name in &order.stores {
        let (first, copy) = stores(context, name).await?;
        all.push(first);
        all.extend(copy);
    }
    let tenant = context.tenant.id.as_str();
    let reads: Vec<_> = all.iter().map(|access| in_time(read_from(access, tenant))).collect();
    let (mut markers, mut warnings) = (Vec::new(), Vec::new());
    for (access, read) in all.iter().zip(join_all(reads).await) {
        match read {
            Ok(marker) => markers.extend(marker),
            Err(error) => {
                warnings
                    .push(format!("cannot check whether store {} records a deletion: {error}", access.name));
            }
        }
    }
    warnings.extend(judge(order, &markers)?);
    Ok(warnings)
}

async fn read_from(access: &StoreAccess, tenant: &str) -> Result<Option<Deletion>, Error> {
    let store = store::store(access)?;
    Ok(deletion::read(&store, tenant).await?)
}

/// Fails if one of the markers forbids the recovery. Returns a warning if the tenant was deleted but
/// `order.allows_deleted` is set.
fn judge(order: &CheckDeletion, markers: &[Deletion]) -> Result<Option<String>, Error> {
    let outdated_before = order.outdated_before.as_ref().and_then(time::micros).unwrap_or(0);
    let current = markers.iter().filter(|marker| marker.micros >= outdated_before);
    let Some(marker) = current.max_by_key(|marker| marker.is_erased) else {
        return Ok(None);
    };
    let at = clock::show(marker.micros);
    match (marker.is_erased, order.allows_deleted) {
        (true, _) => {
            Err(Error::permanent(ERASED, format!("the store records that the tenant was erased at {at}")))
        }
        (false, false) => {
            Err(Error::permanent(DELETED, format!("the store records that the tenant was deleted at {at}")))
        }
        (false, true) => Ok(Some(format!("the store records that the tenant was deleted at {at}"))),
    }
}

async fn stores(context: &Context<'_>, name: &str) -> Result<(StoreAccess, Option<StoreAccess>), Error> {
    let api: Option<&Api> = context.backups.map(|services| &services.api);
    let api = api.ok_or_else(|| Error::permanent("BAD_ORDER", "this agent was started without backups"))?;
    in_time(access::named_store(api, name)).await
}

async fn in_time<T>(work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let result = tokio::time::timeout(STORE_TIMEOUT, work).await;
    result.unwrap_or_else(|_| Err(Error::retry("BACKUP_STORE", "no response in time")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_marker_forbids_recovery_unless_it_is_outdated() {
        let marker = |is_erased, micros| Deletion { is_erased, micros };
        for (markers, allows_deleted, expected) in [
            (vec![], false, "go on"),
            (vec![marker(false, 9), marker(true, 9)], false, "go on"),
            (vec![marker(false, 11)], false, DELETED),
            (vec![marker(false, 11)], true, "warn"),
            (vec![marker(true, 12), marker(false, 11)], true, ERASED),
        ] {
            let order = CheckDeletion {
                stores: Vec::new(),
                outdated_before: Some(time::from_micros(10)),
                allows_deleted,
            };
            let found = match judge(&order, &markers) {
                Ok(None) => "go on".to_owned(),
                Ok(Some(_)) => "warn".to_owned(),
                Err(error) => error.code().to_owned(),
            };
            assert_eq!(found, expected, "{markers:?}");
        }
    }
}
