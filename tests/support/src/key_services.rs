//! Starts a key service on a free loopback port: a real Vault in development mode, or moto, which imitates AWS KMS.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

const START_TIMEOUT: Duration = Duration::from_secs(180);
const ROOT_TOKEN: &str = "test";
const POLICY: &str = r#"path "transit/encrypt/reeve" { capabilities = ["update"] }
path "transit/decrypt/reeve" { capabilities = ["update"] }"#;
/// An unsigned token for the service account `reeve/registry`. Vault asks Kubernetes to verify it.
const JWT: &str = "eyJhbGciOiJSUzI1NiIsInR5cCI6IkpXVCJ9.eyJpc3MiOiJrIiwic3ViIjoic3lzdGVtOnNlcnZpY2VhY2NvdW50OnJlZXZlOnJlZ2lzdHJ5IiwiYXVkIjpbInZhdWx0Il0sImt1YmVybmV0ZXMuaW8iOnsibmFtZXNwYWNlIjoicmVldmUiLCJzZXJ2aWNlYWNjb3VudCI6eyJuYW1lIjoicmVnaXN0cnkiLCJ1aWQiOiIxIn19fQ.c2ln";

/// A server process. Dropping this value kills the process.
struct Process {
    child: Child,
    port: u16,
    folder: TempDir,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Process {
    /// Gets `tool` from `scripts/tools/tool.sh`, starts it, and waits until its log contains `ready`. If the tool is not
    /// available on this machine, records the test as skipped and returns `None`.
    fn start(tool: &str, arguments: impl Fn(u16) -> Vec<String>, ready: &str) -> Result<Option<Process>> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/tools/tool.sh");
        let found = Command::new(script).arg(tool).stderr(Stdio::inherit()).output()?;
        if found.status.code() == Some(3) {
            crate::skip(&format!("{tool} is not installed"))?;
            return Ok(None);
        }
        ensure!(found.status.success(), "scripts/tools/tool.sh {tool} failed");
        let program = String::from_utf8(found.stdout)?;
        let folder = tempfile::tempdir()?;
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let log = File::create(folder.path().join("log"))?;
        let child = Command::new(program.trim())
            .args(arguments(port))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let mut process = Process { child, port, folder };
        let began = Instant::now();
        while !process.log().contains(ready) {
            if began.elapsed() > START_TIMEOUT || process.child.try_wait()?.is_some() {
                bail!("{tool} did not start: {}", process.log());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(Some(process))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    fn post(&self, path: &str, headers: &str, body: &Value) -> Result<Value> {
        let (mut stream, body) = (TcpStream::connect(("127.0.0.1", self.port))?, body.to_string());
        let head = format!("Host: 127.0.0.1:{}\r\n{headers}Content-Length: {}", self.port, body.len());
        stream.write_all(format!("POST {path} HTTP/1.0\r\n{head}\r\n\r\n{body}").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.get(9..11) == Some("20"), "{path}: {response}");
        let (_, body) = response.split_once("\r\n\r\n").context("no body")?;
        Ok(serde_json::from_str(body).unwrap_or_default())
    }

    fn secret_file(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.folder.path().join(name);
        fs::write(&path, format!("{text}\n"))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600))?;
        Ok(path)
    }
}

/// A Vault server with the transit key `reeve`, and with a policy that only allows the use of that key.
pub struct Vault(Process);

impl Vault {
    pub fn start() -> Result<Option<Vault>> {
        let arguments = |port| {
            let flags = format!(
                "server -dev -dev-no-store-token -dev-root-token-id={ROOT_TOKEN} -dev-listen-address=127.0.0.1:{port}"
            );
            flags.split(' ').map(str::to_owned).collect()
        };
        let Some(vault) = Process::start("vault", arguments, "Root Token:")?.map(Vault) else {
            return Ok(None);
        };
        vault.write("sys/mounts/transit", json!({"type": "transit"}))?;
        vault.write("transit/keys/reeve", json!({}))?;
        vault.write("sys/policies/acl/reeve", json!({"policy": POLICY}))?;
        Ok(Some(vault))
    }

    pub fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.0.port)
    }

    /// Writes to a path of the API as root.
    pub fn write(&self, path: &str, body: Value) -> Result<Value> {
        self.0.post(&format!("/v1/{path}"), &format!("X-Vault-Token: {ROOT_TOKEN}\r\n"), &body)
    }

    pub fn token_file(&self) -> Result<PathBuf> {
        let created = self.write("auth/token/create", json!({"policies": ["reeve"]}))?;
        self.0.secret_file("token", created["auth"]["client_token"].as_str().context("no token")?)
    }

    /// Enables AppRole with the role id `reeve`, and returns the file with its secret id.
    pub fn secret_id_file(&self) -> Result<PathBuf> {
        self.write("sys/auth/approle", json!({"type": "approle"}))?;
        self.write("auth/approle/role/reeve", json!({"token_policies": ["reeve"], "role_id": "reeve"}))?;
        let created = self.write("auth/approle/role/reeve/secret-id", json!({}))?;
        self.0.secret_file("secret-id", created["data"]["secret_id"].as_str().context("no secret id")?)
    }

    /// Enables the Kubernetes login with the role `reeve`, and returns the file with a service account's token.
    pub fn jwt_file(&self) -> Result<PathBuf> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let host = format!("http://{}", listener.local_addr()?);
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| drop(review_token(stream)))
        });
        self.write("sys/auth/kubernetes", json!({"type": "kubernetes"}))?;
        let ca = rcgen::generate_simple_self_signed(["kubernetes".to_owned()])?.cert.pem();
        let config = json!({"kubernetes_host": host, "kubernetes_ca_cert": ca, "disable_local_ca_jwt": true});
        self.write("auth/kubernetes/config", config)?;
        let role = json!({
            "bound_service_account_names": ["registry"],
            "bound_service_account_namespaces": ["reeve"],
            "audience": "vault",
            "token_policies": ["reeve"],
        });
        self.write("auth/kubernetes/role/reeve", role)?;
        self.0.secret_file("jwt", JWT)
    }

    /// Seals Vault, which then refuses every request until it is unsealed.
    pub fn seal(&self) -> Result<()> {
        self.write("sys/seal", json!({})).map(drop)
    }

    pub fn unseal(&self) -> Result<()> {
        let log = self.0.log();
        let key = log.lines().find_map(|line| line.split_once("Unseal Key: "));
        self.write("sys/unseal", json!({"key": key.context("no unseal key")?.1.trim()})).map(drop)
    }

    /// Enables Vault's audit log, and returns the log's path for use with [`transit_calls`].
    pub fn audit(&self) -> Result<PathBuf> {
        let path = self.0.folder.path().join("audit");
        self.write("sys/audit/file", json!({"type": "file", "options": {"file_path": path}}))?;
        Ok(path)
    }
}

