//! Tests a store on Azure Blob Storage, against Microsoft's emulator Azurite.

use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Result, ensure};
use reeve_client::v1;
use reeve_local::{free_ports, until};
use reeve_support::https::Ca;
use tokio::process::{Child, Command};

use crate::backups::fixture::{GROUP, Hospitals, TIMEOUT, files_below, small_fleet};

/// No request goes to this host, because every command has `--endpoint`.
const ACCOUNT: &str = "https://reeve.blob.core.windows.net";
/// "a dummy key for Azurite only"
const KEY: &str = "YSBkdW1teSBrZXkgZm9yIEF6dXJpdGUgb25seQ==";
/// Tokens that `KEY` signed: one for the account, and two for the container `backups`.
const ACCOUNT_SAS: &str = "sv=2019-12-12&ss=b&srt=sco&sp=rwdlc&se=2999-01-01&sig=7OHZrjaiAMVLCQ4rOdPromA3AJw%2BHsM5zwLqsu%2FuF5M%3D";
const SAS: &str =
    "sv=2019-12-12&sr=c&sp=rcwdl&se=2999-01-01&sig=xTKWV3j6M%2BHiaPOtoj29eCkqo3S3CKXQMXBqiDBLd4g%3D";
const SAS_WITHOUT_DELETE: &str =
    "sv=2019-12-12&sr=c&sp=rcwl&se=2999-01-01&sig=9x6ZYROGe%2Bg4nvoExhFwMYVF9tA%2Fvnl%2BKb%2FnRLTISs0%3D";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn azure_keeps_backups_wal_and_audit_records() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let Some((_server, reach)) = start_azurite(dir.path()).await? else {
        return Ok(());
    };
    let fleet = small_fleet().registry_backups().start().await?;
    let app = Hospitals::new(&fleet, &["hue"]).await?;
    for (name, secret) in [("key", KEY), ("sas", SAS), ("weak", SAS_WITHOUT_DELETE), ("odd", "a=b;c=d")] {
        fs::write(app.file(name), format!("{secret}\n"))?;
    }
    let store =
        |path: &str, key: &str| format!("{ACCOUNT}/{path} {reach} --secret-key-file {}", app.file(key));
    let add = |path: &str, key: &str| format!("backup store add {} --region vn", store(path, key));
    app.expect(&add("backups/vn", "odd"), 2, &["not a connection string"])?;
    app.expect(&add("absent/vn", "key"), 1, &["no such container"])?;
    app.expect(&add("backups/weak", "weak"), 1, &["cannot delete", "does not allow this request"])?;
    app.expect(&add("backups/vn", "key"), 0, &[GROUP, "passed"])?;
    app.expect(&format!("{} --name far --copy-of vn", add("backups/far", "sas")), 0, &["passed"])?;

    app.add_scans("hue", 9).await?;
    app.open_window("hue").await?;
    let (backed_up, backup) = (app.digest("hue").await?, app.back_up("hue").await?);
    app.admit("hue", 1).await?;
    let (time, at_time) = (app.now().await?, app.digest("hue").await?);
    app.admit("hue", 1).await?;
    app.expect(&format!("restore hue --time {time} --confirm hue"), 0, &[])?;
    app.expect_digest("hue", &at_time).await?;
    app.expect(&format!("restore hue --backup {} --confirm hue", backup.id), 0, &[])?;
    app.expect_digest("hue", &backed_up).await?;

    until("the copy, and a backup of the registry in each store", TIMEOUT, async || {
        let listed = fleet.api().backups().list_stores(v1::ListStoresRequest::default()).await?;
        for one in listed.into_inner().stores {
            ensure!(one.copy.iter().all(|copy| copy.pending_backups + copy.pending_archives == 0), "{one:?}");
            ensure!(one.registry_backups.iter().any(|status| status.newest_time.is_some()), "{one:?}");
        }
        Ok(Some(()))
    })
    .await?;
    let root_key = fleet.dir().join("root.key");
    let extract =
        format!("backup extract {} hue --root-key {}", store("backups/far", "sas"), root_key.display());
    app.expect(&extract, 0, &[&backup.id])?;

    let own = app.file("own.checkpoint");
    app.expect("audit checkpoint", 0, &[])?;
    app.expect(&format!("audit save-checkpoint {own}"), 0, &[])?;
    app.expect(
        &format!("audit verify {} --checkpoint {own}", store("backups/vn", "sas")),
        0,
        &["is intact"],
    )?;

    let logs = [fleet.node(1)?.log(), fleet.agent(GROUP)?.log()].map(Path::to_owned);
    for file in files_below(&fleet.dir().join("n1"))?.into_iter().chain(logs) {
        let bytes = fs::read(&file).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        ensure!(!text.contains(KEY) && !text.contains(&SAS[SAS.len() - 30..]), "{file:?} holds a secret");
    }
    drop(app);
    fleet.shutdown().await
}

/// Starts Azurite on loopback with the empty container `backups`, and returns the flags that reach it. Returns `None`
/// if Azurite cannot be installed.
async fn start_azurite(dir: &Path) -> Result<Option<(Child, String)>> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/tool.sh");
    let tool = Command::new(script).arg("azurite-blob").output().await?;
    let errors = String::from_utf8_lossy(&tool.stderr);
    if tool.status.code() == Some(3) {
        reeve_support::skip(errors.trim())?;
        return Ok(None);
    }
    ensure!(tool.status.success(), "{errors}");
    let ca = Ca::new("Azurite's CA")?;
    let own = ca.issue("localhost")?;
    for (name, pem) in [("ca.pem", ca.pem()), ("cert.pem", own.cert), ("key.pem", own.key)] {
        fs::write(dir.join(name), pem)?;
    }
    let port = free_ports(1)?[0].to_string();
    let mut azurite = Command::new(String::from_utf8(tool.stdout)?.trim());
    azurite.args(["--blobHost", "127.0.0.1", "--blobPort", &port, "--cert", "cert.pem", "--key", "key.pem"]);
    azurite.args(["--inMemoryPersistence", "--disableTelemetry", "--silent"]);
    azurite.env("AZURITE_ACCOUNTS", format!("reeve:{KEY}"));
    azurite.current_dir(dir).stdout(Stdio::null()).stderr(File::create(dir.join("log"))?);
    let server = azurite.kill_on_drop(true).spawn()?;
    let (endpoint, ca_file) = (format!("https://localhost:{port}"), dir.join("ca.pem"));
    until("Azurite to create a container", TIMEOUT, async || {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--noproxy", "*", "-X", "PUT", "-d", "", "--cacert"]).arg(&ca_file);
        let output =
            curl.arg(format!("{endpoint}/reeve/backups?restype=container&{ACCOUNT_SAS}")).output().await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Some(()))
    })
    .await?;
    Ok(Some((server, format!("--endpoint {endpoint} --ca-file {}", ca_file.display()))))
}
