//! Tests extensions that only a superuser can create. The tests use the real packages of these extensions.

use std::path::Path;

use anyhow::{Result, ensure};
use reeve_local::Fleet;

use crate::migrations::fixture::Channel;

/// A migration that overloads two built-in functions with versions that always fail. An extension's install script
/// runs as a superuser, so it must never call a tenant's overloads.
const PLANTED: &str =
    "CREATE FUNCTION pg_extension_config_dump(text, text) RETURNS void LANGUAGE sql AS 'SELECT 1 / 0';
    CREATE FUNCTION format(text, text) RETURNS text LANGUAGE sql AS 'SELECT (1 / 0)::text';";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn postgis_and_pg_partman_work_throughout_the_tenant_lifecycle() -> Result<()> {
    let is_installed =
        |name| Path::new(&format!("/usr/share/postgresql/15/extension/{name}.control")).exists();
    if !is_installed("postgis") || !is_installed("pg_partman") {
        return Ok(reeve_support::skip("install postgresql-15-postgis-3 and postgresql-15-partman")?);
    }
    let file = "CREATE EXTENSION postgis; CREATE SCHEMA partman; CREATE EXTENSION pg_partman SCHEMA partman;
        DROP FUNCTION public.format(text, text);
        INSERT INTO spatial_ref_sys (srid, proj4text) VALUES (990000, '+proj=longlat +datum=WGS84');
        CREATE TABLE site (id int NOT NULL, place geometry(Point, 990000)) PARTITION BY RANGE (id); CREATE INDEX ON site USING gist (place);
        SELECT partman.create_parent('public.site', 'id', 'native', '10');
        CREATE PROCEDURE maintain() SECURITY DEFINER LANGUAGE sql AS 'SELECT partman.run_maintenance()';";
    let works = "INSERT INTO site SELECT coalesce(max(id), 0) + 35, ST_SetSRID(ST_MakePoint(10, 50), 990000) FROM site;
        CALL maintain(); SELECT concat(bool_and(ST_X(ST_Transform(place, 3857)) > 0 AND tableoid <> 'site_default'::regclass)) FROM site";
    through_a_tenants_life("/usr/lib/postgresql/15/bin", "postgis-3", file, works).await
}

pub(super) async fn through_a_tenants_life(bin: &str, library: &str, file: &str, works: &str) -> Result<()> {
    let fleet = Fleet::builder()
        .nodes(1)
        .regions(["vn", "eu"])
        .direct()
        .agent_env("REEVE_AGENT_POSTGRES__BIN_DIR", bin)
        .agent_env(
            "REEVE_AGENT_ISOLATION__EXTENSIONS",
            r#"["plpgsql", "postgis", "pg_partman", "vector", "pg_cron"]"#,
        )
        .start()
        .await?;
    let app = Channel::new(&fleet, "maps", &[("1_a.sql", PLANTED)]).await?;
    app.expect("group config set vn-1 shared_preload_libraries=pg_cron", 2, &["cannot be confined"])?;
    app.expect(
        &format!("group config set vn-1 shared_preload_libraries=pg_stat_statements,{library}"),
        0,
        &[],
    )?;
    app.expect("group restart vn-1", 0, &[])?;
    app.create("early")?;
    ensure!(app.sql("early", "SHOW shared_preload_libraries").await?.contains(library));

    app.push_with(&[("2_b.sql", "CREATE EXTENSION pg_cron;")], "", 8, &["cannot be confined"])?;
    let unknown = format!("CREATE EXTENSION {} VERSION '0.0';", library.trim_end_matches("-3"));
    app.push_with(&[("2_b.sql", &unknown)], "", 8, &["no installation script"])?;
    app.roll_out(&[("2_b.sql", file)], "--no-trial", 0, &[])?;
    app.create("late")?;
    let check = async |slug: &str| {
        let answer = app.as_application(slug, works).await?;
        ensure!(answer == "t", "{slug}: {answer}");
        Ok(())
    };
    check("late").await?;
    check("early").await?;
    app.through_copies("early", check).await?;
    fleet.shutdown().await
}
