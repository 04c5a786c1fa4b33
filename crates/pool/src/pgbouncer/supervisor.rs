//! Keeps PgBouncer running, and reloads it when the file that lists the tenants changes.
//!
//! A tenant is paused in PgBouncer while its primary changes. That happens in a failover, and in the "switch" of an
//! online move, when the tenant's clients change over to the new group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use reeve_cli_core::Caller;
use reeve_cli_core::failure::Failure;
use reeve_client::v1;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::admin::{Console, Target};
use super::process::{Installation, Process};

/// The interval between checks while a tenant's primary is changing.
const BUSY_PERIOD: Duration = Duration::from_millis(200);
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// How long connections to a former primary may remain before they are killed. If that host is frozen, its queries
/// never end, and their connections would stay in the pool forever.
const FORMER_PRIMARY_TIMEOUT: Duration = Duration::from_secs(3);
/// If updating PgBouncer fails for this long, PgBouncer is restarted. Otherwise it would keep sending queries to old
/// addresses.
const FAILING_MAX: Duration = Duration::from_secs(30);
const RESTART_PAUSE: Duration = Duration::from_secs(1);
const LOGINS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait for pending logins before pausing a tenant for the switch of an online move. The wait is short,
/// because the pause must begin before the old server closes the tenant's connections.
const SWITCH_LOGINS_TIMEOUT: Duration = Duration::from_millis(200);
const LOGINS_POLL: Duration = Duration::from_millis(10);

/// The contents of the tenants' file. Tenants are identified by slug.
#[derive(Clone, Default)]
struct Routes {
    /// Increases each time the file changes.
    generation: u64,
    targets: BTreeMap<String, Target>,
    /// Each tenant's placement number and epoch.
    epochs: BTreeMap<String, (u64, u64)>,
    changing_primary: BTreeSet<String>,
    /// The tenants in `changing_primary` that are in the switch of an online move.
    switching: BTreeSet<String>,
}

impl Routes {
    /// Whether the tenant's primary has changed since `before`. After a provider's failover, the address is the same
    /// and only the epoch differs.
    fn has_new_primary(&self, before: &Routes, slug: &str) -> bool {
        let (Some(old), Some(new)) = (before.targets.get(slug), self.targets.get(slug)) else {
            return false;
        };
        (&old.host, old.port, before.epochs.get(slug)) != (&new.host, new.port, self.epochs.get(slug))
    }
}

/// PgBouncer's state at the last check: the generation of the file that it has loaded, and the tenants that still have
/// old connections.
#[derive(Default)]
struct Applied {
    generation: u64,
    with_old_connections: Vec<String>,
}

/// The handle through which `ConfigWriter` talks to the supervisor.
pub(crate) struct Link {
    routes: watch::Sender<Routes>,
    applied: watch::Receiver<Applied>,
}

impl Link {
    /// Reports the tenants that the file now lists.
    pub fn publish(&self, listed: &[&v1::Resolution], has_file_changed: bool) {
        let target = |tenant: &&v1::Resolution| {
            let write = tenant.write.as_ref()?;
            let target = Target {
                host: write.host.clone(),
                port: write.port,
                database: tenant.database.clone(),
                role: tenant.role.clone(),
            };
            Some((tenant.slug.clone(), target))
        };
        let changing = listed.iter().filter(|tenant| tenant.changing_primary);
        self.routes.send_modify(|routes| {
            routes.generation += u64::from(has_file_changed);
            routes.targets = listed.iter().filter_map(target).collect();
            routes.epochs =
                listed.iter().map(|of| (of.slug.clone(), (of.placement_number, of.epoch))).collect();
            routes.changing_primary = changing.map(|tenant| tenant.slug.clone()).collect();
            routes.switching = switching(listed).collect();
        });
    }

    /// Reports the tenants that have begun a switch, so that the supervisor pauses them before the file is written.
    /// This method never resumes a tenant. `publish` resumes the tenant once the file has the tenant's new address.
    pub fn hold(&self, serving: &[&v1::Resolution]) {
        self.routes.send_if_modified(|routes| {
            let mut has_changed = false;
            for slug in switching(serving).filter(|slug| routes.targets.contains_key(slug)) {
                routes.changing_primary.insert(slug.clone());
                has_changed |= routes.switching.insert(slug);
            }
            has_changed
        });
    }

