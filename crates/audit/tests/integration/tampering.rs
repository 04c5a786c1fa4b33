//! Tests that verification detects each kind of tampering with a store.

use std::fs;
use std::future::poll_fn;
use std::pin::pin;

use reeve_audit::checkpoint::Signed;
use reeve_audit::verify::{self, Kind, Trust};

use crate::fixture::{A, Registry, kinds};

/// Returns a registry that has written records for three days, and the checkpoint of each day.
async fn three_days(actor: &str, seed: u8) -> (Registry, Vec<Signed>) {
    let (mut registry, mut checkpoints) = (Registry::new(), Vec::new());
    registry.seed = seed;
    for _ in 0..3 {
        checkpoints.push(registry.day(actor).await);
    }
    (registry, checkpoints)
}

#[tokio::test]
async fn an_untouched_store_verifies_and_reports_what_was_not_checked() {
    let (mut registry, checkpoints) = three_days("ann", 1).await;
    let report = registry.verify(&registry.trust(Some(&checkpoints[1]))).await;
    assert_eq!(kinds(&report), []);
    let counts = (report.checkpoints, report.records, report.segments, report.database_records);
    assert_eq!(counts, (3, 18, 6, 18));
    assert_eq!(report.not_checked.len(), 2);
    assert!(report.not_checked[1].starts_with("the last 32 bytes"));

    registry.segment().await;
    let report = registry.verify(&Trust::default()).await;
    assert_eq!(kinds(&report), []);
    let not_checked = report.not_checked.join("\n");
    for text in ["no --public-key", "no --checkpoint", "1 segments that are newer"] {
        assert!(not_checked.contains(text), "{not_checked}");
    }
    assert_eq!(kinds(&Registry::new().verify(&Trust::default()).await), [Kind::Missing]);
}

#[tokio::test]
async fn removing_emptying_changing_or_swapping_any_object_is_detected() {
    let (registry, checkpoints) = three_days("ann", 1).await;
    let (trust, files) = (registry.trust(checkpoints.last()), registry.files(&[]));
    assert_eq!(files.len(), 3 + 9 + 6 + 18);
    for (at, file) in files.iter().enumerate() {
        let original = fs::read(file).unwrap();
        let mut flipped = original.clone();
        flipped[20] ^= 1;
        let neighbour = fs::read(&files[(at + 1) % files.len()]).unwrap();
        for (what, content) in [
            ("removed", None),
            ("emptied", Some(Vec::new())),
            ("changed", Some(flipped)),
            ("swapped", Some(neighbour)),
        ] {
            match content {
                None => fs::remove_file(file).unwrap(),
                Some(content) => fs::write(file, content).unwrap(),
            }
            let report = registry.verify(&trust).await;
            assert!(
                !report.problems.is_empty(),
                "{} was {what}, but no problem was reported",
                file.display()
            );
        }
        fs::write(file, original).unwrap();
    }
    assert_eq!(kinds(&registry.verify(&trust).await), []);
}

/// Runs `work`, and calls `change` just before poll number `at`. Returns `None` if `work` finishes in fewer polls.
async fn interrupted<T>(work: impl Future<Output = T>, at: usize, change: impl Fn()) -> Option<T> {
    let (mut work, mut polls) = (pin!(work), 0);
    let result = poll_fn(|context| {
        polls += 1;
        if polls == at {
            change();
        }
        work.as_mut().poll(context)
    })
    .await;
    (polls >= at).then_some(result)
}

#[tokio::test]
async fn an_object_removed_during_verification_is_reported_as_missing_not_as_altered() {
    let (registry, checkpoints) = three_days("ann", 1).await;
    let trust = registry.trust(checkpoints.last());
    for folder in ["checkpoints/", "registry/", "members/", "postgres/"] {
        let file = registry.files(&[folder]).remove(1);
        let original = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        let expected = registry.verify(&trust).await;
        assert_eq!(kinds(&expected), [Kind::Missing]);
        for at in 1.. {
            fs::write(&file, &original).unwrap();
            let remove = || fs::remove_file(&file).unwrap();
            let Some(report) = interrupted(registry.verify(&trust), at, remove).await else {
                break;
            };
            // The object may have been read before it was removed.
            if !report.problems.is_empty() {
                assert_eq!(report.problems, expected.problems);
            }
        }
    }
}

#[tokio::test]
async fn a_store_that_is_unmounted_during_a_verification_is_not_reported_as_damaged() {
    let (registry, checkpoints) = three_days("ann", 1).await;
    let (trust, stores) = (registry.trust(checkpoints.last()), [registry.store.clone()]);
    let (folder, parent) = (registry.store.folder().unwrap(), tempfile::tempdir().unwrap());
    let away = parent.path().join("away");
    let unmount = || {
        fs::rename(folder, &away).unwrap();
        fs::create_dir(folder).unwrap();
    };
    for at in 1.. {
        match interrupted(verify::stores(&stores, &trust, registry.now), at, unmount).await {
            Some(Ok(report)) => assert_eq!(kinds(&report), []),
            Some(Err(error)) => assert!(error.what.contains("was unmounted"), "{error}"),
            None => break,
        }
        fs::rename(&away, folder).unwrap();
    }
}

