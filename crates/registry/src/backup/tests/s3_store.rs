//! Tests that use an S3 bucket as the backup store. The test server uses TLS, checks request signatures, and can
//! inject faults.

use std::path::PathBuf;
use std::sync::Arc;

use reeve_domain::Command;
use reeve_domain::machine::audit_resource::AuditResource;
use reeve_domain::machine::command::AuditOnly;
use reeve_storage::store::{Reason, S3Settings};
use reeve_support::s3::{ACCESS_KEY, Fault, Options, Rule, SECRET_KEY, Server};

use super::fixture::{TestRegistry, key};
use super::folder_store::{ID, keep, keep_world};
use crate::backup::store::diagnosis::Cause;
use crate::backup::store::lookup::StoredBackup;
use crate::backup::store::{BackupStore, BackupStoreError, Slot, SlotOutcome};
use reeve_consensus::mutant::{Mutant, simulated};

const URL: &str = "s3://backups/reeve";
const FIRST: u64 = 1_000_000_000_000;
const SECOND: u64 = FIRST + 60_000;

async fn server() -> Server {
    Server::start(Options::default()).await.unwrap()
}

fn settings(server: &Server) -> S3Settings {
    S3Settings {
        endpoint: server.endpoint(),
        ca_file: server.ca_file(),
        access_key_file: server.access_key_file(),
        secret_key_file: server.secret_key_file(),
        ..S3Settings::default()
    }
}

fn open(server: &Server) -> BackupStore {
    BackupStore::open(URL, &settings(server), "hospital", ID).unwrap()
}

async fn newest(store: &BackupStore) -> Option<Slot> {
    store.inventory().await.unwrap().newest()
}

fn name(kept: SlotOutcome) -> String {
    match kept {
        SlotOutcome::Ours(name) => name,
        SlotOutcome::Theirs => panic!("another node stored this slot"),
    }
}

/// A registry whose backup is large enough for a multipart upload.
fn large() -> TestRegistry {
    let mut world = TestRegistry::busy();
    for _ in 0..36 {
        world.ask(Command::AuditOnly(AuditOnly {
            action: "snapshot.save".into(),
            resource: AuditResource::Cluster,
            tenant: None,
            detail: "x".repeat(512 << 10),
            validity: None,
        }));
    }
    world
}

#[tokio::test]
async fn a_backup_in_a_bucket_reads_back_intact() {
    let server = server().await;
    let store = open(&server);
    assert_eq!(newest(&store).await, None);
    server.plant("reeve/letter.txt", b"to somebody").unwrap();
    server.plant("other/hospital-0123456789-1000000000000.kept", b"{}").unwrap();
    let other = BackupStore::open(URL, &settings(&server), "hospital", "0123456780").unwrap();
    name(keep(&other, FIRST, 1, false).await.unwrap());
    let others = server.objects("reeve").unwrap();
    for slot in [SECOND, FIRST] {
        name(keep(&store, slot, 1, false).await.unwrap());
    }
    assert_eq!(newest(&store).await, Some(Slot(SECOND)));

    let source = format!("{URL}/hospital-0123456789-{SECOND}.kept");
    let source = StoredBackup::find(&source, &settings(&server)).await.unwrap();
    let report = source.verify(Some(Arc::new(key()))).await.unwrap();
    // The State hash is not compared here, because each fixture has new keys and therefore a different hash. `verify`
    // has already checked the header's hash against the State in the backup.
    let (world, header) = (TestRegistry::busy().state, report.inside.unwrap().header);
    assert_eq!(
        (header.revision, header.tenants, header.cluster_id),
        (world.revision.0, world.tenants.len() as u64, world.cluster.id)
    );
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("fetched");
    source.fetch(&file).await.unwrap();
    assert_eq!(std::fs::read(&file).unwrap().len() as u64, report.bytes);

    let seen = store.inventory().await.unwrap();
    assert_eq!(store.tidy(&seen, 1, Slot(0)).await.unwrap(), 2);
    assert_eq!(newest(&store).await, Some(Slot(SECOND)));
    let left = server.objects("reeve").unwrap();
    assert!(others.iter().all(|name| left.contains(name)), "{left:?}");
    assert_eq!(left.len(), others.len() + 2);
    assert_eq!(server.objects("other").unwrap().len(), 1);
}

