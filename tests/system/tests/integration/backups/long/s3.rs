//! Tests backups to an S3 bucket. The S3 server is either SeaweedFS or a mock that injects faults.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use reeve_local::{free_ports, until};
use reeve_support::s3::{ACCESS_KEY, BUCKET, Fault, Options, Rule, SECRET_KEY, Server};
use serde_json::json;
use tokio::process::{Child, Command};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, files_below, s3_flags, small_fleet};

const URL: &str = "s3://backups/vn";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_backup_is_lost_when_requests_to_the_bucket_fail() -> Result<()> {
    let (fleet, server) = (small_fleet().start().await?, Server::start(Options::default()).await?);
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let flags = format!("{} --ca-file {}", s3_flags(&app, &server.endpoint())?, server.ca_file().display());
    let add = format!("backup store add {URL} --region vn --pitr-days 0 {flags}");
    app.expect(&format!("{add} --no-check --sse-kms-key-id alias/a"), 0, &[])?;
    app.expect(&format!("{add} --no-check"), 0, &["keeps its option --sse-kms-key-id alias/a"])?;
    app.expect("backup store ls", 0, &["uploads to vn ask for SSE-KMS with the key alias/a"])?;
    ensure!(!app.expect(&format!("{add} --no-sse"), 0, &[])?.contains("SSE-KMS"));
    let before = app.digest("hue").await?;

    for rule in [
        Rule::first(2, "PUT", "/00000000", Fault::Busy),
        Rule::first(1, "PUT", "/00000000", Fault::Cut { after: 100 }),
        Rule::first(1, "PUT", "/manifest", Fault::LoseAnswer),
        Rule::first(1, "GET", "/00000000", Fault::FlipAnswer { byte: 100 }),
    ] {
        let failed = server.failed();
        server.fail(rule.clone());
        app.back_up("hue").await.with_context(|| format!("{rule:?}"))?;
        ensure!(server.failed() > failed, "{rule:?} matched no request");
    }

    // If a backup cannot be verified, the operation fails and the backup is not listed.
    let backups = app.list("hue").await?.backups;
    app.admit("hue", 1).await?;
    server.fail(Rule::each("GET", "/00000000", Fault::FlipAnswer { byte: 100 }));
    app.undone(app.start_backup("hue").await?, "BACKUP_STORE", "read back").await?;
    server.heal();
    ensure!(app.list("hue").await?.backups == backups);

    server.fail(Rule::first(1, "GET", "/00000000", Fault::CutAnswer { after: 100 }));
    app.done(app.start_restore("hue", "latest").await?).await?;
    app.expect_digest("hue", &before).await?;

    drop(server);
    app.undone(app.start_restore("hue", "latest").await?, "BACKUP_STORE", "").await?;
    ensure!(app.list("hue").await?.backups == backups, "an outage of the store changed the list of backups");
    drop(app);
    fleet.shutdown().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seaweedfs_keeps_backups_that_outlive_the_registry() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let Some((_server, endpoint)) = start_seaweedfs(dir.path()).await? else {
        return Ok(());
    };
    let fleet = small_fleet().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    let flags = s3_flags(&app, &endpoint)?;
    app.expect(&format!("backup store add {URL} --region vn --pitr-days 0 {flags}"), 0, &[])?;
    let expired = app.back_up("hue").await?;
    app.add_scans("hue", 9).await?;
    let (before, backup) = (app.digest("hue").await?, app.back_up("hue").await?);
    app.admit("hue", 1).await?;
    app.expect("restore hue --backup latest --confirm hue", 0, &[])?;
    app.expect_digest("hue", &before).await?;
    app.expect("backup policy hue --daily 0 --weekly 0 --monthly 0 --accept-backup-loss", 0, &[])?;
    until("expiry", TIMEOUT, async || Ok((app.list("hue").await?.backups.len() == 1).then_some(()))).await?;
    let logs = [fleet.node(1)?.log(), fleet.agent(GROUP)?.log()].map(Path::to_owned);
    for file in files_below(&fleet.dir().join("n1"))?.into_iter().chain(logs) {
        let text = fs::read(&file).unwrap_or_default();
        ensure!(!String::from_utf8_lossy(&text).contains(SECRET_KEY), "{file:?} holds the secret key");
    }

    let (key, out) = (fleet.dir().join("root.key"), app.file("hue.dump"));
    let extract = format!("backup extract {URL} hue --root-key {} {flags}", key.display());
    fleet.node(1)?.kill9()?;
    let listing = app.expect(&extract, 0, &[&backup.id])?;
    ensure!(!listing.contains(&expired.id));
    app.expect(&format!("{extract} --out {out}"), 0, &[])?;
    fleet.node(1)?.start()?;
    ensure!(app.digest_of_dump(&out).await? == before);
    drop(app);
    fleet.shutdown().await
}

const SERVICES: [&str; 4] = ["s3", "master", "volume", "filer"];

struct SeaweedFs {
    _process: Child,
    /// For each service, its HTTP port and its gRPC port.
    ports: Vec<u16>,
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        // SeaweedFS always creates these sockets in /tmp.
        for (service, ports) in SERVICES.iter().zip(self.ports.chunks(2)) {
            let _ = fs::remove_file(format!("/tmp/seaweedfs-{service}-grpc-{}.sock", ports[1]));
        }
    }
}

/// Starts SeaweedFS on loopback with an empty bucket. Returns `None` if it cannot be installed.
async fn start_seaweedfs(dir: &Path) -> Result<Option<(SeaweedFs, String)>> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/tool.sh");
    let tool = Command::new(script).arg("weed").output().await?;
    let errors = String::from_utf8_lossy(&tool.stderr);
    if tool.status.code() == Some(3) {
        reeve_support::skip(errors.trim())?;
        return Ok(None);
    }
    ensure!(tool.status.success(), "{errors}");
    let identity = json!({
        "name": "reeve",
        "credentials": [{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }],
        "actions": ["Admin", "Read", "Write", "List"],
    });
    fs::write(dir.join("s3.json"), json!({ "identities": [identity] }).to_string())?;
    let mut weed = Command::new(String::from_utf8(tool.stdout)?.trim());
    weed.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]);
    weed.args([
        "-master.volumeSizeLimitMB=64",
        "-volume.max=32",
        "-s3",
        "-s3.config=s3.json",
        "-s3.port.iceberg=0",
    ]);
    weed.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
    let ports = free_ports(8)?;
    for (service, ports) in SERVICES.iter().zip(ports.chunks(2)) {
        weed.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
    }
    weed.current_dir(dir).stdout(Stdio::null()).stderr(File::create(dir.join("log"))?);
    let (server, endpoint) = (
        SeaweedFs { _process: weed.kill_on_drop(true).spawn()?, ports: ports.clone() },
        format!("http://127.0.0.1:{}", ports[0]),
    );
    until("SeaweedFS to create a bucket", TIMEOUT, async || {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--noproxy", "*", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3"]);
        curl.args([
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--user",
            &format!("{ACCESS_KEY}:{SECRET_KEY}"),
        ]);
        let output = curl.arg(format!("{endpoint}/{BUCKET}")).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Some(()))
    })
    .await?;
    Ok(Some((server, endpoint)))
}
