//! The Rust driver. It runs the requests that `driver.rs` defines with `reeve-client`, inside the test's process.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use reeve_client::{
    Access, Fleet, IdentityFiles, JoinToken, KeyRequest, Limits, Selector, Setting, TenantFilter, join,
};
use serde_json::{Map, Value, json};
use sqlx::Row;

use super::driver::{PROBE, oidc_token_file};

pub(super) async fn start(nodes: &[String], folder: &Path, token: &JoinToken) -> Result<Fleet> {
    let key = KeyRequest::generate()?;
    let jwt = oidc_token_file(folder).map_or(Ok(String::new()), std::fs::read_to_string)?;
    let identity = join::enroll_with_oidc(nodes, token, &jwt, &key).await?.identity;
    std::fs::write(folder.join("client.key"), key.key_pem.as_bytes())?;
    std::fs::write(folder.join("client.crt"), identity.chain_pem)?;
    std::fs::write(folder.join("root.crt"), identity.root_pem)?;
    // Set the limits so high that the client never evicts a pool. An eviction fails the requests that are waiting for
    // a connection from that pool, and this driver does not retry them.
    let limits = Limits {
        pools_max: 128,
        connections_max: 256,
        connections_per_pool_max: 2,
        patience: Duration::from_secs(60),
        ..Limits::default()
    };
    let builder = Fleet::builder().nodes(nodes.to_vec()).limits(limits);
    let fleet = builder.identity(IdentityFiles::in_folder(folder)).build()?;
    fleet.ready().await?;
    Ok(fleet)
}

pub(super) async fn serve(fleet: &Fleet, request: &Value) -> Result<Value> {
    let text = |name: &str| request[name].as_str().unwrap_or_default().to_owned();
    if request["op"] == "each" {
        return each(fleet, request).await;
    }
    if request["op"] == "resolve" {
        let selector = Selector::parse(&format!("{}:{}", text("kind"), text("key")))?;
        let tenant = fleet.resolve(&selector).await?;
        let settings = tenant.settings().map(|(name, setting)| {
            let value = match setting {
                Setting::Bool(value) => json!(value),
                Setting::Int(value) => json!(value),
                Setting::Text(value) => json!(value),
            };
            (name.to_owned(), value)
        });
        let settings: Map<String, Value> = settings.collect();
        return Ok(json!({"tenant": tenant.tenant.to_string(), "slug": tenant.slug(), "settings": settings}));
    }
    let tenant = fleet.resolve(&Selector::domain(&text("host"))?).await?;
    let row = if request["op"] == "read" {
        let pool = fleet.pool(&tenant, Access::Read).await?;
        sqlx::query(PROBE).fetch_one(&pool).await?
    } else {
        let pool = fleet.pool(&tenant, Access::Write).await?;
        let mut transaction = pool.begin().await?;
        sqlx::query("INSERT INTO visit (id, host) VALUES ($1, $2)")
            .bind(text("visit"))
            .bind(text("host"))
            .execute(&mut *transaction)
            .await?;
        let hold = Duration::from_millis(request["hold_ms"].as_u64().unwrap_or_default());
        tokio::time::sleep(hold).await;
        let row = sqlx::query(PROBE).fetch_one(&mut *transaction).await?;
        transaction.commit().await?;
        row
    };
    Ok(json!({
        "database": row.try_get::<String, _>("database")?,
        "role": row.try_get::<String, _>("role")?,
        "port": row.try_get::<i32, _>("port")?,
        "standby": row.try_get::<bool, _>("standby")?,
    }))
}

async fn each(fleet: &Fleet, request: &Value) -> Result<Value> {
    let mut filter = TenantFilter::default();
    if let Some(channel) = request["channel"].as_str() {
        filter = filter.channel(channel);
    }
    for (name, value) in request["labels"].as_object().into_iter().flatten() {
        filter = filter.label(name, value.as_str().unwrap_or_default());
    }
    if request["copies"] == true {
        filter = filter.include_copies();
    }
    let mut slugs = Vec::new();
    let job = fleet.for_each_tenant(&filter, 2, |tenant| {
        slugs.push(tenant.slug().to_owned());
        async { anyhow::Ok(()) }
    });
    job.await?;
    Ok(json!({"slugs": slugs}))
}
