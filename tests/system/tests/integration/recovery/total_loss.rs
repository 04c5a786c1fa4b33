//! The registry is restored from a snapshot, or from one node's data folder, after all nodes are lost.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use reeve_client::v1;
use reeve_client::v1::watch_response::Event;
use reeve_local::{Fleet, fake_agent, tenants, until};
use reeve_support::s3::{Options, Server};

use crate::fixtures::recovery::{self, Load, RecoveryFixture, TIMEOUT, must_fail, reeve};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_that_lost_every_node_comes_back_from_a_snapshot() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).direct().start().await?;
    let _hands = fake_agent::region(&fleet, "vn", 2).await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    let file = ashes.dir().join("hospital.snapshot");

    let load = Load::start(&fleet, 3);
    load.reach(6).await?;
    let before = load.acked();
    let saved = reeve(&ashes, "cluster snapshot save", &[&file])?;
    ensure!(saved["sha256"].as_str().is_some_and(|sum| sum.len() == 64), "{saved}");
    load.reach(before.len() + 3).await?;
    let (_, watched) = recovery::listed(&fleet).await?;
    let seen = recovery::newest_revision(&fleet).await?;
    load.stop().await;
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    ashes.lose_everything(&fleet)?;

    // Only the snapshot file is left. Verify it with the root key, without a key, and with the wrong key.
    let key = ashes.root_key();
    let whole = reeve(&ashes, "cluster snapshot verify", &[file.as_path(), Path::new("--root-key"), &key])?;
    ensure!(whole["inside"]["revision"] == saved["revision"], "{whole}");
    ensure!(whole["inside"]["tenants"].as_u64() >= Some(before.len() as u64), "{whole}");
    let outside = reeve(&ashes, "cluster snapshot verify", &[&file])?;
    ensure!(outside["inside"].is_null() && outside["blocks"] == whole["blocks"], "{outside}");
    let target_for = |dir: &str| ashes.target(&fleet, dir);
    let other = ashes.dir().join("other.key");
    recovery::write_key(&other)?;
    let output =
        must_fail(&ashes, "cluster snapshot verify", &[file.as_path(), Path::new("--root-key"), &other])?;
    ensure!(output.contains("was encrypted with root key"), "{output}");

    let arguments = [vec![file.clone()], target_for("new").owned()].concat();
    let made = reeve(&ashes, "cluster snapshot restore", &arguments)?;
    let again = must_fail(&ashes, "cluster snapshot restore", &arguments)?;
    ensure!(again.contains("already exists"), "{again}");
    ensure!(made["revision"].as_u64() > Some(seen), "the revision is not above {seen}: {made}");
    ensure!(made["cluster_id"] != made["from_cluster_id"], "{made}");
    let mutant = [("REEVE_MUTANT", "restore_without_bump")];
    let odd = [vec![file.clone()], target_for("odd").owned()].concat();
    let odd = recovery::reeve_owned(&ashes, &mutant, "cluster snapshot restore", &odd)?;
    ensure!(
        odd["revision"].as_u64() <= Some(seen),
        "the injected bug must keep the revision from jumping ahead: {odd}"
    );

    let first = ashes.start_restored(&made)?;
    // Resume a watch from a revision that is newer than the snapshot. Such a watcher may have seen changes that the
    // restore lost, so it must get a `Compacted` event, which makes it list the tenants again.
    let output = recovery::resumed(&fleet, watched).await?;
    ensure!(
        matches!(&output, Event::Compacted(from) if from.oldest_revision > seen),
        "expected a Compacted event: {output:?}"
    );
    let (listed, revision) = recovery::listed(&fleet).await?;
    ensure!(revision > seen, "the revision went back: {revision}");
    for (slug, _) in &before {
        ensure!(listed.contains(slug), "{slug} is missing in {listed:?}");
    }
    // The restored node reuses a lost node's API address, so agents, services and the old admin reconnect by
    // themselves.
    recovery::present(&fleet, &before).await?;
    let operation =
        tenants::create(fleet.api(), tenants::order("born-after", "born-after.example", "vn", "ehr"));
    let operation = tenants::ended(fleet.api(), &operation.await?.id, TIMEOUT).await?;
    ensure!(operation.state() == reeve_client::v1::operation::State::Done, "{operation:?}");
    ensure!(recovery::resolved_at(&fleet, "born-after.example").await? > seen, "the revision went back");
    for (slug, domain) in &before {
        ensure!(recovery::resolved_at(&fleet, domain).await? > seen, "{slug} resolved at an old revision");
    }

    // The restore must not break the audit log's hash chains.
    let export = ashes.dir().join("audit.jsonl");
    reeve(&ashes, "audit export", &[&export])?;
    reeve(&ashes, "audit verify", &[&export])?;
    let output = recovery::text(&ashes, "audit tail", &[Path::new("--shard"), "fleet".as_ref()])?;
    ensure!(output.contains("cluster.restore") && output.contains("snapshot.save"), "{output}");

    // A new node joins as usual. It must count as caught up, even though the restore raised the revision by a million.
    let second = ashes.join(&fleet, 2).await?;
    until("two voters", TIMEOUT, async || {
        let cluster = recovery::cluster(&fleet).await?;
        let voters = cluster.nodes.iter().filter(|node| node.role() as i32 <= 2).count();
        Ok((voters == 2).then_some(()))
    })
    .await?;
    drop((first, second));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_acknowledged_is_in_the_folder_of_the_last_survivor() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().regions(no_regions).direct().start().await?;
    let _hands = fake_agent::region(&fleet, "vn", 1).await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    let load = Load::start(&fleet, 3);
    load.reach(3).await?;
    let leader = fleet.leader().await?;
    let mut others = fleet.nodes().iter().filter(|node| node.id() != leader.id());
    let (lost, survivor) =
        (others.next().context("no follower")?, others.next().context("no second follower")?);

    // Kill one follower, keep writing to the other two nodes, then kill those too.
    lost.kill9()?;
    load.reach(load.acked().len() + 6).await?;
    let seen = recovery::revision_of(survivor).await?;
    leader.kill9()?;
    survivor.kill9()?;
    let acked = load.acked();
    load.stop().await;
    ashes.lose_all_but(&fleet, survivor.id())?;

    let data = survivor.data_dir().to_owned();
    let before = recovery::sum_of_folder(&data)?;
    let from = |dir: &str| -> Result<Vec<_>> {
        let flag: Vec<std::path::PathBuf> = vec!["--data-dir".into(), data.clone()];
        Ok([flag, ashes.target_away_from(&fleet, dir, survivor.id()).owned()].concat())
    };
    let made = recovery::reeve_owned(&ashes, &[], "cluster recover", &from("new")?)?;
    ensure!(made["revision"].as_u64() > Some(seen), "{made}");
    ensure!(recovery::sum_of_folder(&data)? == before, "the survivor's folder was changed");
    let mutant = [("REEVE_MUTANT", "recover_committed_only")];
    let odd = recovery::reeve_owned(&ashes, &mutant, "cluster recover", &from("odd")?)?;
    ensure!(
        odd["from_revision"].as_u64() < made["from_revision"].as_u64(),
        "the injected bug must make the recovery lose entries: {odd}"
    );

    let _first = ashes.start_restored(&made)?;
    recovery::present(&fleet, &acked).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_that_lost_the_end_of_its_log_is_recovered_only_with_confirmation() -> Result<()> {
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder().nodes(1).regions(no_regions).direct().start().await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    for number in 0..20 {
        let order = v1::CreateRegionRequest {
            request_id: reeve_client::request_id(),
            region: Some(v1::Region { name: format!("r{number}"), ..Default::default() }),
            ..Default::default()
        };
        fleet.api().groups().create_region(order).await?;
    }
    let survivor = &fleet.nodes()[0];
    let seen = recovery::revision_of(survivor).await?;
    survivor.stop().await?;
    let data = survivor.data_dir().to_owned();
    let args_for = |dir: &str| -> Vec<PathBuf> {
        let flag: Vec<PathBuf> = vec!["--data-dir".into(), data.clone()];
        [flag, ashes.target(&fleet, dir).owned()].concat()
    };
    let confirmation = format!("{}/{}", fleet.cluster(), survivor.id());
    let confirm = |dir: &str, confirmation: &str| {
        [args_for(dir), vec!["--confirm".into(), confirmation.into()]].concat()
    };

    // `durable.json` records the length of the log. Make that file unreadable, but leave the log intact.
    let mark = data.join("durable.json");
    let whole = std::fs::read(&mark)?;
    std::fs::write(&mark, b"{")?;
    let output = must_fail(&ashes, "cluster recover", &args_for("unmarked"))?;
    ensure!(
        output.contains("may have lost the end of its log: its durable.json")
            && output.contains(&format!("--confirm {confirmation}")),
        "{output}"
    );
    let made = reeve(&ashes, "cluster recover", &confirm("unmarked", &confirmation))?;
    ensure!(made["from_revision"].as_u64() >= Some(seen), "expected at least revision {seen}: {made}");
    std::fs::write(&mark, whole)?;

    recovery::cut_log(&data, 4_000)?;
    let output = must_fail(&ashes, "cluster recover", &args_for("new"))?;
    ensure!(
        output.contains("has lost the end of its log")
            && output.contains(&format!("--confirm {confirmation}")),
        "{output}"
    );
    must_fail(&ashes, "cluster recover", &confirm("new", "yes"))?;
    let made = reeve(&ashes, "cluster recover", &confirm("new", &confirmation))?;
    let left = made["from_revision"].as_u64().context("no revision")?;
    ensure!((1..seen).contains(&left), "expected a revision below {seen}: {made}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scheduled_backups_continue_after_a_leader_change() -> Result<()> {
    let backup_dir = tempfile::tempdir()?;
    let settings =
        format!("[backup]\nevery_ms = 1000\nkeep = 2\nurl = \"file://{}\"", backup_dir.path().display());
    let no_regions: [&str; 0] = [];
    let fleet =
        Fleet::builder().regions(no_regions).direct().node_settings(settings.parse()?).start().await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    let newest = || recovery::kept(backup_dir.path()).pop();
    until("exactly two backups", TIMEOUT, async || {
        Ok((recovery::kept(backup_dir.path()).len() == 2).then_some(()))
    })
    .await?;
    fleet.leader().await?.kill9()?;
    let before = newest();
    until("a backup by another leader", TIMEOUT, async || {
        let files = recovery::kept(backup_dir.path());
        Ok((files.last() > before.as_ref() && files.len() <= 3).then_some(()))
    })
    .await?;
    let output = recovery::text(&ashes, "audit tail", &[Path::new("--shard"), "fleet".as_ref()])?;
    ensure!(output.contains("snapshot.keep"), "{output}");
    // Stop the nodes, so that none prunes the backup while it is being verified.
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    let file = newest().context("no backup")?;
    let whole = reeve(
        &ashes,
        "cluster snapshot verify",
        &[file.as_path(), Path::new("--root-key"), &ashes.root_key()],
    )?;
    ensure!(whole["inside"]["cluster"].as_str() == Some(fleet.cluster()), "{whole}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registry_that_lost_every_node_comes_back_from_its_bucket() -> Result<()> {
    let server = Server::start(Options::default()).await?;
    let no_regions: [&str; 0] = [];
    let fleet = Fleet::builder()
        .nodes(1)
        .regions(no_regions)
        .direct()
        .node_settings(in_bucket(&server).parse()?)
        .start()
        .await?;
    let _hands = fake_agent::region(&fleet, "vn", 1).await?;
    let ashes = RecoveryFixture::of(&fleet)?;
    let load = Load::start(&fleet, 2);
    load.reach(4).await?;
    let before = load.acked();
    load.stop().await;
    // Wait for two more backups. The first may have started before the last tenant was created, but the second
    // contains every tenant.
    let marks = || -> Result<usize> {
        let objects = server.objects("reeve")?.into_iter();
        Ok(objects.filter(|name| name.ends_with(".kept")).count())
    };
    let enough = marks()? + 2;
    until("two more backups", TIMEOUT, async || Ok((marks()? >= enough).then_some(()))).await?;

    // The operator has kept only the root key and the bucket's settings.
    let settings = ashes.dir().join("registry.toml");
    std::fs::copy(fleet.dir().join("n1/registry.toml"), &settings)?;
    fleet.nodes().iter().try_for_each(|node| node.kill9())?;
    ashes.lose_everything(&fleet)?;
    let (url, flag) = (Path::new("s3://backups/reeve"), Path::new("--settings"));
    let key = ashes.root_key();
    let whole =
        reeve(&ashes, "cluster snapshot verify", &[url, flag, &settings, Path::new("--root-key"), &key])?;
    ensure!(whole["inside"]["tenants"].as_u64() >= Some(before.len() as u64), "{whole}");
    let from = [url, flag, &settings].map(Path::to_owned).to_vec();
    let arguments = [from, ashes.target(&fleet, "new").owned()].concat();
    let made = reeve(&ashes, "cluster snapshot restore", &arguments)?;
    ensure!(made["from_revision"] == whole["inside"]["revision"], "{made}");
    let _first = ashes.start_restored(&made)?;
    recovery::present(&fleet, &before).await
}

/// Returns node settings that write a backup to this server's bucket every second.
fn in_bucket(server: &Server) -> String {
    format!(
        "[backup]\nevery_ms = 1000\nkeep = 50\nurl = \"s3://backups/reeve\"\n[backup.s3]\nendpoint = \"{}\"\n\
         ca_file = \"{}\"\naccess_key_file = \"{}\"\nsecret_key_file = \"{}\"\n",
        server.endpoint(),
        server.ca_file().display(),
        server.access_key_file().display(),
        server.secret_key_file().display(),
    )
}

/// The guide to recovering the registry shows exactly the options that the tests above use.
#[test]
fn the_guide_shows_the_tested_options() -> Result<()> {
    let restore = ["--root-key", "--dir", "--admin", "--api", "--peer", "--http"];
    let recover = [&["--data-dir"], &restore[..]].concat();
    for (verb, options) in [
        ("cluster snapshot save", &[][..]),
        ("cluster snapshot verify", &["--root-key"]),
        ("cluster snapshot restore", &restore),
        ("cluster recover", &recover),
    ] {
        ensure!(recovery::documented(verb)? == options, "docs/guides/recover-registry.md: {verb}");
    }
    Ok(())
}
