//! Kills the registry's leader, an agent or a primary during a rollout. The rollout must continue, and must not apply
//! any migration twice.

use std::fs;

use anyhow::{Context, Result};
use reeve_local::{Fleet, until};

use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

const GROUP: &str = "vn-1";
const TENANTS: [&str; 3] = ["a-vn", "b-vn", "c-vn"];

#[derive(Clone, Copy, Debug)]
enum Loss {
    Leader,
    Agent,
    Primary,
}

/// The point in the migration at which the test kills the leader, the agent or the primary.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// The migration has committed, but the agent has not reported that to the registry yet.
    AfterCommit,
    /// A migration that runs outside a transaction has committed its first statement, and is building an index.
    InsideFile,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rollout_survives_losses_and_applies_nothing_twice() -> Result<()> {
    let failpoints = tempfile::tempdir()?;
    let (at, here) = (failpoints.path().join("at"), failpoints.path().join("here"));
    let builder = Fleet::builder().regions(["vn"]).members(3);
    let fleet = builder.agent_env("REEVE_HOLD", &failpoints.path().to_string_lossy()).start().await?;
    let init = format!("{PATIENT} CREATE TABLE run (version int);");
    let app = Channel::new(&fleet, "app", &[("1_init.sql", &init)]).await?;
    app.onboard("vn", &TENANTS).await?;

    let losses = [Loss::Leader, Loss::Agent, Loss::Primary].into_iter();
    let cases = losses.flat_map(|loss| [(loss, Moment::AfterCommit), (loss, Moment::InsideFile)]);
    for (version, (loss, moment)) in (2..).zip(cases) {
        println!("{loss:?} {moment:?}");
        let primary = fleet.wait_replicated(GROUP).await?;
        let mut sql = format!("INSERT INTO run VALUES ({version});");
        let mut long = None;
        match moment {
            Moment::AfterCommit => fs::write(&at, "change_schema forward after")?,
            Moment::InsideFile => {
                sql.push_str("CREATE INDEX CONCURRENTLY ON patient (name);");
                long = Some(app.long_transaction("a-vn").await?);
            }
        }
        app.push(&[(&format!("{version}_run.sql"), &sql)])?;
        app.expect("rollout start app --canary a-vn --no-wait", 0, &[])?;
        match moment {
            Moment::AfterCommit => {
                until("the failpoint", TIMEOUT, async || Ok(here.exists().then_some(()))).await?
            }
            Moment::InsideFile => app.wait_blocked("a-vn").await?,
        }

        let leader = fleet.leader().await?;
        match loss {
            Loss::Leader => leader.kill9()?,
            Loss::Agent => {
                primary.kill9()?;
                primary.start()?;
            }
            Loss::Primary => fleet.lose_host(primary.name())?,
        }
        drop(long);
        if here.exists() {
            fs::remove_file(&at)?;
            fs::remove_file(&here)?;
        }
        until("the registry", TIMEOUT, async || fleet.leader().await.map(Some)).await?;
        let done = app.expect("rollout status app --wait", 0, &["3 of 3 done"]);
        done.with_context(|| format!("{loss:?} {moment:?}"))?;
        for slug in TENANTS {
            let runs = format!("SELECT count(*) FROM run WHERE version = {version}");
            app.expect_sql(slug, &runs, "1").await?;
        }
        if !leader.is_running() {
            leader.start()?;
        }
        fleet.restore_host(primary.name())?;
    }
    // The drift check would find an index that was built twice, or left invalid.
    fleet.wait_replicated(GROUP).await?;
    app.expect("schema drift app", 0, &["3 of 3 tenants checked, 0 drifted"])?;
    drop(app);
    fleet.shutdown().await
}
