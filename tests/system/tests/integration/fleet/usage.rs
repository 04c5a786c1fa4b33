//! Disks, load, sessions, quotas and `tenant set`, against real PostgreSQL.

use anyhow::{Context, Result, ensure};
use reeve_local::{Fleet, until};
use serde_json::Value;
use sqlx::{AssertSqlSafe, PgPool};

use crate::migrations::fixture::{Channel, TIMEOUT};

const TABLES: &str = "CREATE TABLE patient (id serial PRIMARY KEY, name text NOT NULL); \
    CREATE TABLE visit (patient int REFERENCES patient ON DELETE SET NULL);";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn load_is_shown_and_limits_are_applied() -> Result<()> {
    // Keep the default of three registry nodes, so that the test also covers calls that a follower forwards to the
    // leader.
    let fleet = Fleet::builder().regions(["vn", "eu"]).direct().start().await?;
    let case = Channel::new(&fleet, "shop", &[("V1__tables.sql", TABLES)]).await?;
    case.onboard("vn", &["busy", "quiet"]).await?;
    let store = fleet.dir().join("store");
    std::fs::create_dir(&store)?;
    let add = format!("backup store add file://{} --region vn --pitr-days 0", store.display());
    case.expect(&add, 0, &[])?;

    sessions(&case).await.context("sessions")?;
    quota(&case).await.context("quota")?;
    limits_last(&case).await.context("limits_last")?;
    database_settings(&case).await.context("database_settings")?;
    regions(&case).await.context("regions")?;
    disks(&case).await.context("disks")?;
    fleet.shutdown().await
}

/// Runs a statement, and returns the SQLSTATE of its error. Returns an empty string if the statement succeeds.
async fn sqlstate(pool: &PgPool, sql: &str) -> Result<String> {
    match sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).execute(pool).await {
        Ok(_) => Ok(String::new()),
        Err(sqlx::Error::Database(error)) => Ok(error.code().unwrap_or_default().into_owned()),
        Err(error) => Err(error.into()),
    }
}

/// Repeats a command until its output contains `texts`. One attempt is not enough, because load figures are missing
/// for a short time after a leader change.
async fn shows(case: &Channel<'_>, command: &str, texts: &[&str]) -> Result<String> {
    until(command, TIMEOUT, async || case.expect(command, 0, texts).map(Some)).await
}

fn has_alert(alerts: &Value, kind: &str) -> bool {
    alerts.to_string().contains(&format!("\"{kind}\""))
}

async fn sessions(case: &Channel<'_>) -> Result<()> {
    let (busy, quiet) = (case.pool("busy").await?, case.pool("quiet").await?);
    let insert = "INSERT INTO patient (name) VALUES ('Secret Name') /* secret note */";
    ensure!(sqlstate(&busy, insert).await?.is_empty());
    ensure!(sqlstate(&quiet, "SELECT count(*) AS only_of_quiet FROM visit").await?.is_empty());
    let mut holder = busy.begin().await?;
    let lock = "SELECT pg_backend_pid() FROM patient WHERE name = 'Secret Name' FOR UPDATE";
    let blocker: i32 = sqlx::query_scalar(lock).fetch_one(&mut *holder).await?;
    let pool = busy.clone();
    let waiter = tokio::spawn(async move { sqlstate(&pool, "UPDATE patient SET name = 'Secret Too'").await });

    case.eventually("top --sort lock-waits", |top| {
        let first = &top["tenants"][0];
        first["slug"] == "busy"
            && first["lock_waits"] == 1
            && first["query_seconds_per_second"].as_f64() > Some(0.1)
            && first["size_bytes"].as_u64() > Some(1 << 20)
            && top["total"] == 2
    })
    .await?;
    shows(case, "top --limit 1", &["busy vn-1", "1 of 2 tenants"]).await?;
    case.expect("top --region eu", 0, &["no tenant"])?;
    case.expect("top --region mars", 3, &["mars"])?;

    case.eventually("tenant activity busy", |seen| seen["statements"][0].is_object()).await?;
    let texts = ["UPDATE patient SET name = ?", "INSERT INTO patient (name) VALUES ($1)"];
    let shown = shows(case, "tenant activity busy", &texts).await?.to_lowercase();
    ensure!(!shown.contains("secret") && !shown.contains("only_of_quiet"), "{shown}");
    let seen = case.admin.json("tenant activity busy", 0)?;
    let blocked = &seen["sessions"][1];
    ensure!(seen["sessions"][0]["pid"] == blocker && blocked["blocked_by"][0] == blocker, "{seen}");

    let others = "SELECT count(*) FROM pg_stat_activity WHERE query ~* ('secret' || ' ')";
    ensure!(sqlx::query_scalar::<_, i64>(others).fetch_one(&quiet).await? == 0);
    ensure!(sqlstate(&quiet, "SELECT * FROM pg_stat_statements").await? == "42P01");

    let pid = &blocked["pid"];
    case.expect(&format!("tenant activity quiet --cancel {pid}"), 2, &["have no session"])?;
    case.expect(&format!("tenant activity busy --cancel {blocker}"), 2, &["only --terminate"])?;
    case.expect(&format!("tenant activity busy --cancel {pid} --member eu-1"), 2, &["no member eu-1"])?;
    case.expect(&format!("tenant activity busy --cancel {pid} --dry-run"), 0, &["would be"])?;
    ensure!(!waiter.is_finished());
    case.expect(&format!("tenant activity busy --cancel {pid}"), 0, &["on vn-1"])?;
    ensure!(waiter.await?? == "57014");
    case.expect(&format!("tenant activity busy --terminate {blocker}"), 0, &["to end"])?;
    let gone = format!("SELECT count(*) FROM pg_stat_activity WHERE pid = {blocker}");
    until("the session to end", TIMEOUT, async || case.expect_sql("busy", &gone, "0").await.map(Some)).await
}

