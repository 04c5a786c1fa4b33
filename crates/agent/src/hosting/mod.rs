//! The server that an agent manages: PostgreSQL on this machine, or an external server.
//!
//! [`Hosting`] hides the few differences between these two kinds of server from the steps and background loops.
//! A local server that was taken over is also shared, as every external one is. For that, ask the [`Server`].

mod admission;
pub(crate) mod disable;
pub(crate) mod old_logins;
mod streams;
mod support;

use reeve_database::Server;
use reeve_host::desired_logins::DesiredLogins;
use reeve_host::handle::ServerHealth;
use reeve_host::liveness::CheckResult;
use reeve_host::tasks::Tasks;
use reeve_host::{Host, Mode};

use crate::external::External;

pub(crate) use self::admission::MAY_END;
pub(crate) use self::support::no_wal_archive;
pub use crate::external::BLOCKED;

/// A handle to the agent's server. Cheap to clone.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "an agent has only a few values of this type")]
pub enum Hosting {
    Own(Host),
    External(External),
}

impl From<Host> for Hosting {
    fn from(host: Host) -> Hosting {
        Hosting::Own(host)
    }
}

impl From<&Host> for Hosting {
    fn from(host: &Host) -> Hosting {
        Hosting::Own(host.clone())
    }
}

impl From<&Hosting> for Hosting {
    fn from(hosting: &Hosting) -> Hosting {
        hosting.clone()
    }
}

impl From<External> for Hosting {
    fn from(external: External) -> Hosting {
        Hosting::External(external)
    }
}

impl Hosting {
    /// The local instance, for work that needs its files, processes or log. `None` for an external server.
    pub fn own(&self) -> Option<&Host> {
        match self {
            Hosting::Own(host) => Some(host),
            Hosting::External(_) => None,
        }
    }

    pub fn external(&self) -> Option<&External> {
        match self {
            Hosting::Own(_) => None,
            Hosting::External(external) => Some(external),
        }
    }

    /// The handle for SQL. On an external server, it opens admin sessions only while this agent is the acting agent.
    /// The acting agent is the one agent of a group that may change the server. The other agents are spares.
    pub fn server(&self) -> &Server {
        match self {
            Hosting::Own(host) => host.server(),
            Hosting::External(external) => external.server(),
        }
    }

    /// The set of all background tasks.
    pub fn tasks(&self) -> &Tasks {
        match self {
            Hosting::Own(host) => host.tasks(),
            Hosting::External(external) => external.tasks(),
        }
    }

    /// The current mode. For an external server, the acting agent is `Primary`, and a spare agent is `Standby`.
    pub fn mode(&self) -> Mode {
        match self {
            Hosting::Own(host) => host.mode(),
            Hosting::External(external) => external.mode(),
        }
    }

    /// Runs `work` while the mode is `Primary`. Returns `None` if the mode is different at the start, or changes
    /// before `work` ends.
    pub async fn while_primary<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut mode = self.watch_mode();
        if *mode.borrow_and_update() != Mode::Primary {
            return None;
        }
        tokio::select! {
            biased;
            _ = mode.changed() => None,
            done = work => Some(done),
        }
    }

    /// Returns once the mode is `Primary`.
    pub async fn wait_until_primary(&self) {
        // The wait cannot fail, because the sender lives as long as `self`.
        let _ = self.watch_mode().wait_for(|mode| *mode == Mode::Primary).await;
    }

    fn watch_mode(&self) -> tokio::sync::watch::Receiver<Mode> {
        match self {
            Hosting::Own(host) => host.watch_mode(),
            Hosting::External(external) => external.watch_mode(),
        }
    }

    /// Runs one health check. For an external server, returns the latest result of the monitor, which checks twice a
    /// second.
    pub async fn health(&self) -> ServerHealth {
        match self {
            Hosting::Own(host) => host.health().await,
            Hosting::External(external) => external.health(),
        }
    }

    /// Whether PostgreSQL answers.
    pub async fn is_up(&self) -> bool {
        self.health().await.check == CheckResult::Answered
    }

    /// Whether [`Hosting::server`] is expected to open a session now. False for a spare agent.
    pub fn is_ready(&self) -> bool {
        match self {
            Hosting::Own(host) => host.postmaster().is_ready(),
            Hosting::External(external) => external.mode() == Mode::Primary,
        }
    }

    /// A counter that changes when PostgreSQL has restarted, or the provider has failed over.
    pub fn starts(&self) -> u32 {
        match self {
            Hosting::Own(host) => host.postmaster().starts(),
            Hosting::External(external) => external.starts(),
        }
    }

    /// The roles that may log in. For an external server, the agent reads the list from the catalog whenever it
    /// becomes the acting agent. The checksums in that list are empty if the account cannot read password verifiers.
    pub fn desired_logins(&self) -> &DesiredLogins {
        match self {
            Hosting::Own(host) => host.desired_logins(),
            Hosting::External(external) => external.desired_logins(),
        }
    }

    /// Whether an outage of the external server, such as a restart or a failover, explains a failure with this code.
    /// `since` is when the failed work began.
    pub(crate) async fn is_outage(&self, code: &str, since: tokio::time::Instant) -> bool {
        match self {
            Hosting::Own(_) => false,
            Hosting::External(external) => external.is_outage(code, since).await,
        }
    }

    /// Whether Reeve replicates the server to other members.
    pub fn has_standbys(&self) -> bool {
        self.own().is_some_and(|host| host.members().has_standbys())
    }
}