/// Counts the requests to the transit engine in Vault's audit log.
pub fn transit_calls(audit: &Path) -> Result<usize> {
    calls(audit, "transit/")
}

/// Counts the requests in Vault's audit log whose path starts with `path`.
pub fn calls(audit: &Path, path: &str) -> Result<usize> {
    let path = format!(r#""path":"{path}"#);
    let is_call = |line: &&str| line.contains(r#""type":"request""#) && line.contains(&path);
    Ok(fs::read_to_string(audit)?.lines().filter(is_call).count())
}

/// Starts a server that redirects each request to `active`, as a Vault standby does. Returns the new server's address.
pub fn standby_of(active: String) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = format!("http://{}", listener.local_addr()?);
    let redirect = move |mut stream: TcpStream| -> Result<()> {
        let (path, _) = read_request(&stream)?;
        Ok(write!(
            stream,
            "HTTP/1.1 307 Temporary Redirect\r\nLocation: {active}{path}\r\nContent-Length: 0\r\n\r\n"
        )?)
    };
    std::thread::spawn(move || listener.incoming().flatten().try_for_each(redirect));
    Ok(address)
}

/// Reads an HTTP request, and returns its path and body.
fn read_request(stream: &TcpStream) -> Result<(String, Vec<u8>)> {
    let (mut reader, mut first, mut line, mut length) =
        (BufReader::new(stream), String::new(), String::new(), 0);
    reader.read_line(&mut first)?;
    while reader.read_line(&mut line)? > 2 {
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
        line.clear();
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    Ok((first.split(' ').nth(1).context("no path")?.to_owned(), body))
}

/// Imitates the TokenReview API of Kubernetes for one request. The only token that it accepts is [`JWT`].
fn review_token(mut stream: TcpStream) -> Result<()> {
    let (_, request) = read_request(&stream)?;
    let status = json!({
        "authenticated": String::from_utf8_lossy(&request).contains(JWT),
        "audiences": ["vault"],
        "user": {"username": "system:serviceaccount:reeve:registry", "uid": "1"},
    });
    let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "status": status})
        .to_string();
    let head =
        format!("Content-Type: application/json\r\nConnection: close\r\nContent-Length: {}", body.len());
    Ok(stream.write_all(format!("HTTP/1.1 201 Created\r\n{head}\r\n\r\n{body}").as_bytes())?)
}

/// A moto server that imitates AWS KMS in the region `us-east-1`.
pub struct Kms {
    process: Process,
    pub access_key_file: PathBuf,
    pub secret_key_file: PathBuf,
}

impl Kms {
    pub fn start() -> Result<Option<Kms>> {
        let arguments = |port: u16| vec!["-H".into(), "127.0.0.1".into(), "-p".into(), port.to_string()];
        let Some(process) = Process::start("moto_server", arguments, "Running on")? else {
            return Ok(None);
        };
        Ok(Some(Kms {
            access_key_file: process.secret_file("access-key", "testing")?,
            secret_key_file: process.secret_file("secret-key", "testing")?,
            process,
        }))
    }

    pub fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.process.port)
    }

    /// Sends a request to moto's S3, and returns the response with its headers.
    pub fn s3(&self, method: &str, path: &str, headers: &str) -> Result<String> {
        let port = self.process.port;
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        let authorization = "Authorization: AWS4-HMAC-SHA256 Credential=testing/20250101/us-east-1/s3/aws4_request, \
            SignedHeaders=host, Signature=0";
        let head = format!("Host: 127.0.0.1:{port}\r\n{authorization}\r\n{headers}Content-Length: 0");
        stream.write_all(format!("{method} {path} HTTP/1.0\r\n{head}\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    }

    /// Calls the KMS API.
    pub fn call(&self, action: &str, body: Value) -> Result<Value> {
        let headers = format!(
            "X-Amz-Target: TrentService.{action}\r\nContent-Type: application/x-amz-json-1.1\r\n\
            Authorization: AWS4-HMAC-SHA256 Credential=testing/20250101/us-east-1/kms/aws4_request, SignedHeaders=host, Signature=0\r\n"
        );
        self.process.post("/", &headers, &body)
    }

    /// Creates a KMS key, and returns its id.
    pub fn create_key(&self) -> Result<String> {
        let created = self.call("CreateKey", json!({}))?;
        Ok(created["KeyMetadata"]["KeyId"].as_str().context("no key id")?.to_owned())
    }

    /// Kills the server, but keeps the files that hold the access keys.
    pub fn stop(&mut self) -> Result<()> {
        self.process.child.kill()?;
        Ok(self.process.child.wait().map(drop)?)
    }
}
