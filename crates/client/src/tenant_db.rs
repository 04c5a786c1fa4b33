//! The handle through which a request handler reaches its tenant's database.

use std::sync::Arc;

use sqlx::{PgPool, Postgres, Transaction};

use crate::{Access, Error, Fleet, Resolution};

/// The tenant of a request, and access to its database.
///
/// A [`TenantLayer`](crate::TenantLayer) puts a `TenantDb` into the request's extensions. With the feature `axum`, a
/// handler can take `TenantDb` as an extractor.
#[derive(Clone)]
pub struct TenantDb {
    fleet: Fleet,
    tenant: Arc<Resolution>,
}

impl TenantDb {
    pub(crate) fn new(fleet: Fleet, tenant: Arc<Resolution>) -> TenantDb {
        TenantDb { fleet, tenant }
    }

    /// The tenant's identity and the location of its database.
    pub fn tenant(&self) -> &Arc<Resolution> {
        &self.tenant
    }

    /// A pool for the primary. Call this for each unit of work: the pool is replaced after a failover or a password
    /// rotation.
    pub async fn write(&self) -> Result<PgPool, Error> {
        self.fleet.pool(&self.tenant, Access::Write).await
    }

    /// A transaction on the primary; see [`Fleet::begin`].
    pub async fn begin(&self) -> Result<Transaction<'static, Postgres>, Error> {
        self.fleet.begin(&self.tenant).await
    }

    /// A pool for an available standby, or for the primary if there is none. A standby may lag; see [`Access::Read`].
    pub async fn read(&self) -> Result<PgPool, Error> {
        self.fleet.pool(&self.tenant, Access::Read).await
    }
}
