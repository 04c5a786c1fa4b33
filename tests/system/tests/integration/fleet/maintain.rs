//! Tests `reeve maintain` on real databases: its effects, its locks, and the cleanup after an interrupted reindex.

use anyhow::{Context, Result, ensure};
use reeve_client::{request_id, v1};
use reeve_domain::group::updates::bugs::{DEFERRABLE_REINDEX, Release};
use reeve_local::console::Console;
use reeve_local::{Fleet, until};
use serde_json::Value;
use sqlx::PgConnection;

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, small_fleet};
use crate::console::person::{Person, find};
use crate::migrations::fixture::Channel;

pub(super) const INVALID: &str = "SELECT coalesce(string_agg(indexrelid::regclass::text, ' ' ORDER BY indexrelid), '') \
    FROM pg_index WHERE NOT indisvalid";
/// A schema with an expression index. Building the index is slow while `maintain.slow` is on. The build fails if a
/// superuser runs it.
const SLOW: &str = "CREATE FUNCTION slow(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
        IF (SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = session_user) THEN RAISE 'superuser'; END IF;
        IF current_setting('maintain.slow', true) = 'on' THEN PERFORM pg_sleep(60); END IF;
        RETURN n; END $$;
    CREATE TABLE scan (id int); INSERT INTO scan VALUES (1), (1); CREATE INDEX scan_slow ON scan (slow(id));";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintain_runs_on_the_selected_tenants_and_retries_only_the_failed_tenants() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue", "vinh"]).await?;
    let vacuums = "SELECT vacuum_count FROM pg_stat_user_tables WHERE relname = 'patient'";

    app.expect("maintain vacuum --region vn --dry-run", 0, &["nothing was changed", "hue", "vinh"])?;
    app.expect("maintain ls", 0, &["no maintenance runs"])?;
    app.expect("maintain vacuum --group vn-9", 3, &["vn-9"])?;
    app.expect("maintain vacuum --label tier=none", 2, &["no active or suspended tenant"])?;
    app.expect("maintain vacuum hue --full", 2, &["--confirm full"])?;

    // VACUUM skips a table that another role owns, with only a warning. The run must count that as a failure.
    app.sql("vinh", "ALTER TABLE patient OWNER TO ctl_owner").await?;
    let run = app.admin.json("maintain vacuum --all --table Patient --analyze", 9)?;
    let failed = &run["tenants"][0];
    ensure!(run["done"] == 1 && failed["slug"] == "vinh", "{run}");
    ensure!(failed["detail"].to_string().contains("skipped"), "{run}");
    let id = run["id"].as_str().context("no id")?;
    let (_, status) = app.admin.code_and_output("status")?;
    ensure!(status.contains(&format!("{id} (vacuum) has failed for 1 tenant")), "{status}");
    let owner = app.sql("vinh", "SELECT current_database() || '_ddl'").await?;
    app.sql("vinh", &format!("ALTER TABLE patient OWNER TO {owner}")).await?;
    app.expect(&format!("maintain retry {id} --dry-run"), 0, &["nothing was changed"])?;
    app.expect(&format!("maintain retry {id}"), 0, &["2 of 2 done"])?;
    let (_, status) = app.admin.code_and_output("status")?;
    ensure!(status.contains("no recent run has failed"), "{status}");
    for slug in ["hue", "vinh"] {
        app.expect_sql(slug, vacuums, "1").await?;
    }
    app.expect("maintain analyze hue --table missing", 9, &["has no table missing"])?;
    app.expect("maintain analyze hue", 0, &["analyzed"])?;
    let parent = "SELECT last_analyze IS NOT NULL FROM pg_stat_user_tables WHERE relname = 'visit'";
    app.expect_sql("hue", parent, "t").await?;

    let frozen = "SELECT datfrozenxid::text::bigint FROM pg_database WHERE datname = current_database()";
    let before: u64 = app.sql("hue", frozen).await?.parse()?;
    app.expect("maintain vacuum hue --freeze --cost-delay 0", 0, &["system tables"])?;
    ensure!(app.sql("hue", frozen).await?.parse::<u64>()? > before);

    let digest = app.digest("hue").await?;
    for (command, relation) in [
        ("vacuum hue --full --confirm full", "patient"),
        ("reindex hue", "ward.visit_rest_day_idx"),
        ("reindex hue --full --confirm full", "patient_pkey"),
    ] {
        app.sql("hue", "CREATE INDEX IF NOT EXISTS by_day ON ward.visit (day)").await?;
        let file = format!("SELECT pg_relation_filenode('{relation}')");
        let before = app.sql("hue", &file).await?;
        app.expect(&format!("maintain {command}"), 0, &["1 of 1 done"])?;
        ensure!(app.sql("hue", &file).await? != before, "{command}");
    }
    app.sql("hue", "DROP INDEX ward.by_day").await?;
    app.expect_digest("hue", &digest).await?;
    app.expect("schema drift app", 0, &[])?;
    app.expect("maintain check hue", 0, &["intact on vn-1"])?;
    app.expect("audit search --log registry --action maintenance.start", 0, &["maintenance.start"])?;

    in_the_console(&app, id).await?;
    limited_token_over_rest(&fleet, id).await?;
    an_approver_learns_that_the_run_blocks(&app)?;
    drop(app);
    fleet.shutdown().await
}

