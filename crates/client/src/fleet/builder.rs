//! Configures a `Fleet` and starts its background tasks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use reeve_pki::Credentials;
use tokio::sync::{Semaphore, mpsc, watch};

use super::deadline::SWITCH_TIMEOUT;
use super::reachability::Reachability;
use super::{ASKING_MAX, Fleet, FleetInner};
use crate::cache::Cache;
use crate::offline::OfflineCache;
use crate::offline::sync::OfflineSync;
use crate::pools::{Budget, Pools, acknowledge};
use crate::rpc::Api;
use crate::single_flight::SingleFlight;
use crate::stats::counters::Counters;
use crate::watch::Watch;
use crate::{Error, IdentityFiles, Limits, identity};

/// Where this service's certificate and key come from.
enum IdentitySource {
    InMemory(Credentials),
    OnDisk(IdentityFiles),
}

/// Configures a [`Fleet`]; see [`Fleet::builder`].
pub struct Builder {
    nodes: Vec<String>,
    identity: Option<IdentitySource>,
    network: String,
    limits: Limits,
    switch_timeout: Duration,
    watch: bool,
    offline_cache: Option<PathBuf>,
}

impl Builder {
    /// The API addresses of the registry nodes, as `host:port`. Any subset will do.
    pub fn nodes<S: Into<String>>(mut self, nodes: impl IntoIterator<Item = S>) -> Builder {
        self.nodes = nodes.into_iter().map(Into::into).collect();
        self
    }

    /// Reads this service's certificate, key and root certificate from files. The certificate is renewed halfway
    /// through its lifetime, in memory and on disk. Several processes may share the files.
    pub fn identity(mut self, files: IdentityFiles) -> Builder {
        self.identity = Some(IdentitySource::OnDisk(files));
        self
    }

    /// Uses an identity held in memory. Renewals are not saved, so a restarted process needs a certificate that has not
    /// expired.
    pub fn credentials(mut self, credentials: Credentials) -> Builder {
        self.identity = Some(IdentitySource::InMemory(credentials));
        self
    }

    /// The network this process is in, which selects the database endpoints. Default: `default`.
    pub fn network(mut self, network: impl Into<String>) -> Builder {
        self.network = network.into();
        self
    }

    /// Limits for pools and connections.
    pub fn limits(mut self, limits: Limits) -> Builder {
        self.limits = limits;
        self
    }

    /// How long [`Fleet::resolve`], [`Fleet::pool`] and [`Fleet::begin`] wait while an online move switches a tenant
    /// to its new group. A value below [`Limits::patience`] has no effect. Default: 30 s.
    pub fn switch_timeout(mut self, timeout: Duration) -> Builder {
        self.switch_timeout = timeout;
        self
    }

    /// Whether to keep the cache up to date with a watch stream. On by default; turn it off in short-lived programs.
    pub fn watch(mut self, watch: bool) -> Builder {
        self.watch = watch;
        self
    }

    /// Saves addresses and passwords in this file, so that the service can resolve tenants and open pools while no
    /// registry node answers, even after a restart. An operator allows this for each group with `reeve group offline`,
    /// which also sets how long the saved data stays valid.
    ///
    /// The passwords are not encrypted, but only the file's owner can read them. The file's folder must exist. Several
    /// processes of one service may share the file. [`watch`](Builder::watch) must be on.
    pub fn offline_cache(mut self, file: impl Into<PathBuf>) -> Builder {
        self.offline_cache = Some(file.into());
        self
    }

    /// Builds the [`Fleet`]. Must be called inside a tokio runtime. The registry does not have to be reachable, because
    /// connections are opened on first use.
    pub fn build(self) -> Result<Fleet, Error> {
        let (credentials, files) = match self.identity {
            Some(IdentitySource::OnDisk(files)) => (files.credentials()?, Some(files)),
            Some(IdentitySource::InMemory(credentials)) => (credentials, None),
            None => {
                return Err(Error::Invalid { what: "identity", why: "none was given".to_owned() });
            }
        };
        if self.offline_cache.is_some() && !self.watch {
            return Err(Error::Invalid {
                what: "offline cache",
                why: "it needs the watch, which is turned off".to_owned(),
            });
        }
        let open = |path| OfflineCache::open(path, &credentials.spiffe().to_string(), &self.network);
        let offline = self.offline_cache.map(open).transpose()?.map(Arc::new);
        let api = Api::connect(&self.nodes, &credentials)?;
        // This name identifies the process to the registry. It is also the `application_name` of the process's
        // PostgreSQL sessions, which every role on the server can read. The name is random so that it reveals
        // nothing.
        let instance = format!("reeve-{:016x}", rand::random::<u64>());
        let (ack_sender, due) = mpsc::unbounded_channel();
        let (cache, pools) = (
            Arc::new(Cache::default()),
            Arc::new(Pools::new(self.limits, Budget::of_process(), instance, ack_sender)),
        );
        let counts = Arc::new(Counters::default());
        let (ready, is_ready) = watch::channel(false);
        let watching = self.watch.then(|| {
            let watch = Watch {
                channel: api.channel().clone(),
                cache: cache.clone(),
                counts: counts.clone(),
                network: self.network.clone(),
                ready,
                pools: pools.clone(),
            };
            tokio::spawn(watch.run())
        });
        let acknowledging = tokio::spawn(acknowledge::run(api.clone(), pools.held().clone(), due));
        let saving = offline.clone().map(|offline| {
            let sync = OfflineSync {
                offline,
                api: api.clone(),
                cache: cache.clone(),
                pools: pools.clone(),
                credentials: credentials.clone(),
                files: files.clone(),
            };
            tokio::spawn(sync.run())
        });
        let trust = {
            let pools = pools.clone();
            move |roots_pem: String| pools.trust(roots_pem)
        };
        let renewing = tokio::spawn(identity::keep_fresh(api.clone(), credentials, files, trust));
        let inner = FleetInner {
            server_ca: Default::default(),
            api,
            network: self.network,
            cache,
            pools,
            switch_timeout: self.switch_timeout,
            flights: SingleFlight::default(),
            asking: Semaphore::new(ASKING_MAX),
            away: Reachability::default(),
            ready: is_ready,
            counts,
            offline,
            tasks: watching.into_iter().chain(saving).chain([acknowledging, renewing]).collect(),
            #[cfg(feature = "mock")]
            script: None,
            #[cfg(feature = "stand")]
            password: None,
        };
        Ok(Fleet { inner: Arc::new(inner) })
    }
}

impl Fleet {
    /// Returns a builder for a `Fleet`.
    pub fn builder() -> Builder {
        Builder {
            nodes: Vec::new(),
            identity: None,
            network: "default".to_owned(),
            limits: Limits::default(),
            switch_timeout: SWITCH_TIMEOUT,
            watch: true,
            offline_cache: None,
        }
    }
}
