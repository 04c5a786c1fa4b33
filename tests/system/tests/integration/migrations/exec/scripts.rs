//! Tests `reeve rollout exec` in two regions: failing scripts, interruptions, and the restrictions on the database
//! login that a script receives.

use std::fs;

use anyhow::{Result, ensure};
use reeve_local::Fleet;
use rustix::process::{Pid, Signal, kill_process};

use super::super::fixture::Channel;
use super::{FIRST, check, slow_change};
use crate::fixtures::leak_scan;

pub async fn all(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "code").await?;
    bad_first_versions(&app)?;
    app.exec_script("1.0", FIRST, 0, &["building the template"])?;
    app.onboard("vn", &["a-vn"]).await?;
    app.onboard("eu", &["b-eu"]).await?;
    app.expect_versions("a-vn=1 b-eu=1")?;
    app.expect_sql("b-eu", "SELECT name FROM app.ward", "Chợ Rẫy").await?;
    failed_canary(&app).await?;
    interruption(&app).await?;
    random_values(fleet).await?;

    app.onboard("eu", &["c-eu"]).await?;
    app.expect_versions("a-vn=3 b-eu=3 c-eu=3")?;
    let rows = "SELECT (SELECT count(note) FROM app.ward) || ' ' || count(*) FROM patient";
    app.expect_sql("c-eu", rows, "0 0").await?;
    app.expect("schema drift code", 0, &[])?;
    app.sql("a-vn", "ALTER TABLE app.ward DROP note").await?;
    app.expect("schema drift code", 10, &["missing column app.ward.note"])?;
    app.expect("tenant migrate a-vn", 2, &["reeve rollout exec code --name 1.2"])?;
    app.expect("audit tail --shard fleet --limit 1000", 0, &["rollout.exec"])?;

    app.exec_script("9.9 --dry-run", "exit 1", 0, &["not checked whether the new version drops values"])?;
    let drops = "psql -Xq -v ON_ERROR_STOP=1 -c 'ALTER TABLE app.ward DROP name'";
    app.exec_script("1.3", drops, 4, &["drop values in 3 tenants", "column app.ward.name"])?;
    app.expect_sql("b-eu", "SELECT name FROM app.ward", "Chợ Rẫy").await?;
    let deletes = "psql -Xq -v ON_ERROR_STOP=1 -c 'DELETE FROM app.ward'";
    app.exec_script("1.3", deletes, 4, &["drop values in 3 tenants", "table app.ward"])?;
    app.exec_script("1.3 --accept-data-loss", drops, 0, &["3 of 3 done"]).map(drop)
}

fn bad_first_versions(app: &Channel<'_>) -> Result<()> {
    let missing = app.exec_command("1.0", &["no-such-tool migrate"]).output()?;
    check(missing, 2, &["there is no program no-such-tool migrate"])?;
    app.exec_script("1.0 --dry-run", "exit 1", 0, &["nothing was changed"])?;
    app.exec_script("1.0", "true", 8, &["never connected", "1.0 was not added"])?;
    let own_name = "psql -Xc 'CREATE TABLE setting AS SELECT current_user::text AS role'";
    app.exec_script("1.0", own_name, 8, &["one of its roles in setting"])?;
    let revokes = r#"psql -Xc "CREATE FUNCTION f() RETURNS int SECURITY DEFINER RETURN 1; REVOKE ALL ON FUNCTION f FROM PUBLIC""#;
    app.exec_script("1.0", revokes, 8, &["routine public.f() is revoked from PUBLIC"])?;
    app.expect("schema show code", 3, &[]).map(drop)
}

/// New tenants are loaded from one dump, so they share a generated value only if the operator accepts that.
async fn random_values(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "keys").await?;
    let script = "psql -Xqc 'CREATE TABLE site AS SELECT gen_random_uuid() AS api_key, now() AS made'";
    let output = app.exec_script("1.0", script, 4, &["public.site.api_key", "--allow-shared-values"])?;
    ensure!(!output.contains("site.made"), "{output}");
    app.expect("schema show keys", 3, &[])?;
    app.exec_script("1.0 --allow-shared-values", script, 0, &[]).map(drop)
}

