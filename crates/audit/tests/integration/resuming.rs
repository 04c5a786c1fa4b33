//! Tests that checkpoints are still written after a change of leader, a failure, a restore, and a change of store.

use std::fs;

use reeve_audit::verify::{self, Kind};

use crate::fixture::{A, B, Registry, kinds};

#[tokio::test]
async fn a_new_leader_continues_after_an_unrecorded_or_unfinished_checkpoint() {
    let mut registry = Registry::new();
    let first = registry.day("ann").await;
    (0..2_500).for_each(|_| registry.record(A, "ann"));
    assert_eq!(registry.write().await.unwrap().checkpoint.number, 2);
    assert_eq!(registry.files(&["registry/000000000002/"]).len(), 3);

    // Simulate a writer that stores the records and then stops before it stores the checkpoint.
    registry.record(B, "ann");
    registry.write().await.unwrap();
    fs::remove_file(&registry.files(&["checkpoints/000000000003"])[0]).unwrap();
    let report = registry.verify(&registry.trust(Some(&first))).await;
    assert_eq!(kinds(&report), []);
    assert!(report.not_checked.iter().any(|text| text.starts_with("1 records")));

    assert_eq!(registry.day("ann").await.checkpoint.number, 3);
    let report = registry.verify(&registry.trust(Some(&first))).await;
    assert_eq!((kinds(&report), report.records), (Vec::new(), 2_513));
}

#[tokio::test]
async fn no_checkpoint_is_written_if_records_are_missing_or_would_overwrite_an_object() {
    let mut registry = Registry::new();
    registry.record(A, "ann");
    registry.record(A, "ann");
    for (kept, why) in [(None, "cannot be read"), (Some(0), "lacks record 1"), (Some(1), "lacks record 2")] {
        let mut damaged = registry.clone();
        let records = damaged.records.remove(A).unwrap();
        damaged.records.extend(kept.map(|kept| (A.to_owned(), records[..kept].to_vec())));
        let error = damaged.write().await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
    registry.records.get_mut(A).unwrap().pop();
    let taken = registry.files(&["registry/"]).remove(0);
    fs::write(&taken, "mine").unwrap();
    let error = registry.write().await.unwrap_err().to_string();
    assert!(error.contains("exists with other content"), "{error}");
    assert_eq!(fs::read_to_string(&taken).unwrap(), "mine");
    assert!(registry.files(&["checkpoints/"]).is_empty());
}

#[tokio::test]
async fn a_removed_or_planted_checkpoint_is_still_reported_after_later_checkpoints() {
    let mut registry = Registry::new();
    registry.day("ann").await;
    registry.day("ann").await;
    let second = registry.files(&["checkpoints/000000000002"]).remove(0);
    fs::remove_file(&second).unwrap();
    assert_eq!(registry.day("ann").await.checkpoint.number, 3);
    assert_eq!(kinds(&registry.verify(&registry.trust(None)).await), [Kind::Missing]);

    fs::write(second.with_file_name("000000000004.v1"), "planted").unwrap();
    assert_eq!(registry.day("ann").await.checkpoint.number, 5);
    let report = registry.verify(&registry.trust(None)).await;
    assert_eq!((kinds(&report), report.records), (vec![Kind::Altered, Kind::Missing], 24));
}

#[tokio::test]
async fn a_restore_is_reported_as_a_fork_and_checkpoints_continue() {
    // A registry backup from before the first checkpoint lacks the signing key. A registry that is restored from such
    // a backup signs with a new key.
    for has_key in [true, false] {
        let mut lost = Registry::new();
        lost.record("fleet", "ann");
        if has_key {
            lost.day("ann").await;
        }
        let mut restored = lost.clone();
        let own = lost.day("ann").await;

        restored.state.cluster.id = "second".into();
        restored.seed += u8::from(!has_key);
        // After a restore, a real registry looks in the store for the last batch of records from each PostgreSQL
        // server. This test copies that position from `lost` instead.
        (restored.state.audit_store, restored.member_head) =
            (lost.state.audit_store.clone(), lost.member_head.clone());
        restored.now = lost.now;
        restored.record("fleet", "founder");
        let fork = restored.day("bob").await.checkpoint.number;
        restored.day("bob").await;
        assert_eq!(fork, own.checkpoint.number + 1);

        let mut trust = lost.trust(Some(&own));
        trust.keys.push(restored.signer().public());
        let report = restored.verify(&trust).await;
        assert_eq!((kinds(&report), report.problems.len()), (vec![Kind::Fork], 3));
        assert!(report.problems[0].detail.contains("because the registry was restored"));

        trust.accepted.insert(fork);
        let report = restored.verify(&trust).await;
        assert_eq!((kinds(&report), report.accepted.len()), (Vec::new(), 3));
        // The restored registry has lost some records, but verification still requires them to be in the store.
        let folder = format!("registry/{:012}/", own.checkpoint.number);
        fs::remove_file(&restored.files(&[&folder, A])[0]).unwrap();
        assert_eq!(kinds(&restored.verify(&trust).await), [Kind::Missing]);
    }
}

#[tokio::test]
async fn after_a_change_of_store_the_old_and_new_stores_verify_together() {
    let (mut registry, later) = (Registry::new(), Registry::new());
    let own = registry.day("ann").await;
    let stores = [std::mem::replace(&mut registry.store, later.store.clone()), later.store.clone()];
    registry.day("ann").await;
    let trust = registry.trust(Some(&own));
    assert_eq!(kinds(&registry.verify(&trust).await), [Kind::Missing]);
    assert_eq!(kinds(&verify::stores(&stores, &trust, registry.now).await.unwrap()), []);
}
