//! Creates a cluster's certificate authorities, its first node's folder and its first admin's certificate.
//!
//! ```text
//! dir/ca/     root.crt root.key        a copy of the root CA: move this folder off the machine
//! dir/admin/  admin.crt admin.key root.crt
//! dir/        root.key                 the key that encrypts the registry's secrets, the same on each node
//! dir/n1/     registry.toml node.crt node.key.pem root.crt data/bootstrap.json
//! ```
//! The first node reads bootstrap.json once, encrypts the secrets from that file, and then deletes the file.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use reeve_pki::{Authority, Credentials, Issuer, KeyRequest, Kind, SpiffeId, Usage, ca, certificate};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::files::{write, write_secret};
use crate::node_config::{AdvertisedAddresses, ListenAddresses, NodeConfig};

/// The options for a new cluster.
#[derive(Clone, Debug)]
pub struct InitOptions {
    /// The cluster's name, which is the trust domain of every identity in it.
    pub cluster: String,
    /// The folder to which all files are written. It must not contain a cluster yet.
    pub dir: PathBuf,
    /// The first admin's name.
    pub admin: String,
    pub regions: Vec<Region>,
    /// The addresses that the first node listens on and advertises.
    pub listen: ListenAddresses,
    pub advertise: AdvertisedAddresses,
    /// Pairs of a peer's node id and an address. The first node dials this address instead of the peer's advertised
    /// address.
    pub peers: Vec<(u64, String)>,
    /// Further settings of the first node, as tables of its configuration file.
    pub settings: toml::Table,
}

/// A region (jurisdiction) that the cluster starts with.
#[derive(Clone, Debug, Serialize)]
pub struct Region {
    pub name: String,
    pub display_name: String,
}

/// The id and the files of a new cluster.
#[derive(Clone, Debug)]
pub struct NewCluster {
    pub cluster_id: String,
    /// Configuration of the first node, ready to run.
    pub config: PathBuf,
    pub admin: IdentityFiles,
    /// The root CA's private key, which should be kept offline.
    pub root_key: PathBuf,
    /// The file with the key that encrypts the registry's secrets. It must be copied to each further node.
    pub provider_key: PathBuf,
}

/// The paths of a certificate, its private key and the root certificate.
#[derive(Clone, Debug)]
pub struct IdentityFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

impl IdentityFiles {
    /// The admin's files under a cluster's folder.
    pub fn admin(dir: &Path) -> IdentityFiles {
        let dir = dir.join("admin");
        IdentityFiles { cert: dir.join("admin.crt"), key: dir.join("admin.key"), ca: dir.join("root.crt") }
    }

    /// Whether the certificate has expired. Returns `false` if the files cannot be loaded.
    pub fn has_expired(&self) -> bool {
        self.load().is_ok_and(|held| held.not_after() <= SystemTime::now())
    }

    /// Loads the files as credentials.
    pub fn load(&self) -> Result<Credentials> {
        Credentials::from_files(&self.cert, &self.key, &self.ca)
            .with_context(|| format!("identity {}", self.cert.display()))
    }
}

/// The content of `bootstrap.json`, which the first node reads once.
#[derive(Serialize)]
struct Bootstrap<'a> {
    cluster: &'a str,
    cluster_id: &'a str,
    root_ca_pem: &'a str,
    issuing_chain_pem: &'a str,
    issuing_key_pem: &'a str,
    admin: String,
    regions: &'a [Region],
    node_id: u64,
    api_address: &'a str,
    peer_address: &'a str,
    /// A checksum of all other fields, so that a flipped bit cannot bootstrap a different cluster.
    crc32c: u32,
}

impl Bootstrap<'_> {
    /// Computes the checksum in the same way as the registry. The checksum covers the fields listed below, and then
    /// the name and display name of every region. A NUL byte follows each value.
    fn sum(&self) -> u32 {
        let node = self.node_id.to_string();
        let fields = [
            self.cluster,
            self.cluster_id,
            self.root_ca_pem,
            self.issuing_chain_pem,
            self.issuing_key_pem,
            &self.admin,
            &node,
            self.api_address,
            self.peer_address,
        ];
        let regions = self.regions.iter().flat_map(|r| [r.name.as_str(), r.display_name.as_str()]);
        fields
            .into_iter()
            .chain(regions)
            .fold(0, |sum, field| crc32c::crc32c_append(crc32c::crc32c_append(sum, field.as_bytes()), &[0]))
    }
}

const FIRST_NODE: u64 = 1;