/// Rolls out a script that fails half-way, and then reruns it. The script first creates a schema and a table, which
/// stay committed. It then creates a unique index, which fails on the canary tenant's duplicate rows.
async fn failed_canary(app: &Channel<'_>) -> Result<()> {
    let passwords = format!("{}/passwords", app.folder());
    let script = format!(
        "echo \"$PGPASSWORD\" >> {passwords}; echo \"$DATABASE_URL\"
        psql -Xq -d postgres -c 'SELECT 1' || true
        psql -Xq -v ON_ERROR_STOP=1 -c 'CREATE SCHEMA IF NOT EXISTS lab' -c 'CREATE TABLE IF NOT EXISTS lab.test (id int)' \
            -c 'CREATE UNIQUE INDEX one_name ON patient (name)'"
    );
    app.sql("b-eu", "INSERT INTO patient (name) VALUES ('Lan'), ('Lan')").await?;
    let failed = [
        "the canary failed",
        "b-eu | ERROR: could not create unique index",
        "the command failed (exit status: 1)",
        "admits only role",
        ":********@127.0.0.1:",
    ];
    let output = app.exec_script("1.1 --canary b-eu", &script, 9, &failed)?;
    app.expect_versions("a-vn=1 b-eu=1")?;
    let status = app.expect("rollout status code", 0, &["paused"])?;
    ensure!(!status.contains("Lan"), "{status}");
    let pool = app.pool("b-eu").await?;
    sqlx::raw_sql("INSERT INTO lab.test VALUES (1); DELETE FROM patient WHERE id = 2").execute(&pool).await?;

    app.exec_script("1.1 --canary b-eu", &script, 0, &["2 of 2 done"])?;
    sqlx::raw_sql("INSERT INTO lab.test VALUES (1)").execute(&app.pool("a-vn").await?).await?;
    let logins = "SELECT count(*) FROM pg_authid WHERE rolname LIKE '%mig' AND (rolcanlogin OR rolpassword IS NOT NULL)";
    app.expect_sql("a-vn", logins, "0").await?;

    let passwords = fs::read_to_string(passwords)?;
    ensure!(
        passwords.lines().count() == 5,
        "expected two runs for the template, two for b-eu and one for a-vn"
    );
    let mut secrets = leak_scan::Secrets::default();
    for (index, password) in passwords.lines().enumerate() {
        ensure!(!output.contains(password));
        secrets.add(format!("password {index}"), password.as_bytes(), &[])?;
    }
    let found = secrets.search(&leak_scan::written(app.fleet.dir())?)?;
    ensure!(found.is_empty(), "{found:?}");
    Ok(())
}

async fn interruption(app: &Channel<'_>) -> Result<()> {
    app.sql("b-eu", "INSERT INTO patient (name) VALUES ('slow')").await?;
    let (flags, script) = ("1.2 --canary a-vn", slow_change("note"));
    let running = app.exec_until_asleep(flags, &script, "b-eu").await?;
    kill_process(Pid::from_child(&running), Signal::TERM)?;
    check(running.wait_with_output()?, 130, &["is paused", "run this again"])?;
    app.eventually("rollout status code", |status| status.to_string().contains("COMMAND_INTERRUPTED"))
        .await?;
    app.expect("rollout status code", 0, &["`reeve rollout exec` was interrupted"])?;
    app.wait_sleepers("b-eu", "0").await?;
    app.expect_versions("a-vn=3 b-eu=2")?;

    app.sql("b-eu", "DELETE FROM patient WHERE name = 'slow'").await?;
    let resumed = app.exec_script(flags, &script, 0, &["2 of 2 done", "b-eu |"])?;
    ensure!(!resumed.contains("a-vn |") && !resumed.contains("template |"), "{resumed}");
    Ok(())
}