#[tokio::test]
async fn each_failure_has_its_own_cause_and_reveals_no_key() {
    let server = server().await;
    let good = settings(&server);
    let nobody = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = format!("https://{}", nobody.local_addr().unwrap());
    drop(nobody);
    let open_to_all = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(open_to_all.path(), SECRET_KEY).unwrap();
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(open_to_all.path(), mode).unwrap();
    let skewed = Server::start(Options { clock_skew_s: 0, ..Options::default() }).await.unwrap();

    type Change = Box<dyn Fn(&mut S3Settings)>;
    let wrong = server.wrong_key_file();
    let also_wrong = wrong.clone();
    let elsewhere = settings(&skewed);
    let cases: Vec<(Reason, &str, Change)> = vec![
        (Reason::WrongKey, URL, Box::new(move |s3| s3.secret_key_file = wrong.clone())),
        (Reason::WrongKey, URL, Box::new(move |s3| s3.access_key_file = also_wrong.clone())),
        (Reason::NoBucket, "s3://no-such-bucket/reeve", Box::new(|_| {})),
        (Reason::Unreachable, URL, Box::new(move |s3| s3.endpoint = closed.clone())),
        (Reason::Untrusted, URL, Box::new(|s3| s3.ca_file = PathBuf::new())),
        (Reason::ClockSkew, URL, Box::new(move |s3| *s3 = elsewhere.clone())),
        (Reason::Credentials, URL, Box::new(|s3| s3.secret_key_file = "/no/such/file".into())),
        (Reason::Credentials, URL, Box::new(move |s3| s3.secret_key_file = open_to_all.path().to_owned())),
        (Reason::Settings, URL, Box::new(|s3| s3.ca_file = "/no/such/file".into())),
    ];
    for (reason, url, change) in cases {
        let mut s3 = good.clone();
        change(&mut s3);
        let result = match BackupStore::open(url, &s3, "hospital", ID) {
            Ok(store) => store.inventory().await.map(drop),
            Err(error) => Err(error),
        };
        let trouble = result.unwrap_err().diagnosis();
        assert_eq!(trouble.cause, Cause::Store(reason), "{trouble}");
        for hush in [SECRET_KEY, "not-the-key", "reeve-test-access"] {
            assert!(!format!("{trouble:?}").contains(hush), "{trouble}");
        }
    }
}

#[tokio::test]
async fn uploads_carry_the_checksum_that_object_lock_requires() {
    let options = Options { object_lock: true, ..Options::default() };
    let server = Server::start(options).await.unwrap();
    name(keep(&open(&server), FIRST, 1, false).await.unwrap());
    name(keep_world(large(), &open(&server), SECOND, 1, false).await.unwrap());

    let s3 = S3Settings { checksum: false, ..settings(&server) };
    let store = BackupStore::open(URL, &s3, "hospital", ID).unwrap();
    let trouble = keep(&store, SECOND + 60_000, 1, false).await.unwrap_err().diagnosis();
    assert!(
        trouble.what.contains("InvalidRequest: Content-MD5 OR x-amz-checksum- HTTP header is required"),
        "{trouble}"
    );
}

