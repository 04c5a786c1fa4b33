//! A `Fleet` that needs no registry, for use in a service's tests.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use reeve_proto::v1::tenant::State;
use reeve_types::{Epoch, PlacementNumber, Revision, TenantId};
use sqlx::{
    PgPool,
    postgres::{PgConnectOptions, PgPoolOptions},
};
use tonic::Status;

use crate::resolution::{GroupEndpoints, PackedStrings};
use crate::{Error, Fleet, Host, Resolution, Selector, Setting, TenantFilter};

/// The acquire timeout of a pool that has no database.
const TIMEOUT: Duration = Duration::from_millis(100);

/// A [`Fleet`] with made-up tenants, for testing layers, extractors and handlers without a registry.
///
/// ```
/// use reeve_client::{Failure, FleetMock, Selector};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mock = FleetMock::new();
/// let cho_ray = Selector::domain("cho-ray.example")?;
/// let tenant = mock.tenant("cho-ray", [cho_ray.clone()]);
///
/// let fleet = mock.fleet();
/// assert_eq!(fleet.resolve(&cho_ray).await?.tenant, tenant);
///
/// mock.fail(&cho_ray, Failure::Suspended);
/// assert!(fleet.resolve(&cho_ray).await.is_err());
/// # Ok(())
/// # }
/// ```
/// Queries on a tenant's pools fail quickly until you give the tenant a PostgreSQL server with
/// [`database`](FleetMock::database).
#[derive(Clone)]
pub struct FleetMock {
    script: Arc<MockRegistry>,
    fleet: Fleet,
}

/// A failure that [`FleetMock::fail`] can make [`Fleet::resolve`] return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// No registry node answers.
    Unavailable,
    /// The registry asks the client to retry later.
    Busy,
    /// The tenant is suspended.
    Suspended,
    /// This service lacks permission.
    Denied,
}

/// The tenants and failures that a test has set up.
#[derive(Default)]
pub(crate) struct MockRegistry {
    state: Mutex<MockState>,
}

#[derive(Default)]
struct MockState {
    tenants: HashMap<Selector, Arc<Resolution>>,
    failures: HashMap<Selector, Failure>,
    databases: HashMap<TenantId, PgConnectOptions>,
    pools: HashMap<TenantId, PgPool>,
    attributes: HashMap<TenantId, Attributes>,
}

#[derive(Clone, Default)]
struct Attributes {
    channel: String,
    labels: HashMap<String, String>,
    is_copy: bool,
}

impl FleetMock {
    /// A fleet without tenants.
    pub fn new() -> FleetMock {
        let script = Arc::new(MockRegistry::default());
        let fleet = Fleet::played(script.clone());
        FleetMock { script, fleet }
    }

    /// Returns the mocked [`Fleet`]. Pass it to the layers and services under test.
    pub fn fleet(&self) -> Fleet {
        self.fleet.clone()
    }

    /// Adds an active tenant with these selectors, replacing any tenant with the same slug.
    pub fn tenant(&self, slug: &str, names: impl IntoIterator<Item = Selector>) -> TenantId {
        let names: Vec<Selector> = names.into_iter().collect();
        let mut state = self.script.state.lock();
        let known = state.tenants.values().find(|known| known.slug() == slug);
        let tenant =
            known.map_or_else(|| TenantId::from_random(rand::random()), |known| known.tenant.clone());
        state.tenants.retain(|_, known| known.tenant != tenant);
        let resolution = Arc::new(resolution(&tenant, slug, &names));
        state.tenants.extend(names.into_iter().map(|name| (name, resolution.clone())));
        tenant
    }

    /// Points the tenant's read and write pools at this PostgreSQL server.
    pub fn database(&self, tenant: &TenantId, options: PgConnectOptions) {
        let mut state = self.script.state.lock();
        state.pools.remove(tenant);
        state.databases.insert(tenant.clone(), options);
    }

    /// Sets one of the tenant's settings.
    pub fn setting(&self, tenant: &TenantId, name: &str, value: Setting) {
        let mut state = self.script.state.lock();
        for known in state.tenants.values_mut().filter(|known| known.tenant == *tenant) {
            let mut settings = known.strings.settings().cloned().unwrap_or_default();
            Arc::make_mut(&mut settings).insert(name.to_owned(), value.clone());
            Arc::make_mut(known).strings = known.strings.clone().with_settings(Some(settings));
        }
    }

    /// Sets the attributes by which a [`TenantFilter`] selects this tenant.
    pub fn attributes(&self, tenant: &TenantId, channel: &str, labels: &[(&str, &str)], is_copy: bool) {
        let attributes = Attributes {
            channel: channel.to_owned(),
            labels: labels.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
            is_copy,
        };
        self.script.state.lock().attributes.insert(tenant.clone(), attributes);
    }

    /// Makes this selector fail to resolve.
    pub fn fail(&self, name: &Selector, failure: Failure) {
        self.script.state.lock().failures.insert(name.clone(), failure);
    }

