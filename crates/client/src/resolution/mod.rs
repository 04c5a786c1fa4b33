//! A tenant's location and state, parsed strictly from the registry's response.

mod packed;

use std::{collections::BTreeMap, sync::Arc};

use reeve_proto::v1::not_ready::Cause;
use reeve_proto::v1::{self, tenant::State};
use reeve_proto::values::text;
use reeve_types::{Epoch, PlacementNumber, Revision, TenantId, values::Setting};

pub(crate) use self::packed::PackedStrings;
use crate::fleet::election::{CHANGING_PRIMARY, SWITCHING};
use crate::{Error, Selector};

/// Everything needed to open connections for one tenant, except the password.
///
/// Resolutions of tenants in the same group share one copy of the group's data. This keeps them small enough for a
/// process to cache a hundred thousand.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Resolution {
    pub tenant: TenantId,
    pub state: State,
    pub placement: PlacementNumber,
    pub epoch: Epoch,
    pub credential_version: u64,
    pub schema_version: u32,
    /// The revision at which this resolution last changed.
    pub changed: Revision,
    /// Why connecting would fail, according to the agent's login probe; `None` if the tenant is ready.
    pub not_ready: Option<Box<NotReady>>,
    pub(crate) home: Arc<GroupEndpoints>,
    pub(crate) strings: PackedStrings,
}

/// The data that all tenants of a group have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct GroupEndpoints {
    pub(crate) region: String,
    pub(crate) group: String,
    pub(crate) write: Option<Host>,
    pub(crate) read: Vec<Host>,
    pub(crate) changing_primary: bool,
    pub(crate) switching: bool,
    pub(crate) server_ca_pem: String,
    pub(crate) is_external: bool,
}

/// Where a database server listens, as seen from the caller's network.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Host {
    pub host: String,
    pub port: u16,
}

/// Why services would fail to connect to the tenant's database.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct NotReady {
    pub cause: Cause,
    pub detail: String,
}

impl From<v1::NotReady> for NotReady {
    fn from(wire: v1::NotReady) -> NotReady {
        NotReady { cause: wire.cause(), detail: wire.detail }
    }
}

impl Resolution {
    /// The tenant's short name.
    pub fn slug(&self) -> &str {
        self.strings.slug()
    }

    /// The database to open.
    pub fn database(&self) -> &str {
        self.strings.database()
    }

    /// The role to log in as.
    pub fn role(&self) -> &str {
        self.strings.role()
    }

    pub fn region(&self) -> &str {
        &self.home.region
    }

    pub fn group(&self) -> &str {
        &self.home.group
    }

    /// The primary. `None` while the group is fenced or is electing a new primary, and while the tenant switches to
    /// another group.
    pub fn write(&self) -> Option<&Host> {
        self.home.write.as_ref()
    }

    /// The standbys that serve reads. If the list is empty, the primary serves reads too.
    pub fn read(&self) -> &[Host] {
        &self.home.read
    }

    /// Whether the tenant's server has a certificate that Reeve did not issue. That is so if an external provider runs
    /// it, or if it has kept its certificate since Reeve took it over.
    pub fn is_external(&self) -> bool {
        self.home.is_external
    }

    /// The root certificates that verify the server. These are the cluster's roots, or the provider's roots if the
    /// server is external.
    pub fn server_ca_pem(&self) -> &str {
        &self.home.server_ca_pem
    }

    /// One of the tenant's settings, as `reeve tenant set --setting` stored it.
    pub fn setting(&self, name: &str) -> Option<&Setting> {
        self.strings.settings()?.get(name)
    }

    /// All of the tenant's settings, ordered by name.
    pub fn settings(&self) -> impl Iterator<Item = (&str, &Setting)> {
        let all = self.strings.settings().into_iter().flat_map(|settings| settings.iter());
        all.map(|(name, value)| (name.as_str(), value))
    }

