//! The server that an agent manages: PostgreSQL on this machine, or an external server.
//!
//! Steps and loops ask a [`Hosting`] for the few things that differ between the two.

mod admission;
pub(crate) mod disable;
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
#[allow(clippy::large_enum_variant, reason = "an agent has only a few of them")]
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

    /// The handle for SQL. On an external server, it opens admin sessions only while this agent is the acting one.
    pub fn server(&self) -> &Server {
        match self {
            Hosting::Own(host) => host.server(),
            Hosting::External(external) => external.server(),
        }
    }

    /// The owner of all background work.
    pub fn tasks(&self) -> &Tasks {
        match self {
            Hosting::Own(host) => host.tasks(),
            Hosting::External(external) => external.tasks(),
        }
    }

    /// An acting agent is `Primary`, and a spare agent `Standby`.
    pub fn mode(&self) -> Mode {
        match self {
            Hosting::Own(host) => host.mode(),
            Hosting::External(external) => external.mode(),
        }
    }

    /// Runs `work` while the mode is `Primary`. Returns `None` if it is not, or if it changes before `work` ends.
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
        // The sender lives as long as `self`.
        let _ = self.watch_mode().wait_for(|mode| *mode == Mode::Primary).await;
    }

    fn watch_mode(&self) -> tokio::sync::watch::Receiver<Mode> {
        match self {
            Hosting::Own(host) => host.watch_mode(),
            Hosting::External(external) => external.watch_mode(),
        }
    }

    /// Runs one health check. For an external server, returns the monitor's latest result,
    /// which it renews twice a second.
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

    /// Changes when PostgreSQL has restarted, or the provider has failed over.
    pub fn starts(&self) -> u32 {
        match self {
            Hosting::Own(host) => host.postmaster().starts(),
            Hosting::External(external) => external.starts(),
        }
    }

    /// The roles that may log in. For an external server, the list is read from the catalog whenever the agent begins
    /// to act, and its checksums are empty if the account cannot read verifiers.
    pub fn desired_logins(&self) -> &DesiredLogins {
        match self {
            Hosting::Own(host) => host.desired_logins(),
            Hosting::External(external) => external.desired_logins(),
        }
    }

    /// Whether work that began at `since` failed with this code only because the provider was changing its server.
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
