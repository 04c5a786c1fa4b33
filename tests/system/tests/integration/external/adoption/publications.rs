//! Takes a database with publications, a replication slot, a tablespace and a pooler's grant through a restore, its
//! undo, a copy and a move.

use anyhow::{Result, ensure};
use reeve_local::provider::Provider;

use crate::external::adoption::team::{APP, Team};
use crate::external::life_cycle::write;
use crate::external::{Channel, External, GROUP, OWN_GROUP, Options, PATIENT};

const DATABASE: &str = "clinic";
const PUBLISHED: &str = "SELECT string_agg(concat_ws(' ', pubname, tablename, rowfilter), ', ' ORDER BY pubname) \
    FROM pg_publication_tables WHERE schemaname = 'public'";
const TABLES: &str = "everything patient, some_rows patient (id > 0)";
const OF_THE_SERVER: &str = "SELECT (SELECT pubowner::regrole FROM pg_publication WHERE pubname = 'some_rows'), \
    has_table_privilege('pooler', 'pg_authid', 'SELECT'), \
    (SELECT spcname FROM pg_tablespace t JOIN pg_database ON dattablespace = t.oid WHERE datname = current_database())";
const RESTORE: &str = "restore hue --backup latest --confirm hue";
const UNDO: &str = "restore undo hue --confirm hue";
const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'feed'";
const CREATE_SLOT: &str = "SELECT pg_create_logical_replication_slot('feed', 'pgoutput')";

#[tokio::test(flavor = "multi_thread")]
async fn publications_are_kept_and_the_loss_of_a_slot_must_be_accepted() -> Result<()> {
    let external =
        External::start(Options { superuser: true, own_group: true, ..Options::default() }).await?;
    let (provider, team) = (&external.provider, Team(&external.provider));
    team.create_owner(APP).await?;
    team.create_login("feed").await?;
    team.create_login("pooler").await?;
    let own =
        "GRANT SELECT ON patient TO feed; CREATE PUBLICATION some_rows FOR TABLE patient WHERE (id > 0)";
    team.create_database(DATABASE, APP, &format!("{PATIENT} {own}")).await?;
    provider.sql("postgres", "ALTER ROLE CURRENT_USER SET allow_in_place_tablespaces = on").await?;
    provider.sql("postgres", "CREATE TABLESPACE fast LOCATION ''").await?;
    provider.sql("postgres", &format!("ALTER DATABASE {DATABASE} SET TABLESPACE fast")).await?;
    let of_the_dba = "ALTER ROLE feed REPLICATION; GRANT SELECT ON pg_authid TO pooler; CREATE PUBLICATION everything FOR ALL TABLES";
    provider.sql(DATABASE, of_the_dba).await?;
    provider.sql(DATABASE, CREATE_SLOT).await?;

    let app = external.app(&[]).await?;
    app.expect("backup policy --every off", 0, &[])?;
    let flags = "--slug hue --domain hue.example --schema-version 1 --allow-region eu";
    app.expect(&format!("tenant adopt {DATABASE} {flags}"), 0, &["1 adopted"])?;
    let kept = format!("{}_ddl|t|fast", external.id("hue")?);
    write(&app, "hue", "An").await?;
    app.expect("backup create hue", 0, &[])?;
    // The restored database lacks this table, so its entry is left out.
    team.run(
        APP,
        DATABASE,
        "CREATE TABLE ward (id int PRIMARY KEY); ALTER PUBLICATION some_rows ADD TABLE ward",
    )
    .await?;

    let (restore, lost) = (RESTORE, ["slot feed of hue", "--drop-slots"]);
    app.expect(&format!("{restore} --dry-run"), 0, &lost)?;
    for command in [restore, "tenant delete hue --confirm hue"] {
        app.expect(command, 4, &lost)?;
    }
    expect(provider, "postgres", SLOTS, "1").await?;
    app.expect(&format!("{restore} --drop-slots"), 0, &[])?;
    expect(provider, "postgres", SLOTS, "0").await?;
    expect(provider, DATABASE, PUBLISHED, TABLES).await?;
    expect(provider, DATABASE, OF_THE_SERVER, &kept).await?;

    provider.sql(DATABASE, CREATE_SLOT).await?;
    app.expect("restore undo hue --confirm hue", 4, &lost)?;
    app.expect("restore undo hue --confirm hue --drop-slots", 0, &[])?;
    expect(provider, "postgres", SLOTS, "0").await?;
    expect(provider, DATABASE, OF_THE_SERVER, &kept).await?;
    expect(provider, DATABASE, "SELECT count(*) FROM pg_publication_tables WHERE tablename = 'ward'", "2")
        .await?;
    team.run(APP, DATABASE, "DROP TABLE ward").await?;
    // The move would also need --accept-backup-loss, but no flag would help.
    app.expect(&format!("tenant move hue --to {OWN_GROUP}"), 4, &["not sealed"])?;
    app.expect("restore discard hue --confirm hue", 0, &[])?;
    changes_by_hand_survive_a_restore(&app, provider).await?;
    publications_go_back_with_the_history(&app, provider).await?;

    provider.sql(DATABASE, CREATE_SLOT).await?;
    app.expect("tenant seal hue --force", 0, &["1 sealed"])?;
    team.expect("feed", DATABASE, "SELECT count(*) FROM patient", "1").await?;
    app.expect("isolation scan hue", 0, &[])?;
    app.expect("restore hue --backup latest --as test", 0, &[])?;
    let copy = external.id("test")?;
    expect(provider, &copy, PUBLISHED, TABLES).await?;
    expect(provider, &copy, OF_THE_SERVER, &format!("{copy}_ddl|f|fast")).await?;

    let moving = format!("tenant move hue --to {OWN_GROUP}");
    // An offline move refuses a setting that the target cannot take before it stops the tenant's writes.
    provider.sql("postgres", &format!("ALTER DATABASE {DATABASE} SET log_lock_waits = on")).await?;
    for command in [moving.clone(), format!("group drain {GROUP} --to {OWN_GROUP}")] {
        let refusal = ["log_lock_waits would be lost", "--allow-other-settings"];
        app.expect(&format!("{command} --offline --drop-slots"), 4, &refusal)?;
    }
    provider.sql("postgres", &format!("ALTER DATABASE {DATABASE} RESET log_lock_waits")).await?;
    app.expect(&moving, 4, &lost)?;
    app.expect(&format!("{moving} --drop-slots"), 0, &[])?;
    expect(provider, "postgres", SLOTS, "0").await?;
    app.expect_sql("hue", PUBLISHED, TABLES).await?;
    app.expect("isolation scan hue", 0, &[])?;
    drop(app);
    external.fleet.shutdown().await
}

