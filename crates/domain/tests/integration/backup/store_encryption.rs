//! Tests which stores may use S3's server-side encryption.

use reeve_domain::backup::Command;
use reeve_domain::backup::store::{self, S3, encryption};
use reeve_domain::cluster::version::RELEASE_0_4;

use super::fixture::{assert_refused, cluster, folder_store};
use crate::fixture::name;

fn sse_s3() -> S3 {
    S3 { sse_s3: true, ..S3::default() }
}

fn kms() -> S3 {
    S3 { sse_kms_key_id: "alias/reeve".into(), ..S3::default() }
}

fn bucket(s3: S3, pitr_days: Option<u32>) -> store::Add {
    store::Add { url: "s3://backups".into(), s3: Some(s3), pitr_days, ..folder_store("far", "vn") }
}

#[test]
fn a_store_with_sse_s3_never_gets_wal() {
    let mut world = cluster();
    assert_refused(world.backup(Command::AddStore(bucket(sse_s3(), None))), "store far would get WAL");
    let copy = store::Add { copy_of: Some(name("vn")), ..bucket(sse_s3(), None) };
    world.backup(Command::AddStore(copy)).unwrap();
    let with_wal = store::Add { pitr_days: Some(7), ..folder_store("vn", "vn") };
    assert_refused(world.backup(Command::AddStore(with_wal.clone())), "store far would get WAL");
    world.backup(Command::AddStore(bucket(kms(), None))).unwrap();
    world.backup(Command::AddStore(with_wal)).unwrap();
}

#[test]
fn encryption_is_refused_while_an_agent_would_omit_the_header() {
    let mut world = cluster();
    world.state.groups[&name("eu-1")].members[0].facts.steps.remove(encryption::CAPABILITY);
    assert_refused(world.backup(Command::AddStore(bucket(kms(), None))), "upgrade agent eu-1");
    world.backup(Command::AddStore(bucket(S3::default(), None))).unwrap();
}

#[test]
fn a_recovery_keeps_the_encryption_of_a_known_bucket() {
    let mut world = cluster();
    world.backup(Command::AddStore(bucket(kms(), Some(7)))).unwrap();
    let store = world.state.backup_stores[&name("far")].clone();
    for (cluster_version, url, given, expected) in [
        (RELEASE_0_4, "s3://backups", S3::default(), Some(kms())),
        (RELEASE_0_4, "s3://moved", S3::default(), Some(S3::default())),
        (RELEASE_0_4, "s3://moved", sse_s3(), None),
        (RELEASE_0_4 - 1, "s3://moved", kms(), Some(kms())),
    ] {
        world.state.cluster.version = cluster_version;
        assert_eq!(encryption::recovered(&world.state, &store, url, given).ok(), expected, "{url}");
    }
}