#[tokio::test]
async fn the_metadata_service_is_asked_only_with_instance_role() {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::http::{StatusCode, Uri};

    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let metadata = axum::Router::new().fallback(move |uri: Uri| {
        let earlier = counted.fetch_add(1, Ordering::Relaxed);
        let keys = serde_json::json!({
            "AccessKeyId": ACCESS_KEY,
            "SecretAccessKey": SECRET_KEY,
            "Token": "session",
            "Expiration": "2200-01-01T00:00:00Z",
        });
        std::future::ready(match uri.path() {
            _ if earlier == 0 => Err(StatusCode::FORBIDDEN),
            "/latest/api/token" => Ok("token".to_owned()),
            "/latest/meta-data/iam/security-credentials/" => Ok("backups".to_owned()),
            "/latest/meta-data/iam/security-credentials/backups" => Ok(keys.to_string()),
            _ => Err(StatusCode::NOT_FOUND),
        })
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = server().await;
    let mut s3 = S3Settings {
        endpoint: server.endpoint(),
        ca_file: server.ca_file(),
        metadata_endpoint: format!("http://{}", listener.local_addr().unwrap()),
        ..S3Settings::default()
    };
    tokio::spawn(axum::serve(listener, metadata).into_future());

    // `open` usually fails here, because no keys are configured. If the environment has AWS keys, `open` succeeds,
    // but the test server rejects those keys.
    if let Ok(store) = BackupStore::open(URL, &s3, "hospital", ID) {
        store.inventory().await.map(drop).unwrap_err();
    }
    assert_eq!(requests.load(Ordering::Relaxed), 0);

    s3.instance_role = true;
    let store = BackupStore::open(URL, &s3, "hospital", ID).unwrap();
    let refused = store.inventory().await.map(drop).unwrap_err().diagnosis();
    assert_eq!(refused.cause, Cause::Store(Reason::Credentials), "{refused}");
    name(keep(&store, FIRST, 1, false).await.unwrap());
    assert_eq!(requests.load(Ordering::Relaxed), 4, "the keys are fetched once");

    let both = S3Settings {
        instance_role: true,
        metadata_endpoint: s3.metadata_endpoint.clone(),
        ..settings(&server)
    };
    assert_eq!(both.validate().unwrap_err().0, "backup.s3.instance_role");
    s3.metadata_endpoint = "no url".to_owned();
    assert_eq!(s3.validate().unwrap_err().0, "backup.s3.metadata_endpoint");
}

#[tokio::test]
async fn transient_store_errors_are_retried() {
    let server = server().await;
    let store = open(&server);
    server.fail(Rule::first(2, "PUT", ".snapshot", Fault::Busy));
    server.fail(Rule::first(1, "PUT", ".snapshot", Fault::Cut { after: 1_000 }));
    server.fail(Rule::first(1, "PUT", ".kept", Fault::Busy));
    server.fail(Rule::first(1, "GET", ".snapshot", Fault::CutAnswer { after: 900 }));
    server.fail(Rule::first(1, "GET", "list-type", Fault::Busy));
    name(keep(&store, FIRST, 1, false).await.unwrap());
    assert_eq!(newest(&store).await, Some(Slot(FIRST)));
    assert_eq!(server.failed(), 6, "{:?}", server.requests());
    assert_eq!(server.objects("reeve").unwrap().len(), 2);
}

#[tokio::test]
async fn a_node_recognises_its_own_marker_after_a_lost_response() {
    let server = server().await;
    let store = open(&server);
    server.fail(Rule::first(1, "PUT", ".kept", Fault::LoseAnswer));
    name(keep(&store, FIRST, 1, false).await.unwrap());
    assert_eq!(server.failed(), 1);
    assert_eq!(newest(&store).await, Some(Slot(FIRST)));
    assert_eq!(server.objects("reeve").unwrap().len(), 2);
}

#[tokio::test]
async fn a_stalled_store_times_out_and_no_backup_is_marked() {
    let server = server().await;
    let s3 = S3Settings { patience_ms: 200, ..settings(&server) };
    let store = BackupStore::open(URL, &s3, "hospital", ID).unwrap();
    for fault in [Fault::Stall { after: 1_000 }, Fault::Cut { after: 1_000 }] {
        server.fail(Rule::each("PUT", ".snapshot", fault));
        let error = keep(&store, FIRST, 1, false).await.unwrap_err();
        let cause = error.diagnosis().cause;
        assert!(matches!(cause, Cause::Store(Reason::Stalled | Reason::Cut)), "{error}");
        server.heal();
        assert_eq!(newest(&open(&server)).await, None);
        assert!(server.objects("reeve").unwrap().is_empty());
    }
    name(keep(&open(&server), FIRST, 1, false).await.unwrap());
}

#[tokio::test]
async fn only_one_of_two_concurrent_backups_is_kept() {
    let server = server().await;
    let (one, two) = (open(&server), open(&server));
    for slot in (0..4).map(|n| FIRST + n * 60_000) {
        let (one, two) = tokio::join!(keep(&one, slot, 1, false), keep(&two, slot, 2, false));
        let kept = [one.unwrap(), two.unwrap()];
        assert_eq!(kept.iter().filter(|kept| **kept == SlotOutcome::Theirs).count(), 1, "{kept:?}");
    }
    let names = server.objects("reeve").unwrap();
    assert_eq!(names.len(), 8, "{names:?}");

    simulated::INJECTED.set(Some(Mutant::OverwriteMark));
    let slot = FIRST + 600_000;
    let (one, two) = tokio::join!(keep(&one, slot, 1, false), keep(&two, slot, 2, false));
    simulated::INJECTED.set(None);
    let kept = [one.unwrap(), two.unwrap()];
    assert!(!kept.contains(&SlotOutcome::Theirs), "the injected bug had no effect: {kept:?}");
}

#[tokio::test]
async fn a_large_backup_uses_multipart_and_leaves_no_open_upload() {
    let server = server().await;
    let store = open(&server);
    server.fail(Rule::first(1, "PUT", "partNumber=2", Fault::Busy));
    let kept = name(keep_world(large(), &store, FIRST, 1, false).await.unwrap());
    assert!(std::fs::metadata(server.folder().join("reeve").join(&kept)).unwrap().len() > 16 << 20);
    assert!(server.requests().iter().any(|request| request.contains("partNumber=3")));
    assert_eq!(server.uploads(), [""; 0]);

    // If every attempt to upload one part fails, the whole upload is aborted at once.
    server.fail(Rule::each("PUT", "partNumber=2", Fault::Cut { after: 1_000 }));
    keep_world(large(), &store, SECOND, 1, false).await.unwrap_err();
    assert_eq!(server.uploads(), [""; 0]);
    assert_eq!(newest(&store).await, Some(Slot(FIRST)));
    server.heal();

    // The request that completes the upload succeeds, but its response is lost.
    server.fail(Rule::first(1, "POST", "uploadId", Fault::LoseAnswer));
    name(keep_world(large(), &store, SECOND, 1, false).await.unwrap());
    assert_eq!(newest(&store).await, Some(Slot(SECOND)));
}

#[tokio::test]
async fn the_next_node_aborts_the_upload_of_a_crashed_node() {
    let server = server().await;
    server.fail(Rule::each("PUT", "partNumber=2", Fault::Stall { after: 1_000 }));
    let dying = open(&server);
    let dies = tokio::spawn(async move { keep_world(large(), &dying, FIRST, 1, false).await });
    while server.failed() == 0 {
        tokio::task::yield_now().await;
    }
    dies.abort();
    assert!(dies.await.unwrap_err().is_cancelled());
    server.heal();
    assert_eq!(server.uploads().len(), 1);

    let next = open(&server);
    let none = next.inventory().await.unwrap();
    assert_eq!(
        next.sweep_uploads(&none).await.unwrap(),
        0,
        "an upload that may still be running is left alone"
    );
    name(keep(&next, FIRST, 2, false).await.unwrap());
    let seen = next.inventory().await.unwrap();
    assert_eq!(next.sweep_uploads(&seen).await.unwrap(), 1);
    assert_eq!(server.uploads(), [""; 0]);
    assert_eq!(server.objects("reeve").unwrap().len(), 2);
}

#[tokio::test]
async fn a_flipped_bit_in_the_store_is_detected() {
    let server = server().await;
    let store = open(&server);
    let kept = name(keep(&store, FIRST, 1, false).await.unwrap());
    let path = server.folder().join("reeve").join(&kept);
    let whole = std::fs::read(&path).unwrap();
    for byte in [9, whole.len() / 2, whole.len() - 1] {
        let mut flipped = whole.clone();
        flipped[byte] ^= 1;
        std::fs::write(&path, &flipped).unwrap();
        let source = StoredBackup::find(URL, &settings(&server)).await.unwrap();
        let error = source.verify(None).await.unwrap_err();
        assert_eq!(error.diagnosis().cause, Cause::Store(Reason::Damaged), "{error}");
    }
    // If the file is replaced with another valid backup, it does not match the checksum in the marker.
    std::fs::write(&path, TestRegistry::busy().save()).unwrap();
    let source = StoredBackup::find(URL, &settings(&server)).await.unwrap();
    let error = source.verify(Some(Arc::new(key()))).await.unwrap_err();
    assert!(error.to_string().contains("its completion marker has"), "{error}");
}

#[tokio::test]
async fn a_backup_that_reads_back_damaged_is_not_marked() {
    let server = server().await;
    let store = open(&server);
    server.fail(Rule::each("GET", ".snapshot", Fault::FlipAnswer { byte: 700 }));
    let error = keep(&store, FIRST, 1, false).await.unwrap_err();
    assert!(matches!(error, BackupStoreError::Backup(_)), "{error}");
    assert_eq!(newest(&store).await, None);
    assert!(server.objects("reeve").unwrap().is_empty());

    simulated::INJECTED.set(Some(Mutant::MarkUnread));
    let kept = keep(&store, FIRST, 1, false).await;
    simulated::INJECTED.set(None);
    assert!(kept.is_ok(), "the injected bug had no effect: {kept:?}");
}

#[tokio::test]
async fn plain_http_is_allowed_on_loopback() {
    let server = Server::start(Options { tls: false, ..Options::default() }).await.unwrap();
    name(keep(&open(&server), FIRST, 1, false).await.unwrap());
}
