//! Moves a tenant from an external group and back, under load.

mod faults;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::external::{self, External};
use crate::online::Failpoints;
use crate::online::following::{
    BEFORE_REPORT, DIGEST, LAST_MOMENT, Load, done, is_ready, start, wait_for, with_tenant,
};

/// Imitates Aurora, where this function may return an LSN that is unrelated to the WAL.
const UNRELATED_LSN: &str = "\
    DO $$ BEGIN EXECUTE format('ALTER FUNCTION %s RENAME TO emit', (SELECT oid::regprocedure FROM pg_proc \
        WHERE proname = 'pg_logical_emit_message' AND proargtypes[2] = 'text'::regtype)); END $$; \
    CREATE FUNCTION pg_catalog.pg_logical_emit_message(boolean, text, text) RETURNS pg_lsn LANGUAGE sql \
    AS 'SELECT pg_catalog.emit($1, $2, $3) + 3000000000000000'";

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_moves_from_an_external_group_and_back_under_load() -> Result<()> {
    let options = external::Options {
        own_group: true,
        replication: true,
        replication_role: true,
        ..Default::default()
    };
    let failpoints = Failpoints::new()?;
    let external = External::start_with(options, failpoints.enable(Fleet::builder().direct())).await?;
    let app = with_tenant(&external.fleet, "").await?;
    // As on older servers, the account's password is stored as an MD5 hash.
    let provider = &external.provider;
    let hba = provider.postgres().data_dir().join("pg_hba.conf");
    std::fs::write(&hba, std::fs::read_to_string(&hba)?.replace("scram-sha-256", "md5"))?;
    provider.sql("postgres", "SELECT pg_reload_conf()").await?;
    let (account, password) = (reeve_local::provider::ACCOUNT, provider.password()?);
    let stored = format!("SELECT rolpassword FROM pg_authid WHERE rolname = '{account}'");
    let verifier = provider.sql("postgres", &stored).await?;
    let rehash = format!("SET password_encryption = md5; ALTER ROLE {account} PASSWORD '{password}'");
    provider.sql("postgres", &rehash).await?;
    external.sql("hue", UNRELATED_LSN).await?;
    let sql = async |group: &str, sql: &str| match group {
        external::GROUP => external.sql("hue", sql).await,
        _ => app.sql("hue", sql).await,
    };
    for (from, to) in [(external::GROUP, external::OWN_GROUP), (external::OWN_GROUP, external::GROUP)] {
        let load = Load::default();
        let moving = async {
            let id = start(&app, &failpoints, &format!("--to {to} --switch manual")).await?;
            wait_for(&app, &id, "a copy that is ready", is_ready).await?;
            sql(from, LAST_MOMENT).await?;
            failpoints.set(BEFORE_REPORT)?;
            app.expect("tenant switch hue --no-wait", 0, &[])?;
            failpoints.reached().await?;
            anyhow::Ok(id)
        };
        let id = load.during(&app, moving).await?;
        let digest = sql(from, DIGEST).await?;
        failpoints.release()?;
        done(&app, &id).await?;
        ensure!(app.admin.json("tenant get hue", 0)?["group"] == to);
        let found = sql(to, DIGEST).await?;
        ensure!(found == digest, "on {to}:\n{found}\non {from}:\n{digest}");
        ensure!(sql(to, &load.missing()).await? == "0");
    }
    let left = "SELECT slot_name FROM pg_replication_slots UNION ALL SELECT rolname FROM pg_roles WHERE rolname ~ '_new_'";
    ensure!(external.provider.sql("postgres", left).await?.is_empty());
    provider.sql("postgres", &format!("ALTER ROLE {account} PASSWORD '{verifier}'")).await?;
    external.expect_foreign_unchanged().await?;
    drop(app);
    external.fleet.shutdown().await
}
