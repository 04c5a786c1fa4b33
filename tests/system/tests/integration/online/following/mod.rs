//! Tests that an online move copies every change to the target while the application keeps writing. Also tests that
//! the switch to the target waits for open transactions.

mod long;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use reeve_client::v1;
use reeve_local::{Fleet, tenants, until};

use super::{Failpoints, TIMEOUT, two_groups};
use crate::migrations::fixture::{Channel, pool};

const BEFORE_HOLD: &str = "follow_changes forward before_hold";
const BEFORE_REPORT: &str = "follow_changes forward before_report";

const SCHEMA: &str = r#"
CREATE TABLE patient (id serial PRIMARY KEY, name text NOT NULL, scan text, visits int NOT NULL DEFAULT 0,
    sort_name text GENERATED ALWAYS AS (lower(name)) STORED);
ALTER TABLE patient ALTER scan SET STORAGE EXTERNAL;
CREATE TABLE admission (patient int, fee money DEFAULT 1.5, stay interval DEFAULT '-1 day 2 hours');
CREATE FUNCTION admit() RETURNS trigger LANGUAGE plpgsql AS
    $$ BEGIN INSERT INTO admission VALUES (NEW.id), (NEW.id); RETURN NEW; END $$;
CREATE TRIGGER admit AFTER INSERT ON patient FOR EACH ROW EXECUTE FUNCTION admit();
CREATE TABLE visit (patient int REFERENCES patient, day int) PARTITION BY RANGE (day);
CREATE TABLE visit_early PARTITION OF visit FOR VALUES FROM (0) TO (10);
CREATE TABLE visit_late PARTITION OF visit DEFAULT;
CREATE TABLE queue (patient int);
CREATE TABLE truncating ();
CREATE FUNCTION clear_queue() RETURNS void LANGUAGE sql SECURITY DEFINER SET search_path = public AS 'TRUNCATE queue';
CREATE UNLOGGED TABLE "Cache; ""x""" (id serial PRIMARY KEY, value text);
CREATE SEQUENCE ticket;
CREATE SEQUENCE unused START 5;
CREATE MATERIALIZED VIEW census AS SELECT 1 AS id, count(*) FROM patient;
CREATE UNIQUE INDEX ON census (id);
CREATE MATERIALIZED VIEW emptied AS SELECT 1 AS one;
CREATE MATERIALIZED VIEW filled AS SELECT 2 AS two WITH NO DATA;
"#;

/// The transaction that [`Load`] repeats. It changes every table of the application.
const WRITE: &str = r#"
INSERT INTO patient (name, scan) VALUES (E'Lan\t\\N\n', repeat(md5(random()::text), 200));
UPDATE patient SET visits = visits + 1 WHERE id IN (SELECT min(id) FROM patient);
DELETE FROM admission WHERE ctid IN (SELECT ctid FROM admission WHERE patient = currval('patient_id_seq') LIMIT 1);
UPDATE admission SET fee = fee + fee WHERE patient = currval('patient_id_seq');
INSERT INTO visit VALUES (currval('patient_id_seq'), 1), (currval('patient_id_seq'), 2);
UPDATE visit SET day = 20 WHERE patient = currval('patient_id_seq') AND day = 2;
SELECT clear_queue() WHERE currval('patient_id_seq') % 25 = 0 AND EXISTS (TABLE truncating);
INSERT INTO queue VALUES (currval('patient_id_seq'));
INSERT INTO "Cache; ""x""" (value) VALUES (E'a\tb');
SELECT currval('patient_id_seq')"#;

/// Changes that the tests make just before the switch to the target. Logical replication does not carry such changes,
/// so the move must copy them during the switch, while clients are paused.
const LAST_MOMENT: &str = r#"
REFRESH MATERIALIZED VIEW CONCURRENTLY census; REFRESH MATERIALIZED VIEW emptied WITH NO DATA; REFRESH MATERIALIZED VIEW filled;
SELECT setval('ticket', 700, false); DELETE FROM "Cache; ""x""" WHERE id % 2 = 0"#;

/// Summarizes the database, with one row for each table, sequence, materialized view and large object.
const DIGEST: &str = r#"
SELECT 'patient', count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM patient t
UNION ALL SELECT 'admission', count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM admission t
UNION ALL SELECT 'visit_early', count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM visit_early t
UNION ALL SELECT 'visit_late', count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM visit_late t
UNION ALL SELECT 'queue', count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM queue t
UNION ALL SELECT 'cache', count(*), md5(string_agg(t::text, ',' ORDER BY t::text)) FROM "Cache; ""x""" t
UNION ALL SELECT 'ticket', last_value, is_called::text FROM ticket
UNION ALL SELECT 'unused', last_value, is_called::text FROM unused
UNION ALL SELECT 'patient ids', last_value, is_called::text FROM patient_id_seq
UNION ALL SELECT 'cache ids', last_value, is_called::text FROM "Cache; ""x""_id_seq"
UNION ALL SELECT relname, 0, relispopulated::text FROM pg_class WHERE relkind = 'm'
UNION ALL SELECT 'large object', oid::bigint, md5(lo_get(oid)) FROM pg_largeobject_metadata
ORDER BY 1, 2"#;

