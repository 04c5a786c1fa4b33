//! Isolation, health and load checks on a server that also has other people's databases and roles.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_local::{Fleet, until};
use serde_json::Value;

use crate::external::life_cycle::{NO_CONNECT, is_refused, kept_login};
use crate::external::{Channel, External, Options, REGION, TIMEOUT};

const FOUND: i32 = 10;
/// A tenant id that this cluster does not know, as if the tenant belonged to another Reeve cluster.
const STRANGER: &str = "t_0123456789ab";

/// Pairs of a database and SQL to run in it. The SQL creates objects that belong to the provider or its other
/// customers.
/// On a server that Reeve runs itself, the isolation check would report all of these objects.
const FOREIGN: [(&str, &str); 8] = [
    (
        "postgres",
        "CREATE ROLE t_0123456789ab; CREATE ROLE t_0123456789ab_a LOGIN CREATEDB IN ROLE t_0123456789ab, pg_monitor; \
         CREATE ROLE t_0123456789ab_mig LOGIN; ALTER ROLE t_0123456789ab_a SET work_mem = '9MB'; \
         CREATE ROLE operator LOGIN CREATEROLE REPLICATION; GRANT admin TO operator; \
         ALTER ROLE ALL SET log_lock_waits = on; GRANT SET ON PARAMETER track_io_timing TO PUBLIC",
    ),
    ("postgres", "CREATE DATABASE t_0123456789ab OWNER t_0123456789ab"),
    ("postgres", "CREATE DATABASE \"Closed shop\""),
    ("postgres", "REVOKE ALL ON DATABASE \"Closed shop\" FROM PUBLIC"),
    ("postgres", "SELECT pg_create_physical_replication_slot('of_the_provider')"),
    ("postgres", "ALTER DATABASE template0 ALLOW_CONNECTIONS true"),
    (
        "template0",
        "CREATE SCHEMA of_provider; CREATE EXTENSION pg_buffercache SCHEMA of_provider; \
         CREATE FUNCTION of_provider.note() RETURNS event_trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN END'; \
         CREATE EVENT TRIGGER of_provider ON sql_drop EXECUTE FUNCTION of_provider.note(); \
         GRANT SELECT ON pg_shadow TO operator; GRANT EXECUTE ON FUNCTION pg_current_logfile() TO PUBLIC",
    ),
    ("postgres", "ALTER DATABASE template0 ALLOW_CONNECTIONS false"),
];

/// Each row lists a database, a statement that breaks isolation, the expected finding, and SQL to undo the statement.
/// The undo SQL is empty if the agent repairs the violation itself.
const VIOLATIONS: [[&str; 4]; 13] = [
    ["postgres", "GRANT CONNECT ON DATABASE {b} TO billing", "F1 database {b}: CONNECT to billing", ""],
    [
        "postgres",
        "GRANT CONNECT ON DATABASE {a} TO t_0123456789ab_a",
        "F1 database {a}: CONNECT to t_0123456789ab_a",
        "",
    ],
    ["postgres", "GRANT CONNECT ON DATABASE {a} TO PUBLIC", "F1 database {a}: CONNECT to PUBLIC", ""],
    ["postgres", "ALTER ROLE {a}_a SET work_mem = '1GB'", "F9 role {a}_a: has settings of its own", ""],
    ["postgres", "ALTER ROLE {b}_ddl LOGIN", "F10 role {b}_ddl: can log in, but should not", ""],
    [
        "postgres",
        "GRANT CONNECT ON DATABASE \"Closed shop\" TO {a}",
        "F1 database Closed shop: CONNECT to {a}",
        "REVOKE CONNECT ON DATABASE \"Closed shop\" FROM {a}",
    ],
    ["postgres", "GRANT {a} TO billing", "F2 role billing: member of {a}", "REVOKE {a} FROM billing"],
    [
        "postgres",
        "GRANT pg_monitor TO {b}_a",
        "F2 role {b}_a: member of pg_monitor",
        "REVOKE pg_monitor FROM {b}_a",
    ],
    [
        "postgres",
        "GRANT admin TO t_0123456789ab_mig",
        "F2 role t_0123456789ab_mig: member of admin",
        "REVOKE admin FROM t_0123456789ab_mig",
    ],
    ["postgres", "ALTER ROLE {b}_b CREATEDB", "F3 role {b}_b: CREATEDB", "ALTER ROLE {b}_b NOCREATEDB"],
    [
        "{a}",
        "GRANT SELECT ON patient TO t_0123456789ab",
        "F4 database {a}: an object in pg_class refers to role t_0123456789ab",
        "REVOKE SELECT ON patient FROM t_0123456789ab",
    ],
    ["{b}", "CREATE EXTENSION dblink", "F13 {b}: extension dblink", "DROP EXTENSION dblink"],
    [
        "{a}",
        "GRANT CREATE ON SCHEMA public TO PUBLIC",
        "F13 {a}: schema public: CREATE to PUBLIC",
        "REVOKE CREATE ON SCHEMA public FROM PUBLIC",
    ],
];

