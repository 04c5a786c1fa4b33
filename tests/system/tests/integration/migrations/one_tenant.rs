//! `reeve tenant migrate`, `pin` and `unpin`.

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use super::fixture::{Channel, PATIENT, TIMEOUT};

const INVALID_INDEXES: &str = "SELECT count(*) FROM pg_index WHERE NOT indisvalid";

pub async fn goes_forward_and_back(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "app", &[("20240101000000_init/migration.sql", PATIENT)]).await?;
    app.onboard("vn", &["hue"]).await?;
    let pool = app.pool("hue").await?;
    let history = "SELECT count(*) FROM _prisma_migrations WHERE finished_at IS NOT NULL";
    let files = [
        ("20240201000000_visits/migration.sql", "CREATE TABLE visit (id serial, note text);"),
        ("20240201000000_visits/down.sql", "DROP TABLE visit;"),
        ("20240301000000_no_note/migration.sql", "ALTER TABLE visit DROP COLUMN note;"),
    ];
    let warning = "warning: 20240301000000_no_note/migration.sql:1: drops a column";
    app.push_expecting(&files, 0, &[warning, "reeve rollout start app"])?;
    app.eventually("tenant status hue", |status| {
        status.to_string().contains("behind: the target is 20240301000000_no_note")
    })
    .await?;
    app.expect("schema status app", 0, &["hue 20240101000000_init 20240301000000_no_note behind"])?;

    app.expect(
        "tenant migrate hue --dry-run",
        0,
        &["from version 20240101000000_init to", "no_note/migration.sql"],
    )?;
    app.expect("tenant migrate hue --to 9", 2, &["has no version 9"])?;
    app.expect_versions("hue=1")?;
    app.expect("tenant migrate hue --to 20240201000000_visits", 0, &[])?;
    sqlx::query("INSERT INTO visit (note) VALUES ('a')").execute(&pool).await?;
    app.expect_sql("hue", history, "2").await?;

    app.expect("tenant migrate hue --to 1 --dry-run", 0, &["visits/down.sql"])?;
    app.expect(
        "tenant migrate hue --to 1",
        4,
        &["what they drop is lost: table visit (--accept-data-loss)"],
    )?;
    app.expect("tenant migrate hue --to 1 --accept-data-loss", 0, &[])?;
    app.expect_sql("hue", "SELECT to_regclass('visit')", "").await?;
    app.expect_sql("hue", history, "1").await?;

    app.expect("tenant pin hue 2", 0, &["pinned at 20240201000000_visits"])?;
    app.expect("tenant migrate hue --to 3", 4, &["reeve tenant unpin hue"])?;
    app.expect("tenant migrate hue", 0, &[])?;
    app.expect("rollout start app --wait", 0, &["none needs a migration", "1 pinned"])?;
    app.expect_versions("hue=2")?;
    app.expect("tenant unpin hue", 0, &[])?;
    let before = app.sql("hue", "SELECT date_trunc('milliseconds', now())").await?;
    app.expect("tenant migrate hue", 0, &[])?;
    app.expect("tenant migrate hue", 0, &[])?;
    app.expect_versions("hue=3")?;

    let refusal =
        app.expect("tenant migrate hue --to 2", 4, &["has no down script", "reeve restore hue --time"])?;
    let time = refusal.split("--time ").nth(1).unwrap().split(' ').next().unwrap();
    let is_before = format!(
        "SELECT '{time}' BETWEEN '{before}'::timestamptz AND applied_at FROM _reeve.schema_migrations WHERE number = 3"
    );
    app.expect_sql("hue", &is_before, "t").await?;
    app.expect("schema status app --tenant hue", 0, &["up to date", "BEFORE VERSION"])?;

    let down = ("20240301000000_no_note/down.sql", "ALTER TABLE visit ADD note text;");
    app.push(&[down])?;
    app.expect("tenant migrate hue --to 1 --yes", 0, &[])?;
    app.expect_versions("hue=1")
}

pub async fn waits_for_a_long_transaction(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "locks", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["vinh"]).await?;
    app.push(&[("2_phone.sql", "ALTER TABLE patient ADD phone text;")])?;
    let long = app.long_transaction("vinh").await?;
    let gave_up = ["2_phone.sql:1", "the oldest transaction is process", "is at version 1_init"];
    app.expect("tenant migrate vinh --lock-timeout 50ms --retry-for 1s", 8, &gave_up)?;

    let started = app.admin.json("tenant migrate vinh --no-wait", 0)?;
    app.wait_blocked("vinh").await?;
    // This insert succeeds because the migration has a lock timeout. Without that timeout, the insert would wait
    // behind the migration's lock request until the long transaction ends.
    let pool = app.pool("vinh").await?;
    let insert = sqlx::query("INSERT INTO patient (name) VALUES ('quick')").execute(&pool);
    tokio::time::timeout(TIMEOUT, insert).await??;
    app.expect_versions("vinh=1")?;
    long.commit().await?;
    app.expect(&format!("op wait {}", started["id"].as_str().unwrap()), 0, &["lock timeouts"])?;
    app.expect_sql("vinh", "SELECT count(*) FROM patient WHERE phone IS NULL", "2").await?;

    // Cancelling the operation stops a statement that would wait forever.
    app.push(&[("3_slow.sql", "ALTER TABLE patient ADD slow int; SELECT pg_advisory_lock(1);")])?;
    let mut holder = pool.begin().await?;
    sqlx::query("SELECT pg_advisory_xact_lock(1)").execute(&mut *holder).await?;
    let started = app.admin.json("tenant migrate vinh --lock-timeout 10m --no-wait", 0)?;
    app.wait_blocked("vinh").await?;
    let operation = started["id"].as_str().unwrap();
    app.admin.run(&format!("op cancel {operation}"))?;
    app.expect(&format!("op wait {operation}"), 8, &[])?;
    app.expect_sql("vinh", "SELECT count(*) FROM pg_attribute WHERE attname = 'slow'", "0").await?;
    app.expect_versions("vinh=2")
}

