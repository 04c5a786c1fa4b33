//! Tests `reeve apply` and `reeve export` with many tenants, with a second fleet, and with standbys.

use anyhow::{Result, ensure};
use reeve_client::v1::Durability;
use reeve_local::{Fleet, fake_agent};
use serde_json::json;

use crate::fixtures::SMALL_EHR;
use crate::fleet::fleet_file::{Repository, column};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_tenants_are_applied_and_exported() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).regions([""; 0]).schema("ehr", SMALL_EHR).direct().start().await?;
    let agents = fake_agent::region(&fleet, "vn", 4).await?;
    let repository = Repository::empty(&fleet).await?;
    let head = "version: 1\nx-all: &all {region_policy: {home: vn}, schema: {channel: ehr}}\ntenants:";
    let tenants = (0..1_000)
        .map(|n| format!("- {{<<: *all, slug: t{n}, claims: [{{kind: domain, key: t{n}.example}}]}}"));
    repository.write("fleet.yaml", &format!("{head}\n{}\n", tenants.collect::<Vec<_>>().join("\n")))?;
    repository.expect("apply fleet.yaml", 0, &["1000 created"])?;
    repository.expect("apply fleet.yaml --dry-run", 0, &["1000 unchanged"])?;

    let export = repository.json("export", 0)?;
    ensure!(export["tenants"].as_array().map(Vec::len) == Some(1_000));
    repository.write("export.json", &export.to_string())?;
    repository.expect("apply export.json --dry-run", 0, &[])?;
    repository.edit(&[("slug: t999,", "slug: t999, labels: {tier: gold},")])?;
    let report = repository.json("apply fleet.yaml", 0)?;
    ensure!(column(&report, "name") == ["t999"] && report["unchanged"] == 999, "{report:#}");
    drop((repository, agents));
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_names_what_an_empty_fleet_lacks() -> Result<()> {
    let first = Fleet::builder().nodes(1).direct().start().await?;
    let repository = Repository::of_the_guide(&first).await?;
    repository.expect("apply fleet.yaml", 0, &[])?;
    let export = repository.expect("export", 0, &[])?;
    drop(repository);
    first.shutdown().await?;

    let empty = Fleet::builder().nodes(1).direct().start().await?;
    let repository = Repository::empty(&empty).await?;
    let before = repository.json("export", 0)?;
    repository.write("fleet.yaml", &export)?;
    let missing =
        ["receiver on-call: secret_url", "webhook billing: url", "signing_secret", "needs `migrations`"];
    repository.expect("apply fleet.yaml", 2, &missing)?;
    ensure!(repository.json("export", 0)? == before, "the refused file changed the fleet");
    drop(repository);
    empty.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_groups_settings_reach_its_members_until_it_is_out_of_use() -> Result<()> {
    let fleet = Fleet::builder().nodes(1).members(2).start().await?;
    fleet.wait_replicated("vn-1").await?;
    let repository = Repository::empty(&fleet).await?;
    let group = "{name: vn-1, durability: async, lease: 2s, settings: {max_files_per_process: 900}}";
    repository.write("fleet.yaml", &format!("version: 1\ngroups:\n- {group}\n"))?;
    repository.expect("apply fleet.yaml", 4, &["may lose acknowledged commits"])?;
    repository.expect(
        "apply fleet.yaml --accept-data-loss",
        0,
        &["only after `reeve group restart vn-1`"],
    )?;
    let status = fleet.replication("vn-1").await?;
    ensure!(status.durability() == Durability::Async && status.lease_in_force_ms == 2_000, "{status:?}");
    repository.expect("apply fleet.yaml --dry-run", 0, &[])?;
    repository.edit(&[("durability: async, lease: 2s", "lease: 3s")])?;
    repository.expect("apply fleet.yaml", 0, &[r#"- durability: "async""#])?;
    ensure!(fleet.replication("vn-1").await?.durability() == Durability::Available);

    repository.expect("group fence vn-1 --confirm vn-1 --reason lost", 0, &[])?;
    repository.expect("apply fleet.yaml", 2, &["fleet.yaml:3: group vn-1", "fenced and empty"])?;
    ensure!(repository.json("export", 0)?["groups"] == json!([]));
    drop(repository);
    fleet.shutdown().await
}
