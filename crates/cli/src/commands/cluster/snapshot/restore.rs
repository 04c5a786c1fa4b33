//! `reeve cluster snapshot restore`: creates the first node of a new cluster from a snapshot.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use reeve_bootstrap::{AdvertisedAddresses, ListenAddresses, NodeConfig};
use reeve_installer::address::listen;
use serde::Serialize;

use super::merged_records;
use super::offline::{self, JsonOutput};
use super::source::SourceArgs;
use crate::context_file;
use crate::failure::Failure;
use crate::output::{Page, Show, pairs, shell_word};
use crate::session::Session;

/// Create the first node of a new cluster from a snapshot in a file or bucket; starts nothing
#[derive(Debug, Args)]
#[command(
    override_usage = "reeve cluster snapshot restore [OPTIONS] --root-key <FILE>\n       --dir <DIR> <SOURCE>",
    after_help = "Examples:\n  reeve cluster snapshot restore hospital.snapshot --root-key root.key --dir reeve-hospital-2 --admin ann \\\n    --api n1.example:7400 --peer n1.example:7401 --http 127.0.0.1:7403\n  reeve cluster snapshot restore s3://backups/reeve --settings n1/registry.toml --root-key root.key --dir reeve-hospital-2\n\nFirst make sure that every node of the old cluster is stopped and stays stopped."
)]
pub struct Restore {
    #[command(flatten)]
    from: SourceArgs,
    #[command(flatten)]
    new_cluster: NewClusterArgs,
}

/// The folder, addresses and admin of the new cluster.
#[derive(Debug, Args)]
pub struct NewClusterArgs {
    /// The old cluster's root.key, its recovery key, or a file from `reeve key export`
    #[arg(long, value_name = "FILE")]
    pub root_key: PathBuf,
    /// Folder to write; must not exist yet
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// The admin who gets a new certificate; all other identities keep their roles
    #[arg(long, default_value = "admin", value_name = "NAME")]
    admin: String,
    /// Folder of files from `reeve-agent records export`
    ///
    /// The restore uses these files to recover changes that were made after the snapshot.
    #[arg(long, value_name = "DIR")]
    records: Option<PathBuf>,
    /// Address at which clients reach the first node
    ///
    /// If agents and services already know this address, they reconnect automatically.
    #[arg(long, default_value = "127.0.0.1:7400", value_name = "HOST:PORT")]
    api: String,
    /// Address at which other nodes reach the first node
    #[arg(long, default_value = "127.0.0.1:7401", value_name = "HOST:PORT")]
    peer: String,
    /// Address for /livez, /readyz and /metrics
    #[arg(long, default_value = "127.0.0.1:7403", value_name = "HOST:PORT")]
    http: String,
    /// Address to listen on for clients and nodes; by default the advertised host
    #[arg(long, value_name = "HOST")]
    bind: Option<String>,
    /// Do not change the context file
    #[arg(long)]
    no_context: bool,
}

#[derive(Serialize)]
struct RestoreResult {
    #[serde(flatten)]
    result: JsonOutput,
    config: PathBuf,
    admin_cert: PathBuf,
}

impl Show for RestoreResult {
    fn page(&self) -> Page {
        let result = &self.result;
        let made = pairs([
            ("cluster", format!("{} ({})", result.text("cluster"), result.text("cluster_id"))),
            (
                "from",
                format!(
                    "revision {} of {}, saved {}{}",
                    result.text("from_revision"),
                    result.text("from_cluster_id"),
                    result.time("saved_ms"),
                    result.part(" (", "name", ")")
                ),
            ),
            ("starts at", format!("revision {}", result.text("revision"))),
            ("tenants", result.text("tenants")),
            ("operations in flight", result.text("open_operations")),
            ("audit records", result.text("records")),
            ("first node", format!("{}, id {}", self.config.display(), result.text("node_id"))),
            ("admin", self.admin_cert.display().to_string()),
        ]);
        match result.below("heard") {
            Some(merged) => made.and(merged_records::page_of(&merged)),
            None => made,
        }
    }
}