fn an_approver_learns_that_the_run_blocks(app: &Channel<'_>) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let file = folder.path().join("maintenance.cedar");
    let rule =
        r#"forbid (principal, action == Action::"maintenance.start", resource) unless { context.approved };"#;
    std::fs::write(&file, rule)?;
    app.expect(&format!("policy apply {}", file.display()), 0, &[])?;
    app.expect("maintain vacuum hue --full --confirm full", 5, &["reeve approval approve"])?;
    let summary = "run maintenance in hue (vacuum --full, which blocks the application)";
    app.expect("approval ls", 0, &[summary]).map(drop)
}

async fn in_the_console(app: &Channel<'_>, retried: &str) -> Result<()> {
    let console = Console::sign_in(app.fleet.node(1)?, app.fleet.admin()).await?;
    let person = Person { console, app };
    person.sees("/maintenance", 200, &["Vacuum (ANALYZE) done 2 of 2 done"]).await?;
    person.sees(&format!("/maintenance/{retried}"), 200, &["vinh done vacuumed 1 of 1 tables"]).await?;
    person.sees("/tenants/hue?tab=operations", 200, &["intact on vn-1"]).await?;

    // Lock the table, so that the maintenance run cannot finish before the test cancels it.
    let mut blocker = app.pool("hue").await?.begin().await?;
    sqlx::query("LOCK TABLE patient").execute(&mut *blocker).await?;
    let fields = [("kind", "analyze"), ("table", "patient")];
    let command = "reeve maintain analyze hue --table patient";
    let page = person.changes("/tenants/hue/maintain", &fields, "", &[command]).await?;
    let id = find(&page, "/maintenance/(mt_\\w+)/cancel")?;
    person.changes(&format!("/maintenance/{id}/cancel"), &[], "", &[]).await?;
    app.expect(&format!("maintain status {id} --wait"), 4, &["was cancelled"])?;
    blocker.commit().await?;
    person.changes(&format!("/maintenance/{id}/retry"), &[], "", &[]).await?;
    app.expect(&format!("maintain status {id} --wait"), 0, &["analyzed 1 of 1"]).map(drop)
}

