//! Events reach a webhook after the loss of the leader and a restart of all nodes.

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use reeve_local::{Fleet, until};

use crate::cluster::webhooks::{Receiver, has_error, listed};
use crate::migrations::fixture::{Channel, PATIENT, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_survive_the_loss_of_the_leader_and_a_restart_of_all_nodes() -> Result<()> {
    // The `wan` profile avoids spurious elections on a busy machine. An election would delay the test, because a new
    // leader waits a minute before it records in the Raft log which events were delivered.
    let settings = toml::from_str("[raft]\nprofile = 'wan'")?;
    let fleet = Fleet::builder().regions(["vn"]).members(2).node_settings(settings).start().await?;
    let receiver = Receiver::start().await?;
    let app = Channel::new(&fleet, "app", &[("1_init.sql", PATIENT)]).await?;
    receiver.subscribe(&app, "all", "")?;
    app.onboard("vn", &["hue", "vinh"]).await?;
    let mut story = "created".to_owned();
    receiver.expect("all", "hue", &story).await?;
    for restarts_all in [false, true] {
        receiver.refuse("all", "hue", StatusCode::SERVICE_UNAVAILABLE);
        app.expect("tenant suspend hue", 0, &[])?;
        app.expect("tenant resume hue", 0, &[])?;
        listed(&app, "all", |hook| has_error(hook, "503")).await?;
        let leader = fleet.leader().await?;
        let all = (1..=3).map(|id| fleet.node(id)).collect::<Result<Vec<_>>>()?;
        let victims = if restarts_all { all } else { vec![leader] };
        victims.iter().try_for_each(|node| node.kill9())?;
        receiver.accept_all();
        if restarts_all {
            victims.iter().try_for_each(|node| node.start())?;
        }
        story.push_str(" suspended resumed");
        receiver.expect("all", "hue", &story).await?;
        if !restarts_all {
            leader.start()?;
        }
        listed(&app, "all", |hook| hook["state"] == "ok" && hook["pending"] == 0).await?;
    }
    let (accepted, refused) = (receiver.events("all"), receiver.inner.lock().refused.clone());
    ensure!(refused.iter().all(|event| accepted.contains(event)), "{refused:#?}\n{accepted:#?}");

    let primary = fleet.wait_replicated("vn-1").await?;
    fleet.lose_host(primary.name())?;
    receiver.expect("all", "vn-1", "failover").await?;

    // Once the Raft log records that the events were delivered, a new leader must not send them again.
    until("the delivery progress to be committed", TIMEOUT, async || {
        let hook = app.admin.json("webhook ls", 0)?["webhooks"][0].clone();
        let (_, records) = app.admin.code_and_output("audit tail --shard fleet --limit 100 -o wide")?;
        let report = format!(" {} delivered", hook["delivered"]);
        ensure!(hook["pending"] == 0 && records.contains(&report), "{hook}\n{records}");
        Ok(Some(()))
    })
    .await?;
    let delivered = receiver.events("all").len();
    fleet.leader().await?.kill9()?;
    fleet.leader().await?;
    app.expect("tenant suspend vinh", 0, &[])?;
    receiver.expect("all", "vinh", "created suspended").await?;
    ensure!(receiver.events("all").len() == delivered + 1, "{:#?}", receiver.events("all"));
    Ok(())
}
