//! Reads the counters and sessions that show whether an application uses a tenant's database.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use reeve_domain::monitoring::traffic::Reading;
use sqlx::Row;

use super::{attribution, unsigned};
use crate::error::Error;
use crate::server::{PROBE, Server, own_sessions};

const DATABASES: &str = include_str!("traffic.sql");

/// Reads the databases of all tenants.
pub async fn read(server: &Server) -> Result<BTreeMap<TenantId, Reading>, Error> {
    let mut session = server.acquire("postgres").await?;
    let rows = sqlx::query(attribution::fill(server, DATABASES)).bind(PROBE).fetch_all(&mut session).await?;
    server.release("postgres", session).await;
    let (own, mut readings) = (own_sessions::take(), BTreeMap::new());
    for row in rows {
        let Ok(tenant) = TenantId::parse(&row.try_get::<String, _>("tenant")?) else {
            continue;
        };
        let count = |column: &str| row.try_get::<i64, _>(column).map(unsigned);
        let age = |column: &str| row.try_get::<Option<i64>, _>(column).map(|age| age.map(unsigned));
        let reading = Reading {
            oid: count("oid")?,
            is_adopted: server.is_adopted(&tenant),
            commits: count("commits")?,
            rollbacks: count("rollbacks")?,
            sessions: count("sessions")?,
            own_sessions: own.get(&server.database(&tenant)).copied().unwrap_or_default(),
            statement_age_ms: age("statement_age_ms")?,
            finished_age_ms: age("finished_age_ms")?,
        };
        readings.insert(tenant, reading);
    }
    Ok(readings)
}
