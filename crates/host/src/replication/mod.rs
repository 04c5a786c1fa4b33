//! Carries out replication and failover on this member. The registry decides the topology, and the agent applies it.
//!
//! ```text
//! sync ── report ─► registry ── topology ─► saved ─► member ─┬─► alone     the group's only member
//!   │                                                        ├─► primary   promote, quorum, heartbeat, switchover
//!   └─► lease ─► guard                                       ├─► standby   detach and report a position
//!         ▲                                                  └─► follow    stream; or rebuild by rewind or clone
//!         └── heartbeats that standbys have flushed
//! ```

mod health;
mod lease;
mod member;
mod overrides;
mod primary;
mod reverted;
mod saved;
mod slots;
mod sole_member;
mod standby;
mod startup;
mod streams;
mod sync;
mod timeline;
mod topology;
mod unlogged;

pub use self::startup::{expect_group, learn_group};

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use reeve_client::Credentials;
use reeve_client::grpc::Api;
use reeve_domain::group::replication::Role;
use reeve_proto::v1::MemberRole;
use tokio::runtime::{Builder, Handle};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use self::lease::Lease;
use self::member::Member;
use self::reverted::PositionFile;
use self::saved::{Data, Stage, Store};
use self::topology::Phase;
use crate::admission::Admission;
use crate::guard;
use crate::handle::Host;
use crate::installation::settings::HostSettings;
use crate::members::MemberSettings;
use crate::mode::Mode;
use crate::pitr::{self, Pitr};
use crate::tasks::Tasks;

/// The timeout for ending the sessions that an earlier agent process left in PostgreSQL. The wait is bounded, because
/// the agent must start even if PostgreSQL is frozen. Otherwise the agent could not replace the frozen server.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(1);
/// After the agent stops a primary, it reports the stop and waits up to this long for the registry to acknowledge the
/// report.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Used instead of `HANDOVER_TIMEOUT` when replication is asynchronous. It is longer, because without the report the
/// registry could elect a standby that lacks the last commits.
const ASYNC_HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// The limit for a whole shutdown. systemd, Compose and Kubernetes kill the agent after ten minutes, and it must say
/// before then what is not archived.
const STOP_TIMEOUT: Duration = Duration::from_secs(9 * 60);

/// The capabilities that the agent announces to the registry, in addition to the steps that it can run.
pub fn capabilities() -> Vec<String> {
    vec![
        reeve_domain::group::replication::lease::CAPABILITY.to_owned(),
        reeve_domain::group::replication::lease::LONG_CAPABILITY.to_owned(),
        reeve_domain::group::primary_opening::CAPABILITY.to_owned(),
        reeve_domain::stream::cdc::CAPABILITY.to_owned(),
        reeve_domain::stream::cdc::EDIT_CAPABILITY.to_owned(),
    ]
}

/// This member's replication state, for probes and metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub role: Role,
    pub epoch: u64,
    pub has_standbys: bool,
    /// A standby is connected to its primary.
    pub streaming: bool,
    /// How many bytes of WAL a standby still has to replay, as far as the standby knows.
    pub lag_bytes: u64,
    /// A standby has received no WAL for at least this long.
    pub quiet_ms: u64,
    is_open: bool,
    lease_deadline: Option<Duration>,
}

impl Status {
    /// The status of an agent that does not run PostgreSQL itself.
    pub fn without_lease(role: Role, epoch: u64) -> Status {
        Status { role, epoch, is_open: role == Role::Primary, ..Status::default() }
    }

    /// Whether this member is the primary, admits tenants, and has a lease if it needs one.
    pub fn is_open_primary(&self) -> bool {
        self.role == Role::Primary && self.is_open && self.has_lease()
    }

    /// Whether the lease is valid, or none is needed.
    pub fn has_lease(&self) -> bool {
        self.lease_remaining().is_none_or(|left| left > guard::QUIT_BEFORE)
    }

    /// The time left on the lease, or `None` if this member needs no lease.
    pub fn lease_remaining(&self) -> Option<Duration> {
        self.lease_deadline.map(|deadline| deadline.saturating_sub(guard::now()))
    }
}

/// The parts of the agent's configuration that replication needs.
pub struct MemberConfig {
    pub name: String,
    /// The agent's own folder, which holds the saved topology and the guard's files.
    pub agent_dir: PathBuf,
    /// The addresses of the registry's nodes.
    pub registry_nodes: Vec<String>,
}

/// Owns PostgreSQL's process, in a group of any size.
pub struct Replicator {
    member: Arc<Member>,
}