    /// Whether all of a tenant's server connections use the address and login that are now in the file.
    pub fn is_current(&self, slug: &str) -> bool {
        let applied = self.applied.borrow();
        applied.generation == self.routes.borrow().generation
            && !applied.with_old_connections.iter().any(|old| old == slug)
    }
}

fn switching(tenants: &[&v1::Resolution]) -> impl Iterator<Item = String> {
    let held = tenants.iter().filter(|tenant| tenant.switching);
    held.map(|tenant| tenant.slug.clone())
}

pub(super) struct Supervisor<'a> {
    installation: &'a Installation,
    process: Option<Process>,
    follower: Follower<'a>,
}

/// Applies the routes to the running PgBouncer. The same `Follower` is used again after PgBouncer restarts.
struct Follower<'a> {
    caller: &'a dyn Caller,
    /// The message to print when a new PgBouncer process is ready.
    greeting: String,
    has_worked: bool,
    console: Console,
    routes: watch::Receiver<Routes>,
    applied: watch::Sender<Applied>,
    loaded: Routes,
    /// The tenants whose primary has changed, and that still have connections to the former primary.
    moved: BTreeMap<String, Instant>,
}

impl<'a> Supervisor<'a> {
    pub fn new(
        installation: &'a Installation,
        caller: &'a dyn Caller,
        greeting: String,
    ) -> (Supervisor<'a>, Link) {
        let (routes, applied) = (watch::Sender::default(), watch::Sender::default());
        let link = Link { routes, applied: applied.subscribe() };
        let follower = Follower {
            caller,
            greeting,
            has_worked: false,
            console: Console::new(installation.listen, &installation.admin_password),
            routes: link.routes.subscribe(),
            applied,
            loaded: Routes::default(),
            moved: BTreeMap::new(),
        };
        (Supervisor { installation, process: None, follower }, link)
    }

    /// Runs PgBouncer, and restarts it after a failure. Gives up and returns if a new process fails during startup.
    pub async fn run(&mut self) -> Failure {
        // Wait for the list of tenants before starting PgBouncer. A readiness probe then only has to check that
        // PgBouncer's port is open.
        let _ = self.follower.routes.changed().await;
        loop {
            // A new process reads the file at startup, so mark the file as loaded. Otherwise `apply` would send a
            // needless reload, which would abort the first logins.
            self.follower.loaded.generation = self.follower.routes.borrow().generation;
            let why = match self.installation.start() {
                Ok(process) => tokio::select! {
                    exit = self.process.insert(process).exited() => match exit {
                        Ok(status) => format!("it ended with {status}"),
                        Err(error) => error.to_string(),
                    },
                    error = self.follower.run() => error.to_string(),
                },
                Err(error) => error.to_string(),
            };
            self.process = None;
            if !std::mem::take(&mut self.follower.has_worked) {
                return Failure::error("PgBouncer did not start", why).fix("see its messages above");
            }
            self.follower.caller.warn(&format!("restarting PgBouncer: {why}"));
            sleep(RESTART_PAUSE).await;
        }
    }

    pub async fn stop(&mut self) {
        if let Some(process) = self.process.take() {
            process.stop().await;
        }
    }
}

