//! Follows the other users of a database through its adoption: restricted logins, a pooler, a feed and Prisma.

use anyhow::{Context, Result, ensure};

use super::team::{APP, Team};
use crate::external::life_cycle::{NO_CONNECT, expect_names, is_refused};
use crate::external::{Channel, External};

const DATABASE: &str = "clinic";
const HISTORY: &str = "CREATE TABLE _prisma_migrations (id varchar(36) PRIMARY KEY, checksum varchar(64) NOT NULL, \
    finished_at timestamptz, migration_name varchar(255) NOT NULL, logs text, rolled_back_at timestamptz, \
    started_at timestamptz NOT NULL DEFAULT now(), applied_steps_count int NOT NULL DEFAULT 0)";
const TABLES: &str = "CREATE TABLE fee (id int PRIMARY KEY); CREATE SCHEMA scratch;
    CREATE TABLE patient AS SELECT 1 AS id, 'An'::text AS name; ALTER TABLE patient ENABLE ROW LEVEL SECURITY;
    CREATE TABLE chart AS SELECT generate_series(1, 2) AS id; ALTER TABLE chart ENABLE ROW LEVEL SECURITY;
    CREATE POLICY open ON chart USING (id = 1); CREATE PUBLICATION fees FOR TABLE fee;";
/// What Prisma writes when a column gets `autoincrement()`.
const AUTOINCREMENT: &str =
    "CREATE SEQUENCE fee_id_seq; ALTER TABLE fee ALTER id SET DEFAULT nextval('fee_id_seq');
    ALTER SEQUENCE fee_id_seq OWNED BY fee.id;";
/// Counts Reeve's triggers on the history table, and their functions.
const HISTORY_TRIGGERS: &str = "SELECT (SELECT count(*) FROM pg_trigger WHERE tgname LIKE 'reeve%') \
    + (SELECT count(*) FROM pg_proc WHERE proname IN ('act_as_owner', 'share_grants'))";

pub async fn work_as_before(external: &External) -> Result<()> {
    let team = Team(&external.provider);
    let administer = async |sql: &str| external.provider.sql(DATABASE, sql).await;
    team.create_owner("analyst").await?;
    for login in ["auditor", "bouncer", "feed", "guest"] {
        team.create_login(login).await?;
    }
    team.create_database(DATABASE, APP, HISTORY).await?;
    let app = Channel::unpushed(&external.fleet, DATABASE).await?;
    deploy(&app, team, "20260101000000_tables", TABLES).await?;
    administer(
        "GRANT pg_read_all_data TO auditor, feed; ALTER ROLE feed REPLICATION; GRANT SELECT ON pg_authid TO bouncer; \
         GRANT SELECT ON chart TO analyst; GRANT ALL ON SCHEMA scratch TO analyst, guest",
    )
    .await?;
    app.push_with(&[], "--no-trial --tables-without-policies allow", 0, &[])?;
    let adopt = "tenant adopt clinic --channel clinic --domain clinic.example";
    app.expect(&format!("{adopt} --dry-run"), 0, &["RESET"])?;
    app.expect(adopt, 0, &["1 adopted"])?;
    team.expect("feed", DATABASE, "SELECT count(*) FROM fee", "0").await?;
    team.expect("bouncer", DATABASE, "SELECT count(*) > 0 FROM pg_authid", "true").await?;

    deploy(&app, team, "20260102000000_autoincrement", AUTOINCREMENT).await?;
    team.expect(APP, DATABASE, "SELECT current_user", APP).await?;
    app.push_with(&[], "--no-trial", 0, &[])?;
    app.expect("tenant migrate clinic", 0, &[])?;

    // These files are not pushed, so each leaves the history as it was.
    let as_prisma = async |sql: &str| {
        let start = "INSERT INTO _prisma_migrations (id, checksum, migration_name) VALUES ('x', '', 'x')";
        team.run(APP, DATABASE, &format!("BEGIN; {start}; {sql}; ROLLBACK")).await
    };
    as_prisma("ALTER PUBLICATION fees ADD TABLE chart").await?;
    as_prisma(&format!("RESET ROLE; ALTER TABLE fee OWNER TO {APP}")).await?;
    administer(&format!("GRANT SET ON PARAMETER session_replication_role TO {APP}")).await?;
    as_prisma("SET session_replication_role = replica").await?;
    administer(&format!("REVOKE SET ON PARAMETER session_replication_role FROM {APP}")).await?;

    team.run("analyst", DATABASE, "CREATE VIEW scratch.charts AS TABLE chart").await?;
    team.run("guest", DATABASE, "CREATE TABLE scratch.unreadable (id int)").await?;
    app.expect("tenant seal clinic --dry-run", 4, &["guest owns table scratch.unreadable"])?;
    // Only a superuser could give a restored database this grant.
    administer("REVOKE SELECT ON pg_authid FROM bouncer").await?;
    for (command, status, printed) in [
        ("backup create clinic", 0, &[][..]),
        (
            "restore clinic --backup latest --confirm clinic --dry-run",
            0,
            &["guest would no longer own table scratch.unreadable", "--allow-other-settings"][..],
        ),
        (
            "restore clinic --backup latest --confirm clinic --allow-other-settings",
            8,
            &["scratch.unreadable", "--accept-row-differences"][..],
        ),
        (
            "restore clinic --backup latest --confirm clinic --allow-other-settings --accept-row-differences",
            0,
            &[][..],
        ),
    ] {
        app.expect(command, status, printed)?;
        team.expect("analyst", DATABASE, "SELECT count(*) FROM scratch.charts", "1")
            .await
            .context(command)?;
        team.expect("auditor", DATABASE, "SELECT count(*) FROM patient", "0").await.context(command)?;
        expect_names(&app, "clinic", "An").await.context(command)?;
    }

    ensure!(administer(HISTORY_TRIGGERS).await? == "4", "the restored database lacks a trigger");
    app.expect("restore clinic --backup latest --as clinic-copy --accept-row-differences", 0, &[])?;
    let copied = external.provider.sql(&external.id("clinic-copy")?, HISTORY_TRIGGERS).await?;
    ensure!(copied == "0", "a copy has the trigger for Prisma");

    administer("GRANT SELECT ON pg_authid TO bouncer").await?;
    app.expect("tenant seal clinic --force", 0, &["1 sealed"])?;
    ensure!(administer(HISTORY_TRIGGERS).await? == "0", "a sealed database has a trigger");
    team.expect("bouncer", DATABASE, "SELECT count(*) > 0 FROM pg_authid", "true").await?;
    is_refused(&team.login("feed", DATABASE), NO_CONNECT).await
}

/// Adds a file to the channel's folder, and applies it as `prisma migrate deploy` does.
async fn deploy(app: &Channel<'_>, team: Team<'_>, name: &str, sql: &str) -> Result<()> {
    app.write(&[(format!("{name}/migration.sql").as_str(), sql)])?;
    let script = format!(
        "INSERT INTO _prisma_migrations (id, checksum, migration_name) \
         VALUES (gen_random_uuid(), encode(sha256(convert_to($file${sql}$file$, 'UTF8')), 'hex'), '{name}'); {sql} \
         UPDATE _prisma_migrations SET finished_at = now(), applied_steps_count = 1 WHERE finished_at IS NULL"
    );
    team.run(APP, DATABASE, &script).await
}