impl Replicator {
    /// Starts replication. If this is the group's only member, PostgreSQL is running when this function returns.
    /// Otherwise PostgreSQL starts in the background.
    pub async fn start(
        config: &MemberConfig,
        settings: HostSettings,
        credentials: &Credentials,
        api: &Api,
        tasks: &Tasks,
    ) -> anyhow::Result<Replicator> {
        let store = Store::open(&config.agent_dir)?;
        let decided = startup::decide(&store, config, &settings.data_dir, api).await;
        decided.context("the replication state cannot be rebuilt")?;
        let saved = store.get();
        let was_fenced = saved.has_had_standbys && settings.data_dir.join("standby.signal").exists();
        let is_alone = saved.topology.is_single_member() && saved.stage == Stage::Open && !was_fenced;
        let folders = (config.agent_dir.clone(), settings.data_dir.clone());
        let status = watch::Sender::default();
        let lease = Lease::new(folders, status.clone());
        lease.set_length(saved.topology.lease_ms);
        if is_alone && saved.has_had_standbys {
            // An earlier agent may have died before it disarmed the guard.
            lease.guard().await?;
            lease.release()?;
        }
        let positions = PositionFile::open(&config.agent_dir)?;
        let host = Host::open_dir(settings, !is_alone, saved.topology.claim.clone(), tasks.clone()).await;
        let host = host.context("PostgreSQL did not start")?;
        if is_alone {
            host.members().settings.lock().keeps_certificate = saved.topology.keeps_certificate;
            reverted::start_alone(&host, &positions).await.context("PostgreSQL did not start")?;
        }
        // A new standby starts with the settings for streams, so that it needs no restart later.
        if saved.topology.has_streams && !host.installation().has_data() {
            host.config_files().set_has_streams(true).await?;
        }
        let member = Arc::new(Member {
            name: config.name.clone(),
            agent_dir: config.agent_dir.clone(),
            admission: Admission::start(api.clone(), host.clone()),
            host,
            store,
            lease,
            positions,
            answers: watch::Sender::default(),
            status,
            report_changed: Notify::new(),
            lease_thread: start_lease_thread().context("the lease thread cannot be started")?,
            memory: Default::default(),
        });
        match is_alone {
            true => {
                member.check_before_opening(api).await.context("PostgreSQL cannot be opened to tenants")?;
                member.set_role(MemberRole::Primary);
            }
            false => member.take_over().await?,
        }
        member.edit_report(|report| report.epoch = saved.topology.epoch);

        // Open separate registry connections in the lease thread's runtime, so that their I/O also runs on the lease
        // thread.
        let own_api = {
            let _context = member.lease_thread.enter();
            Api::connect(&config.registry_nodes, credentials)?
        };
        let reports = sync::run(member.clone(), own_api);
        tasks.spawn_on("replication reports", reports, &member.lease_thread);
        if !is_alone && member.host.postmaster().exists() {
            // End an earlier agent's leftover sessions. A failure must not keep this agent from starting.
            let _ = timeout(ADOPTION_TIMEOUT, member.host.server().end_former_sessions()).await;
        }
        tasks.spawn("replication", member.clone().run());
        tasks.spawn("member health", member.clone().check_health());
        tasks.spawn("setting overrides", member.clone().undo_overrides());
        tasks.spawn("unlogged tables", member.clone().watch_unlogged());
        tasks.spawn("wal_level", member.clone().follow_wal_level());
        Ok(Replicator { member })
    }

    pub fn host(&self) -> Host {
        self.member.host.clone()
    }

    /// Starts a task that checks whether this primary's data has reverted to an older state. If it has, the server
    /// rejects tenants until an operator resumes the server. The returned receiver holds the epoch in which the server
    /// was last resumed, or 0 if it never was.
    pub fn watch_position(&self, api: Api, pitr: Pitr) -> watch::Receiver<u64> {
        let (resumed, receiver) = watch::channel(0);
        self.member
            .host
            .tasks()
            .spawn("WAL position", self.member.clone().watch_position(api, pitr, resumed));
        receiver
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.member.status.subscribe()
    }

    /// Shuts PostgreSQL down, and archives a primary's last WAL. Fails if a commit may be missing from the archive.
    pub async fn stop(&self, pitr: &Pitr) -> anyhow::Result<()> {
        let member = &self.member;
        let stopping = async {
            let last_wal = if member.may_be_primary() || !member.host.members().has_standbys() {
                tokio::select! {
                    biased;
                    last_wal = pitr.prepare_shutdown() => last_wal,
                    () = member.lease.wait_until_nearly_out() => pitr.last_wal(),
                }
            } else {
                None
            };
            member.memory.lock().awaits_archiver = last_wal.as_ref().is_some_and(|last| last.keeps_up);
            let is_unreported = self.hand_over().await?;
            let archived = match last_wal {
                Some(last_wal) => last_wal.archive(|| member.topology().upstream.is_some()).await,
                None => Ok(()),
            };
            if is_unreported {
                // The registry may be electing its own leader. Without the report, a failover waits for the whole lease.
                self.wait_until_stop_is_known(member.lease.extra().min(ASYNC_HANDOVER_TIMEOUT)).await;
            }
            archived.map_err(anyhow::Error::from)
        };
        timeout(STOP_TIMEOUT, stopping).await.unwrap_or_else(|_| {
            let why = format!("the shutdown has taken {} minutes", STOP_TIMEOUT.as_secs() / 60);
            Err(pitr::shutdown::not_archived(&member.host.settings().data_dir, why).into())
        })
    }

