//! Tests personal logins, read-only logins and `reeve query` against real PostgreSQL.

use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use reeve_client::grpc::Api;
use reeve_client::v1::{self, Role};
use reeve_local::{Postgres, until};
use serde_json::{Value, json};
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use sqlx::{AssertSqlSafe, Connection, PgConnection, Row};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, small_fleet};

const DENIED: &str = "42501";
const MIGRATION: &str = "
CREATE SCHEMA lab;
CREATE TABLE lab.result (id serial PRIMARY KEY, note text);
INSERT INTO lab.result (note) VALUES ('=1+1');
CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql AS 'SELECT $1 * 2';
CREATE FUNCTION purge() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'DELETE FROM lab.result';
CREATE FUNCTION visible(int) RETURNS boolean LANGUAGE sql STABLE SECURITY DEFINER AS 'SELECT $1 > 1';
CREATE TABLE chart AS SELECT generate_series(1, 3) AS id;
ALTER TABLE chart ENABLE ROW LEVEL SECURITY;
CREATE POLICY some_rows ON chart USING (visible(id));
CREATE VIEW checked AS SELECT visible(2);
CREATE VIEW purging AS SELECT purge()::text;
CREATE OR REPLACE FUNCTION admitted() RETURNS bigint LANGUAGE sql SECURITY DEFINER AS 'SELECT count(*) FROM public.patient';";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_belongs_to_one_principal_and_has_only_the_requested_access() -> Result<()> {
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue", "vinh"]).await?;
    // This login lasts 25 seconds, so it expires while `only_reads` runs.
    let short = Login::reader_for(fleet.api(), "vinh", 25).await?;
    let mut expiring = short.session(fleet.postgres(GROUP)?).await?;
    only_reads(&app).await.context("read-only")?;
    is_ended(&mut expiring).await.context("expiry")?;
    short.is_dropped(fleet.postgres(GROUP)?).await?;
    runs_psql(&app).await.context("psql")?;
    queries(&app).await.context("query")?;
    ends(&app).await.context("ending logins")?;
    drop(app);
    fleet.shutdown().await
}

pub(crate) struct Login {
    pub record: v1::DatabaseLogin,
    password: String,
}

impl Login {
    pub(crate) async fn reader(api: &Api, slug: &str) -> Result<Login> {
        Login::reader_for(api, slug, 3_600).await
    }

    async fn reader_for(api: &Api, slug: &str, seconds: i64) -> Result<Login> {
        let mut request = tonic::Request::new(v1::CreateReadOnlyLoginRequest {
            tenant: slug.to_owned(),
            reason: "a test".to_owned(),
            duration: Some(prost_types::Duration { seconds, nanos: 0 }),
            ..Default::default()
        });
        request.set_timeout(TIMEOUT);
        let created = api.logins().create_read_only_login(request).await?.into_inner();
        Ok(Login { record: created.login.context("no login")?, password: created.password })
    }

    pub(crate) async fn writer(api: &Api, slug: &str) -> Result<Login> {
        let mut request = tonic::Request::new(v1::CreateReadWriteLoginRequest {
            tenant: slug.to_owned(),
            reason: "a test".to_owned(),
            ..Default::default()
        });
        request.set_timeout(TIMEOUT);
        let created = api.logins().create_read_write_login(request).await?.into_inner();
        Ok(Login { record: created.login.context("no login")?, password: created.password })
    }

    async fn connect(&self, postgres: &Postgres, database: &str) -> sqlx::Result<PgConnection> {
        let options = PgConnectOptions::new_without_pgpass()
            .host("127.0.0.1")
            .port(postgres.port())
            .username(&self.record.role)
            .password(&self.password)
            .database(database)
            .ssl_mode(PgSslMode::Require);
        PgConnection::connect_with(&options).await
    }

    /// Waits until this server accepts the login, and returns the session.
    pub(crate) async fn session(&self, postgres: &Postgres) -> Result<PgConnection> {
        until(&format!("a session of {}", self.record.role), TIMEOUT, async || {
            Ok(Some(self.connect(postgres, &self.record.tenant_id).await?))
        })
        .await
    }