    /// Clears the failure that [`fail`](FleetMock::fail) injected.
    pub fn mend(&self, name: &Selector) {
        self.script.state.lock().failures.remove(name);
    }
}

impl Default for FleetMock {
    fn default() -> FleetMock {
        FleetMock::new()
    }
}

impl MockRegistry {
    pub(crate) fn resolve(&self, name: &Selector) -> Result<Arc<Resolution>, Error> {
        let state = self.state.lock();
        if let Some(failure) = state.failures.get(name) {
            return Err(failure.error(name));
        }
        let found = state.tenants.get(name).cloned();
        found.ok_or_else(|| Error::Unknown(name.to_string()))
    }

    pub(crate) fn tenants(&self, filter: &TenantFilter) -> Vec<Arc<Resolution>> {
        let state = self.state.lock();
        let mut selected = HashMap::new();
        for (name, known) in &state.tenants {
            let of = state.attributes.get(&known.tenant).cloned().unwrap_or_default();
            let is_active = state.failures.get(name) != Some(&Failure::Suspended);
            if is_active && filter.selects(&of.channel, &of.labels, of.is_copy) {
                selected.insert(&known.tenant, known.clone());
            }
        }
        selected.into_values().collect()
    }

    /// Returns the tenant's pool. The same pool is returned until `FleetMock::database` is called for the tenant.
    pub(crate) fn pool(&self, tenant: &TenantId) -> PgPool {
        let mut state = self.state.lock();
        if let Some(pool) = state.pools.get(tenant) {
            return pool.clone();
        }
        let pool = match state.databases.get(tenant) {
            Some(options) => PgPoolOptions::new().connect_lazy_with(options.clone()),
            None => PgPoolOptions::new()
                .acquire_timeout(TIMEOUT)
                .connect_lazy_with(PgConnectOptions::new_without_pgpass().host("127.0.0.1").port(1)),
        };
        state.pools.insert(tenant.clone(), pool.clone());
        pool
    }

    pub(crate) async fn close(&self) {
        let pools = std::mem::take(&mut self.state.lock().pools);
        futures::future::join_all(pools.values().map(PgPool::close)).await;
    }
}

impl Failure {
    fn error(self, name: &Selector) -> Error {
        match self {
            Failure::Unavailable => Status::unavailable("no node answers").into(),
            Failure::Busy => Status::resource_exhausted("try again later").into(),
            Failure::Denied => Status::permission_denied("this service lacks permission").into(),
            Failure::Suspended => {
                Error::NotServing { tenant: name.to_string(), state: "suspended".to_owned() }
            }
        }
    }
}

fn resolution(tenant: &TenantId, slug: &str, names: &[Selector]) -> Resolution {
    let database = tenant.to_string();
    let strings = PackedStrings::new(slug, &format!("{tenant}_a"), &database, names.iter().cloned());
    Resolution {
        tenant: tenant.clone(),
        state: State::Active,
        placement: PlacementNumber(1),
        epoch: Epoch(1),
        credential_version: 1,
        schema_version: 1,
        changed: Revision(1),
        not_ready: None,
        home: Arc::new(GroupEndpoints {
            region: "mock".to_owned(),
            group: "mock".to_owned(),
            write: Some(Host { host: "127.0.0.1".to_owned(), port: 1 }),
            read: Vec::new(),
            changing_primary: false,
            switching: false,
            server_ca_pem: String::new(),
            is_external: false,
        }),
        strings: strings.expect("a slug is shorter than 65,536 bytes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_skips_copies_and_continues_after_one_tenant_fails() {
        let mock = FleetMock::new();
        for slug in ["a", "b", "copy"] {
            let tenant = mock.tenant(slug, [Selector::slug(slug).unwrap()]);
            mock.attributes(&tenant, "ehr", &[("plan", "gold")], slug == "copy");
        }
        let mut visited = Vec::new();
        let job = |tenant: Arc<Resolution>| {
            visited.push(tenant.slug().to_owned());
            std::future::ready(if tenant.slug() == "a" { Err("no mail") } else { Ok(()) })
        };
        let filter = TenantFilter::default().channel("ehr").label("plan", "gold");
        let error = mock.fleet().for_each_tenant(&filter, 1, job).await.unwrap_err();
        assert_eq!(error.to_string(), "the job failed for 1 of the tenants; a: no mail");
        assert_eq!(visited, ["a", "b"]);
    }

    #[tokio::test]
    async fn a_mocked_tenant_has_the_settings_that_the_test_gives_it() {
        let mock = FleetMock::new();
        let [a, b] = ["a", "b"].map(|slug| Selector::slug(slug).unwrap());
        let tenant = mock.tenant("a", [a.clone()]);
        mock.tenant("b", [b.clone()]);
        mock.setting(&tenant, "beds", Setting::Int(900));
        let fleet = mock.fleet();
        assert_eq!(fleet.resolve(&a).await.unwrap().setting("beds"), Some(&Setting::Int(900)));
        assert_eq!(fleet.resolve(&b).await.unwrap().settings().count(), 0);
    }
}
