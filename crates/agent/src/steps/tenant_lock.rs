//! The lock that serializes one tenant's steps. It also records when the tenant was last changed, which the isolation
//! check needs to know.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Serializes the steps of one tenant.
pub struct TenantLock {
    pub(crate) mutex: tokio::sync::Mutex<()>,
    /// When a step last ended.
    pub(crate) ended: Mutex<Instant>,
    /// True while the lock's holder is only reading, and not changing the tenant.
    read_only: AtomicBool,
}

impl TenantLock {
    /// Whether a step or another change to the tenant is running.
    pub(crate) fn is_being_modified(&self) -> bool {
        self.mutex.try_lock().is_err() && !self.read_only.load(Ordering::Relaxed)
    }

    /// Runs `work` under the lock, and counts it as a change to the tenant, like a step.
    pub(super) async fn change<T>(&self, work: impl Future<Output = T>) -> T {
        let _guard = self.mutex.lock().await;
        let _end = StepEndGuard(self);
        work.await
    }
}

impl Default for TenantLock {
    fn default() -> TenantLock {
        TenantLock {
            mutex: tokio::sync::Mutex::default(),
            ended: Mutex::new(Instant::now()),
            read_only: AtomicBool::new(false),
        }
    }
}

/// Marks the lock's holder as read-only until dropped.
pub(crate) struct ReadOnlyGuard<'a>(&'a TenantLock);

impl ReadOnlyGuard<'_> {
    pub(crate) fn begin(tenant_lock: &TenantLock) -> ReadOnlyGuard<'_> {
        tenant_lock.read_only.store(true, Ordering::Relaxed);
        ReadOnlyGuard(tenant_lock)
    }
}

impl Drop for ReadOnlyGuard<'_> {
    fn drop(&mut self) {
        self.0.read_only.store(false, Ordering::Relaxed);
    }
}

/// Records when a step ends, whatever its outcome.
pub(crate) struct StepEndGuard<'a>(pub(crate) &'a TenantLock);

impl Drop for StepEndGuard<'_> {
    fn drop(&mut self) {
        *self.0.ended.lock() = Instant::now();
    }
}