impl InitOptions {
    /// Checks the folder, the names of the cluster and the admin, and the addresses. Writes nothing.
    pub fn check(&self) -> Result<()> {
        let dir = &self.dir;
        ensure!(
            !dir.join("ca").exists() && !dir.join("n1").exists(),
            "{} holds a cluster already; name another folder",
            dir.display()
        );
        for path in ["root.key", "admin"].map(|name| dir.join(name)) {
            ensure!(
                !path.exists(),
                "{} exists and would be overwritten; name another folder",
                path.display()
            );
        }
        SpiffeId::new(&self.cluster, Kind::Person(self.admin.clone()))?;
        hosts(&self.advertise).map(drop)
    }
}

/// Writes the files of a cluster's CAs, first node and first admin, with a new root key. It starts nothing.
pub fn cluster_init(options: &InitOptions) -> Result<NewCluster> {
    cluster_init_with_key(options, &random_hex())
}

/// Like [`cluster_init`], with a root key of 64 hex digits that the caller has checked.
pub fn cluster_init_with_key(options: &InitOptions, root_key: &str) -> Result<NewCluster> {
    options.check()?;
    let dir = &options.dir;
    let node_dir = dir.join("n1");
    let now = SystemTime::now();
    let root = ca::root(&options.cluster, now).context("the root certificate")?;
    let issuing = ca::issuing(&root, &options.cluster, now).context("the issuing certificate")?;
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem)?;
    let cluster_id = uuid::Uuid::new_v4().to_string();

    crate::files::ignore_keys(dir)?;
    write_root(&dir.join("ca"), &root)?;
    let provider_key = dir.join("root.key");
    write_secret(&provider_key, root_key)?;
    let config = first_node(options, &node_dir, &provider_key);
    let node = SpiffeId::new(&options.cluster, Kind::Node(FIRST_NODE))?;
    let usage = Usage::Node { hosts: hosts(&options.advertise)? };
    certify(&issuer, &node, &usage, &config.identity_files(), &root.cert_pem)?;
    let admin = SpiffeId::new(&options.cluster, Kind::Person(options.admin.clone()))?;
    let admin_files = IdentityFiles::admin(dir);
    certify(&issuer, &admin, &Usage::Client, &admin_files, &root.cert_pem)?;

    // `issuing_key_pem` holds the root CA's key as a second block.
    let ca_keys = Zeroizing::new([issuing.key_pem.as_str(), root.key_pem.as_str()].concat());
    let mut bootstrap = Bootstrap {
        cluster: &options.cluster,
        cluster_id: &cluster_id,
        root_ca_pem: &root.cert_pem,
        issuing_chain_pem: &format!("{}{}", issuing.cert_pem, root.cert_pem),
        issuing_key_pem: &ca_keys,
        admin: admin.to_string(),
        regions: &options.regions,
        node_id: FIRST_NODE,
        api_address: &options.advertise.api,
        peer_address: &options.advertise.peer,
        crc32c: 0,
    };
    bootstrap.crc32c = bootstrap.sum();
    let text = Zeroizing::new(serde_json::to_string_pretty(&bootstrap)?);
    write_secret(&config.data_dir.join("bootstrap.json"), &text)?;
    let config = config.write(&node_dir.join("registry.toml"))?;
    Ok(NewCluster { cluster_id, config, admin: admin_files, root_key: dir.join("ca/root.key"), provider_key })
}

/// Replaces the admin's expired certificate, using the root CA in `dir/ca`.
pub fn renew_admin(cluster: &str, dir: &Path, admin: &str) -> Result<()> {
    let (issuer, root_pem) = offline_issuer(cluster, dir)?;
    let admin = SpiffeId::new(cluster, Kind::Person(admin.to_owned()))?;
    certify(&issuer, &admin, &Usage::Client, &IdentityFiles::admin(dir), &root_pem)
}

/// Replaces the expired certificate of a service, a person or a stopped agent, using the root CA in `dir/ca`. An agent
/// also gets a new certificate for PostgreSQL. The identity keeps its role, and stays revoked if it was.
pub fn renew_identity(dir: &Path, files: &IdentityFiles) -> Result<()> {
    let held = files.load()?;
    let (id, roots) = (held.spiffe(), held.roots_pem());
    let (issuer, _) = offline_issuer(id.cluster(), dir)?;
    if matches!(id.kind(), Kind::Agent(_)) {
        let [cert, key] = ["pg.crt", "pg.key"].map(|name| files.cert.with_file_name(name));
        let chain = std::fs::read_to_string(&cert).with_context(|| format!("reading {}", cert.display()))?;
        let usage = Usage::Postgres { hosts: certificate::hosts(&chain)? };
        certify(&issuer, &id, &usage, &IdentityFiles { cert, key, ca: files.ca.clone() }, &roots)?;
    }
    certify(&issuer, &id, &Usage::Client, files, &roots)
}

