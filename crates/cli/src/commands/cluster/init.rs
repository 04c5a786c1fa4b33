//! `reeve cluster init`: writes the files of a new cluster's CA, first node and first admin.

use std::path::PathBuf;

use clap::Args;
use reeve_bootstrap::{
    AdvertisedAddresses, InitOptions, ListenAddresses, Region, cluster_init, cluster_init_with_key,
};
use reeve_installer::address::listen;
use serde::Serialize;
use serde_json::json;

use crate::args::dry_run::{self, DryRunArgs};
use crate::commands::backup::store::Bucket;
use crate::commands::recover::key::read_root_key;
use crate::commands::setup::store::FirstStore;
use crate::context_file;
use crate::failure::Failure;
use crate::output::{Page, Show, pairs, shell_word};
use crate::session::Session;

/// Create the files of a new cluster: CA, first node and first admin; starts nothing
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster init --dir reeve-hospital --name hospital --regions vn,eu --admin ann \\\n    --api n1.example:7400 --peer n1.example:7401 --http 127.0.0.1:7403"
)]
pub struct Init {
    /// Folder to write; must not hold a cluster yet
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The cluster's name, which is the trust domain of its identities
    #[arg(long)]
    name: String,
    /// Initial regions
    #[arg(long, value_delimiter = ',', required = true, value_name = "NAMES")]
    regions: Vec<String>,
    /// The first admin's name
    #[arg(long, default_value = "admin", value_name = "NAME")]
    admin: String,
    /// Address at which clients reach the first node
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
    /// Use the root key in this file, which holds 64 hex digits; by default a new key is generated
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    // The field is not called `store`, because `args::flags` turns a value with that id into lower case.
    /// First check that no other cluster uses this backup store
    ///
    /// The store is not added. Add it with `reeve backup store add` once the cluster runs.
    #[arg(long = "store", value_name = "STORE")]
    url: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    bucket: Bucket,
}

#[derive(Serialize)]
struct InitResult {
    cluster: String,
    cluster_id: String,
    config: PathBuf,
    root_key: PathBuf,
    provider_key: PathBuf,
    admin_cert: PathBuf,
}

impl Show for InitResult {
    fn page(&self) -> Page {
        let shown = |path: &PathBuf| path.display().to_string();
        pairs([
            ("cluster", format!("{} ({})", self.cluster, self.cluster_id)),
            ("first node", shown(&self.config)),
            ("admin", shown(&self.admin_cert)),
            ("root CA key", format!("{}  take it offline", shown(&self.root_key))),
            ("root key", format!("{}  copy it to each node", shown(&self.provider_key))),
        ])
    }
}

pub async fn run(args: Init, session: &Session) -> Result<(), Failure> {
    if args.url.is_none() && args.bucket != Bucket::default() {
        return Err(Failure::usage("the bucket options need a store", "").fix("add --store, or omit them"));
    }
    let root_key = args.root_key.as_deref().map(read_root_key).transpose()?;
    let dir = std::path::absolute(&args.dir).map_err(anyhow::Error::from)?;
    let options = InitOptions {
        cluster: args.name.clone(),
        dir,
        admin: args.admin,
        regions: args.regions.iter().map(|name| region(name)).collect(),
        listen: ListenAddresses {
            api: listen(args.bind.as_deref(), &args.api),
            peer: listen(args.bind.as_deref(), &args.peer),
            http: args.http,
        },
        advertise: AdvertisedAddresses { api: args.api.clone(), peer: args.peer },
        peers: Vec::new(),
        settings: Default::default(),
    };
    options.check()?;
    if let Some(url) = &args.url {
        FirstStore::new(url, args.bucket)?.check(args.trial.dry_run).await?;
    }
    if args.trial.dry_run {
        let would =
            format!("the files of cluster {} would be written to {}", args.name, options.dir.display());
        return dry_run::print_result(session, would, json!({ "cluster": args.name }));
    }
    let founded = match &root_key {
        Some(key) => cluster_init_with_key(&options, key)?,
        None => cluster_init(&options)?,
    };
    if !args.no_context {
        let admin = &founded.admin;
        context_file::write(&args.name, &[args.api], &admin.ca, &admin.cert, &admin.key)?;
        session.print_note(&format!("{} is the current context", args.name));
    }
    session.print_note(&format!("start it with: reeve-registry --config {}", shell_word(&founded.config)));
    session.print(&InitResult {
        cluster: args.name,
        cluster_id: founded.cluster_id,
        config: founded.config,
        root_key: founded.root_key,
        provider_key: founded.provider_key,
        admin_cert: founded.admin.cert,
    })
}

fn region(name: &str) -> Region {
    Region { name: name.to_owned(), display_name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use reeve_keys::{KeyFile, RecoveryKey};

    use super::*;
    use crate::failure::Exit;

    fn init(parent: &Path) -> Init {
        Init {
            dir: parent.join("hospital"),
            name: "hospital".into(),
            regions: vec!["vn".into()],
            admin: "ann".into(),
            api: "n1.example:7400".into(),
            peer: "n1.example:7401".into(),
            http: "127.0.0.1:7403".into(),
            bind: None,
            no_context: true,
            root_key: None,
            url: None,
            trial: DryRunArgs::default(),
            bucket: Bucket::default(),
        }
    }

    #[tokio::test]
    async fn init_creates_a_cluster_and_refuses_a_second_in_the_same_folder() {
        let dir = tempfile::tempdir().unwrap();
        let session = Session::new(Default::default(), Default::default());
        run(init(dir.path()), &session).await.unwrap();
        assert!(dir.path().join("hospital/admin/admin.crt").exists());
        for dry_run in [false, true] {
            let again = Init { trial: DryRunArgs { dry_run }, ..init(dir.path()) };
            let refused = run(again, &session).await.unwrap_err();
            assert!(refused.to_string().contains("holds a cluster already"), "{refused}");
        }
    }

    #[tokio::test]
    async fn a_given_key_is_used_and_nothing_is_written_unless_the_key_and_the_store_fit() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let session = Session::new(Default::default(), Default::default());
        let key = "0123abcd".repeat(8);
        fs::write(at("root"), format!("{key}\r\n")).unwrap();
        fs::write(at("short"), &key[1..]).unwrap();
        fs::write(at("recovery"), KeyFile::with_only(&RecoveryKey::generate().unwrap()).as_bytes()).unwrap();
        fs::create_dir_all(at("used/registry")).unwrap();
        fs::write(at("used/registry/a.snapshot"), "").unwrap();
        let with = |key: &str, store: &str, dry_run: bool| Init {
            root_key: Some(at(key)),
            url: Some(at(store).display().to_string()),
            trial: DryRunArgs { dry_run },
            ..init(dir.path())
        };
        for (args, expected) in [
            (with("short", "empty", false), Err(Exit::Usage)),
            (with("recovery", "empty", false), Err(Exit::Usage)),
            (with("root", "used", false), Err(Exit::Conflict)),
            (with("root", "used", true), Err(Exit::Conflict)),
            (with("root", "empty", true), Ok(())),
        ] {
            assert_eq!(run(args, &session).await.map_err(|failure| failure.exit), expected);
            assert!(!at("hospital").exists());
        }
        run(with("root", "empty", false), &session).await.unwrap();
        assert_eq!(fs::read_to_string(at("hospital/root.key")).unwrap(), key);
    }
}
