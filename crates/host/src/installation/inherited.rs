//! Reads what a taken-over server keeps from before the takeover.
//!
//! ```text
//! DATA_DIR/reeve_inherited   settings and rules; every member has a copy
//! DATA_DIR.reeve/former      sockets and certificate; only on the host that was taken over
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use reeve_database::Error;
use reeve_domain::takeover::{FORMAT, FORMER_DIR, INHERITED_DIR, Inherited, Origin, is_owned};
use reeve_domain::values::Cidr;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tracing::warn;

pub use super::tenants::adopted_names;

use super::auto_conf::AUTO_CONF;
use super::data_dir::is_generated;
use super::kept_certificate::CertificateState;
use super::{Installation, work_folder};
use crate::disk::read_if_there;

/// While this file exists in the folder `former`, the agent may start PostgreSQL and the former service may not.
const ACTIVE: &str = "active";
/// The file in the inherited folder that holds [`AgentValues`].
const AGENT_VALUES: &str = "agent.json";

/// The names with which Reeve marks its databases and roles on a taken-over server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub cluster_id: String,
    pub group: String,
}

/// The former configuration, which the generated files include.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layer {
    pub settings: BTreeMap<String, String>,
    pub hba: String,
    pub ident: String,
    /// The CAs of the former clients' certificates.
    pub client_ca: Vec<u8>,
    /// The former socket directories, except Reeve's own and the missing ones.
    pub socket_dirs: Vec<String>,
    /// The former socket directories that do not exist and cannot be created. PostgreSQL would not start with them.
    pub missing_socket_dirs: Vec<String>,
    /// Set on a member that was cloned from the taken-over server.
    pub agent_values: Option<AgentValues>,
}

/// What the takeover derived from the server, and put into the original host's agent.toml. An invitation does not
/// carry these values, so they reach the other members with the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AgentValues {
    format: u32,
    max_connections: u32,
    default_cidrs: Vec<Cidr>,
}

/// The state of a taken-over server.
pub(crate) struct TakenOver {
    pub claim: Claim,
    /// `None` on a member that was cloned from the taken-over server.
    pub origin: Option<Origin>,
    layer: Mutex<Arc<Layer>>,
    pub(super) certificate: Mutex<CertificateState>,
}

/// What the installer recorded about this host's server. `None` unless a takeover was prepared here.
pub fn origin(data_dir: &Path) -> Result<Option<Origin>, Error> {
    let path = former_folder(data_dir).join("origin.json");
    let bytes = read_if_there(&path).map_err(|error| unreadable(&path, error))?;
    bytes.map(|bytes| parse(&path, &bytes)).transpose()
}

/// Whether the data directory is that of a taken-over server, or a copy of one.
pub(crate) fn has_layer(data_dir: &Path) -> bool {
    data_dir.join(INHERITED_DIR).is_dir()
}

pub(super) fn former_folder(data_dir: &Path) -> PathBuf {
    work_folder::of(data_dir).join(FORMER_DIR)
}

/// Fails while the data directory belongs to its former service.
pub(crate) fn check_is_active(data_dir: &Path) -> Result<(), Error> {
    let former = former_folder(data_dir);
    match former.exists() && !former.join(ACTIVE).exists() {
        true => Err(refuse(
            data_dir,
            "still belongs to its former service. Nothing was changed. Run the takeover's command again, or \
             `reeve host give-back`",
        )),
        false => Ok(()),
    }
}

impl TakenOver {
    /// Checks that the data directory and the group agree on whether the server was taken over.
    pub(super) fn open(data_dir: &Path, claim: Option<Claim>) -> Result<Option<TakenOver>, Error> {
        check_is_active(data_dir)?;
        let has_data = data_dir.join("PG_VERSION").exists();
        match (claim, has_layer(data_dir)) {
            (None, false) => Ok(None),
            (None, true) => Err(refuse(
                data_dir,
                "holds a taken-over server, but this agent's group was not taken over. Nothing was changed. \
                 Join with an invitation from `reeve host invite agent --take-over`",
            )),
            (Some(_), false) if has_data => Err(refuse(
                data_dir,
                &format!(
                    "has no folder {INHERITED_DIR}, which holds this group's former settings and rules. Nothing was \
                     changed. Copy that folder from another member or from a backup"
                ),
            )),
            (Some(claim), _) => Ok(Some(TakenOver {
                claim,
                origin: origin(data_dir)?,
                layer: Mutex::default(),
                certificate: Mutex::default(),
            })),
        }
    }
}

