//! Runs reeve-client's `clinic` example, a multi-tenant web service, against a fleet.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Request;
use hyper::header::{AUTHORIZATION, HOST};
use reeve_client::v1::Role;
use reeve_client::{KeyRequest, join};
use serde_json::{Value, json};

use crate::system::os;
use crate::system::process::Process;
use crate::{Fleet, free_ports, http, poll};

const NAME: &str = "clinic";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running clinic. Dropping it stops the process.
pub struct Clinic {
    process: Process,
    addr: String,
}

impl Clinic {
    /// Enrolls the clinic as a service, starts `program`, and waits until the clinic listens. `settings` are
    /// additional environment variables.
    pub async fn start(fleet: &Fleet, program: &Path, settings: &[(&str, &str)]) -> Result<Clinic> {
        ensure!(
            program.is_file(),
            "{} is missing: cargo build -p reeve-client --example clinic",
            program.display()
        );
        let port = free_ports(1)?[0];
        let addr = format!("127.0.0.1:{port}");
        let mut env = identity(fleet).await?;
        env.push(("CLINIC_LISTEN".to_owned(), addr.clone()));
        env.push(("CLINIC_NODES".to_owned(), fleet.addresses().join(",")));
        env.extend(settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        let log = fleet.dir().join("clinic.log");
        let process = Process::new(NAME, program, Vec::new(), log, fleet.ledger().clone()).with_env(env);
        process.start()?;
        let clinic = Clinic { process, addr };
        poll::until("the clinic to listen", TIMEOUT, async || {
            clinic.process.ensure_running()?;
            clinic.ask("GET /healthz", "localhost", None, "").await.map(Some)
        })
        .await?;
        Ok(clinic)
    }

    /// The address on which the clinic listens.
    pub fn address(&self) -> &str {
        &self.addr
    }

    /// Sends one request with `host` as its `Host` header, optionally with a bearer token. Returns the status and the
    /// JSON body. A body that is not JSON is returned as a string.
    pub async fn ask(
        &self,
        request: &str,
        host: &str,
        token: Option<&str>,
        body: &str,
    ) -> Result<(u16, Value)> {
        let (method, path) = request.split_once(' ').context("expected METHOD PATH")?;
        let mut request = Request::builder().method(method).uri(path).header(HOST, host);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let response = http::send(&self.addr, request.body(body.to_owned())?);
        let (status, body) = tokio::time::timeout(TIMEOUT, response).await??;
        let answer = serde_json::from_str(&body).unwrap_or_else(|_| json!(body));
        Ok((status.as_u16(), answer))
    }

    /// Adds a visit at the hospital whose domain is `host`. `mrn` is the patient's medical record number.
    pub async fn add_visit(&self, host: &str, mrn: &str) -> Result<()> {
        let visit = json!({ "mrn": mrn, "family_name": "Lê", "given_name": "Lan", "reason": "fever" });
        let (status, answer) = self.ask("POST /visits", host, None, &visit.to_string()).await?;
        ensure!(status == 201, "{host}: {status} {answer}");
        Ok(())
    }

    /// Fetches the latest visits of the hospital whose domain is `host`. Returns the hospital, and the visits' medical
    /// record numbers, newest first.
    pub async fn visits(&self, host: &str) -> Result<(String, Vec<String>)> {
        let (status, answer) = self.ask("GET /visits", host, None, "").await?;
        ensure!(status == 200, "{host}: {status} {answer}");
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let visits = answer["visits"].as_array().context("no visits")?;
        let numbers = visits.iter().map(|visit| text(&visit["mrn"])).collect();
        Ok((text(&answer["hospital"]), numbers))
    }
}

/// Enrolls a service, and writes its certificate and key to files. Returns the environment variables that name the
/// files.
async fn identity(fleet: &Fleet) -> Result<Vec<(String, String)>> {
    let token = fleet.token(Role::Service, NAME, "", &[]).await?;
    let key = KeyRequest::generate()?;
    let identity = join::enroll(&fleet.addresses(), &token, &key).await?.identity;
    let files = [
        ("CLINIC_CERT", "clinic.crt", identity.chain_pem.as_str()),
        ("CLINIC_KEY", "clinic.key", key.key_pem.as_str()),
        ("CLINIC_ROOT", "clinic-root.crt", identity.root_pem.as_str()),
    ];
    let write = |(setting, name, text): (&str, &str, &str)| {
        let path = fleet.dir().join(name);
        os::write_secret(&path, text)?;
        Ok((setting.to_owned(), path.display().to_string()))
    };
    files.into_iter().map(write).collect()
}
