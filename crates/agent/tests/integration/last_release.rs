//! Tests that the current agent can open files written by the agent of the previous release (`tests/releases`).

use std::fs;
use std::process::Command;

use reeve_agent::executor::fence::Fence;
use reeve_agent::executor::journal::Journal;
use reeve_agent::records::{RecordStore, RecordWriter};
use reeve_convert::signed_record::RecordVerifier;
use reeve_domain::TenantId;
use reeve_host::Host;
use reeve_host::tasks::Tasks;
use reeve_proto::v1::StepKey;
use reeve_proto::v1::step_key::Direction;
use reeve_proto::v1::step_report::Outcome;
use tempfile::TempDir;

use crate::fixture::TestInstance;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/releases/348cc66.tar.gz");
const ONE: &str = "t_488207d41fbf";
const TWO: &str = "t_02f98eb81673";

fn unpack() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    let status = tar.args(["-xzf", ARCHIVE]).current_dir(&dir).status().unwrap();
    assert!(status.success(), "tar ended with {status}");
    dir
}

#[test]
fn stored_journal_outcomes_and_the_fence_epoch_are_loaded() {
    let dir = unpack();
    let agent = dir.path().join("agent");
    let journal = Journal::open(&agent).unwrap();
    let migration_of = |operation: &str| {
        let key = StepKey {
            operation_id: operation.to_owned(),
            step: 3,
            attempt: 1,
            direction: Direction::Forward.into(),
        };
        journal.recall(&key).unwrap()
    };

    let applied = migration_of("op_59edffe8ddedf208");
    assert_eq!((applied.outcome(), applied.schema_version), (Outcome::Done, 6));
    assert_eq!(applied.schema_checksum, "86f84126f895f5631f3146109f15c63b57c0be505e754bbf3cefa0ba40a5bf33");
    assert_eq!(migration_of("op_60c0c742fdbebde1").code, "42P01");
    assert!(journal.has_begun_undo("op_60c0c742fdbebde1", 1));

    let epochs = Fence::open(&agent).unwrap().held();
    assert_eq!(epochs, [("vn-1".to_owned(), 1)].into());
}

/// A signature is checked as of the time of signing, so it stays valid after the signer's certificate has expired.
#[test]
fn stored_records_are_verified_and_read() {
    let dir = unpack();
    let root = fs::read_to_string(dir.path().join("admin/root.crt")).unwrap();
    let verifier = RecordVerifier::new("dev", &root).unwrap();
    let store = RecordStore::open(&dir.path().join("agent"), "vn-1", verifier).unwrap();
    assert_eq!(store.len(), 5, "one group and four tenants");

    let writer = RecordWriter::start(store).unwrap();
    assert_eq!(writer.tenants().iter().filter(|(_, gone)| *gone).count(), 2);
    for (tenant, credential_version) in [(ONE, 2), (TWO, 1)] {
        let record = writer.tenant_summary(&TenantId::parse(tenant).unwrap()).unwrap();
        assert_eq!(record.credential_version, credential_version, "{tenant}");
    }
}

#[tokio::test]
async fn stored_hba_rules_and_logins_are_loaded() {
    let dir = unpack();
    // Borrow a test instance's data directory, because the archive does not contain one. The agent refuses to create
    // a new data directory if its own files already list tenants.
    let bench = TestInstance::new().await;
    let mut settings = bench.settings.clone();
    settings.state_dir = dir.path().join("agent/doors");
    let host = Host::start(settings, Tasks::default()).await.unwrap();
    let tenants: Vec<String> = host.hba().allowlists().keys().map(ToString::to_string).collect();
    assert_eq!(tenants, [TWO, ONE]);
    let logins: Vec<String> = host.desired_logins().checksums().into_keys().collect();
    assert_eq!(logins, [format!("{TWO}_a"), format!("{ONE}_b")]);
}
