//! Follows the guide's steps to recover one tenant from a physical copy of the server.

use anyhow::{Context, Result, ensure};
use reeve_client::{Access, Selector};
use reeve_local::until;

use crate::external::{External, Options, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_imported_from_a_copy_of_the_server_takes_over_the_domain() -> Result<()> {
    let external = External::start(Options { reader: true, ..Default::default() }).await?;
    let app = external.app(&["acme"]).await?;
    let (id, address) = (external.id("acme")?, external.provider.address());
    let copy = external.provider.replica().context("no replica")?;
    let insert = "INSERT INTO patient (name) VALUES ('kept')";
    external.sql("acme", insert).await?;
    until("the row on the copy", TIMEOUT, async || {
        Ok((copy.ask(&id, "SELECT name FROM patient").await? == "kept").then_some(()))
    })
    .await?;
    copy.ask("postgres", "SELECT pg_promote()").await?;
    external.sql("acme", "DELETE FROM patient").await?;

    let url = format!(
        "postgresql://{}@{}:{}/{id}?sslmode=verify-full&sslrootcert={}",
        address.user,
        address.host,
        copy.port(),
        address.ca_file.display()
    );
    let import = format!("tenant import acme-recovered --region vn --channel app --from {url}");
    let mut import = app.admin.command(&import);
    let imported = import.env("PGPASSWORD", external.provider.password()?).output()?;
    ensure!(imported.status.success(), "{imported:?}");
    app.expect("tenant suspend acme", 0, &[])?;
    app.expect("tenant set acme --remove-domain acme.example", 0, &[])?;
    app.expect("tenant set acme-recovered --add-domain acme.example", 0, &[])?;

    let names: Vec<String> = until("the recovered tenant", TIMEOUT, async || {
        let tenant = app.service.resolve(&Selector::domain("acme.example")?).await?;
        let pool = app.service.pool(&tenant, Access::Write).await?;
        let names = sqlx::query_scalar("SELECT name FROM patient").fetch_all(&pool);
        Ok((tenant.slug() == "acme-recovered").then_some(names.await?))
    })
    .await?;
    ensure!(names == ["kept"], "{names:?}");
    external.expect_foreign_unchanged().await
}