    async fn is_dropped(&self, postgres: &Postgres) -> Result<()> {
        let count = format!("SELECT count(*) FROM pg_roles WHERE rolname = '{}'", self.record.role);
        until("the role's removal", TIMEOUT, async || {
            Ok((postgres.ask("postgres", &count).await? == "0").then_some(()))
        })
        .await
    }
}

/// Runs SQL and returns the first value, or "ok" if there is no row. Returns the SQLSTATE if the statement fails, and
/// "closed" if the connection fails.
pub(crate) async fn ask(session: &mut PgConnection, sql: &str) -> String {
    match sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).fetch_all(session).await {
        Ok(rows) => rows.first().map_or("ok".to_owned(), |row| row.get_unchecked(0)),
        Err(sqlx::Error::Database(error)) => error.code().unwrap_or_default().into_owned(),
        Err(_) => "closed".to_owned(),
    }
}

pub(super) async fn is_ended(session: &mut PgConnection) -> Result<()> {
    match ask(session, "SELECT 'still open' FROM pg_sleep(100)").await.as_str() {
        "57P01" | "closed" => Ok(()),
        other => bail!("the session was not ended: {other}"),
    }
}

/// Runs `reeve` with `words`, followed by the arguments in `last`, which may contain spaces. Returns the exit code,
/// stdout and stderr.
fn reeve(app: &Hospitals<'_>, words: &str, last: &[&str]) -> Result<(Option<i32>, String, String)> {
    let ran = app.admin.command(words).args(last).stdin(Stdio::null()).output()?;
    let (out, err) = (String::from_utf8(ran.stdout)?, String::from_utf8(ran.stderr)?);
    println!("$ reeve {words} {last:?}\n{out}{err}");
    Ok((ran.status.code(), out, err))
}

