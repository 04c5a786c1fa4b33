//! An online move keeps a replication slot on the source group. The agent there limits how much WAL the slot retains,
//! even between the steps of the move. The agent also cleans up after abandoned moves.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use reeve_local::until;

use crate::backups::fixture::files_below;
use crate::online::{
    Failpoints, Hospitals, SOURCE, TENANT, TIMEOUT, expect_group, expect_no_leftovers, start_move,
    two_groups, wait_ready, with_tenant,
};

const ABANDONED: &str = "reeve_move_0123456789abcdef";
/// Counts the database's slots and publications, and reads the replica identity of the table `keyless`.
const STATE: &str = "SELECT (SELECT count(*) FROM pg_replication_slots WHERE database = current_database()), \
    (SELECT count(*) FROM pg_publication), relreplident FROM pg_class WHERE relname = 'keyless'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_is_dropped_only_if_its_move_is_abandoned_or_exceeds_the_wal_limit() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let fleet = failpoints.enable(two_groups()).start().await?;
    let app = with_tenant(&fleet).await?;
    app.onboard_movable("vinh").await?;
    for slug in [TENANT, "vinh"] {
        let id = app.sql(slug, "SELECT current_database()").await?;
        app.sql(slug, &format!("SET ROLE {id}_ddl; CREATE TABLE public.keyless (n int)")).await?;
    }
    failpoints.set("load_database forward before")?;
    let moving = start_move(&app, "hue --to eu").await?;
    failpoints.reached().await?;
    let [password] = &passwords(&app).await?[..] else {
        anyhow::bail!("the source's agent must have exactly one password file");
    };
    ensure!(password.metadata()?.permissions().mode() & 0o777 == 0o600);

    abandon_a_move(&app, "vinh").await?;
    std::fs::write(password.with_file_name(ABANDONED), "x")?;
    wait_for(&app, "vinh", "0|0|d").await.context("abandoned")?;
    until("only the running move's password file to remain", TIMEOUT, async || {
        Ok((passwords(&app).await? == std::slice::from_ref(password)).then_some(()))
    })
    .await?;
    app.expect_sql(TENANT, STATE, "1|1|f").await?;

    app.expect(&format!("group config set {SOURCE} max_slot_wal_keep_size=16MB"), 0, &[])?;
    let write_wal = "SELECT count(pg_logical_emit_message(true, 'test', repeat('x', 1 << 20))) FROM generate_series(1, 20)";
    app.sql("vinh", write_wal).await?;
    wait_for(&app, TENANT, "0|1|f").await.context("limit")?;
    failpoints.release()?;
    app.undone(moving, "MOVE_GAP", "max_slot_wal_keep_size").await?;
    expect_group(&app, TENANT, SOURCE)?;
    expect_no_leftovers(&app, TENANT).await?;
    app.expect_sql(TENANT, STATE, "0|0|d").await?;
    ensure!(passwords(&app).await?.is_empty());
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_to_a_time_during_a_move_has_the_original_replica_identities() -> Result<()> {
    let fleet = two_groups().start().await?;
    let app = Hospitals::new(&fleet, &[]).await?;
    fleet.add_backup_stores(7).await?;
    app.onboard_movable(TENANT).await?;
    let id = app.database(TENANT)?;
    app.sql(TENANT, &format!("SET ROLE {id}_ddl; CREATE TABLE public.keyless (n int)")).await?;
    app.open_window(TENANT).await?;

    let moving = start_move(&app, "hue --to eu --switch manual").await?;
    wait_ready(&app, &moving.id).await?;
    app.admit(TENANT, 1).await?;
    let during = app.now().await?;
    app.expect_sql(TENANT, STATE, "1|1|f").await?;
    app.expect(&format!("op cancel {}", moving.id), 0, &["CANCELLED"])?;

    let restored = app.admin.json(&format!("restore hue --time {during} --confirm hue"), 0)?;
    ensure!(restored.get("warnings").is_none(), "{restored}");
    app.expect_sql(TENANT, STATE, "0|0|d").await?;
    expect_no_leftovers(&app, TENANT).await?;
    drop(app);
    fleet.shutdown().await
}

/// Creates the publication and the slot of a move that the registry has no record of. Restoring the registry from a
/// backup can leave such objects behind.
async fn abandon_a_move(app: &Hospitals<'_>, slug: &str) -> Result<()> {
    let oid = app.sql(slug, "SELECT 'public.keyless'::regclass::oid").await?;
    let former =
        format!(r#"{{"oid":{oid},"schema":"public","table":"keyless","kind":"default","index":""}}"#);
    let publish = format!(
        r#"ALTER TABLE public.keyless REPLICA IDENTITY FULL; CREATE PUBLICATION {ABANDONED} FOR TABLE public.keyless;
        ALTER PUBLICATION {ABANDONED} OWNER TO ctl_owner;
        COMMENT ON PUBLICATION {ABANDONED} IS '{{"version":1,"identities":[{former}],"baseline":null}}'"#
    );
    app.sql(slug, &publish).await?;
    let slot = format!("SELECT pg_create_logical_replication_slot('{ABANDONED}', 'pgoutput')");
    app.sql(slug, &slot).await.map(drop)
}

async fn wait_for(app: &Hospitals<'_>, slug: &str, state: &str) -> Result<()> {
    until(state, TIMEOUT, async || Ok((app.sql(slug, STATE).await? == state).then_some(()))).await
}

async fn passwords(app: &Hospitals<'_>) -> Result<Vec<PathBuf>> {
    files_below(&app.fleet.primary(SOURCE).await?.dir().join("agent/moves"))
}
