//! Provides the locks that keep a tenant's steps and the agent's other work on that tenant apart.

use std::sync::Arc;

use reeve_domain::TenantId;
use reeve_domain::machine::operation::declaration::Lock;
use reeve_proto::v1::StepKey;

use super::StepExecutor;
use crate::steps::tenant_lock::{ReadOnlyGuard, StepEndGuard, TenantLock};

impl StepExecutor {
    /// Runs `work` while no step runs on the tenant.
    pub async fn with_tenant_lock<T>(&self, tenant: &TenantId, work: impl Future<Output = T>) -> T {
        let tenant_lock = self.tenants.lock().entry(tenant.clone()).or_default().clone();
        let _guard = tenant_lock.mutex.lock().await;
        let _step_end = StepEndGuard(&tenant_lock);
        work.await
    }

    /// Runs `work` while no step runs on the tenant. The isolation check does not count `work` as a change to the
    /// tenant.
    pub(crate) async fn with_tenant_lock_read_only<T>(
        &self,
        tenant: &TenantId,
        work: impl Future<Output = T>,
    ) -> T {
        let tenant_lock = self.tenants.lock().entry(tenant.clone()).or_default().clone();
        let _guard = tenant_lock.mutex.lock().await;
        let _read_only = ReadOnlyGuard::begin(&tenant_lock);
        work.await
    }

    pub(super) fn lock_for(&self, lock: Lock, key: &StepKey, tenant: &TenantId) -> Arc<TenantLock> {
        match lock {
            Lock::Tenant => self.tenants.lock().entry(tenant.clone()).or_default().clone(),
            // The isolation check skips the shadow database while this lock is held.
            Lock::Shadow => self.tenants.lock().entry(self.hosting.server().shadow_id()).or_default().clone(),
            Lock::Operation => {
                let mut operations = self.operations.lock();
                operations.retain(|_, lock| lock.strong_count() > 0);
                let entry = operations.entry(key.operation_id.clone()).or_default();
                let lock = entry.upgrade().unwrap_or_default();
                *entry = Arc::downgrade(&lock);
                lock
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_only_lock_holder_does_not_count_as_a_change() {
        let tenant_lock = TenantLock::default();
        assert!(!tenant_lock.is_being_modified());
        let guard = tenant_lock.mutex.lock().await;
        assert!(tenant_lock.is_being_modified());
        let read_only = ReadOnlyGuard::begin(&tenant_lock);
        assert!(!tenant_lock.is_being_modified());
        drop(read_only);
        assert!(tenant_lock.is_being_modified(), "the holder is no longer read-only");
        drop(guard);
        assert!(!tenant_lock.is_being_modified());
    }
}