impl Installation {
    /// Whether the server existed before Reeve ran it, and so has databases and roles that are not Reeve's.
    pub fn is_taken_over(&self) -> bool {
        self.taken_over.is_some()
    }

    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.taken_over.as_ref()?.origin.as_ref()
    }

    /// The former configuration, as it was last read. `None` unless the server was taken over.
    pub(crate) fn layer(&self) -> Option<Arc<Layer>> {
        self.taken_over.as_ref().map(|taken_over| taken_over.layer.lock().clone())
    }

    /// The value that a setting had before the takeover, if the server keeps it.
    pub(crate) fn inherited(&self, name: &str) -> Option<String> {
        self.layer()?.settings.get(name).cloned()
    }

    /// `max_connections`, unless the group sets it. All members of a taken-over group use the original host's value.
    pub(crate) fn max_connections(&self) -> u32 {
        self.layer().unwrap_or_default().max_connections(self.settings.max_connections)
    }

    /// The allowed ranges for a tenant with an empty allowlist.
    pub(crate) fn default_cidrs(&self) -> Vec<Cidr> {
        self.layer().unwrap_or_default().default_cidrs(&self.settings.default_cidrs)
    }

    /// On the original host, saves the values that its clones must have too.
    pub(crate) fn save_agent_values(&self) -> io::Result<()> {
        if self.origin().is_none() {
            return Ok(());
        }
        let values = AgentValues {
            format: FORMAT,
            max_connections: self.settings.max_connections,
            default_cidrs: self.settings.default_cidrs.clone(),
        };
        let path = self.settings.data_dir.join(INHERITED_DIR).join(AGENT_VALUES);
        self.owner.file(&path, &serde_json::to_vec_pretty(&values)?)
    }

    /// Reads the former configuration again. A clone or a rewind brings the primary's, and an operator may edit it.
    pub(crate) fn read_layer(&self) -> Result<(), Error> {
        let Some(taken_over) = &self.taken_over else {
            return Ok(());
        };
        let folder = self.settings.data_dir.join(INHERITED_DIR);
        let mut layer = Layer::read(&folder)?;
        // On the original host, agent.toml decides, and the file may be older.
        if taken_over.origin.is_none() {
            layer.agent_values = AgentValues::read(&folder)?;
        }
        let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let mut known = vec![real(&self.settings.socket_dir)];
        for name in taken_over.origin.iter().flat_map(|origin| &origin.socket_dirs) {
            let path = self.settings.data_dir.join(name);
            // A name with `@` is in the abstract namespace, and needs no directory.
            if !name.starts_with('@')
                && !path.is_dir()
                && let Err(error) = self.owner.folder(&path, 0o755)
            {
                warn!(folder = name, %error, "PostgreSQL's former socket directory cannot be created");
                layer.missing_socket_dirs.push(name.clone());
            } else if !known.contains(&real(&path)) {
                known.push(real(&path));
                layer.socket_dirs.push(name.clone());
            }
        }
        *taken_over.layer.lock() = Arc::new(layer);
        Ok(())
    }

    /// Before the first start, empties the former `postgresql.auto.conf` if the installer was interrupted before it
    /// did so. The layer has the file's values, and the file itself would override Reeve's.
    pub(crate) fn drop_former_auto_conf(&self) -> io::Result<()> {
        let data_dir = &self.settings.data_dir;
        if self.origin().is_none() || is_generated(&data_dir.join("postgresql.conf"))? {
            return Ok(());
        }
        let copy = read_if_there(&former_folder(data_dir).join("files").join(AUTO_CONF))?;
        match copy.is_some() && copy == read_if_there(&data_dir.join(AUTO_CONF))? {
            true => self.owner.file(&data_dir.join(AUTO_CONF), b""),
            false => Ok(()),
        }
    }

    /// Refuses to create an empty instance in place of a taken-over server.
    pub(crate) fn check_may_create(&self) -> Result<(), Error> {
        match self.is_taken_over() {
            true => Err(refuse(
                &self.settings.data_dir,
                "is empty, but this group's server was taken over. Nothing was changed. Mount its disk, and start \
                 the agent again. If the data is lost, run `reeve group recover`",
            )),
            false => Ok(()),
        }
    }
}

impl AgentValues {
    fn read(folder: &Path) -> Result<Option<AgentValues>, Error> {
        let path = folder.join(AGENT_VALUES);
        let bytes = read_if_there(&path).map_err(|error| unreadable(&path, error))?;
        bytes.map(|bytes| parse(&path, &bytes)).transpose()
    }
}

impl Layer {
    fn max_connections(&self, own: u32) -> u32 {
        self.agent_values.as_ref().map_or(own, |values| values.max_connections)
    }

    /// This member's own ranges, and then the original host's.
    fn default_cidrs(&self, own: &[Cidr]) -> Vec<Cidr> {
        let original = self.agent_values.iter().flat_map(|values| &values.default_cidrs);
        own.iter().chain(original.filter(|cidr| !own.contains(cidr))).copied().collect()
    }

    fn read(folder: &Path) -> Result<Layer, Error> {
        let read = |name: &str| {
            let path = folder.join(name);
            fs::read(&path).map_err(|error| unreadable(&path, error))
        };
        let text = |name: &str| read(name).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        let Inherited { mut settings, .. } = parse(&folder.join("settings.json"), &read("settings.json")?)?;
        settings.retain(|name, _| !is_owned(name));
        let client_ca = folder.join("client_ca.crt");
        let client_ca = read_if_there(&client_ca).map_err(|error| unreadable(&client_ca, error))?;
        Ok(Layer {
            settings,
            hba: text("pg_hba.conf")?,
            ident: text("pg_ident.conf")?,
            client_ca: client_ca.unwrap_or_default(),
            ..Layer::default()
        })
    }
}

