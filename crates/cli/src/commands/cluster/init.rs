//! `reeve cluster init`: writes the files of a new cluster's CA, first node and first admin.

use std::path::PathBuf;

use clap::Args;
use reeve_bootstrap::{AdvertisedAddresses, InitOptions, ListenAddresses, Region, cluster_init};
use reeve_installer::address::listen;
use serde::Serialize;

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

pub fn run(args: Init, session: &Session) -> Result<(), Failure> {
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
    let founded = cluster_init(&options)?;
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
    use super::*;

    #[test]
    fn init_creates_a_cluster_and_refuses_a_second_in_the_same_folder() {
        let dir = tempfile::tempdir().unwrap();
        let init = || Init {
            dir: dir.path().join("hospital"),
            name: "hospital".into(),
            regions: vec!["vn".into()],
            admin: "ann".into(),
            api: "n1.example:7400".into(),
            peer: "n1.example:7401".into(),
            http: "127.0.0.1:7403".into(),
            bind: None,
            no_context: true,
        };
        let session = Session::new(Default::default(), Default::default());
        run(init(), &session).unwrap();
        assert!(dir.path().join("hospital/admin/admin.crt").exists());
        let again = run(init(), &session).unwrap_err();
        assert!(again.to_string().contains("holds a cluster already"), "{again}");
    }
}
