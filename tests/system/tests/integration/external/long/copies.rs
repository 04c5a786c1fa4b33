//! Tests moves from and to an external group, and copies with a superuser account.

use anyhow::{Context, Result, ensure};
use sqlx::ConnectOptions;

use crate::backups::fixture::Failpoints;
use crate::external::copies::{copies, expect_new_id};
use crate::external::life_cycle::{NO_CONNECT, expect_names, is_ended, is_refused, kept_login, write};
use crate::external::{Channel, External, GROUP, OWN_GROUP, Options, PATIENT};

/// SQL that creates a schema, a type, a function and a view. Changing the owner of such objects can require more
/// privileges than changing the owner of a table.
const MORE_OBJECTS: &str = "CREATE SCHEMA lab; CREATE TYPE lab.unit AS ENUM ('mg'); \
    CREATE FUNCTION lab.one() RETURNS int LANGUAGE sql RETURN 1; CREATE VIEW lab.names AS SELECT name FROM patient;";

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_moves_from_and_to_an_external_group_and_each_move_can_be_undone() -> Result<()> {
    moves(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_moves_also_work_with_a_superuser_account() -> Result<()> {
    let options = Options { superuser: true, ..Options::default() };
    let external = External::start(options).await?;
    copies(&external).await?;
    external.expect_foreign_unchanged().await?;
    external.fleet.shutdown().await?;
    moves(true).await
}

async fn moves(superuser: bool) -> Result<()> {
    let options = Options { own_group: true, superuser, ..Options::default() };
    let failpoints = Failpoints::new()?;
    let builder = failpoints.enable(reeve_local::Fleet::builder().direct());
    let external = External::start_with(options, builder).await?;
    let files = [("1_init.sql", PATIENT), ("2_lab.sql", MORE_OBJECTS)];
    let app = Channel::new(&external.fleet, "app", &files).await?;
    app.expect("tenant create hue --region vn --allow-region eu --channel app --domain hue.example", 0, &[])?;
    write(&app, "hue", "An").await?;
    let (login, id) = (kept_login(&app, "hue").await?, external.id("hue")?);

    // The move freezes the tenant by revoking CONNECT and ending its sessions. The move must fail if CONNECT is
    // granted again during the freeze.
    let mut session = login.connect().await?;
    failpoints.set("load_database forward before")?;
    let moving = app.admin.command(&format!("tenant move hue --to {OWN_GROUP} --offline --timeout 120s"));
    let interfering = async {
        failpoints.reached().await?;
        is_ended(&mut session).await?;
        is_refused(&login, NO_CONNECT).await?;
        external.provider.sql("postgres", &format!("GRANT CONNECT ON DATABASE {id} TO {id}")).await?;
        failpoints.release()
    };
    let mut moving = tokio::process::Command::from(moving);
    let (ran, interfered) = tokio::join!(moving.output(), interfering);
    let ran = interfered.and(ran.context("tenant move"))?;
    let output = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
    ensure!(!ran.status.success() && output.contains("able to connect"), "{output}");
    write(&app, "hue", "Binh").await?;

    // Only the superuser has the privileges for online moves.
    let flags = if superuser { "" } else { " --offline" };
    if !superuser {
        let outage = ["hue: reads and writes would be refused", "logical decoding", "--offline"];
        app.expect(&format!("tenant move hue --to {OWN_GROUP} --dry-run"), 0, &outage)?;
        app.expect(&format!("tenant move hue --to {OWN_GROUP}"), 4, &outage)?;
        app.expect(&format!("group drain {GROUP} --to {OWN_GROUP}"), 4, &outage)?;
    }
    app.expect(&format!("tenant move hue --to {OWN_GROUP}{flags}"), 0, &[])?;
    write(&app, "hue", "Chi").await?;
    app.expect_sql("hue", "SELECT count(*) FROM lab.names", "3").await?;
    let roles = format!("SELECT rolname FROM pg_roles WHERE rolname ~ '^{id}'");
    ensure!(external.provider.sql("postgres", &roles).await?.is_empty());

    app.expect("tenant move-back hue --confirm hue --accept-data-loss --offline", 0, &[])?;
    expect_names(&app, "hue", "An Binh").await?;
    expect_new_id(&app, 3).await?;
    app.expect(&format!("tenant move hue --to {OWN_GROUP}{flags}"), 0, &[])?;
    app.expect(&format!("tenant move hue --to {GROUP}{flags}"), 0, &[])?;
    write(&app, "hue", "Dung").await?;
    ensure!(external.sql("hue", "SELECT count(*) FROM lab.names").await? == "3");
    app.expect("tenant move-back hue --confirm hue --accept-data-loss --offline", 0, &[])?;
    expect_names(&app, "hue", "An Binh").await?;
    expect_new_id(&app, 5).await?;
    external.expect_foreign_unchanged().await?;
    drop(app);
    external.fleet.shutdown().await
}