async fn quota(case: &Channel<'_>) -> Result<()> {
    let pool = case.pool("busy").await?;
    let grow = "INSERT INTO patient (name) SELECT repeat('x', 1000) FROM generate_series(1, 6000); \
        INSERT INTO visit VALUES (1)";
    case.expect("tenant set busy --on-quota block", 2, &["needs a quota"])?;
    case.expect("tenant set busy --quota 12MB --connections 70", 0, &["12.0 MiB, then an alert"])?;
    sqlx::raw_sql(grow).execute(&pool).await?;
    case.eventually("alert ls", |alerts| has_alert(alerts, "QuotaReached")).await?;
    ensure!(sqlstate(&pool, "INSERT INTO visit VALUES (2)").await?.is_empty());
    shows(case, "tenant ls --health warning", &["busy", "over its quota"]).await?;
    // The consequence depends on the tenant's size. Retry, because a newly elected leader does not know the size until
    // the agent's next report.
    until("the consequence", TIMEOUT, async || {
        let block = "tenant set busy --on-quota block --dry-run";
        case.expect(block, 0, &["already", "(needs --force)"]).map(Some)
    })
    .await?;
    case.expect("tenant set busy --on-quota block", 4, &["would refuse its inserts", "(--force)"])?;
    case.expect("tenant set busy --on-quota block --force", 0, &["12.0 MiB, then no growth"])?;
    case.eventually("top --sort size", |top| top["tenants"][0]["growth_blocked"] == true).await?;
    case.expect("tenant status busy", 0, &["BLOCKED by its quota of 12.0 MiB"])?;
    shows(case, "tenant ls --health bad", &["busy", "refuses inserts"]).await?;
    // Make the tenant `quiet` exceed a quota that only warns. The alert must list both tenants, with the blocked
    // tenant `busy` first.
    let quiet = case.pool("quiet").await?;
    let fill = "INSERT INTO patient (name) SELECT repeat('x', 1000) FROM generate_series(1, 2000)";
    sqlx::raw_sql(fill).execute(&quiet).await?;
    case.expect("tenant set quiet --quota 8MB --force", 0, &[])?;
    case.eventually("alert ls", |alerts| {
        let mut all = alerts["alerts"].as_array().into_iter().flatten();
        all.any(|one| one["tenants"][0]["slug"] == "busy" && one["tenants"][1]["slug"] == "quiet")
    })
    .await?;
    case.expect("tenant set quiet --quota 1GB", 0, &[])?;
    let (code, printed) = case.admin.code_and_output("tenant ls --group nosuch")?;
    ensure!(code == Some(0) && printed.contains("there is no group nosuch"), "{printed}");
    for (sql, expected) in [
        ("INSERT INTO visit VALUES (2)", "53400"),
        ("UPDATE patient SET name = 'y'", "53400"),
        ("SELECT count(*) FROM patient", ""),
        ("DELETE FROM patient WHERE id = 1", ""),
    ] {
        let got = sqlstate(&pool, sql).await?;
        ensure!(got == expected, "{sql}: {got:?}");
    }
    ensure!(sqlstate(&case.pool("quiet").await?, "INSERT INTO visit VALUES (NULL)").await?.is_empty());
    let limits = "SELECT string_agg(rolconnlimit::text, ' ') FROM pg_roles WHERE rolname ~ (current_database() || '_[ab]')";
    case.expect_sql("busy", limits, "70 70").await?;
    // The agent enforces the quota with SQL triggers. These triggers must not be reported as an isolation finding or
    // as schema drift, and backups must not include them.
    for command in
        ["isolation scan busy", "schema drift shop", "backup create busy", "backup verify busy --drill"]
    {
        case.expect(command, 0, &[])?;
    }

    case.expect("tenant set busy --quota 1GB", 0, &["1.0 GiB, then no growth"])?;
    until("an insert", TIMEOUT, async || {
        let code = sqlstate(&pool, "INSERT INTO visit VALUES (2)").await?;
        Ok(code.is_empty().then_some(()))
    })
    .await
}

