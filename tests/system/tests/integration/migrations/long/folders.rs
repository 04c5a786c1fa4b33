//! Tests schema dumps as pg_dump writes them, the messages about roles, and the documented way to create partitions.

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use crate::migrations::fixture::{Channel, all_of};

const DUMPS: [(&str, &str); 3] = [
    (
        "created",
        include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../crates/schema/tests/dumps/15-create-clean-quoted.sql"
        )),
    ),
    (
        "sessions",
        include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../crates/schema/tests/dumps/18-clean-session-authorization.sql"
        )),
    ),
    (
        "schemas",
        include_str!(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../crates/schema/tests/dumps/18-clean-if-exists-schemas.sql"
        )),
    ),
];
/// A dump with `--clean`, whose extension only a superuser can create or drop.
const WITHOUT_COMMENTS: &str = "DROP TABLE IF EXISTS public.invoice;
    DROP EXTENSION IF EXISTS moddatetime;
    DROP SCHEMA IF EXISTS tools;
    CREATE SCHEMA tools;
    CREATE EXTENSION IF NOT EXISTS moddatetime WITH SCHEMA tools;
    CREATE TABLE public.invoice (id bigint PRIMARY KEY, changed timestamp);";
const REFERENCE: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/privileges.md"));

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dumps_push_roles_are_explained_and_the_application_creates_partitions() -> Result<()> {
    let builder = Fleet::builder().nodes(1).regions(["vn", "eu"]).direct();
    let allowed = r#"["plpgsql", "uuid-ossp", "moddatetime"]"#;
    let fleet = builder.agent_env("REEVE_AGENT_ISOLATION__EXTENSIONS", allowed).start().await?;
    all_of([
        dumps_give_working_tenants(&fleet).await.context("dumps"),
        messages_name_the_remedy(&fleet).await.context("messages"),
        the_application_creates_partitions(&fleet).await.context("partitions"),
    ])?;
    fleet.shutdown().await
}

async fn dumps_give_working_tenants(fleet: &Fleet) -> Result<()> {
    for (name, dump) in DUMPS {
        let app = Channel::unpushed(fleet, name).await?;
        app.push_with(&[("schema.sql", dump)], "", 2, &["--role clinic=owner"])?;
        let output = app.push_with(&[], "--role clinic=owner,postgres=owner,app=application", 0, &[])?;
        ensure!(!output.contains("drops a table"), "a channel without tenants got lint warnings: {output}");
        app.create(name)?;
        let sql = "INSERT INTO care.ward VALUES (1, 'east'); SELECT name FROM care.named";
        ensure!(app.as_application(name, sql).await? == "east");
    }
    let app = Channel::new(fleet, "cleaned", &[("1_structure.sql", WITHOUT_COMMENTS)]).await?;
    app.create("cleaned")?;
    app.expect_sql("cleaned", "SELECT count(*) FROM pg_extension WHERE extname = 'moddatetime'", "1").await
}

async fn messages_name_the_remedy(fleet: &Fleet) -> Result<()> {
    let app = Channel::unpushed(fleet, "roles").await?;
    let first = "CREATE TABLE ward (id uuid DEFAULT uuid_generate_v4());
        CREATE POLICY staff ON ward USING (current_user IN ('clinic'));
        SELECT count(*) FROM pg_roles WHERE pg_has_role('clinic', oid, 'member');";
    app.push_with(&[("1_a.sql", first)], "", 4, &["1_a.sql:2", "--allow-current-user"])?;
    app.push_with(&[], "--allow-current-user", 8, &["--bootstrap FILE"])?;
    let first = format!("CREATE EXTENSION \"uuid-ossp\"; {first}");
    app.push_with(&[("1_a.sql", &first)], "--allow-current-user", 8, &["--role NAME=ROLE"])?;
    let flags = "--role clinic=owner --allow-current-user";
    app.push_with(&[], flags, 0, &["'clinic' appears here", "write TO clinic"])?;
    // Neither the file that is already pushed, nor a statement with the comment, needs the flag.
    let second = "-- reeve:allow-current-user\nCREATE POLICY own ON ward USING (id::text = current_user);";
    app.push_with(&[("2_b.sql", second)], "--no-trial", 0, &[]).map(drop)
}

async fn the_application_creates_partitions(fleet: &Fleet) -> Result<()> {
    let section = REFERENCE.split_once("### Partitions at run time").context("no section")?.1;
    let mut blocks = section.split("```sql\n").skip(1).filter_map(|rest| rest.split("```").next());
    let (migration, call) = (blocks.next().context("no migration")?, blocks.next().context("no call")?);
    let app = Channel::new(fleet, "meter", &[("1_reading.sql", migration)]).await?;
    app.create("hue")?;
    app.as_application("hue", &format!("{call} INSERT INTO reading VALUES (current_date, 0, 1)")).await?;
    // Each check adds a partition for a month that has none yet.
    let check = async |slug: &str| {
        let day = app.sql(slug, "SELECT (max(day) + 100)::text FROM reading").await?;
        let add =
            format!("SELECT add_reading_partition('{day}'); INSERT INTO reading VALUES ('{day}', 1, 1)");
        app.as_application(slug, &add).await?;
        let open = "SELECT count(*) FROM pg_inherits WHERE inhparent = 'reading'::regclass \
            AND has_table_privilege(current_database(), inhrelid, 'SELECT')";
        // An import gives the application the privileges of the channel's files, which name no partition.
        if slug == "hue" {
            app.expect_sql(slug, open, "0").await?;
        }
        anyhow::Ok(())
    };
    app.through_copies("hue", check).await
}
