//! Detects lost steps. A failover to a lagging replica can undo a step that the registry has already recorded as done.

use std::collections::{BTreeMap, BTreeSet};

use reeve_database::Error;
use reeve_database::adoption::set_admission;
use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_domain::TenantId;
use reeve_host::admission::list::List;
use tracing::warn;

use super::Admission;
use super::marks::{self, Mark};
use crate::external::sessions;
use crate::records::RecordWriter;

const DATABASES: &str =
    "SELECT known_as::text, oid::bigint FROM {databases} d WHERE known_as = ANY ($1::name[])";
/// A lost restore is recorded by setting this comment on the tenant's `_a` role. The record is kept apart from the
/// tenant's [`Mark`], because other steps overwrite the mark.
const RESTORE_LOST: &str = "reeve: the last restore was lost";
const WITH_LOST_RESTORE: &str = "SELECT left(rolname, 14) FROM pg_shdescription, pg_get_userbyid(objoid) AS rolname \
    WHERE classoid = 'pg_authid'::regclass AND description = $1 AND rolname ~ '^t_[0-9a-f]{12}_a$' \
        AND (objoid IN {our_roles}) IS TRUE";

impl Admission {
    /// Supplies the registry's signed records, which are the only proof that a tenant has left this group. It is not
    /// enough that the tenant is missing from the registry's list, because the registry may have been restored from a
    /// backup that predates the tenant.
    pub(crate) fn use_records(&self, records: RecordWriter) {
        let _ = self.records.set(records);
    }

    /// Returns an error if the tenant's creation or its last restore was lost in a failover.
    pub(crate) fn loss_of(&self, tenant: &TenantId) -> Option<Error> {
        let mark = self.marks.lock().get(tenant).copied();
        match mark {
            None if self.list().allowlists.contains_key(tenant) => Some(Error::permanent(
                "TENANT_LOST",
                "the server lacks this tenant, which a failover may have lost; restore a backup, move it back, \
                 or delete it with --no-backup",
            )),
            _ if self.lost_restores.lock().contains(tenant) => Some(Error::permanent(
                "RESTORE_LOST",
                "a failover has lost the last restore or its undo; see `reeve explain RESTORE_LOST`",
            )),
            _ => None,
        }
    }

    /// Fails if a failover has undone the tenant's creation or restore. Moving the tenant to another group would hide
    /// that loss, and the tenant would wrongly appear as ready.
    pub(crate) async fn check_movable(&self, tenant: &TenantId) -> Result<(), Error> {
        self.enforce().await?;
        self.loss_of(tenant).map_or(Ok(()), Err)
    }

    /// Asks the registry whether the tenant is placed on this group.
    pub(crate) async fn is_listed(&self, tenant: &TenantId) -> Result<bool, Error> {
        self.fetch_unless(|_| false).await?;
        Ok(self.list().allowlists.contains_key(tenant))
    }

    /// Puts a tenant back in service after its roles were recreated.
    pub(crate) async fn note_recreated(&self, tenant: &TenantId) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        self.mark(tenant, Some(Mark::Open)).await.map(drop)
    }

    /// Records that a restore has swapped in the database `oid`. Also clears any record of a lost restore, and opens
    /// or closes the new database as the tenant's state requires.
    pub(crate) async fn note_swapped(&self, tenant: &TenantId, oid: i64) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        self.swapped_in.lock().insert(tenant.clone(), oid);
        let mark = marks::of(&self.server, tenant).await?;
        if self.read_lost_restores().await?.contains(tenant) {
            self.set_restore_lost(tenant, false).await?;
        }
        if let Some(is_open) = super::wanted(&self.list(), tenant, mark, self.is_unsealed(tenant)) {
            set_admission(&self.server, tenant, is_open).await?;
        }
        Ok(())
    }

    /// Forgets which database was swapped in. Call this before a step recreates the tenant's database, so that the new
    /// OID is not mistaken for a lost restore.
    pub(crate) fn forget_swap(&self, tenant: &TenantId) {
        self.swapped_in.lock().remove(tenant);
    }

    /// Forgets all swaps. Call this when another agent takes over the server, because this agent will not learn which
    /// databases the other agent swaps in.
    pub(in crate::external) fn forget_swaps(&self) {
        self.swapped_in.lock().clear();
    }

    /// Closes the databases of tenants that have moved or were deleted. If such a database stayed open, it would
    /// accept writes, and those writes would be lost. An unsealed tenant cannot have moved, and may have been released,
    /// so its database stays open.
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
            let is_open = marks.get(&tenant) == Some(&Mark::Open);
            if !is_unlisted(&tenant) || !is_open || self.is_unsealed(&tenant) {
                continue;
            }
            match set_admission(&self.server, &tenant, false).await {
                // Some other privilege keeps the database open. Skip the tenant: the isolation check reports that
                // privilege.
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

    /// Detects and records lost restores. An affected tenant can still connect, because only an operator may take a
    /// tenant out of service.
    pub(super) async fn note_lost_restores(&self, marks: &BTreeMap<TenantId, Mark>) -> Result<(), Error> {
        let lost = self.read_lost_restores().await?;
        let mut expected = self.swapped_in.lock().clone();
        expected.retain(|tenant, _| marks.contains_key(tenant) && !lost.contains(tenant));
        *self.lost_restores.lock() = lost;
        if expected.is_empty() {
            return Ok(());
        }
        let names: Vec<&str> = expected.keys().map(TenantId::as_str).collect();
        let found = sqlx::query_as(self.server.fill(DATABASES)).bind(names).fetch_all(&self.server);
        let found: Vec<(String, i64)> = found.await?;
        let found: BTreeMap<String, i64> = found.into_iter().collect();
        for (tenant, oid) in expected {
            // Check `swapped_in` again, because a step may have recreated the database during the query.
            let is_expected = self.swapped_in.lock().contains_key(&tenant);
            if is_expected && found.get(tenant.as_str()).is_some_and(|found| *found != oid) {
                self.set_restore_lost(&tenant, true).await?;
                warn!(%tenant, "the server has lost a restore, and has the tenant's earlier database again");
            }
        }
        Ok(())
    }

    async fn read_lost_restores(&self) -> Result<BTreeSet<TenantId>, Error> {
        let query = sqlx::query_scalar(self.server.fill(WITH_LOST_RESTORE)).bind(RESTORE_LOST);
        let ids: Vec<String> = query.fetch_all(&self.server).await?;
        Ok(ids.iter().filter_map(|id| TenantId::parse(id).ok()).collect())
    }

    async fn set_restore_lost(&self, tenant: &TenantId, is_lost: bool) -> Result<(), Error> {
        let login = Ident::role(tenant, RoleSuffix::A).quoted();
        let comment = if is_lost { literal(RESTORE_LOST) } else { "NULL".to_owned() };
        let statement = [format!("COMMENT ON ROLE {login} IS {comment}")];
        self.server.execute_ending_blockers("postgres", &statement).await?;
        match is_lost {
            true => self.lost_restores.lock().insert(tenant.clone()),
            false => self.lost_restores.lock().remove(tenant),
        };
        Ok(())
    }
}