async fn only_reads(app: &Hospitals<'_>) -> Result<()> {
    let (api, postgres) = (app.fleet.api(), app.fleet.postgres(GROUP)?);
    let invoker =
        "CREATE FUNCTION admitted() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM public.patient';";
    app.write(&[("2_count.sql", invoker)])?;
    app.expect(&format!("schema push app {} --large-objects", app.folder()), 0, &[])?;
    app.expect("tenant migrate hue", 0, &[])?;
    let (reader, writer) = (Login::reader(api, "hue").await?, Login::writer(api, "hue").await?);
    let (mut reading, mut writing) = (reader.session(postgres).await?, writer.session(postgres).await?);
    ensure!(ask(&mut reading, "SELECT admitted()").await == "100");
    ensure!(ask(&mut writing, "SELECT lo_from_bytea(4711, 'scan')").await == "4711");
    app.push(&[("3_lab.sql", MIGRATION)])?;
    app.expect("tenant migrate hue", 0, &[])?;

    let id = &reader.record.tenant_id;
    let switch = |suffix: &str| format!("SET ROLE {id}{suffix}");
    let cases = [
        ("SELECT note FROM lab.result", "=1+1"),
        ("SELECT last_value FROM lab.result_id_seq", "1"),
        ("SELECT twice(2)", "4"),
        ("SELECT count(*) FROM census", "1"),
        // Row-level security hides one of the two rows.
        (r#"SELECT count(*) FROM "Ghi chú; ""x""""#, "1"),
        ("SELECT count(*) FROM chart", "2"),
        ("SELECT * FROM checked", "t"),
        ("INSERT INTO lab.result (id) VALUES (7)", DENIED),
        ("UPDATE patient SET name = ''", DENIED),
        ("DELETE FROM ward.visit", DENIED),
        ("TRUNCATE lab.result", DENIED),
        ("SELECT * FROM patient FOR UPDATE", DENIED),
        ("SELECT nextval('lab.result_id_seq')", DENIED),
        ("SELECT setval('lab.result_id_seq', 9)", DENIED),
        ("SELECT purge()", DENIED),
        ("SELECT * FROM purging", DENIED),
        ("SELECT admitted()", DENIED),
        ("SELECT _reeve.refresh_materialized_view('census')", DENIED),
        ("CREATE TABLE mine ()", DENIED),
        ("CREATE TEMPORARY TABLE mine ()", DENIED),
        ("SELECT lo_creat(-1)", DENIED),
        ("SELECT lo_put(4711, 0, 'x')", DENIED),
        ("SELECT lo_unlink(4711)", DENIED),
        ("ALTER ROLE CURRENT_USER RESET lo_compat_privileges", DENIED),
        ("ALTER ROLE CURRENT_USER VALID UNTIL 'infinity'", DENIED),
        ("SELECT count(*) FROM pg_authid", DENIED),
        (&switch(""), DENIED),
        (&switch("_ddl"), DENIED),
        ("ALTER ROLE CURRENT_USER SET work_mem = '8MB'", "ok"),
        ("ALTER ROLE CURRENT_USER PASSWORD 'mine'", "ok"),
    ];
    let mut wrong = Vec::new();
    for (sql, expected) in cases {
        let found = ask(&mut reading, sql).await;
        wrong.extend((found != expected).then(|| format!("{sql}: {found}, expected {expected}")));
    }
    ensure!(wrong.is_empty(), "{wrong:#?}");
    // The last statement changed the login's password. Wait until the agent has restored the original password.
    reader.session(postgres).await?;
    ensure!(
        ask(&mut writing, "UPDATE lab.result SET id = id RETURNING session_user").await == writer.record.role
    );
    ensure!(ask(&mut writing, "CREATE TABLE mine ()").await == DENIED);
    let neighbour = app.sql("vinh", "SELECT current_database()").await?;
    ensure!(
        reader.connect(postgres, &neighbour).await.is_err()
            && writer.connect(postgres, "postgres").await.is_err()
    );

    app.expect("isolation scan hue", 0, &[])?;
    let role = &reader.record.role;
    app.sql("hue", &format!("GRANT {id} TO {role}")).await?;
    let scan = reeve(app, "isolation scan hue -o json", &[])?;
    ensure!(scan.0 != Some(0) && scan.1.contains(&format!("role {role}: member of {id}")), "{scan:?}");
    app.sql("hue", &format!("REVOKE {id} FROM {role}")).await?;
    app.expect("isolation scan hue", 0, &[])?;

    app.sql("hue", "GRANT EXECUTE ON FUNCTION purge() TO PUBLIC").await?;
    app.expect("url hue --read-only --reason test", 4, &["PUBLIC has EXECUTE on function public.purge()"])?;
    is_ended(&mut reading).await?;
    app.sql("hue", "REVOKE EXECUTE ON FUNCTION purge() FROM PUBLIC").await?;

    let mut reading = reader.session(postgres).await?;
    app.push(&[("4_public.sql", "GRANT INSERT ON chart TO PUBLIC;")])?;
    app.expect("tenant migrate hue", 0, &[])?;
    let inserted = ask(&mut reading, "INSERT INTO chart VALUES (4)").await;
    ensure!(matches!(inserted.as_str(), "57P01" | "closed"), "{inserted}");
    app.push(&[("5_private.sql", "REVOKE INSERT ON chart FROM PUBLIC;")])?;
    app.expect("tenant migrate hue", 0, &[])?;

    app.add_scans("hue", 3).await?;
    app.expect("tenant set hue --quota 9MB --on-quota block --force", 0, &[])?;
    until("the quota to block writes", TIMEOUT, async || {
        let mut session = writer.session(postgres).await?;
        Ok((ask(&mut session, "UPDATE lab.result SET id = id").await == "53400").then_some(()))
    })
    .await?;
    for login in [reader, writer] {
        app.expect(&format!("db-login revoke {}", login.record.id), 0, &["is revoked"])?;
        login.is_dropped(postgres).await?;
    }
    let owner = "SELECT lomowner::regrole::text = current_database() FROM pg_largeobject_metadata";
    app.expect_sql("hue", owner, "t").await
}

async fn runs_psql(app: &Hospitals<'_>) -> Result<()> {
    let psql = |flags: &str, sql: &str| reeve(app, &format!("psql {flags}"), &["--", "-XAtc", sql]);
    let (code, out, _) =
        psql("vinh.example --read-write --reason ticket-7 --for 10m", "SELECT session_user")?;
    ensure!(code == Some(0) && out.contains("_rw"), "{out}");
    let (code, _, err) = psql("vinh --read-only --reason ticket-8", "DELETE FROM patient")?;
    ensure!(code == Some(1) && err.contains("permission denied"), "{err}");
    app.expect("db-login ls", 0, &["no open logins"])?;
    let role = out.trim();
    app.expect(
        "audit tail --tenant vinh -o json",
        0,
        &["login.create", &format!("as {role} for 600 s: ticket-7"), "login.release"],
    )?;
    app.expect("psql vinh --read-only", 2, &["--reason"])?;
    app.expect("psql vinh --reason why", 2, &["--read-only"])?;
    app.expect("psql vinh --read-only --reason why --for 25h", 2, &["24 hours"])?;
    app.expect("psql nobody --read-only --reason why", 3, &[])?;
    app.expect("db-login revoke l_0123456789ab", 3, &["no open login"])?;
    Ok(())
}

async fn queries(app: &Hospitals<'_>) -> Result<()> {
    let count = "SELECT count(*), max(sex), bool_or(name = 'Secret Name') AS found, '=A1' AS note FROM patient \
        WHERE scan IS NULL";
    let (code, out, _) = reeve(app, "query --channel app -o json", &[count])?;
    let row = |slug| json!({"tenant": slug, "count": 100, "max": "female", "found": false, "note": "=A1"});
    let found: Value = serde_json::from_str(&out)?;
    ensure!(code == Some(0) && found["rows"] == json!([row("hue"), row("vinh")]), "{found}");
    let (_, out, _) = reeve(app, "query --region vn --tenant vinh --csv", &[count])?;
    ensure!(out == "tenant,count,max,found,note\nvinh,100,female,f,'=A1\n", "{out}");
    let audited =
        app.expect("audit tail --tenant vinh -o json", 0, &["query: SELECT count(*), max(?), ?(name = ?)"])?;
    ensure!(!audited.contains("Secret Name"));

    app.expect(&format!("group config set {GROUP} timezone=Asia/Tokyo datestyle=ISO,DMY"), 0, &[])?;
    let dates = "SELECT '2027-01-08 20:00+00'::timestamptz::date AS a, '01/02/2020'::date AS b";
    let (_, out, err) = reeve(app, "query --tenant vinh --csv", &[dates])?;
    ensure!(out == "tenant,a,b\nvinh,2027-01-09,2020-02-01\n", "{out}{err}");
    app.expect(&format!("group config set {GROUP} timezone=UTC datestyle=ISO,MDY"), 0, &[])?;

    for (flags, says) in [("--tenant hue", true), ("--tenant hue --quiet", false)] {
        let (code, _, err) = reeve(app, &format!("query {flags}"), &["SELECT 1"])?;
        ensure!(code == Some(0) && err.contains("row-level security") == says, "{flags}: {err}");
    }

    // Only hue has this table.
    let (code, out, err) = reeve(app, "query --all", &["SELECT note FROM lab.result"])?;
    ensure!(code == Some(1) && out.contains("hue") && err.contains("vinh: ") && err.contains("1 of 2"));
    for (flags, sql, code, message) in [
        ("--tenant vinh", "DELETE FROM patient RETURNING id", 1, "25006"),
        ("--tenant vinh", "DELETE FROM patient", 1, "only queries"),
        ("--tenant vinh", "SELECT 1; SELECT 2", 1, "multiple commands"),
        ("--tenant vinh --statement-timeout 500ms", "SELECT pg_sleep(100)", 1, "57014"),
        ("--tenant vinh --max-rows 99", "SELECT id FROM patient", 1, "more than 99 rows"),
        ("--tenant vinh --tenant nobody", "SELECT 1", 3, "no tenant nobody"),
        ("--label plan=gold", "SELECT 1", 3, "no tenant matches"),
        ("--all --statement-timeout 2h", "SELECT 1", 2, "1h"),
        ("--all --csv -o json", "SELECT 1", 2, "--csv"),
        ("--all", " ", 2, "empty"),
    ] {
        let ran = reeve(app, &format!("query {flags}"), &[sql])?;
        ensure!(ran.0 == Some(code) && ran.2.contains(message), "{sql}: {ran:?}");
    }
    app.expect("db-login ls", 0, &["no open logins"]).map(drop)
}

/// Approves the operator's request for an hour of read access to `vinh`, and checks that the approval allows nothing
/// more. The operator must have made the request before this call.
async fn asks_for_access(app: &Hospitals<'_>, operator: &Api) -> Result<()> {
    ensure!(Login::reader_for(operator, "vinh", 90_000).await.is_err());
    let listed = app.admin.json("approval ls", 0)?;
    let request = &listed["approvals"][0];
    ensure!(
        request["summary"] == "read the database of vinh for 1 h" && request["request_reason"] == "a test",
        "{listed}"
    );
    ensure!(listed["approvals"][1].is_null(), "{listed}");
    app.expect(&format!("approval approve {}", request["id"].as_str().context("no id")?), 0, &[])?;
    ensure!(Login::reader(operator, "hue").await.is_err());
    ensure!(Login::reader_for(operator, "vinh", 7_200).await.is_err());
    ensure!(Login::writer(operator, "vinh").await.is_err());

    let login = Login::reader(operator, "vinh").await?;
    let mut session = login.session(app.fleet.postgres(GROUP)?).await?;
    ensure!(ask(&mut session, "SELECT count(*) FROM (TABLE patient LIMIT 1) p").await == "1");
    ensure!(Login::reader(operator, "vinh").await.is_err(), "the approval was used twice");
    app.expect(&format!("db-login revoke {}", login.record.id), 0, &[]).map(drop)
}

async fn ends(app: &Hospitals<'_>) -> Result<()> {
    let (fleet, postgres) = (app.fleet, app.fleet.postgres(GROUP)?);
    let connect = async |role, name, scope| {
        let credentials = fleet.enroll(role, name, scope).await?;
        anyhow::Ok(Api::connect(&fleet.addresses(), &credentials)?)
    };
    let reports = connect(Role::Service, "reports", &["vinh"]).await?;
    let operator = connect(Role::Operator, "olga", &[]).await?;
    let refusals = [
        Login::writer(&reports, "vinh").await,
        Login::reader(&operator, "vinh").await,
        Login::reader(&reports, "hue").await,
    ];
    let codes =
        refusals.map(|refused| refused.err()?.downcast::<tonic::Status>().ok().map(|status| status.code()));
    let (denied, not_found) = (Some(tonic::Code::PermissionDenied), Some(tonic::Code::NotFound));
    ensure!(codes == [denied, denied, not_found], "{codes:?}");
    asks_for_access(app, &operator).await.context("an access request")?;

    let service = Login::reader(&reports, "vinh").await?;
    let mut session = service.session(postgres).await?;
    app.expect(&format!("db-login revoke {} --dry-run", service.record.id), 0, &["would be revoked"])?;
    app.expect("db-login ls vinh -o wide", 0, &["svc/reports read-only ready"])?;
    app.expect(&format!("db-login revoke {}", service.record.id), 0, &[])?;
    is_ended(&mut session).await?;

    let service = Login::reader(&reports, "vinh").await?;
    let mut session = service.session(postgres).await?;
    app.expect("tenant suspend vinh", 0, &[])?;
    is_ended(&mut session).await.context("suspension")?;
    ensure!(service.connect(postgres, &service.record.tenant_id).await.is_err());
    let (code, _, err) = reeve(app, "query --all", &["SELECT 1"])?;
    ensure!(code == Some(1) && err.contains("vinh is suspended"), "{err}");
    app.expect("tenant resume vinh", 0, &[])?;

    let mut session = service.session(postgres).await?;
    app.expect("principal revoke svc/reports --confirm svc/reports", 0, &[])?;
    is_ended(&mut session).await.context("after the login's owner was revoked")?;
    service.is_dropped(postgres).await
}