pub async fn drops_an_invalid_index(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "indexes", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["da-lat"]).await?;
    app.sql("da-lat", "INSERT INTO patient (name) VALUES ('twin'), ('twin')").await?;
    // A failed index build must not leave an invalid index. Otherwise `IF NOT EXISTS` would make a retry skip the
    // build, and the index would stay invalid.
    let unique = "CREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS patient_name ON patient (name);";
    app.push(&[("2_unique.sql", unique)])?;
    let output = app.expect("tenant migrate da-lat", 8, &["2_unique.sql:1", "23505"])?;
    ensure!(!output.contains("twin"), "{output}");
    app.expect_sql("da-lat", INVALID_INDEXES, "0").await?;
    app.sql("da-lat", "DELETE FROM patient WHERE id = 2").await?;

    // Terminate the migration's session while the index build waits for a transaction. Reeve must retry the build.
    let long = app.long_transaction("da-lat").await?;
    let started = app.admin.json("tenant migrate da-lat --no-wait", 0)?;
    app.wait_blocked("da-lat").await?;
    app.expect_sql("da-lat", INVALID_INDEXES, "1").await?;
    let end =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'reeve-migrate'";
    app.sql("da-lat", end).await?;
    long.commit().await?;
    app.expect(&format!("op wait {}", started["id"].as_str().unwrap()), 0, &[])?;
    let is_valid = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'patient_name'::regclass";
    app.expect_sql("da-lat", is_valid, "t").await
}

pub async fn repairs_a_half_applied_file(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "halves", &[("1_init.sql", PATIENT)]).await?;
    let slugs = ["marked", "retried", "undone"];
    app.onboard("vn", &slugs).await?;
    let file = |last: &str| {
        format!(
            "SET application_name = 'kept';\nINSERT INTO patient (name) VALUES ('once');\n\
             CREATE INDEX CONCURRENTLY by_name ON patient (name);\n{last}"
        )
    };
    app.push(&[("2_half.sql", &file("ALTER TABLE patinet ADD phone text;"))])?;
    for slug in slugs {
        let texts = ["2_half.sql is half-applied", "2_half.sql:4", "--retry", "--mark-applied"];
        app.expect(&format!("tenant migrate {slug}"), 9, &texts)?;
    }
    app.expect("tenant migrate retried", 4, &["stopped half-way"])?;
    app.expect("schema status halves", 0, &["retried 1_init 2_half half-applied: 2_half.sql"])?;

    let corrected = "CREATE TABLE phone AS SELECT current_setting('application_name') AS setting;";
    app.push(&[("2_half.sql", &file(corrected))])?;
    app.expect("tenant migrate retried --retry", 0, &[])?;
    app.expect_sql("retried", "SELECT count(*), (TABLE phone) FROM patient", "1|kept").await?;
    app.expect("tenant migrate retried --retry", 4, &["no file is half-applied"])?;

    app.expect("tenant migrate marked --mark-applied", 0, &[])?;
    app.expect_sql("marked", "SELECT count(*), to_regclass('phone') FROM patient", "1|").await?;

    app.sql("undone", "DROP INDEX by_name; DELETE FROM patient").await?;
    app.expect("tenant migrate undone --mark-undone", 0, &[])?;
    app.expect_versions("marked=2 retried=2 undone=1")?;
    app.expect("tenant migrate undone", 0, &[])?;
    app.expect_sql("undone", "SELECT count(*) FROM patient, phone", "1").await?;
    app.push_expecting(&[("2_half.sql", "SELECT 1;")], 2, &["2_half"]).map(drop)
}

pub async fn runs_a_changed_repeatable_file(fleet: &Fleet) -> Result<()> {
    let view = |number: u32| format!("CREATE OR REPLACE VIEW answer AS SELECT {number} AS number;");
    let app = Channel::new(fleet, "views", &[("V1__init.sql", PATIENT), ("R__answer.sql", &view(1))]).await?;
    app.onboard("vn", &["can-tho"]).await?;
    app.push(&[("R__answer.sql", &view(2))])?;
    app.expect("schema status views", 0, &["can-tho V1__init V1__init behind"])?;
    app.expect("schema drift views", 0, &["0 drifted"])?;
    app.expect("rollout start views --wait", 0, &["1 of 1 done"])?;
    app.expect_sql("can-tho", "TABLE answer", "2").await?;
    app.expect("schema status views --tenants", 0, &["up to date"]).map(drop)
}
