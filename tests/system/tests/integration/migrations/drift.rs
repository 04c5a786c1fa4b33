//! Tests `reeve schema drift` and the `SchemaDrift` alert.

use anyhow::{Result, ensure};
use reeve_local::Fleet;
use serde_json::{Value, json};

use super::fixture::{Channel, PATIENT};

const OBJECTS: &str = "
    CREATE EXTENSION citext;
    CREATE TYPE shift AS ENUM ('day', 'night');
    CREATE TABLE visit (id bigint GENERATED ALWAYS AS IDENTITY, patient int REFERENCES patient, note citext, shift shift);
    CREATE INDEX visit_patient ON visit (patient);
    CREATE MATERIALIZED VIEW visits AS SELECT count(*) FROM visit;
    CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1';";
const BY_HAND: &str = "
    ALTER TABLE patient ADD hotfix text, ALTER name DROP NOT NULL;
    DROP INDEX visit_patient;
    CREATE TABLE scratch (id int PRIMARY KEY);
    CREATE OR REPLACE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 2';";
const UNDO: &str = "
    ALTER TABLE patient DROP hotfix, ALTER name SET NOT NULL;
    CREATE INDEX visit_patient ON visit (patient);
    DROP TABLE scratch;
    CREATE OR REPLACE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1';";

pub async fn names_the_objects(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "drift", &[("1_init.sql", PATIENT)]).await?;
    app.onboard("vn", &["behind", "migrated"]).await?;
    app.push_with(&[("2_objects.sql", OBJECTS)], "--new-tenants at-once --no-trial", 0, &[])?;
    app.onboard("vn", &["onboarded"]).await?;
    app.expect("tenant migrate migrated", 0, &[])?;
    app.expect("schema drift drift", 0, &["3 of 3 tenants checked, 0 drifted"])?;

    app.sql("migrated", BY_HAND).await?;
    let found = app.admin.json("schema drift drift", 10)?;
    let expected = json!([
        "unexpected column public.patient.hotfix",
        "changed column public.patient.name",
        "changed function public.one()",
        "missing index public.visit_patient",
        "unexpected table public.scratch",
    ]);
    ensure!(found["drifted"] == 1 && found["tenants"][0]["differences"] == expected, "{found}");
    app.expect("schema drift drift --last", 10, &["migrated 2_objects missing index"])?;
    let has_alert = |alerts: &Value| alerts.to_string().contains("SchemaDrift");
    app.eventually("alert ls", has_alert).await?;

    app.sql("migrated", UNDO).await?;
    app.expect("schema drift drift --tenant migrated", 0, &["0 drifted"])?;
    app.expect("schema drift app --tenant migrated", 2, &["is on channel drift"])?;
    let shadow = "SELECT count(*) FROM pg_roles WHERE starts_with(rolname, 't_000000000000')";
    app.expect_sql("migrated", shadow, "0").await
}
