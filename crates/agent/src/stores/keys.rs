//! Writes the current key ring to a store, and uses the ring to re-encrypt each tenant's backup key in that store.
//!
//! The registry does the encryption, so the agent never sees an unencrypted key. Each object in the store is replaced
//! in one write, and does not depend on the other objects. So the work can safely be interrupted at any point.

use std::time::Duration;

use futures::future::try_join_all;
use reeve_client::grpc::Api;
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::store;
use reeve_proto::v1::{RewrapBackupKeysRequest, StoreKeysOrder, SyncStoreKeysRequest, TenantKeyObject};
use reeve_storage::backup::{Expected, delete_ring, read_key, replace_key, tenants, write_ring};
use reeve_storage::store::{Reason, Store, StoreError};
use tracing::{debug, info, warn};

const SYNC_EVERY: Duration = Duration::from_secs(2);
/// The pause after a failure, or when the registry has no key ring.
const PAUSE: Duration = Duration::from_secs(10);
const BATCH: usize = 16;
const FAILPOINT: &str = "sync_store_keys";

/// Runs as long as the agent does.
pub(super) async fn run(api: Api) {
    loop {
        let mut pause = SYNC_EVERY;
        match api.keys().sync_store_keys(SyncStoreKeysRequest::default()).await {
            Ok(response) => {
                for order in response.into_inner().orders {
                    let report = carry_out(&api, &order).await;
                    if !report.error.is_empty() {
                        warn!(
                            store = report.store,
                            error = report.error,
                            "cannot write the key ring to a store"
                        );
                        pause = PAUSE;
                    }
                    // If this report is lost, the registry sends the order again. Repeating an order is harmless.
                    let _ = api.keys().sync_store_keys(report).await;
                }
            }
            Err(status) => debug!(error = status.message(), "SyncStoreKeys failed"),
        }
        tokio::time::sleep(pause).await;
    }
}

async fn carry_out(api: &Api, order: &StoreKeysOrder) -> SyncStoreKeysRequest {
    let mut report = SyncStoreKeysRequest {
        store: order.store.clone().unwrap_or_default().name,
        generation: order.generation,
        ..Default::default()
    };
    match update(api, order, &mut report).await {
        Ok(()) if report.error.is_empty() => info!(store = report.store, "wrote the key ring to a store"),
        Ok(()) => {}
        Err(error) => report.error = error.what.replace("backup.s3.", ""),
    }
    report
}

async fn update(
    api: &Api,
    order: &StoreKeysOrder,
    report: &mut SyncStoreKeysRequest,
) -> Result<(), StoreError> {
    let store = store::open(&order.store.clone().unwrap_or_default())?;
    let expected = Expected { backups: order.has_backups, archives: order.has_archives };
    expected.check_mounted(&store)?;
    failpoint::at(FAILPOINT, false, Failpoint::Before).await;
    for wal_key in &order.wal_keys {
        write_ring(&store, *wal_key, order.ring_json.as_bytes()).await?;
    }
    for wal_key in &order.retired_wal_keys {
        delete_ring(&store, *wal_key).await?;
    }
    let all = tenants(&store).await?;
    for batch in all.chunks(BATCH) {
        let reads: Vec<_> = batch.iter().map(|tenant| read(&store, tenant)).collect();
        let mut old: Vec<TenantKeyObject> = try_join_all(reads).await?.into_iter().flatten().collect();
        old.retain(|object| !object.wrapped_key.starts_with(&order.prefix));
        if old.is_empty() {
            continue;
        }
        let request = RewrapBackupKeysRequest {
            store: report.store.clone(),
            generation: order.generation,
            objects: old.clone(),
        };
        let response = api.keys().rewrap_backup_keys(request).await;
        let response =
            response.map_err(|status| StoreError::new(Reason::Registry, status.message().to_owned()))?;
        let new = response.into_inner().objects;
        let mut writes = Vec::new();
        for (old, new) in old.iter().zip(&new) {
            match (new.wrapped_key.is_empty(), new.error.is_empty()) {
                (false, _) => {
                    writes.push(replace_key(&store, &old.tenant_id, &old.wrapped_key, &new.wrapped_key))
                }
                (true, true) => report.unreadable += 1,
                (true, false) => report.error = format!("tenants/{}/key: {}", old.tenant_id, new.error),
            }
        }
        failpoint::at(FAILPOINT, false, Failpoint::Midway).await;
        try_join_all(writes).await?;
    }
    failpoint::at(FAILPOINT, false, Failpoint::After).await;
    Ok(())
}

/// Reads a tenant's encrypted key. A damaged key is returned as empty, so that the registry treats it like any other
/// key that it cannot decrypt.
async fn read(store: &Store, tenant: &str) -> Result<Option<TenantKeyObject>, StoreError> {
    let wrapped_key = match read_key(store, tenant).await {
        Err(error) if error.reason == Reason::NoKey => Some(Vec::new()),
        read => read?,
    };
    Ok(wrapped_key.map(|wrapped_key| TenantKeyObject {
        tenant_id: tenant.to_owned(),
        wrapped_key,
        error: String::new(),
    }))
}