/// Waits until PostgreSQL enforces the blocking quota and the connection limit that `limits_last` sets.
async fn expect_limits(case: &Channel<'_>, slug: &str) -> Result<()> {
    let limits = "SELECT concat_ws(' ', datconnlimit, rolconnlimit, ( \
            SELECT count(*) FROM pg_trigger JOIN pg_proc f ON f.oid = tgfoid \
            WHERE tgrelid = 'public.patient'::regclass AND prosrc ~ 'size quota')) \
        FROM pg_database, pg_roles WHERE datname = current_database() AND rolname = datname || '_a'";
    until(slug, TIMEOUT, async || case.expect_sql(slug, limits, "125 60 1").await.map(Some)).await
}

/// A tenant that is over its quota can be restored, copied, moved and undeleted, and keeps its limits each time.
async fn limits_last(case: &Channel<'_>) -> Result<()> {
    case.expect("restore busy --backup latest --confirm busy", 0, &[])?;
    // The replaced database, which the undo brings back, has the earlier limits.
    case.expect("tenant set busy --quota 8MB --connections 60 --force", 0, &[])?;
    expect_limits(case, "busy").await?;
    case.expect("restore undo busy --confirm busy", 0, &[])?;
    expect_limits(case, "busy").await?;
    case.expect("restore busy --backup latest --as twin", 0, &[])?;
    expect_limits(case, "twin").await?;
    case.expect("tenant delete twin --confirm twin", 0, &[])?;
    case.expect("tenant undelete twin", 0, &[])?;
    expect_limits(case, "twin").await?;
    case.expect("tenant set twin --allow-region eu", 0, &["8.0 MiB, then no growth"])?;
    case.expect("tenant move twin --to eu", 0, &[])?;
    expect_limits(case, "twin").await?;
    case.expect("tenant delete twin --confirm twin --no-backup", 0, &[])?;
    case.expect("tenant set busy --quota 1GB", 0, &[]).map(drop)
}

async fn database_settings(case: &Channel<'_>) -> Result<()> {
    let set = |settings: &str| format!("tenant set busy --database-setting {settings}");
    let own = "SELECT count(*) FROM pg_db_role_setting, unnest(setconfig) AS one \
        WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) AND one = 'jit=on'";
    case.expect(&set("fsync=off"), 2, &["busy was not changed"])?;
    case.expect(&set("jit=on --label a=b"), 2, &["cannot be combined"])?;
    case.expect(&set("jit=perhaps"), 8, &["DATABASE_SETTING"])?;
    case.expect(&set("jit=on --dry-run"), 0, &["jit=on", "nothing was changed"])?;
    ensure!(case.admin.json("tenant get busy", 0)?["database_settings"]["jit"].is_null());

    case.expect(&set("JIT=on"), 0, &["jit=on"])?;
    case.expect_sql("busy", own, "1").await?;
    case.expect("isolation scan busy", 0, &[])?;
    case.expect("group config set vn-1 jit=off --dry-run", 0, &["keep their own jit: busy;"])?;

    // The backup and the replaced databases have the setting, but neither brings it back.
    case.expect("backup create busy", 0, &[])?;
    case.expect(&set("jit="), 0, &[])?;
    case.expect("restore busy --backup latest --as later", 0, &[])?;
    case.expect_sql("later", own, "0").await?;
    case.expect("tenant delete later --confirm later --no-backup", 0, &[])?;
    for command in ["restore undo busy --confirm busy", "restore busy --backup latest --confirm busy"] {
        case.expect(command, 0, &[])?;
        case.expect_sql("busy", own, "0").await?;
    }
    Ok(())
}

async fn regions(case: &Channel<'_>) -> Result<()> {
    case.expect("tenant set quiet --class dedicated", 2, &["shares group vn-1 with busy"])?;
    case.expect("tenant move quiet --to eu", 2, &["does not allow region eu"])?;
    case.expect("tenant set quiet --allow-region EU --label tier=gold", 0, &["vn, eu", "tier=gold"])?;
    case.expect("tenant move quiet --to eu", 0, &[])?;
    case.expect_sql("quiet", "SELECT count(*) FROM visit", "1").await?;
    let copies = ["the kept database", "in store vn (vn)"];
    case.expect("tenant set quiet --disallow-region vn", 2, &copies)?;
    case.expect("tenant set quiet --region eu --class dedicated", 0, &["class dedicated home eu"])?;
    Ok(())
}

async fn disks(case: &Channel<'_>) -> Result<()> {
    case.eventually("group get vn-1", |group| group["disks"][2]["free_bytes"].as_u64() > Some(0)).await?;
    shows(case, "group get vn-1", &["vn-1 data ok", "vn-1 wal ok", "vn-1 store vn ok"]).await?;

    // Make the disk count as full by requiring a petabyte of free space.
    let agent = case.fleet.primary("vn-1").await?;
    agent.set_env("REEVE_AGENT_HEALTH__MIN_FREE_DISK", "1024TB");
    agent.kill9()?;
    agent.start()?;
    case.eventually("group get vn-1", |group| group["shortage"].is_string()).await?;
    shows(case, "group get vn-1", &["vn-1 data critical", "gets no new tenants"]).await?;
    let (code, output) = case.admin.code_and_output("tenant create more --region vn --channel shop")?;
    ensure!(code != Some(0) && output.contains("short of disk space"), "{output}");
    case.eventually("alert ls", |alerts| has_alert(alerts, "DiskAlmostFull")).await
}