/// Makes an issuing CA under the root CA in `dir/ca`. Also returns the root's certificate.
fn offline_issuer(cluster: &str, dir: &Path) -> Result<(Issuer, String)> {
    let read = |name: &str| {
        let path = dir.join("ca").join(name);
        std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))
    };
    let root = Authority { cert_pem: read("root.crt")?, key_pem: Zeroizing::new(read("root.key")?) };
    let issuing = ca::issuing(&root, cluster, SystemTime::now())?;
    let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem)?;
    Ok((issuer, root.cert_pem))
}

fn write_root(dir: &Path, root: &Authority) -> Result<()> {
    write_secret(&dir.join("root.key"), &root.key_pem)?;
    write(&dir.join("root.crt"), &root.cert_pem)
}

fn first_node(options: &InitOptions, dir: &Path, provider_key: &Path) -> NodeConfig {
    NodeConfig {
        cluster: options.cluster.clone(),
        node_id: FIRST_NODE,
        data_dir: dir.join("data"),
        dir: dir.to_owned(),
        listen: options.listen.clone(),
        advertise: options.advertise.clone(),
        provider_key: provider_key.to_owned(),
        peers: options.peers.clone(),
        seeds: Vec::new(),
        settings: options.settings.clone(),
    }
}

fn certify(issuer: &Issuer, id: &SpiffeId, usage: &Usage, files: &IdentityFiles, root: &str) -> Result<()> {
    let request = KeyRequest::generate()?;
    let ttl = ca::default_ttl(id.kind());
    let issued = issuer
        .issue(&request.csr_pem, id, usage, ttl, SystemTime::now())
        .with_context(|| format!("certificate of {id}"))?;
    write_secret(&files.key, &request.key_pem)?;
    write(&files.cert, &issued.chain_pem)?;
    write(&files.ca, root)
}

/// The host names for a node's certificate, taken from its advertised addresses.
fn hosts(advertise: &AdvertisedAddresses) -> Result<Vec<String>> {
    let mut hosts = Vec::new();
    for address in [&advertise.api, &advertise.peer] {
        let (host, _) = address.rsplit_once(':').with_context(|| format!("{address:?} is not host:port"))?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    Ok(hosts)
}

fn random_hex() -> Zeroizing<String> {
    let bytes = Zeroizing::new(rand::random::<[u8; 32]>());
    Zeroizing::new(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(dir: &Path) -> InitOptions {
        InitOptions {
            cluster: "hospital".into(),
            dir: dir.to_owned(),
            admin: "admin".into(),
            regions: vec![Region { name: "vn".into(), display_name: "Vietnam".into() }],
            listen: ListenAddresses {
                api: "127.0.0.1:7400".into(),
                peer: "127.0.0.1:7401".into(),
                http: "127.0.0.1:7403".into(),
            },
            advertise: AdvertisedAddresses { api: "n1.example:7400".into(), peer: "[::1]:7401".into() },
            peers: vec![(2, "127.0.0.1:9000".into())],
            settings: toml::Table::new(),
        }
    }

    #[test]
    fn a_cluster_cannot_be_initialized_twice() {
        let dir = tempfile::tempdir().unwrap();
        let founded = cluster_init(&options(dir.path())).unwrap();
        let admin = founded.admin.load().unwrap();
        assert_eq!(admin.spiffe().to_string(), "spiffe://hospital/person/admin");
        assert_eq!(std::fs::read_to_string(&founded.provider_key).unwrap().len(), 64);
        let config: toml::Table = std::fs::read_to_string(&founded.config).unwrap().parse().unwrap();
        assert_eq!(config["node_id"].as_integer(), Some(1));
        assert_eq!(config["dial"]["peers"]["2"].as_str(), Some("127.0.0.1:9000"));
        assert!(!config.contains_key("disk"), "the default disk settings must not be overridden");
        assert!(dir.path().join("n1/data/bootstrap.json").exists());
        let again = cluster_init(&options(dir.path())).unwrap_err();
        assert!(again.to_string().contains("holds a cluster already"), "{again}");
    }

    #[test]
    fn the_admin_certificate_is_renewed_with_the_same_root_ca() {
        let dir = tempfile::tempdir().unwrap();
        let founded = cluster_init(&options(dir.path())).unwrap();
        let before = founded.admin.load().unwrap();
        renew_admin("hospital", dir.path(), "admin").unwrap();
        let after = founded.admin.load().unwrap();
        assert_eq!(before.spiffe(), after.spiffe());
        assert_ne!(before.serial(), after.serial());
    }

    #[test]
    fn secrets_are_readable_only_by_their_owner() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let founded = cluster_init(&options(dir.path())).unwrap();
        for secret in [&founded.root_key, &founded.provider_key, &founded.admin.key] {
            let mode = std::fs::metadata(secret).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{}", secret.display());
        }
    }
}