#[tokio::test(flavor = "multi_thread")]
async fn all_data_is_moved_under_load_and_a_long_transaction_aborts_a_switch_attempt() -> Result<()> {
    let failpoints = Failpoints::new()?;
    let builder = two_groups().agent_settings(toml::from_str("isolation.probe_every_s = 2")?);
    let fleet = failpoints.enable(builder).start().await?;
    fleet.add_backup_stores(0).await?;
    let app = with_tenant(&fleet, "--large-objects").await?;
    let large_objects = "SELECT lo_from_bytea(101, 'kept'), lo_from_bytea(102, 'shortened'), lo_from_bytea(103, 'deleted'), \
        lo_from_bytea(104, 'edited')";
    app.as_application("hue", large_objects).await?;

    let load = Load::default();
    let moving = async {
        let id = start(&app, &failpoints, "--to eu-1 --switch manual --transaction-wait 1s").await?;
        wait_for(&app, &id, "a copy that is ready", is_ready).await?;
        app.as_application("hue", "SELECT lo_put(104, 0, 'E'), lo_create(105)").await?;

        failpoints.set(BEFORE_HOLD)?;
        app.expect("tenant switch hue --no-wait", 0, &[])?;
        failpoints.reached().await?;
        let mut long = app.long_transaction("hue").await?;
        failpoints.release()?;
        wait_for(&app, &id, "an aborted switch attempt", |progress| {
            is_ready(progress)
                && progress.switch_attempts > 0
                && progress.waiting_for.contains("a transaction of t_")
        })
        .await?;
        let before = load.count();
        until("writes after the attempt", TIMEOUT, async || Ok((load.count() > before).then_some(())))
            .await?;
        sqlx::query("SELECT nextval('ticket')").execute(&mut *long).await?;
        failpoints.set(BEFORE_HOLD)?;
        long.commit().await?;

        failpoints.reached().await?;
        let last = app.long_transaction("hue").await?;
        let large_objects = "SELECT lo_truncate(lo_open(102, 131072), 5), lo_unlink(103), lo_put(104, 1, 'D'), \
            lo_from_bytea(106, repeat('x', 2500000)::bytea)";
        app.sql("hue", &format!("{LAST_MOMENT}; {large_objects}")).await?;
        failpoints.release()?;
        failpoints.set(BEFORE_REPORT)?;
        last.commit().await?;
        failpoints.reached().await?;
        anyhow::Ok(id)
    };
    let id = load.during(&app, moving).await?;
    let views = "TABLE census; TABLE filled";
    let (digest, rows_of_views) = (app.sql("hue", DIGEST).await?, app.sql("hue", views).await?);
    failpoints.release()?;
    let proof = done(&app, &id).await?;
    ensure!(proof.contains("tables match the source"), "{proof}");

    ensure!(app.admin.json("tenant get hue", 0)?["group"] == "eu-1");
    app.expect_sql("hue", DIGEST, &digest).await?;
    app.expect_sql("hue", views, &rows_of_views).await?;
    app.as_application("hue", &format!("{views}; REFRESH MATERIALIZED VIEW filled")).await?;
    app.expect_sql("hue", &load.missing(), "0").await?;
    let identities = "SELECT count(*) FROM pg_class WHERE relreplident = 'f'";
    app.expect_sql("hue", identities, "0").await?;
    let used = "SELECT nextval('ticket'), lo_put(106, 0, 'y'), lo_unlink(105), encode(lo_get(104), 'escape')";
    let (ticket, (), _, text): (i64, (), i32, String) =
        sqlx::query_as(used).fetch_one(&app.pool("hue").await?).await?;
    ensure!((ticket, text.as_str()) == (700, "EDited"), "{ticket} {text}");
    let findings = app.admin.json("isolation report --closed", 0)?.to_string();
    ensure!(!findings.contains("lo_creat"), "{findings}");
    drop(app);
    fleet.shutdown().await
}

