//! Finds a tenant by its domain and queries its database.

use std::path::Path;

use anyhow::Result;
use reeve_client::{Access, Fleet, IdentityFiles, Selector};

/// Create one per process. It watches the registry, manages pools and renews the certificate.
pub fn fleet(nodes: Vec<String>, identity: &Path) -> Result<Fleet> {
    let files = IdentityFiles::in_folder(identity);
    Ok(Fleet::builder().nodes(nodes).identity(files).build()?)
}

/// Ask for the pool on every request: it is replaced after a failover or a password rotation.
pub async fn patients(fleet: &Fleet, host: &str) -> Result<i64> {
    let tenant = fleet.resolve(&Selector::domain(host)?).await?;
    let pool = fleet.pool(&tenant, Access::Read).await?;
    let patients = sqlx::query_scalar("SELECT count(*) FROM patient");
    Ok(patients.fetch_one(&pool).await?)
}

/// Fills the cache in batches, for a service that runs without a watch.
pub async fn warm_up(fleet: &Fleet, hosts: &[&str]) -> Result<usize> {
    let selectors: Result<Vec<_>, _> = hosts.iter().map(|host| Selector::domain(host)).collect();
    let warm = fleet.warm_up(selectors?).await;
    for (host, why) in &warm.refused {
        eprintln!("{host} will be resolved on first use: {why}");
    }
    Ok(warm.known)
}