    /// Shuts PostgreSQL down. A primary with standbys then reports that to the registry, which promotes a standby.
    /// Returns true if the registry has not acknowledged that report yet.
    async fn hand_over(&self) -> anyhow::Result<bool> {
        let member = &self.member;
        let hands_over = member.host.members().has_standbys() && member.may_be_primary();
        if hands_over && member.host.postmaster().is_ready() {
            let tenants = member.memory.lock().unlogged.as_ref().map_or(0, |(_, scan)| scan.tenant_count);
            if tenants > 0 {
                tracing::warn!(
                    tenants,
                    "the next primary starts with empty unlogged tables; see `reeve group history`"
                );
            }
            let prepare = async {
                let streams = member.catch_up_streams().await;
                member.prepare_shutdown("").await;
                member.drain_streams(streams).await;
            };
            tokio::select! {
                () = prepare => {}
                () = member.lease.wait_until_nearly_out() => {
                    tracing::warn!("the lease is not being renewed, so PostgreSQL shuts down at once");
                }
            }
        }
        let quorum = member.topology().quorum;
        let limit = match quorum.synchronous || quorum.standbys.is_empty() {
            true => HANDOVER_TIMEOUT,
            false => ASYNC_HANDOVER_TIMEOUT,
        };
        if let Err(error) = member.host.supervisor().stop().await {
            // After the shutdown checkpoint, PostgreSQL waits only for a slow archiver, whose work the agent takes over.
            anyhow::ensure!(member.shutdown_lsn().await.is_some(), "PostgreSQL did not stop: {error}");
            member.host.postmaster().kill().await.context("PostgreSQL did not stop")?;
        }
        Ok(hands_over && !self.wait_until_stop_is_known(limit).await)
    }

    /// Returns whether the registry has learned within `limit` that the primary has stopped.
    async fn wait_until_stop_is_known(&self, limit: Duration) -> bool {
        let mut answers = self.member.answers.subscribe();
        let is_known = answers.wait_for(|answer| {
            answer.as_ref().is_some_and(|answer| {
                answer.reported == (MemberRole::Stopped, answer.topology.epoch)
                    && !answer.topology.is_led_here()
            })
        });
        timeout(limit, is_known).await.is_ok()
    }
}

impl Member {
    /// Adopts PostgreSQL in the state in which an earlier agent process left it. Does not start PostgreSQL.
    async fn take_over(&self) -> anyhow::Result<()> {
        let host = &self.host;
        let is_running = host.postmaster().exists();
        // The agent may have lost its saved state and reconstructed it. The state then does not show whether a clone
        // or rewind was interrupted. So look for signs of an interruption on disk.
        if !is_running && self.store.get().wal_epoch == 0 && self.shows_rebuild() {
            self.store.update(|saved| saved.data = Data::Incomplete).await?;
        }
        let saved = self.store.get();
        let topology = &saved.topology;
        // An operator may have promoted this standby by hand.
        if is_running && !host.installation().has_standby_signal() && saved.stage == Stage::Passive {
            host.postmaster().kill().await?;
        }
        let is_primary = is_running && self.may_be_primary();
        let settings = match is_primary {
            true => MemberSettings {
                synchronous_standby_names: topology.quorum.setting(),
                ..self.passive_settings()
            },
            false if saved.wal_epoch == topology.epoch && topology.phase != Phase::Removed => {
                self.following_settings().unwrap_or_else(|_| self.passive_settings())
            }
            false => self.passive_settings(),
        };
        let mode = match saved.stage {
            Stage::Open if is_running && topology.is_primary_here() => Mode::Primary,
            Stage::Passive if is_running && !settings.primary_conninfo.is_empty() => Mode::Standby,
            _ => Mode::Closed,
        };
        self.lease.guard().await?;
        match is_primary {
            true => self.lease.inherit().await?,
            false => self.lease.release()?,
        }
        if is_primary && topology.is_primary_here() && !topology.quorum.standbys.is_empty() {
            self.lease.enforce().await?;
        }
        if !is_running && self.may_be_primary() {
            // The postmaster's children may have outlived it.
            host.postmaster().kill().await?;
        }
        host.assume(settings, mode, saved.data != Data::Incomplete).await?;
        self.set_role(match (is_running, is_primary) {
            (false, _) => MemberRole::Stopped,
            (true, true) => MemberRole::Primary,
            (true, false) => MemberRole::Standby,
        });
        Ok(())
    }
}

/// A thread for the tasks that renew the lease. It lasts as long as the process.
fn start_lease_thread() -> std::io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let thread = std::thread::Builder::new().name("lease".to_owned());
    thread.spawn(move || {
        // Run at the same high priority as the guard, the process that stops PostgreSQL when the lease expires.
        // Otherwise a busy host could delay the renewals until the guard does so. On Linux the call affects only this
        // thread. The call may fail, because it needs a privilege that the agent may not have.
        let _ = rustix::process::setpriority_process(None, -20);
        runtime.block_on(std::future::pending::<()>())
    })?;
    Ok(handle)
}
