//! Notices steps that a failover to a lagging replica has undone, although the registry has recorded them as done.

use std::collections::BTreeMap;

use reeve_database::{Error, admission};
use reeve_domain::TenantId;
use reeve_host::admission::list::List;
use tracing::warn;

use super::Admission;
use super::marks::{self, Mark};
use crate::external::sessions;
use crate::records::RecordWriter;

const DATABASES: &str = "SELECT datname::text, oid::bigint FROM pg_database WHERE datname = ANY ($1::name[])";

impl Admission {
    /// Only a signed record proves that a tenant has left. A restored registry may merely not know it.
    pub(crate) fn use_records(&self, records: RecordWriter) {
        let _ = self.records.set(records);
    }

    /// Why a tenant that the registry has placed here is not as its operations left it.
    pub(crate) fn loss_of(&self, tenant: &TenantId) -> Option<Error> {
        let mark = self.marks.lock().get(tenant).copied();
        match mark {
            None if self.list().allowlists.contains_key(tenant) => Some(Error::permanent(
                "TENANT_LOST",
                "the server lacks this tenant, which a failover may have lost; restore a backup, move it back, \
                 or delete it with --no-backup",
            )),
            Some(Mark::Reverted) => Some(Error::permanent(
                "RESTORE_LOST",
                "a failover has lost the last restore or its undo; see `reeve explain RESTORE_LOST`",
            )),
            _ => None,
        }
    }

    /// Whether the registry has the tenant on this group now.
    pub(crate) async fn is_listed(&self, tenant: &TenantId) -> Result<bool, Error> {
        self.fetch_unless(|_| false).await?;
        Ok(self.list().allowlists.contains_key(tenant))
    }

    /// Marks a tenant whose roles were created again as in service.
    pub(crate) async fn note_recreated(&self, tenant: &TenantId) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        self.mark(tenant, Some(Mark::Open)).await.map(drop)
    }

    /// Remembers the tenant's database after a swap, and admits the tenant if the one before was missing or reverted.
    pub(crate) async fn note_swapped(&self, tenant: &TenantId, oid: i64) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        self.swapped_in.lock().insert(tenant.clone(), oid);
        let mark = marks::of(&self.server, tenant).await?;
        if mark == Some(Mark::Reverted) {
            self.mark(tenant, Some(Mark::Open)).await?;
        }
        if let Some(is_open) = super::wanted(&self.list(), tenant, mark) {
            admission::set(&self.server, tenant, is_open).await?;
        }
        Ok(())
    }

    /// The next acting agent may swap databases without this one seeing it.
    pub(in crate::external) fn forget_swaps(&self) {
        self.swapped_in.lock().clear();
    }

    /// A database that is in service again after its tenant has left would take writes that no client can find.
    pub(super) async fn close_departed(
        &self,
        list: &List,
        marks: &mut BTreeMap<TenantId, Mark>,
    ) -> Result<(), Error> {
        let is_unlisted = |id: &TenantId| !list.allowlists.contains_key(id);
        let Some(records) = self.records.get().filter(|_| marks.keys().any(is_unlisted)) else {
            return Ok(());
        };
        let deleted = records.tenants().into_iter().filter(|(_, is_gone)| *is_gone);
        for tenant in deleted.map(|(id, _)| id).chain(records.departed()) {
            if !is_unlisted(&tenant) || marks.get(&tenant).is_none_or(|mark| *mark == Mark::Frozen) {
                continue;
            }
            match admission::set(&self.server, &tenant, false).await {
                // The isolation check reports the privilege that keeps it open.
                Err(error) if error.is_permanent() => continue,
                closed => closed?,
            };
            sessions::end_of_tenant(&self.server, &tenant).await?;
            marks::set(&self.server, &tenant, None).await?;
            marks.remove(&tenant);
            warn!(%tenant, "closed the database of a tenant that has moved away or was deleted");
        }
        Ok(())
    }

    /// The tenant stays open: only an operator may take it out of service.
    pub(super) async fn mark_reverted(&self, marks: &mut BTreeMap<TenantId, Mark>) -> Result<(), Error> {
        let mut expected = self.swapped_in.lock().clone();
        expected.retain(|tenant, _| marks.get(tenant) == Some(&Mark::Open));
        if expected.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = expected.keys().map(TenantId::as_str).collect();
        let found = sqlx::query_as(DATABASES).bind(names).fetch_all(&self.server);
        let found: Vec<(String, i64)> = found.await?;
        let found: BTreeMap<String, i64> = found.into_iter().collect();
        for (tenant, oid) in expected {
            if found.get(tenant.as_str()).is_some_and(|found| *found != oid) {
                marks::set(&self.server, &tenant, Some(Mark::Reverted)).await?;
                warn!(%tenant, "the server has gone back to the database from before a restore");
                marks.insert(tenant, Mark::Reverted);
            }
        }
        Ok(())
    }
}
