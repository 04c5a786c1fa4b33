//! Tests `reeve rollout exec` with Django and TypeORM. The sample projects are in `tests/interop/migrations`.

use anyhow::{Context, Result, ensure};
use reeve_local::Fleet;

use crate::migrations::exec::check;
use crate::migrations::fixture::{Channel, interop_libraries};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn django_and_typeorm_migrations_apply_to_existing_and_new_tenants() -> Result<()> {
    let builder = Fleet::builder().nodes(1).regions(["vn", "eu"]);
    let fleet = builder.direct().start().await?;
    django(&fleet).await.context("Django")?;
    typeorm(&fleet).await.context("TypeORM")?;
    fleet.shutdown().await
}

async fn django(fleet: &Fleet) -> Result<()> {
    let python = format!("{}/python/bin/python", interop_libraries()?);
    let migrate = [python.as_str(), "-B", "-m", "django", "migrate", "--settings=settings"];
    let app = Channel::unpushed(fleet, "django").await?;
    let run = |name: &str, target: &[&str], texts: &[&str]| {
        let mut command = app.exec_command(name, &[&migrate[..], target].concat());
        check(command.current_dir(format!("{ROOT}/tests/interop/migrations/django")).output()?, 0, texts)
    };
    run("1.0", &["shop", "0001"], &["template | Applying shop.0001_initial... OK"])?;
    app.onboard("vn", &["django-old"]).await?;
    sell(&app, "django-old", "shop_sale").await?;
    let output = run("2.0", &[], &["django-old | Applying shop.0002_cents... OK", "1 of 1 done"])?;
    ensure!(!output.contains("shop.0001_initial"), "{output}");
    compare(&app, "shop_sale").await?;
    let history = "SELECT count(*) FROM django_migrations WHERE app = 'shop'";
    app.expect_sql("django-new", history, "2").await?;
    let made_by_a_signal = "SELECT count(*) > 0 FROM auth_permission";
    app.expect_sql("django-new", made_by_a_signal, "t").await
}

async fn typeorm(fleet: &Fleet) -> Result<()> {
    let modules = format!("{}/node_modules", interop_libraries()?);
    let cli = format!("{modules}/typeorm/cli.js");
    let source = format!("{ROOT}/tests/interop/migrations/typeorm/data-source.js");
    let app = Channel::unpushed(fleet, "typeorm").await?;
    let run = |name: &str, count: &str, texts: &[&str]| {
        let mut command = app.exec_command(name, &["node", &cli, "migration:run", "-d", &source]);
        check(command.env("NODE_PATH", &modules).env("MIGRATIONS", count).output()?, 0, texts)
    };
    run("1.0", "1", &["Initial1700000000000 has been executed"])?;
    app.onboard("vn", &["typeorm-old"]).await?;
    sell(&app, "typeorm-old", "sale").await?;
    run("2.0", "2", &["Cents1700000000001 has been executed", "1 of 1 done"])?;
    compare(&app, "sale").await?;
    app.expect_sql("typeorm-new", "SELECT count(*) FROM migrations", "2").await
}

/// Inserts a row with the amount 5 into `table`, using the tenant's own login.
async fn sell(app: &Channel<'_>, slug: &str, table: &str) -> Result<()> {
    let insert = sqlx::AssertSqlSafe(format!("INSERT INTO {table} (amount) VALUES (5)"));
    sqlx::raw_sql(insert).execute(&app.pool(slug).await?).await?;
    Ok(())
}

/// Checks that the second migration multiplied the old tenant's amounts by 100, and that a new tenant gets the
/// migrated schema without the old tenant's rows.
async fn compare(app: &Channel<'_>, table: &str) -> Result<()> {
    let (old, new) = (format!("{}-old", app.name), format!("{}-new", app.name));
    app.onboard("eu", &[&new]).await?;
    app.expect_versions(&format!("{new}=2 {old}=2"))?;
    sell(app, &new, table).await?;
    let amounts = format!("SELECT sum(amount) || ' ' || count(note) FROM {table}");
    app.expect_sql(&old, &amounts, "500 0").await?;
    app.expect_sql(&new, &amounts, "5 0").await?;
    app.expect(&format!("schema drift {}", app.name), 0, &[]).map(drop)
}
