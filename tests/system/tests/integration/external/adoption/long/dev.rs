//! Tests that `reeve dev --postgres` gives adopted databases back, however it ends.

use anyhow::{Context, Result};
use reeve_local::provider::Options;

use crate::external::PATIENT;
use crate::external::adoption::team::{APP, Team};
use crate::external::dev::{User, expect, laptop};

const ADOPT: &str = "reeve tenant adopt --databases 'shop_*' --strip-prefix shop_ --schema-version 1";
const INSERT: &str = r#"reeve psql hue -- -c "INSERT INTO patient (name) VALUES ('Lan')""#;
const COUNT: &str = "SELECT count(*) FROM patient";

#[tokio::test]
async fn ctrl_c_and_clean_release_adopted_databases_and_drop_none() -> Result<()> {
    let server = laptop(Options { trust: true, ..Default::default() }).await?;
    let team = Team(&server);
    team.create_login(APP).await?;
    for database in ["shop_hue", "shop_vinh"] {
        team.create_database(database, APP, PATIENT).await?;
    }
    let before = (team.everything().await?, server.sql("postgres", "SELECT count(*) FROM pg_roles").await?);
    let user = User::new()?;
    let flag = format!("--postgres postgres://admin@127.0.0.1:{}", server.postgres().port());

    let dev = user.start(&flag)?;
    expect(&user.run(&format!("{ADOPT} && {INSERT}"))?, &["2 adopted"])?;
    user.run("reeve tenant seal vinh --force")?;
    expect(&dev.interrupt()?, &["released shop_hue", "released shop_vinh", "verified that none is left"])?;
    team.expect_unchanged(&before.0).await.context("after Ctrl-C")?;
    team.expect(APP, "shop_hue", COUNT, "1").await?;
    team.expect(APP, "shop_vinh", COUNT, "0").await?;

    let dev = user.start(&flag)?;
    user.run(&format!("{ADOPT} && {INSERT}"))?;
    dev.kill()?;
    let clean = format!("{flag} --clean");
    server.sql("postgres", "ALTER DATABASE shop_hue ALLOW_CONNECTIONS false").await?;
    let refused = user.refused(&clean, 1, "shop_hue was not released")?;
    expect(&refused, &["released shop_vinh", "nothing was dropped", "--clean"])?;
    server.sql("postgres", "ALTER DATABASE shop_hue ALLOW_CONNECTIONS true").await?;
    expect(&user.run(&format!("reeve dev {clean}"))?, &["released shop_hue", "verified that none is left"])?;
    team.expect_unchanged(&before.0).await.context("after --clean")?;
    team.expect(APP, "shop_hue", COUNT, "2").await?;
    team.expect(APP, "shop_hue", "SELECT count(*) FROM pg_roles", &before.1).await
}
