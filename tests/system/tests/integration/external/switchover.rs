//! Tests a switchover in an external group: the spare agent takes over from the agent that manages the server. The
//! replaced agent is then removed.

use anyhow::{Result, ensure};

use crate::external::{External, Options, REGION};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_switchover_hands_the_group_to_its_spare_agent() -> Result<()> {
    let options = Options { spare: true, ..Options::default() };
    let external = External::start(options).await?;
    let app = external.app(&["acme"]).await?;
    for (command, code, text) in [
        ("switchover ext --dry-run", 0, "ext-2 would replace ext-1 as the acting agent"),
        ("switchover ext --to ext-1", 2, "ext-1 is the acting agent"),
        ("switchover ext --reason hardware", 0, "ext-2 is the acting agent of ext"),
        ("switchover ext", 0, "ext-1 is the acting agent of ext"),
        ("switchover ext --to ext-2", 0, "ext-2 is the acting agent of ext"),
        ("history ext", 0, "ext-1 ext-2 - - - person/admin hardware"),
        ("remove-member ext ext-2 --confirm ext-2 --reason test", 2, "ext-2 is the acting agent"),
        ("remove-member ext ext-1 --confirm ext-1 --reason test", 0, "ext-2"),
        ("switchover ext", 2, "has no spare agent"),
    ] {
        app.expect(&format!("group {command}"), code, &[text])?;
    }
    app.onboard(REGION, &["beta"]).await?;
    let patients: i64 =
        sqlx::query_scalar("SELECT count(*) FROM patient").fetch_one(&app.pool("acme").await?).await?;
    ensure!(patients == 0, "{patients} patients");
    drop(app);
    external.fleet.shutdown().await
}