#[tokio::test]
async fn the_report_identifies_the_removed_records_segments_parts_or_checkpoint() {
    for (texts, kind, detail) in [
        (&["registry/", A][..], Kind::Missing, "shard t_00000000000a lacks record 2"),
        (&["members/"], Kind::Missing, "lacks segments 1 to 6 of member vn-1"),
        (&["postgres/", A], Kind::Missing, "lacks the records of t_00000000000a"),
        (&["checkpoints/000000000002"], Kind::Missing, "lacks checkpoint 2"),
        (&["checkpoints/000000000003"], Kind::CutOff, "ends at checkpoint 2"),
    ] {
        let (registry, checkpoints) = three_days("ann", 1).await;
        registry.files(texts).iter().try_for_each(fs::remove_file).unwrap();
        let report = registry.verify(&registry.trust(checkpoints.last())).await;
        assert_eq!(kinds(&report), [kind]);
        assert!(report.problems[0].detail.contains(detail), "{detail}");
    }
}

#[tokio::test]
async fn a_rewritten_history_with_new_signatures_is_detected() {
    let (honest, checkpoints) = three_days("ann", 1).await;
    let (other_key, _) = three_days("bob", 2).await;
    assert_eq!(kinds(&other_key.verify(&honest.trust(None)).await), [Kind::UnknownKey]);

    // An attacker who controls the registry has the signing key. In that case, only the auditor's own copy of a
    // checkpoint reveals the rewrite.
    let (same_key, _) = three_days("bob", 1).await;
    assert_eq!(kinds(&same_key.verify(&honest.trust(None)).await), []);
    assert_eq!(kinds(&same_key.verify(&honest.trust(checkpoints.first())).await), [Kind::Rewritten]);
}

#[tokio::test]
async fn a_shard_that_is_rewritten_or_dropped_in_a_later_checkpoint_is_a_fork() {
    for records in [0, 1, 7] {
        let (mut registry, checkpoints) = three_days("ann", 1).await;
        registry.state.heads.remove(A);
        registry.records.remove(A);
        (0..records).for_each(|_| registry.record(A, "bob"));
        registry.checkpoint().await;
        let report = registry.verify(&registry.trust(checkpoints.first())).await;
        assert_eq!(kinds(&report), [Kind::Fork]);
        assert!(report.problems[0].detail.contains("records 1 to 6"));
    }
}

#[tokio::test]
async fn an_object_whose_name_is_changed_to_another_tenant_is_reported_as_altered() {
    let (registry, _) = three_days("ann", 1).await;
    let part = registry.files(&["postgres/", A]).remove(0);
    fs::rename(&part, part.to_string_lossy().replace(A, crate::fixture::B)).unwrap();
    assert_eq!(kinds(&registry.verify(&registry.trust(None)).await), [Kind::Altered]);
}

#[tokio::test]
async fn lost_segments_are_reported_as_a_gap_but_a_new_chain_is_only_noted() {
    let (mut registry, _) = three_days("ann", 1).await;
    registry.segment().await;
    registry.member_head =
        reeve_proto::audit_segment::Head { chain_id: "b".repeat(32), ..Default::default() };
    registry.day("ann").await;
    let mut trust = registry.trust(None);
    let report = registry.verify(&trust).await;
    assert_eq!(kinds(&report), []);
    assert_eq!(report.notes, ["member vn-1 started a new chain with segment 8"]);
    assert!(report.not_checked.iter().any(|text| text.starts_with("segment 7 of member vn-1")));

    registry.member_head.sequence += 3;
    registry.day("ann").await;
    assert_eq!(kinds(&registry.verify(&trust).await), [Kind::Gap]);
    trust.accepted.insert(5);
    let report = registry.verify(&trust).await;
    assert_eq!((kinds(&report), report.accepted.len()), (Vec::new(), 1));
}

#[tokio::test]
async fn a_checkpoint_with_any_changed_byte_is_rejected() {
    let signed = Registry::new().day("ann").await;
    assert_eq!(Signed::parse(&signed.bytes).as_ref(), Ok(&signed));
    for at in 0..signed.bytes.len() {
        for flip in [1, 0x20, 0x80] {
            let mut bytes = signed.bytes.clone();
            bytes[at] ^= flip;
            assert!(Signed::parse(&bytes).is_err(), "byte {at} flipped by {flip:#x}");
        }
        assert!(Signed::parse(&signed.bytes[..at]).is_err(), "cut at {at}");
    }
}