/// Unlike a state file, a damaged file stays where it is, because nothing can rebuild it.
fn parse<T: DeserializeOwned>(path: &Path, bytes: &[u8]) -> Result<T, Error> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    match serde_json::from_slice(bytes) {
        Ok(Header { format }) if format > FORMAT => {
            Err(unreadable(path, format!("it has format {format}; run the newer release that wrote it")))
        }
        _ => serde_json::from_slice(bytes).map_err(|error| unreadable(path, error)),
    }
}

fn unreadable(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::permanent("DATA_DIR", format!("cannot read {}: {why}", path.display()))
}

fn refuse(data_dir: &Path, why: &str) -> Error {
    Error::permanent("DATA_DIR", format!("postgres.data_dir: {} {why}", data_dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folder_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn the_folder_and_the_group_must_agree_and_the_former_service_must_have_let_go() {
        let (data, layer) = (("d/PG_VERSION", "15"), ("d/reeve_inherited/pg_hba.conf", ""));
        let (former, active) = (("d.reeve/former/files/x", ""), ("d.reeve/former/active", ""));
        for (files, is_claimed, expected) in [
            (vec![data], false, Ok(false)),
            (vec![], true, Ok(true)),
            (vec![data, layer], true, Ok(true)),
            (vec![data, layer, former, active], true, Ok(true)),
            (vec![data, layer, former], true, Err("former service")),
            (vec![data, layer, former, active], false, Err("was not taken over")),
            (vec![data], true, Err("has no folder reeve_inherited")),
            (vec![data, layer, active, ("d.reeve/former/origin.json", "{")], true, Err("origin.json")),
        ] {
            let root = folder_with(&files);
            let claim = is_claimed.then(|| Claim { cluster_id: "c".to_owned(), group: "g".to_owned() });
            match (TakenOver::open(&root.path().join("d"), claim), expected) {
                (Ok(opened), Ok(is_taken_over)) => assert_eq!(opened.is_some(), is_taken_over, "{files:?}"),
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                _ => panic!("{files:?}, {is_claimed}: expected {expected:?}"),
            }
        }
    }

    #[test]
    fn a_clone_has_the_original_hosts_connection_limit_and_adds_its_networks() {
        let cidrs = |text: &str| text.split(' ').map(|one| Cidr::parse(one).unwrap()).collect::<Vec<_>>();
        let saved = |limit: u32, cidrs: &str| {
            format!(r#"{{"format":1,"max_connections":{limit},"default_cidrs":[{cidrs}]}}"#)
        };
        for (file, expected) in [
            (None, Ok((300, "10.77.0.0/24"))),
            (Some(saved(80, r#""127.0.0.1/32","10.77.0.0/24""#)), Ok((80, "10.77.0.0/24 127.0.0.1/32"))),
            (Some(saved(520, "")), Ok((520, "10.77.0.0/24"))),
            (Some(saved(80, r#""everyone""#)), Err("agent.json")),
            (Some(r#"{"format":99}"#.to_owned()), Err("format 99")),
        ] {
            let files: Vec<_> = file.iter().map(|text| (AGENT_VALUES, text.as_str())).collect();
            match (AgentValues::read(folder_with(&files).path()), expected) {
                (Ok(agent_values), Ok((limit, ranges))) => {
                    let layer = Layer { agent_values, ..Layer::default() };
                    assert_eq!(layer.max_connections(300), limit, "{file:?}");
                    assert_eq!(layer.default_cidrs(&cidrs("10.77.0.0/24")), cidrs(ranges), "{file:?}");
                }
                (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
                _ => panic!("{file:?}: expected {expected:?}"),
            }
        }
    }

    #[test]
    fn a_layer_is_read_whole_or_not_at_all_and_sets_nothing_that_reeve_owns() {
        let settings = ("settings.json", r#"{"format":1,"settings":{"work_mem":"9MB","fsync":"off"}}"#);
        let (hba, ident) = (("pg_hba.conf", "local all all peer\n"), ("pg_ident.conf", ""));
        let layer = Layer::read(folder_with(&[settings, hba, ident]).path()).unwrap();
        assert_eq!(layer.settings, BTreeMap::from([("work_mem".to_owned(), "9MB".to_owned())]));
        assert_eq!(layer.hba, hba.1);
        for (files, part) in [
            (vec![settings, ident], "pg_hba.conf"),
            (vec![("settings.json", r#"{"format":99}"#), hba, ident], "format 99"),
            (vec![("settings.json", ""), hba, ident], "settings.json"),
        ] {
            let error = Layer::read(folder_with(&files).path()).unwrap_err();
            assert!(error.to_string().contains(part), "{error}");
        }
    }
}