    /// Whether connections may be opened at all.
    pub fn serves(&self) -> bool {
        self.state == State::Active && self.home.write.is_some()
    }

    /// Whether the tenant is active but temporarily has no primary, because of an election or a switch to another
    /// group.
    pub(crate) fn is_changing_primary(&self) -> bool {
        self.state == State::Active && self.home.changing_primary
    }

    /// Whether the tenant is paused while an online move switches it to another group.
    pub(crate) fn is_switching(&self) -> bool {
        self.is_changing_primary() && self.home.switching
    }

    /// A selector that resolves to this tenant.
    pub(crate) fn selector(&self) -> Option<Selector> {
        self.strings.names().find_map(|(_, name)| Selector::of_key(name))
    }

    /// The key that orders resolutions from older to newer: placement number, then epoch, then credential version.
    pub fn rank(&self) -> (PlacementNumber, Epoch, u64) {
        (self.placement, self.epoch, self.credential_version)
    }

    /// The error that explains why the tenant is not serving.
    pub(crate) fn not_serving(&self) -> Error {
        let state = match self.state {
            State::Active if self.home.switching => SWITCHING,
            State::Active if self.home.changing_primary => CHANGING_PRIMARY,
            State::Active => "the primary has no address in this client's network",
            State::Provisioning => "provisioning",
            State::Suspended => "suspended",
            State::Deleting | State::Deleted => "deleted",
            State::Failed => "failed",
            State::Unspecified => "unknown state",
        };
        Error::NotServing { tenant: self.tenant.to_string(), state: state.to_owned() }
    }
}

impl TryFrom<v1::Resolution> for Resolution {
    type Error = Error;

    fn try_from(wire: v1::Resolution) -> Result<Resolution, Error> {
        let tenant = TenantId::parse(&wire.tenant_id).map_err(|e| Error::Answer(e.to_string()))?;
        let read: Result<Vec<Host>, Error> = wire.read.into_iter().map(Host::try_from).collect();
        let names = wire.claims.iter().filter_map(Selector::from_wire);
        let strings = PackedStrings::new(&wire.slug, &wire.role, &wire.database, names);
        let strings =
            strings.ok_or_else(|| Error::Answer(format!("{tenant} has names that are too long")))?;
        Ok(Resolution {
            tenant,
            state: State::try_from(wire.state).unwrap_or(State::Unspecified),
            placement: PlacementNumber(wire.placement_number),
            epoch: Epoch(wire.epoch),
            credential_version: wire.credential_version,
            schema_version: wire.schema_version,
            changed: Revision(wire.mod_revision),
            not_ready: wire.not_ready.map(|why| Box::new(NotReady::from(why))),
            home: Arc::new(GroupEndpoints {
                region: wire.region,
                group: wire.group,
                write: wire.write.map(Host::try_from).transpose()?,
                read: read?,
                changing_primary: wire.changing_primary,
                switching: wire.switching,
                server_ca_pem: wire.server_ca_pem,
                is_external: wire.external,
            }),
            strings: strings.with_settings(wire.settings.map(|settings| Arc::new(known_settings(settings)))),
        })
    }
}

/// Parses a tenant's settings. A newer registry may send values of an unknown type. Those values are skipped, so that
/// the tenant can still be resolved.
fn known_settings(wire: prost_types::Struct) -> BTreeMap<String, Setting> {
    let known = |(name, value)| Some((name, text::setting_from_wire(&value)?));
    wire.fields.into_iter().filter_map(known).collect()
}

impl TryFrom<v1::Endpoint> for Host {
    type Error = Error;

    fn try_from(wire: v1::Endpoint) -> Result<Host, Error> {
        match u16::try_from(wire.port) {
            Ok(port) if port > 0 && !wire.host.is_empty() => Ok(Host { host: wire.host, port }),
            _ => Err(Error::Answer(format!(
                "endpoint {}:{} is not a valid host and port",
                wire.host, wire.port
            ))),
        }
    }
}
