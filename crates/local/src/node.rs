//! A registry node's process and addresses.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Result;
use reeve_bootstrap::IdentityFiles;
use reeve_client::{Credentials, JoinToken, grpc::Api};

use crate::system::os;
use crate::system::pid_file::PidFile;
use crate::system::process::Process;

/// A registry node's process, its addresses and a client for its API.
pub struct Node {
    id: u64,
    config: PathBuf,
    token_file: PathBuf,
    data_dir: PathBuf,
    process: Process,
    api: Api,
    address: String,
    http: String,
    web: String,
}

/// The settings from which a node is created.
pub(crate) struct NodeSpec<'a> {
    pub(crate) id: u64,
    pub(crate) program: &'a Path,
    pub(crate) config: PathBuf,
    pub(crate) dir: &'a Path,
    /// The address of the proxy in front of the node's API.
    pub(crate) address: String,
    pub(crate) http: String,
    pub(crate) web: String,
    pub(crate) admin: &'a Credentials,
    pub(crate) ledger: Arc<PidFile>,
    pub(crate) env: Vec<(String, String)>,
}

impl Node {
    pub(crate) fn new(parts: NodeSpec<'_>) -> Result<Node> {
        let name = format!("n{}", parts.id);
        let args = vec!["--config".into(), parts.config.clone().into(), "run".into()];
        let log = parts.dir.join(format!("{name}.log"));
        Ok(Node {
            id: parts.id,
            token_file: parts.dir.join(&name).join("token"),
            process: Process::new(&name, parts.program, args, log, parts.ledger).with_env(parts.env),
            data_dir: parts.dir.join(&name).join("data"),
            api: Api::connect(std::slice::from_ref(&parts.address), parts.admin)?,
            config: parts.config,
            address: parts.address,
            http: parts.http,
            web: parts.web,
        })
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// The address of the proxy in front of the node's API.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The address at which the node serves `/livez`, `/readyz` and `/metrics`.
    pub fn http(&self) -> &str {
        &self.http
    }

    /// The `host:port` of the node's REST API and console.
    pub fn web(&self) -> &str {
        &self.web
    }

    /// The plain HTTP URL of the node's REST API and console, without a trailing slash.
    pub fn web_url(&self) -> String {
        format!("http://{}", self.web)
    }

    /// An admin client for this node only.
    pub fn api(&self) -> Api {
        self.api.clone()
    }

    /// Runs `reeve-registry join` to obtain the node's certificate, as an operator would on a real machine.
    pub(crate) async fn join(&self, token: &JoinToken) -> Result<()> {
        os::write_secret(&self.token_file, &token.to_string())?;
        let args: [OsString; 5] = [
            "--config".into(),
            self.config.clone().into(),
            "join".into(),
            "--token-file".into(),
            self.token_file.clone().into(),
        ];
        self.process.run_once(args.into()).await
    }

    /// Replaces a certificate that expired while the node was stopped.
    pub(crate) async fn renew_if_expired(&self) -> Result<()> {
        let identity = IdentityFiles {
            cert: self.certificate(),
            key: self.config.with_file_name("node.key.pem"),
            ca: self.config.with_file_name("root.crt"),
        };
        if !identity.has_expired() {
            return Ok(());
        }
        let args = vec!["--config".into(), self.config.clone().into(), "renew-certificate".into()];
        self.process.run_once(args).await
    }

    /// Sets an environment variable, which takes effect at the next start.
    pub fn set_env(&self, key: &str, value: &str) {
        self.process.set_env(key, value);
    }

    pub fn start(&self) -> Result<()> {
        self.process.start()
    }

    /// Kills the node with SIGKILL.
    pub fn kill9(&self) -> Result<()> {
        self.process.kill9()
    }

    /// Stops the node with SIGTERM. Sends SIGKILL if the node does not exit in time.
    pub async fn stop(&self) -> Result<()> {
        self.process.stop().await
    }

    /// Pauses the node with SIGSTOP.
    pub fn pause(&self) {
        self.process.pause();
    }

    pub fn resume(&self) {
        self.process.resume();
    }

    /// Sends SIGHUP, which makes the node renew its certificate now.
    pub fn renew_certificate(&self) {
        self.process.hang_up();
    }

    /// The path of the node's configuration file.
    pub fn config(&self) -> &Path {
        &self.config
    }

    /// The path of the node's certificate chain.
    pub fn certificate(&self) -> PathBuf {
        self.config.with_file_name("node.crt")
    }

    pub fn is_running(&self) -> bool {
        self.process.is_running()
    }

    /// The node's process id, if the node is running.
    pub fn pid(&self) -> Option<i32> {
        self.process.pid()
    }

    /// The exit code of the node's last run, if the node exited by itself.
    pub fn exit_code(&self) -> Option<i32> {
        self.process.exit_code()
    }

    /// The folder with the node's Raft log, snapshots and archive.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// The path of the node's log file.
    pub fn log(&self) -> &Path {
        self.process.log()
    }

    pub(crate) fn process(&self) -> &Process {
        &self.process
    }
}