async fn changes_by_hand_survive_a_restore(app: &Channel<'_>, provider: &Provider) -> Result<()> {
    let team = Team(provider);
    team.run(APP, DATABASE, "ALTER PUBLICATION some_rows DROP TABLE patient").await?;
    team.run(APP, DATABASE, "REVOKE SELECT ON patient FROM feed; GRANT SELECT (id) ON patient TO feed")
        .await?;
    for (late, command) in [("late_bi", RESTORE), ("later_bi", UNDO)] {
        team.create_login(late).await?;
        provider.sql("postgres", &format!("GRANT CONNECT ON DATABASE {DATABASE} TO {late}")).await?;
        app.expect(command, 0, &[])?;
        team.expect(late, DATABASE, "SELECT 1", "1").await?;
        expect(provider, DATABASE, PUBLISHED, "everything patient").await?;
        team.expect("feed", DATABASE, "SELECT count(id) FROM patient", "1").await?;
        team.expect("feed", DATABASE, "SELECT has_column_privilege('patient', 'name', 'SELECT')", "false")
            .await?;
    }
    app.expect("restore discard hue --confirm hue", 0, &[])?;
    let as_before =
        "GRANT SELECT ON patient TO feed; ALTER PUBLICATION some_rows ADD TABLE patient WHERE (id > 0)";
    team.run(APP, DATABASE, as_before).await
}

async fn publications_go_back_with_the_history(app: &Channel<'_>, provider: &Provider) -> Result<()> {
    // What a migration leaves that the registry does not know of.
    let migration = "ALTER PUBLICATION some_rows RENAME TO thin; \
        INSERT INTO _reeve.schema_migrations (kind, number, name, checksum) VALUES ('version', 2, 'rename', '')";
    provider.sql(DATABASE, migration).await?;
    app.expect(RESTORE, 8, &["thin would be dropped", "some_rows would publish more"])?;
    app.expect(&format!("{RESTORE} --allow-other-settings"), 0, &[])?;
    expect(provider, DATABASE, PUBLISHED, TABLES).await?;
    app.expect(UNDO, 0, &[])?;
    expect(provider, DATABASE, PUBLISHED, "everything patient, thin patient (id > 0)").await?;
    app.expect("restore discard hue --confirm hue", 0, &[])?;
    let back = "ALTER PUBLICATION thin RENAME TO some_rows; DELETE FROM _reeve.schema_migrations WHERE name = 'rename'";
    provider.sql(DATABASE, back).await.map(drop)
}

async fn expect(provider: &Provider, database: &str, query: &str, expected: &str) -> Result<()> {
    let found = provider.sql(database, query).await?;
    ensure!(found == expected, "{database}: {query} returned {found:?}, expected {expected:?}");
    Ok(())
}
