//! The file in which a service saves addresses and passwords, for use while the registry is unreachable.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use prost::Message;
use reeve_proto::{v1, values::text};
use reeve_storage::files::AtomicWrite;
use reeve_types::TenantId;
use zeroize::Zeroizing;

use super::SavedTenant;
use crate::trace::warn;
use crate::{Error, Host, Resolution, Selector};

/// The start of the file's first line. The format version follows it.
const MAGIC: &[u8] = b"reeve offline cache ";
const VERSION: &[u8] = b"1\n";

#[derive(Message)]
struct Content {
    #[prost(string, tag = "1")]
    owner: String,
    #[prost(message, repeated, tag = "2")]
    tenants: Vec<Record>,
}

#[derive(Message)]
struct Record {
    #[prost(message, optional, tag = "1")]
    resolution: Option<v1::Resolution>,
    #[prost(message, optional, tag = "2")]
    credential: Option<v1::GetCredentialResponse>,
    /// Milliseconds since the Unix epoch.
    #[prost(uint64, tag = "3")]
    expires_ms: u64,
}

#[derive(Clone)]
pub(super) struct CacheFile {
    pub(super) path: PathBuf,
    /// The names of the service and its network. They are stored in the file, so that `read` can ignore a file that
    /// was written for another service or network.
    pub(super) owner: String,
}

impl CacheFile {
    /// Reads the saved tenants. Returns an empty map if the file is missing or damaged. Fails if Reeve did not write
    /// the file, so that an unrelated file is never overwritten.
    pub(super) fn read(&self) -> Result<HashMap<TenantId, SavedTenant>, Error> {
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return self.create(),
            read => Zeroizing::new(read.map_err(|error| unusable(&self.path, error))?),
        };
        let Some(rest) = bytes.strip_prefix(MAGIC) else {
            return Err(unusable(&self.path, "it exists and is not an offline cache; name another file"));
        };
        let content = rest.strip_prefix(VERSION).and_then(|body| Content::decode(body).ok());
        let Some(content) = content.filter(|content| content.owner == self.owner) else {
            warn!(
                path = %self.path.display(),
                "the offline cache is damaged, or belongs to another service, network or release; \
                 starting empty"
            );
            return Ok(HashMap::new());
        };
        let tenants = content.tenants.into_iter().filter_map(from_record);
        Ok(tenants.map(|saved| (saved.resolution.tenant.clone(), saved)).collect())
    }

    /// Creates an empty file, so that an unwritable folder is noticed at startup and not during an outage.
    fn create(&self) -> Result<HashMap<TenantId, SavedTenant>, Error> {
        let empty = HashMap::new();
        self.write(&empty).map(|()| empty)
    }

    /// Replaces the file atomically. The new file is readable only by this process's OS user.
    pub(super) fn write(&self, tenants: &HashMap<TenantId, SavedTenant>) -> Result<(), Error> {
        let content =
            Content { owner: self.owner.clone(), tenants: tenants.values().map(to_record).collect() };
        let body = Zeroizing::new(content.encode_to_vec());
        let bytes = Zeroizing::new([MAGIC, VERSION, body.as_slice()].concat());
        // Use a unique temporary name, because several processes may share the file.
        let mut temporary = self.path.clone().into_os_string();
        temporary.push(format!(".{:08x}.tmp", rand::random::<u32>()));
        let written = AtomicWrite::new(&self.path).temporary(temporary.into()).write(&bytes);
        written.map_err(|error| unusable(&self.path, error))
    }
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Invalid { what: "offline cache", why: format!("{}: {why}", path.display()) }
}

fn from_record(record: Record) -> Option<SavedTenant> {
    Some(SavedTenant {
        resolution: Arc::new(Resolution::try_from(record.resolution?).ok()?),
        credential: record.credential?,
        expires: UNIX_EPOCH.checked_add(Duration::from_millis(record.expires_ms))?,
    })
}

fn to_record(saved: &SavedTenant) -> Record {
    let from = &saved.resolution;
    let endpoint = |host: &Host| v1::Endpoint {
        network: String::new(),
        host: host.host.clone(),
        port: u32::from(host.port),
    };
    let claims = from.strings.names().filter_map(|(_, name)| Selector::of_key(name));
    let resolution = v1::Resolution {
        tenant_id: from.tenant.to_string(),
        slug: from.slug().to_owned(),
        state: from.state.into(),
        region: from.region().to_owned(),
        group: from.group().to_owned(),
        epoch: from.epoch.0,
        placement_number: from.placement.0,
        database: from.database().to_owned(),
        role: from.role().to_owned(),
        credential_version: from.credential_version,
        write: from.write().map(endpoint),
        read: from.read().iter().map(endpoint).collect(),
        server_ca_pem: from.server_ca_pem().to_owned(),
        external: from.is_external(),
        schema_version: from.schema_version,
        claims: claims.map(|selector| selector.to_wire()).collect(),
        mod_revision: from.changed.0,
        settings: from.strings.settings().map(|settings| text::settings(settings)),
        ..Default::default()
    };
    let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
    Record {
        resolution: Some(resolution),
        credential: Some(saved.credential.clone()),
        expires_ms: since_epoch(saved.expires).as_millis() as u64,
    }
}
