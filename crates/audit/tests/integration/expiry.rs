//! Tests that records expire only after the retention period, and never under a legal hold. The remaining records must
//! still pass verification.

use std::fs;

use reeve_audit::expire;
use reeve_audit::verify::{self, Kind};
use reeve_domain::TenantId;
use reeve_domain::audit::checkpoint::Settings;
use reeve_storage::store::{Location, S3Settings, Store};

use crate::fixture::{A, B, DAY, Registry, kinds};

/// Writes a checkpoint, removes the expired objects, and returns how many were removed. `held_since` lists the shards
/// that were put under a legal hold after the checkpoint was written.
async fn expire(registry: &mut Registry, held_since: &[&str]) -> u64 {
    let newest = registry.checkpoint().await.checkpoint;
    let stores = std::slice::from_ref(&registry.store);
    let is_held = |shard: &str| held_since.contains(&shard);
    expire::run(stores, &newest, &is_held).await.unwrap()
}

#[tokio::test]
async fn records_expire_after_six_years_unless_they_are_held() {
    let mut registry = Registry::new();
    let began = registry.now;
    let own = registry.day("ann").await;
    registry.day("ann").await;
    let trust = registry.trust(Some(&own));
    registry.now = began.plus_millis(2_192 * DAY);
    assert_eq!(expire(&mut registry, &[]).await, 0);

    registry.held.insert(TenantId::parse(A).unwrap());
    registry.now = registry.now.plus_millis(1);
    // Tenant A is under a legal hold, so only tenant B's records of the first day expire. They are in three objects:
    // one with records from the registry, and two with records from PostgreSQL.
    assert_eq!(expire(&mut registry, &[]).await, 3);
    assert_eq!((registry.files(&[A]).len(), registry.files(&[B]).len()), (6, 3));
    let report = registry.verify(&trust).await;
    assert_eq!((kinds(&report), report.records, report.database_records), (Vec::new(), 10, 10));
    assert!(report.notes[0].contains("up to checkpoint 1"));

    // Verification still requires the records that are under the hold or have not expired yet.
    for file in [["registry/", A], ["postgres/", A], ["registry/", B], ["postgres/", B], ["members/", ""]] {
        let file = registry.files(&file).remove(0);
        let content = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        assert_eq!(kinds(&registry.verify(&trust).await), [Kind::Missing], "{}", file.display());
        fs::write(&file, content).unwrap();
    }

    // A hold that was placed after the checkpoint also prevents removal.
    registry.held.clear();
    assert_eq!(expire(&mut registry, &[A, "fleet"]).await, 0);
    assert_eq!(expire(&mut registry, &[]).await, 3 + 3 + 2);
    assert_eq!(kinds(&registry.verify(&trust).await), []);

    registry.now = registry.now.plus_millis(DAY);
    assert_eq!(expire(&mut registry, &[]).await, 3 + 6 + 2);
    registry.day("ann").await;
    let report = registry.verify(&trust).await;
    assert_eq!((kinds(&report), report.records, report.segments), (Vec::new(), 6, 2));
}

#[tokio::test]
async fn records_that_expire_earlier_than_the_auditor_allows_are_reported() {
    let mut registry = Registry::new();
    let own = registry.day("ann").await;
    registry.day("ann").await;
    registry.state.checkpoints.settings = Some(Settings { retention_days: 1, every_ms: 1_000 });
    assert_eq!(expire(&mut registry, &[]).await, 11);
    let mut trust = registry.trust(Some(&own));
    assert_eq!(kinds(&registry.verify(&trust).await), [Kind::ExpiredEarly]);
    trust.retention_days = 1;
    assert_eq!(kinds(&registry.verify(&trust).await), []);
}

#[tokio::test]
async fn segments_in_a_regional_store_are_verified_and_expired_using_the_fleet_stores_checkpoints() {
    let mut registry = Registry::new();
    let own = registry.day("ann").await;
    let (fleet, folder) = (registry.store.folder().unwrap().to_owned(), tempfile::tempdir().unwrap());
    fs::create_dir(folder.path().join("audit")).unwrap();
    for name in ["audit/members", "audit/postgres"] {
        fs::rename(fleet.join(name), folder.path().join(name)).unwrap();
    }
    let regional = Store::open(&Location::Folder(folder.path().into()), &S3Settings::default()).unwrap();
    let (stores, trust) = ([registry.store.clone(), regional], registry.trust(Some(&own)));
    assert_eq!(kinds(&registry.verify(&trust).await), [Kind::Missing]);
    let report = verify::stores(&stores, &trust, registry.now).await.unwrap();
    assert!(report.problems.is_empty() && report.database_records > 0);

    registry.now = registry.now.plus_millis(2_193 * DAY);
    let newest = registry.checkpoint().await.checkpoint;
    let removed = expire::run(&stores[..1], &newest, &|_| false).await.unwrap();
    assert!(removed > 0, "the registry's records expire from the fleet's store");
    // Two segments are removed. Each has at least three objects: its entry and one part for each of two tenants.
    assert!(expire::run(&stores, &newest, &|_| false).await.unwrap() >= 6);
    let report = verify::stores(&stores, &trust, registry.now).await.unwrap();
    assert_eq!((kinds(&report), report.segments), (Vec::new(), 0));
}
