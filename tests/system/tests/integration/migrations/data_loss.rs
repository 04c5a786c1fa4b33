//! Tests that a migration drops no values unless a flag or a comment accepts that.

use anyhow::Result;
use reeve_local::Fleet;

use super::fixture::Channel;

const INIT: &str = r#"CREATE TABLE "Patient" (id serial PRIMARY KEY, allergy text, fax text);"#;
/// What Prisma writes when a field is renamed.
const RENAME: &str = r#"ALTER TABLE "Patient" DROP COLUMN "allergy", ADD COLUMN "allergies" TEXT;"#;
const ALLERGY: &str = r#"SELECT allergy FROM "Patient""#;

pub async fn values_are_dropped_only_if_accepted(fleet: &Fleet) -> Result<()> {
    let app = Channel::new(fleet, "drops", &[("1_init.sql", INIT)]).await?;
    app.onboard("vn", &["blank", "filled", "late"]).await?;
    for slug in ["filled", "late"] {
        app.sql(slug, r#"INSERT INTO "Patient" (allergy) VALUES ('penicillin')"#).await?;
    }
    app.push(&[("2_fax.sql", r#"ALTER TABLE "Patient" DROP COLUMN fax;"#)])?;
    app.expect("rollout start drops --wait", 0, &["3 of 3 done"])?;

    app.push_expecting(&[("3_rename.sql", RENAME)], 0, &["get version 2 until"])?;
    let loss = r#"drop values in 2 tenants (filled, late): column public."Patient".allergy"#;
    app.expect("rollout start drops --dry-run", 0, &[loss, "needs --accept-data-loss"])?;
    app.expect("rollout start drops --wait", 4, &[loss])?;
    app.expect("tenant migrate filled --yes", 4, &["drop values in tenant filled"])?;
    app.expect_versions("blank=2 filled=2 late=2")?;

    // The check before the start cannot follow a rename, so each tenant's migration has to check again.
    let hidden = r#"ALTER TABLE "Patient" RENAME allergy TO gone; ALTER TABLE "Patient" DROP gone;"#;
    app.push(&[("3_rename.sql", hidden)])?;
    let unchecked = ["not checked for values in tenant late", "--accept-data-loss would accept it"];
    app.expect("tenant migrate late --dry-run", 0, &unchecked)?;
    let paused = ["would drop a tenant's values", "3_rename.sql:1", "--accept-data-loss"];
    app.expect("rollout start drops --canary 0 --waves 100% --max-failures 100% --wait", 9, &paused)?;
    for slug in ["filled", "late"] {
        app.expect_sql(slug, ALLERGY, "penicillin").await?;
    }
    app.expect("tenant migrate late --accept-data-loss", 0, &[])?;
    app.expect("rollout resume drops --dry-run", 0, &["filled have stopped because they would drop values"])?;
    app.expect("rollout resume drops --accept-data-loss --wait", 0, &["3 of 3 done"])?;

    app.onboard("vn", &["new"]).await?;
    app.expect_versions("blank=3 filled=3 late=3 new=3")
}