/// Starts an external server and its fleet. `isolation` becomes the `[isolation]` table of the agent's configuration.
async fn start(options: Options, isolation: &str) -> Result<External> {
    let settings = format!("[isolation]\n{isolation}\n[health]\nevery_s = 1");
    let builder = Fleet::builder().direct().agent_settings(toml::from_str(&settings)?);
    External::start_with(options, builder).await
}

/// Returns the report's findings, each formatted as "RULE SUBJECT".
fn findings(report: &Value, only_open: bool) -> BTreeSet<String> {
    let all = report["findings"].as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    all.filter(|one| !only_open || one["close_time"] == "")
        .map(|one| format!("{} {}", text(&one["rule"]), text(&one["subject"])))
        .collect()
}

async fn until_open(app: &Channel<'_>, expected: &BTreeSet<String>) -> Result<()> {
    app.eventually("isolation report", |report| findings(report, true) == *expected).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_and_repairs_touch_only_this_clusters_objects() -> Result<()> {
    checks_and_repairs(false).await
}

pub(super) async fn checks_and_repairs(superuser: bool) -> Result<()> {
    let options = Options { superuser, plain_text: true, ..Options::default() };
    let isolation = "every_s = 1\nprobe_every_s = 2\nreap_after_s = 1\ndatabases = ['template1']\n\
        repair = ['F1', 'F6', 'F7', 'F8', 'F9', 'F10', 'F11']";
    let external = start(options, isolation).await?;
    let provider = &external.provider;
    for (database, statement) in FOREIGN {
        provider.sql(database, statement).await?;
    }
    let is_foreign = |line: &String| !line.contains("ctl_");
    let before: BTreeSet<String> = provider.objects().await?.into_iter().filter(is_foreign).collect();
    let app = external.app(&["hue", "vinh"]).await?;
    let (a, b) = (external.id("hue")?, external.id("vinh")?);
    let named = |text: &str| text.replace("{a}", &a).replace("{b}", &b);

    let reachable =
        format!("F14 databases billing, postgres, {STRANGER}: tenants' logins may connect to them");
    let mut warnings = BTreeSet::from([reachable]);
    let plain_text = "F15 the server accepts connections without TLS".to_owned();
    warnings.insert(plain_text.clone());
    until_open(&app, &warnings).await?;
    let remedy = format!("REVOKE CONNECT ON DATABASE billing, postgres, {STRANGER} FROM PUBLIC");
    let shown = app.expect("isolation report", FOUND, &[&remedy, "Not checked in ext: F8", "F12"])?;
    ensure!(shown.contains("ext: F11") != superuser && !shown.contains("ext: F7"), "{shown}");
    let proof = app.expect("isolation scan hue -o json", 0, &["not checked: F8", "not checked: F12"])?;
    for line in ["refused (42501): the canary database", "refused (42501): another tenant's database"] {
        ensure!(proof.contains(line), "{proof}");
    }
    app.eventually("tenant status hue", |status| status.to_string().contains("not checked: F8, F1")).await?;

    let login = kept_login(&app, "vinh").await?;
    app.expect("tenant suspend vinh", 0, &[])?;
    is_refused(&login, NO_CONNECT).await?;
    let closed = ["not checked: escapes", "refused (42501): another tenant's database"];
    app.expect("isolation scan vinh -o json", 0, &closed)?;
    // Create all of a database's violations in one transaction. Otherwise, while repairing an earlier violation, the
    // agent could also remove a later violation that no check has reported yet.
    for database in ["postgres", "{a}", "{b}"] {
        let here = VIOLATIONS.iter().filter(|one| one[0] == database);
        let script = here.map(|one| one[1]).collect::<Vec<_>>().join("; ");
        provider.sql(&named(database), &named(&script)).await?;
    }
    let planted: BTreeSet<String> = VIOLATIONS.iter().map(|one| named(one[2])).collect();
    app.eventually("isolation report --closed", |report| findings(report, false).is_superset(&planted))
        .await?;
    let refused = app.admin.run(&format!("tenant create late --region {REGION} --channel app"))?;
    ensure!(!refused.status.success(), "{refused:?}");
    for [database, _, _, undo] in VIOLATIONS.iter().filter(|one| !one[3].is_empty()) {
        provider.sql(&named(database), &named(undo)).await?;
    }
    let hba = provider.postgres().data_dir().join("pg_hba.conf");
    std::fs::write(&hba, std::fs::read_to_string(&hba)?.replace("host all", "hostssl all"))?;
    provider.sql("postgres", "SELECT pg_reload_conf()").await?;
    warnings.remove(&plain_text);
    until_open(&app, &warnings).await?;

    let admitted = "SELECT has_database_privilege('{a}', '{a}', 'CONNECT'), has_database_privilege('{b}', '{b}', 'CONNECT')";
    let admitted = provider.sql("postgres", &named(admitted)).await?;
    ensure!(admitted == "t|f", "a repair changed a tenant's CONNECT privilege: {admitted}");
    let ever = findings(&app.admin.json("isolation report --closed", FOUND)?, false);
    let about_others = |line: &&String| {
        !(line.contains(&a)
            || line.contains(&b)
            || planted.contains(*line)
            || line.starts_with("F14")
            || **line == plain_text)
    };
    ensure!(!ever.iter().any(|line| about_others(&line)), "{ever:#?}");
    only_marked_leftovers_are_removed(&external, &app, &b).await?;
    let after = provider.objects().await?;
    let changed: Vec<_> = before.difference(&after).collect();
    ensure!(changed.is_empty(), "{changed:#?}");
    external.expect_foreign_unchanged().await?;
    external.fleet.shutdown().await
}

/// Deletes a tenant, then creates a database and two roles with names like the tenant's.
/// The agent must drop only the role that is marked as this cluster's. A role is marked by granting it to the
/// cluster's role `ctl_mark_…`.
async fn only_marked_leftovers_are_removed(external: &External, app: &Channel<'_>, id: &str) -> Result<()> {
    // `--no-drill` skips the trial restore of the final backup. That restore would be refused, because the tenant's
    // database inherited the provider's objects from template0.
    app.expect("tenant delete vinh --confirm vinh --no-drill", 0, &[])?;
    let sql = async |statement: String| external.provider.sql("postgres", &statement).await;
    let mark = sql("SELECT rolname FROM pg_roles WHERE rolname ~ '^ctl_mark_'".to_owned()).await?;
    sql(format!("CREATE DATABASE {id}_old_0123456789abcdef")).await?;
    sql(format!("CREATE ROLE {id}_rw0123456789ab")).await?;
    sql(format!("SET ROLE admin; CREATE ROLE {id}_b ROLE {mark}")).await?;
    let left = format!(
        "SELECT rolname FROM pg_roles WHERE rolname ~ '^{id}' \
         UNION ALL SELECT datname FROM pg_database WHERE datname ~ '^{id}'"
    );
    until("the marked role to be removed", TIMEOUT, async || {
        let left = sql(left.clone()).await?;
        ensure!(left == format!("{id}_rw0123456789ab\n{id}_old_0123456789abcdef"), "{left}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_and_load_are_measured_and_a_lost_login_is_restored() -> Result<()> {
    let external = start(Options::default(), "").await?;
    let provider = &external.provider;
    let app = external.app(&["hue", "vinh", "kon-tum"]).await?;
    provider.sql("postgres", &format!("CREATE DATABASE {STRANGER}")).await?;
    let (hue, vinh, kon_tum) = (external.id("hue")?, external.id("vinh")?, external.id("kon-tum")?);
    let until_ready = async |slug: &str, grade: &str| {
        app.eventually(&format!("tenant status {slug}"), |status| {
            let mut conditions = status["health"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|one| one["name"] == "ready" && one["grade"] == grade)
        })
        .await
    };

    app.eventually("top", |top| {
        top["total"] == 3 && top["tenants"][0]["size_bytes"].as_u64() > Some(1 << 20)
    })
    .await?;
    app.expect("tenant set hue --connections 7", 0, &[])?;
    let limit = format!("SELECT rolconnlimit FROM pg_roles WHERE rolname = '{hue}_a'");
    until("the connection limit", TIMEOUT, async || {
        Ok((provider.sql("postgres", &limit).await? == "7").then_some(()))
    })
    .await?;
    app.expect("tenant activity hue", 0, &["CREATE EXTENSION pg_stat_statements"])?;
    let extension =
        "CREATE SCHEMA \"Stats\" AUTHORIZATION admin; CREATE EXTENSION pg_stat_statements SCHEMA \"Stats\"";
    provider.sql("postgres", extension).await?;
    sqlx::query("SELECT count(*) FROM pg_class").execute(&app.pool("hue").await?).await?;
    app.eventually("tenant activity hue --since 15m", |seen| seen["statements"][0].is_object()).await?;
    for (command, expected) in [
        ("integrity status hue", "provider"),
        ("tenant errors hue --reason test", "the provider keeps the server's log"),
        ("tenant errors hue", "rollbacks"),
        ("tenant status hue", "not checked"),
    ] {
        let (_, output) = app.admin.code_and_output(command)?;
        let is_unchecked = output.contains(expected) || output.contains("not checked");
        ensure!(is_unchecked && !output.contains("intact"), "{command}: {output}");
    }
    let sessions = format!("SELECT sessions FROM pg_stat_database WHERE datname = '{kon_tum}'");
    until("three seconds without a new session", TIMEOUT, async || {
        let before = provider.sql("postgres", &sessions).await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        Ok((provider.sql("postgres", &sessions).await? == before).then_some(()))
    })
    .await?;

    // If a role's password is changed by hand on a running server, the agent reports the tenant as not ready, but
    // does not reset the password.
    app.expect("tenant suspend vinh", 0, &[])?;
    for slug in ["hue", "vinh", "kon-tum"] {
        until_ready(slug, "good").await?;
    }
    let verifier = format!("SELECT rolpassword FROM pg_authid WHERE rolname = '{kon_tum}_a'");
    let registrys = provider.sql("postgres", &verifier).await?;
    provider.sql("postgres", &format!("ALTER ROLE {kon_tum}_a PASSWORD 'other'")).await?;
    until_ready("kon-tum", "bad").await?;
    let disable = format!("ALTER ROLE {kon_tum}_a NOLOGIN PASSWORD '{registrys}'");
    provider.sql("postgres", &disable).await?;

    // Disable two login roles and restart the server. This simulates the promotion of a lagging replica that never
    // replayed the statements that enabled those roles.
    let agent = external.fleet.agent(crate::external::AGENT)?;
    agent.pause();
    let lose = format!("ALTER ROLE {hue}_a NOLOGIN PASSWORD NULL; ALTER ROLE {vinh}_a NOLOGIN");
    provider.sql("postgres", &lose).await?;
    provider.restart().await?;
    agent.resume();
    let state = format!(
        "SELECT rolcanlogin AND rolpassword IS NOT NULL, has_database_privilege(oid, left(rolname, 14), 'CONNECT') \
         FROM unnest('{{{hue}_a,{vinh}_a,{kon_tum}_a}}'::name[]) WITH ORDINALITY AS n (rolname, place) \
         JOIN pg_authid USING (rolname) ORDER BY place"
    );
    until("the lost logins to be restored", TIMEOUT, async || {
        let state = provider.sql("postgres", &state).await?;
        ensure!(state == "t|t\nt|f\nf|t", "{state}");
        Ok(Some(()))
    })
    .await?;
    until_ready("hue", "good").await?;
    external.fleet.shutdown().await
}