impl Follower<'_> {
    /// Keeps applying the routes to PgBouncer. If every attempt fails for `FAILING_MAX`, returns the last error.
    async fn run(&mut self) -> anyhow::Error {
        let mut failing_since = None;
        loop {
            let routes = self.routes.borrow_and_update().clone();
            let period = match self.apply(routes).await {
                Ok(period) => {
                    failing_since = None;
                    if !std::mem::replace(&mut self.has_worked, true) {
                        self.caller.info(&self.greeting);
                    }
                    period
                }
                Err(error) if failing_since.get_or_insert_with(Instant::now).elapsed() > FAILING_MAX => {
                    return error;
                }
                Err(_) => BUSY_PERIOD,
            };
            // Check again when the routes change, or after `period`.
            let _ = timeout(period, self.routes.changed()).await;
        }
    }

    /// Pauses the tenants whose password is being rotated, and waits for their pending logins to finish. Newer
    /// PgBouncer versions abort pending logins at a reload, and then refuse queries as if the server were down.
    async fn finish_logins(&mut self, routes: &Routes) -> Result<()> {
        let mut rotating = self.console.databases().await?;
        rotating.retain(|slug, loaded| {
            routes.targets.get(slug).is_some_and(|new| new.role != loaded.target.role)
        });
        for slug in rotating.keys() {
            self.console.pause(slug).await?;
        }
        self.wait_for_logins(LOGINS_TIMEOUT, |slug| rotating.contains_key(slug)).await
    }

    async fn wait_for_logins(&mut self, limit: Duration, is_meant: impl Fn(&String) -> bool) -> Result<()> {
        let deadline = Instant::now() + limit;
        while Instant::now() < deadline && self.console.with_logins().await?.iter().any(&is_meant) {
            sleep(LOGINS_POLL).await;
        }
        Ok(())
    }

    /// Pauses each tenant whose switch has just begun, but first waits for the tenant's pending logins to finish. A
    /// pause would abort a pending login, and PgBouncer would then refuse queries as if the server were down.
    async fn pause_switching(&mut self, routes: &Routes) -> Result<()> {
        for slug in &routes.switching {
            if self.loaded.targets.contains_key(slug) && !self.loaded.switching.contains(slug) {
                self.wait_for_logins(SWITCH_LOGINS_TIMEOUT, |other| other == slug).await?;
                self.console.pause(slug).await?;
            }
        }
        Ok(())
    }

    /// Updates PgBouncer to match `routes`. Returns how long to wait before the next check.
    async fn apply(&mut self, routes: Routes) -> Result<Duration> {
        self.pause_switching(&routes).await?;
        if routes.generation != self.loaded.generation {
            self.finish_logins(&routes).await?;
            self.console.reload().await?;
        }
        // Verify the reload. Some versions answer RELOAD with success although they could not read the file.
        let databases = self.console.databases().await?;
        for (slug, target) in &routes.targets {
            let is_loaded = databases.get(slug).is_some_and(|database| database.target == *target);
            ensure!(is_loaded, "it has not loaded the tenant {slug}");
            // Track the tenant's connections to its former primary, except after the switch of an online move. In a
            // switch, the old server has already closed those connections.
            let has_switched = self.loaded.switching.contains(slug);
            if !has_switched && routes.has_new_primary(&self.loaded, slug) {
                self.moved.entry(slug.clone()).or_insert_with(Instant::now);
            }
        }
        self.loaded = routes;
        let with_old_connections = self.console.with_old_connections().await?;
        self.moved.retain(|slug, _| with_old_connections.contains(slug));
        for slug in self.loaded.targets.keys() {
            let mut is_paused = databases[slug].is_paused;
            if self.moved.get(slug).is_some_and(|at| at.elapsed() > FORMER_PRIMARY_TIMEOUT) {
                self.caller.info(&format!("{slug} still uses its former primary; closing its connections"));
                self.console.command("KILL", slug).await?;
                is_paused = true;
            }
            match (is_paused, self.loaded.changing_primary.contains(slug)) {
                (false, true) => self.console.pause(slug).await?,
                (true, false) => self.console.command("RESUME", slug).await?,
                _ => {}
            }
        }
        let is_idle = self.moved.is_empty() && self.loaded.changing_primary.is_empty();
        self.applied.send_replace(Applied { generation: self.loaded.generation, with_old_connections });
        Ok(if is_idle { IDLE_PERIOD } else { BUSY_PERIOD })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routes(host: &str, placement_number: u64, epoch: u64, role: &str) -> Routes {
        let tenant = v1::Resolution {
            slug: "a".into(),
            role: role.into(),
            placement_number,
            epoch,
            write: Some(v1::Endpoint { host: host.into(), ..Default::default() }),
            ..Default::default()
        };
        let link = Link { routes: watch::Sender::default(), applied: watch::channel(Applied::default()).1 };
        link.publish(&[&tenant], true);
        link.routes.send_replace(Routes::default())
    }

    #[test]
    fn a_new_address_placement_or_epoch_is_a_new_primary_but_a_rotation_is_not() {
        let before = routes("db", 1, 1, "t_a");
        for after in [routes("other", 1, 1, "t_a"), routes("db", 2, 1, "t_a"), routes("db", 1, 2, "t_a")] {
            assert!(after.has_new_primary(&before, "a"));
        }
        assert!(!routes("db", 1, 1, "t_b").has_new_primary(&before, "a"));
        assert!(!before.has_new_primary(&Routes::default(), "a"));
    }
}