/// Pushes [`SCHEMA`] with these flags, and creates the tenant `hue` in `vn`.
async fn with_tenant<'a>(fleet: &'a Fleet, flags: &str) -> Result<Channel<'a>> {
    let app = Channel::unpushed(fleet, "app").await?;
    app.push_with(&[("1_init.sql", SCHEMA)], &format!("--no-trial {flags}"), 0, &[])?;
    let create = "tenant create hue --region vn --allow-region eu --channel app --domain hue.example";
    app.expect(create, 0, &[])?;
    sqlx::raw_sql(WRITE).execute(&app.pool("hue").await?).await?;
    Ok(app)
}

/// Starts a move, and returns its id.
///
/// [`WRITE`] runs `TRUNCATE` only while the table `truncating` has a row. This function keeps that table empty until
/// the move has taken its dump, because the dump would block `TRUNCATE`.
async fn start(app: &Channel<'_>, failpoints: &Failpoints, flags: &str) -> Result<String> {
    let pool = app.pool("hue").await?;
    sqlx::query("DELETE FROM truncating").execute(&pool).await?;
    failpoints.set("load_database forward before")?;
    let started = app.admin.json(&format!("tenant move hue {flags} --no-wait"), 0)?;
    failpoints.reached().await?;
    let truncate = sqlx::query("INSERT INTO truncating DEFAULT VALUES");
    truncate.execute(&pool).await?;
    failpoints.release()?;
    Ok(started["id"].as_str().context("no operation")?.to_owned())
}

fn is_ready(progress: &v1::MoveProgress) -> bool {
    progress.phase() == v1::MovePhase::Ready
}

/// Waits until the move's progress satisfies `holds`. Fails at once if the move ends first.
async fn wait_for(
    app: &Channel<'_>,
    id: &str,
    what: &str,
    holds: impl Fn(&v1::MoveProgress) -> bool,
) -> Result<()> {
    let found = until(what, TIMEOUT, async || {
        let request = v1::GetOperationRequest { operation: id.to_owned(), ..Default::default() };
        let response = app.fleet.api().operations().get_operation(request).await?;
        let found = response.into_inner().operation.context("no operation")?;
        let progress = found.move_status.as_ref().and_then(|status| status.progress.as_ref());
        ensure!(progress.is_some_and(&holds) || tenants::has_ended(&found), "{progress:?}");
        Ok(Some(found))
    })
    .await?;
    ensure!(!tenants::has_ended(&found), "the move ended early: {found:?}");
    Ok(())
}

/// Waits until the operation succeeds, and returns its steps as text.
async fn done(app: &Channel<'_>, id: &str) -> Result<String> {
    let ended = tenants::ended(app.fleet.api(), id, TIMEOUT).await?;
    ensure!(ended.state() == v1::operation::State::Done, "{ended:?}");
    app.expect(&format!("op get {id}"), 0, &[])?;
    Ok(format!("{:?}", ended.steps).replace("\\'", "'"))
}

/// Simulates a service that writes continuously. Stores the id of each inserted patient once the server has
/// acknowledged the commit.
#[derive(Default)]
struct Load(Mutex<Vec<i64>>);

impl Load {
    /// Keeps writing until `work` ends. Fails if PostgreSQL returns an error for a write, unless the error means that
    /// the move has closed the source to clients.
    async fn during<T>(&self, app: &Channel<'_>, work: impl Future<Output = Result<T>>) -> Result<T> {
        let service = app.service.clone();
        let (send, mut acknowledged) = tokio::sync::mpsc::unbounded_channel();
        // The writer needs its own task, because `work` runs the CLI, which blocks the current task.
        let mut writer = tokio::task::JoinSet::new();
        writer.spawn(async move {
            loop {
                if let Ok(pool) = pool(&service, "hue").await {
                    match sqlx::raw_sql(WRITE).fetch_all(&pool).await {
                        Ok(rows) => {
                            let _ = send.send(sqlx::Row::get::<i64, _>(&rows[rows.len() - 1], 0));
                        }
                        Err(sqlx::Error::Database(error)) if !is_closed(&*error) => return error,
                        Err(_) => {}
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                Some(id) = acknowledged.recv() => self.0.lock().push(id),
                failed = writer.join_next() => bail!("a write failed: {failed:?}"),
                result = &mut work => return result,
            }
        }
    }

    fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns a query that counts lost writes: patients whose commit was acknowledged, but who are not in the table.
    fn missing(&self) -> String {
        let ids = self.0.lock();
        assert!(ids.len() > 10, "only {} writes succeeded", ids.len());
        format!("SELECT count(*) FROM unnest(ARRAY{:?}) AS id WHERE id NOT IN (SELECT id FROM patient)", *ids)
    }
}

fn is_closed(error: &dyn sqlx::error::DatabaseError) -> bool {
    error.code().is_some_and(|code| code == "57P01")
        || error.message().starts_with("permission denied for database")
}