pub fn run(args: Restore, session: &Session) -> Result<(), Failure> {
    from(&args.from, args.new_cluster, session)
}

/// Builds the new cluster in a temporary folder, and renames that folder once it is complete.
pub(super) fn from(
    source: &SourceArgs,
    new_cluster: NewClusterArgs,
    session: &Session,
) -> Result<(), Failure> {
    let dir = std::path::absolute(&new_cluster.dir).map_err(anyhow::Error::from)?;
    must_be_new(&dir)?;
    let mut part = dir.clone().into_os_string();
    part.push(".part");
    let part = PathBuf::from(part);
    must_be_new(&part)?;
    let what = format!("{} was not restored", source.shown());
    let result = make(source, &new_cluster, &part, &what);
    if result.is_err() {
        // Report the restore's error, even if the cleanup fails too.
        let _ = fs::remove_dir_all(&part);
    }
    let result = result?;
    reeve_bootstrap::files::ignore_keys(&part)?;
    reeve_storage::files::rename(&part, &dir).map_err(|error| Failure::error(&what, error.to_string()))?;

    let config =
        config(&result, &new_cluster, &dir).write(&dir.join(node_of(&result)).join("registry.toml"))?;
    let [cert, key, ca] = ["admin.crt", "admin.key", "root.crt"].map(|name| dir.join("admin").join(name));
    if !new_cluster.no_context {
        let name = result.text("cluster");
        context_file::write(&name, &[new_cluster.api], &ca, &cert, &key)?;
        session.print_note(&format!("{name} is the current context"));
    }
    session.print_note(
        "if the key provider or the recovery key changed after the snapshot, the restore may have undone that change; \
         once the node runs, test the key in your safe with `reeve key check FILE`",
    );
    session.print_note(&format!("start it with: reeve-registry --config {}", shell_word(&config)));
    session.print(&RestoreResult { result, config, admin_cert: cert })
}

/// Fails if `path` exists.
pub(super) fn must_be_new(path: &Path) -> Result<(), Failure> {
    if !path.exists() {
        return Ok(());
    }
    let failure = Failure::usage(format!("{} already exists", path.display()), "it would be overwritten");
    Err(failure.fix("name another path, or move the existing file or folder away"))
}

fn make(
    source: &SourceArgs,
    new_cluster: &NewClusterArgs,
    part: &Path,
    what: &str,
) -> Result<JsonOutput, Failure> {
    let mut arguments: Vec<OsString> = vec!["restore".into()];
    arguments.extend(source.to_args());
    arguments.extend([
        "--root-key".into(),
        new_cluster.root_key.clone().into(),
        "--out".into(),
        part.into(),
        "--api".into(),
        new_cluster.api.clone().into(),
        "--peer".into(),
        new_cluster.peer.clone().into(),
        "--admin".into(),
        new_cluster.admin.clone().into(),
    ]);
    if let Some(folder) = &new_cluster.records {
        arguments.extend(["--records".into(), folder.clone().into()]);
    }
    offline::ask(&arguments, what)
}

fn node_of(result: &JsonOutput) -> String {
    format!("n{}", result.number("node_id"))
}

fn config(result: &JsonOutput, new_cluster: &NewClusterArgs, dir: &Path) -> NodeConfig {
    let node_dir = dir.join(node_of(result));
    NodeConfig {
        cluster: result.text("cluster"),
        node_id: result.number("node_id"),
        data_dir: node_dir.join("data"),
        dir: node_dir,
        listen: ListenAddresses {
            api: listen(new_cluster.bind.as_deref(), &new_cluster.api),
            peer: listen(new_cluster.bind.as_deref(), &new_cluster.peer),
            http: new_cluster.http.clone(),
        },
        advertise: AdvertisedAddresses { api: new_cluster.api.clone(), peer: new_cluster.peer.clone() },
        provider_key: dir.join("root.key"),
        peers: Vec::new(),
        seeds: Vec::new(),
        settings: Default::default(),
    }
}
