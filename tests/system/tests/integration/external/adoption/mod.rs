//! Tests `reeve tenant adopt`, `seal` and `release` on databases that a team has created on a provider's server.

mod long;
mod neighbours;
mod publications;
mod team;

use anyhow::{Result, ensure};

use self::team::{APP, Team};
use super::life_cycle::{NO_CONNECT, expect_names, is_ended, is_refused, write};
use super::{Channel, External, Options, PATIENT};

/// Adopts the databases `shop_*` as the channel's first version.
const ADOPT_SHOPS: &str = "tenant adopt --databases shop_* --strip-prefix shop_ --domain-template {slug}.example --schema-version 1";

#[tokio::test(flavor = "multi_thread")]
async fn databases_are_adopted_sealed_and_released() -> Result<()> {
    let external = External::start(Options::default()).await?;
    let team = Team(&external.provider);
    team.create_owner(APP).await?;
    team.create_login("stranger").await?;
    for (database, owner) in [("shop_hue", APP), ("shop_vinh", APP), ("shop_lost", "stranger")] {
        team.create_database(database, owner, PATIENT).await?;
    }
    let app = Channel::unpushed(&external.fleet, "app").await?;
    let found = ["shop_hue, shop_vinh", "not checked", "nothing was changed"];
    app.expect("tenant adopt --databases shop_* --exclude shop_lost --dry-run", 0, &found)?;
    app.expect("tenant adopt Shop_hue --dry-run", 3, &["case matters"])?;

    app.push(&[("1_init.sql", PATIENT)])?;
    let mut session = team.connect(APP, "shop_hue").await?;
    app.expect(
        &format!("{ADOPT_SHOPS} --dry-run"),
        4,
        &["hue.example", "GRANT", "2 can be adopted, 1 refused"],
    )?;
    app.expect(ADOPT_SHOPS, 4, &["2 adopted, 1 refused", "could not be adopted: shop_lost"])?;
    app.expect(&format!("{ADOPT_SHOPS} --exclude shop_lost"), 0, &["0 adopted, 2 already a tenant"])?;
    app.expect("tenant adopt shop_lost --slug hue --dry-run", 4, &["another tenant has the slug hue"])?;
    sqlx::raw_sql("INSERT INTO patient (name) VALUES ('An')").execute(&mut session).await?;
    write(&app, "hue", "Binh").await?;
    expect_names(&app, "hue", "An Binh").await?;

    app.eventually("tenant get hue", |tenant| tenant["adoption"]["old_logins"][0]["in_use"] == true).await?;
    app.expect("tenant status hue", 0, &["database shop_hue", "sealed no", "app, last seen: now"])?;
    app.expect("tenant seal hue", 4, &["the old login app was in use", "--force"])?;
    sqlx::raw_sql("SELECT 1").execute(&mut session).await?;
    app.expect("tenant seal hue --force", 0, &["1 sealed"])?;
    is_ended(&mut session).await?;
    is_refused(&team.login(APP, "shop_hue"), NO_CONNECT).await?;
    app.expect("tenant seal hue", 0, &["1 already sealed"])?;

    // No old login has used this database, but it was adopted only a moment ago.
    app.expect("tenant seal vinh --dry-run", 0, &["of watching are left", "--force"])?;
    app.expect(
        "tenant seal vinh",
        4,
        &["not been watched for five minutes", "of watching are left", "--force"],
    )?;
    team.expect(APP, "shop_vinh", "SELECT count(*) FROM patient", "0").await?;
    // A sample has seen that short session, or else PostgreSQL's count reveals it.
    app.expect("tenant seal vinh", 4, &["in the last five minutes"])?;

    app.expect("tenant release --channel ap", 3, &["there is no channel ap"])?;
    app.expect("tenant release --all --dry-run", 0, &["2 can be released"])?;
    app.expect("tenant release --all", 0, &["must use the old URL again", "2 released"])?;
    team.expect(APP, "shop_hue", "SELECT count(*) FROM patient", "2").await?;
    let left = app.admin.json("tenant ls", 0)?;
    ensure!(left["tenants"][0].is_null(), "{left}");
    external.expect_foreign_unchanged().await?;
    neighbours::work_as_before(&external).await?;
    drop(app);
    external.fleet.shutdown().await
}