/// Checks that a token that is limited to `vinh` can neither see nor change `hue`. `shared` is the id of a maintenance
/// run that covers both tenants.
async fn limited_token_over_rest(fleet: &Fleet, shared: &str) -> Result<()> {
    let request = v1::CreateApiTokenRequest {
        name: "vinh-only".into(),
        role: v1::Role::Operator.into(),
        tenants: vec!["vinh".into()],
        ..Default::default()
    };
    let token = fleet.api().identities().create_api_token(request).await?.into_inner().token;
    let url = format!("{}/v1/maintenance", fleet.node(1)?.web_url());
    let rest = reeve_storage::http_client::builder(&url.parse()?, "".as_ref(), TIMEOUT);
    let rest = rest.map_err(anyhow::Error::msg)?.build()?;
    for (path, body, expected) in [
        (String::new(), r#"{"kind": "analyze", "tenants": ["hue"]}"#, 404),
        (String::new(), r#"{"kind": "analyze", "all": true}"#, 403),
        (format!("/{shared}/retry"), "{}", 404),
        (String::new(), r#"{"kind": "analyze", "tenants": ["vinh"]}"#, 200),
    ] {
        let request = rest.post(format!("{url}{path}")).bearer_auth(&token);
        let request = request.header("Content-Type", "application/json");
        let response = request.header("Idempotency-Key", request_id()).body(body).send().await?;
        let status = response.status();
        ensure!(status == expected, "{path} {body}: {status} {}", response.text().await?);
    }
    let listed = rest.get(url).bearer_auth(&token).send().await?.text().await?;
    let runs: Value = serde_json::from_str(&listed)?;
    ensure!(runs["runs"].as_array().map(Vec::len) == Some(1) && !listed.contains(shared), "{listed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintain_gives_way_to_the_application_and_leaves_no_invalid_index() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", SLOW)]).await?;
    app.onboard("vn", &["hue"]).await?;
    // This invalid index is named like a `REINDEX CONCURRENTLY` copy, but Reeve did not create it.
    let foreign = "CREATE UNIQUE INDEX CONCURRENTLY theirs_ccnew ON scan (id)";
    ensure!(app.sql("hue", foreign).await.is_err());
    let database = app.sql("hue", "SELECT current_database()").await?;
    let set_slow = async |value: &str| {
        let set = format!("ALTER DATABASE {database} SET maintain.slow = '{value}'");
        app.sql("hue", &set).await
    };
    set_slow("on").await?;

    let run = app.admin.json("maintain reindex hue --table scan --no-wait", 0)?;
    let id = run["id"].as_str().context("no id")?;
    let first = building(&app, "").await?;
    app.sql("hue", "BEGIN; SET LOCAL lock_timeout = '10s'; LOCK TABLE scan; COMMIT").await?;
    let second = building(&app, &first).await?;

    let agent = fleet.agent(GROUP)?;
    agent.kill9_and_keep_down()?;
    agent.start()?;
    building(&app, &second).await?;
    app.expect_sql("hue", INVALID, "theirs_ccnew scan_slow_ccnew").await?;
    app.expect(&format!("maintain cancel {id} --dry-run"), 0, &["nothing was changed"])?;
    app.expect(&format!("maintain cancel {id}"), 0, &["1 cancelled"])?;
    app.expect_sql("hue", INVALID, "theirs_ccnew").await?;

    set_slow("off").await?;
    app.expect(&format!("maintain retry {id}"), 0, &["rebuilt 1 of 1", "theirs_ccnew"])?;
    app.expect_sql("hue", INVALID, "theirs_ccnew").await?;
    app.expect("maintain analyze hue", 0, &[])?;

    // When an open transaction locks a table, the run fails only for that table. A failed reindex leaves an invalid
    // copy of the index, and the next reindex drops that copy.
    let mut blocker = app.pool("hue").await?.begin().await?;
    sqlx::query("INSERT INTO scan VALUES (2)").execute(&mut *blocker).await?;
    let full = "maintain vacuum hue --full --confirm full --retry-for 1s";
    app.expect(full, 9, &["public.scan", "oldest transaction"])?;
    let process = format!("process {}", pid_of(&mut blocker).await?);
    let drop_copy = "`DROP INDEX CONCURRENTLY IF EXISTS public.scan_slow_ccnew`";
    let reindex = "maintain reindex hue --table scan --retry-for 1s";
    app.expect(reindex, 9, &["rebuilt 0 of 1", &process, drop_copy])?;
    blocker.commit().await?;
    app.expect_sql("hue", INVALID, "theirs_ccnew scan_slow_ccnew").await?;
    app.expect(reindex, 0, &["rebuilt 1 of 1"])?;
    app.expect_sql("hue", INVALID, "theirs_ccnew").await?;
    let can_log_in = "SELECT rolcanlogin FROM pg_roles WHERE rolname = current_database() || '_mig'";
    app.expect_sql("hue", can_log_in, "f").await?;
    drop(app);
    fleet.shutdown().await
}

async fn pid_of(session: &mut PgConnection) -> Result<i32> {
    Ok(sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(session).await?)
}

/// Starts a run, and waits until it is blocked by the session `blocker`. Returns the run's `maintain status` command.
pub(super) async fn blocked_run(
    app: &Channel<'_>,
    command: &str,
    blocker: &mut PgConnection,
) -> Result<String> {
    let waiting = format!("waiting for process {} (idle in transaction", pid_of(blocker).await?);
    let run = app.admin.json(&format!("maintain {command} --no-wait"), 0)?;
    let status = format!("maintain status {}", run["id"].as_str().context("no id")?);
    app.eventually(&status, |run| run.to_string().contains(&waiting)).await?;
    Ok(status)
}

const KINDS: &str = "CREATE TABLE top (a int, b int) PARTITION BY LIST (a);
    CREATE TABLE mid PARTITION OF top FOR VALUES IN (1) PARTITION BY LIST (b);
    CREATE TABLE leaf PARTITION OF mid DEFAULT; CREATE INDEX ON top (b);
    CREATE TABLE childless PARTITION OF top FOR VALUES IN (2) PARTITION BY LIST (b);
    CREATE TABLE parent (a int); CREATE TABLE child () INHERITS (parent);
    CREATE MATERIALIZED VIEW summary AS SELECT 1 AS a;
    CREATE TABLE booking (during tsrange, EXCLUDE USING gist (during WITH &&));
    CREATE TABLE queue (a int) WITH (autovacuum_enabled = false); CREATE TABLE scratch (a int);
    INSERT INTO top VALUES (1, 1); INSERT INTO child VALUES (1);";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn maintain_handles_every_kind_of_table_and_reports_skipped_objects() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", KINDS)]).await?;
    app.onboard("vn", &["hue"]).await?;
    let analyzed = "SELECT string_agg(relname || '=' || analyze_count, ' ' ORDER BY relname) FROM pg_stat_user_tables \
        WHERE relname IN ('top', 'mid', 'leaf', 'parent', 'child', 'summary')";
    for (command, expected) in [
        ("vacuum hue --analyze", "child=1 leaf=1 mid=1 parent=1 summary=1 top=1"),
        ("vacuum hue --analyze --table mid --table parent", "child=2 leaf=2 mid=2 parent=2 summary=1 top=1"),
        (
            "vacuum hue --analyze --full --confirm full --table top",
            "child=2 leaf=3 mid=3 parent=2 summary=1 top=2",
        ),
        ("analyze hue --table parent --table top", "child=3 leaf=4 mid=4 parent=3 summary=1 top=3"),
    ] {
        let run = app.admin.json(&format!("maintain {command}"), 0)?;
        ensure!(run["tenants"][0]["warning"] == false, "{run}");
        app.expect_sql("hue", analyzed, expected).await?;
    }

    let needs_full = ["public.booking_during_excl", "`reindex --full`"];
    app.expect("maintain reindex hue", 0, &["warning:", needs_full[0], needs_full[1]])?;
    app.expect("maintain reindex hue --table booking", 9, &needs_full)?;
    app.expect("maintain reindex hue --table booking --full --confirm full", 0, &["rebuilt 1 of 1"])?;
    app.sql("hue", "ALTER TABLE booking ADD CONSTRAINT later UNIQUE (during) DEFERRABLE").await?;
    let release = Release::parse(&app.sql("hue", "SHOW server_version").await?).context("unknown release")?;
    let (code, text) =
        if release.has(&DEFERRABLE_REINDEX) { (9, "public.later") } else { (0, "rebuilt 1 of 1") };
    app.expect("maintain reindex hue --table booking", code, &[text])?;

    // The run processes the table `queue` before `scratch`. Drop `scratch` while the run is blocked on `queue`.
    let mut blocker = app.pool("hue").await?.begin().await?;
    sqlx::query("LOCK TABLE queue").execute(&mut *blocker).await?;
    let status = blocked_run(&app, "vacuum hue", &mut blocker).await?;
    app.sql("hue", "DROP TABLE scratch").await?;
    blocker.commit().await?;
    app.expect(&format!("{status} --wait"), 0, &["dropped meanwhile: public.scratch"])?;

    let mut old = app.pool("hue").await?.begin().await?;
    sqlx::query("INSERT INTO parent VALUES (1)").execute(&mut *old).await?;
    let churn = "INSERT INTO queue SELECT generate_series(1, 2000); DELETE FROM queue; SELECT pg_sleep(1.1)";
    app.sql("hue", churn).await?;
    let process = format!("warning: process {}", pid_of(&mut old).await?);
    app.expect("maintain vacuum hue --table queue", 0, &[&process, "dead rows in public.queue"])?;
    old.commit().await?;
    app.expect("maintain vacuum hue --table queue", 0, &["done vacuumed 1 of 1"])?;

    app.sql("hue", "ALTER TABLE leaf OWNER TO ctl_owner").await?;
    app.expect("maintain analyze hue --table top", 9, &["skipped public.leaf"])?;
    app.expect("maintain reindex hue --table top", 9, &["does not own the table"])?;
    app.expect("maintain vacuum hue", 0, &["does not own were left out: public.leaf"])?;
    drop(app);
    fleet.shutdown().await
}

/// Waits until a new copy of the slow index is being built, and returns the copy's OID. `former` is the OID of the
/// previous copy.
async fn building(app: &Channel<'_>, former: &str) -> Result<String> {
    let copy = "SELECT coalesce(to_regclass('scan_slow_ccnew')::oid::text, '') \
        FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    until("a reindex", TIMEOUT, async || {
        let oid = app.sql("hue", copy).await?;
        Ok((!oid.is_empty() && oid != former).then_some(oid))
    })
    .await
}
