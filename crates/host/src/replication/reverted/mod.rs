//! Notices that this primary went back in time, for example because its machine was reverted to a snapshot. The agent
//! then closes the server to tenants, until an operator chooses how to resume it.
//!
//! ```text
//! start, closed ─► compare with the registry and the archive ─► open ─► compare with the registry every second
//!                              └─► behind: closed, archiving held ◄────────────┘
//!                                     └─► the operator's choice ─► a new timeline ─► open
//! ```
//! Each comparison checks whether the server's WAL position is earlier than a position that it had already reached. In
//! a group with standbys, a member becomes the primary only through an election, and the registry makes the first
//! comparison during that election.

mod position;
mod saved;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use reeve_client::grpc::{Api, reason};
use reeve_convert::wal_position::{position_from_wire, request};
use reeve_database::Error;
use reeve_domain::group::reverted::{Finding, Report, Source, WalPosition};
use reeve_proto::backoff::Backoff;
use reeve_proto::v1::sync_wal_position_response::Choice;
use reeve_proto::v1::{ErrorReason, SyncWalPositionResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Status};
use tracing::{debug, info, warn};

pub(super) use self::saved::PositionFile;
use self::saved::Saved;
use super::member::Member;
use super::saved::Stage;
use crate::handle::Host;
use crate::mode::Mode;
use crate::pitr::{self, Pitr, reverted as archive};

const PERIOD: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a starting server waits for the WAL archive to be listed. After a timeout, the server opens, and the
/// comparison continues in the background.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);
const ARCHIVE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// While rows are being written, the agent asks the registry this often to store the server's WAL position in the Raft
/// log.
const PERSIST_EVERY: Duration = Duration::from_secs(300);
const RESUME_PAUSE_MIN: Duration = Duration::from_secs(5);
const RESUME_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The key of this check's fault and error in the member's report.
const CHECK: &str = "WAL position";

/// Starts a group's only member. If PostgreSQL was down, the server is started closed to tenants and with archiving
/// paused. The caller must then call [`Member::check_before_opening`].
pub(super) async fn start_alone(host: &Host, file: &PositionFile) -> Result<(), Error> {
    let is_reverted = file.get().finding.is_some();
    let is_down = host.installation().has_data() && !host.postmaster().exists();
    if is_down && is_reverted {
        host.supervisor().cancel_new_timeline()?;
    }
    if is_down || is_reverted {
        host.hba().close_before_start();
        archive::hold_archiving(host);
    }
    host.start_alone().await?;
    if is_down && !is_reverted {
        let (start, is_held) = (position::at_start(host).await?, archive::is_held(host));
        file.update(|saved| {
            saved.for_registry = saved.for_registry.or(Some(start));
            saved.for_archive = saved.for_archive.or(Some(start)).filter(|_| is_held);
        });
    }
    Ok(())
}

impl Member {
    /// Opens a server that [`start_alone`] has closed, unless the server went back in time. If the registry or the
    /// store does not answer, the server opens without that comparison.
    pub(super) async fn check_before_opening(&self, api: &Api) -> Result<(), Error> {
        if self.host.mode() != Mode::Closed {
            return Ok(());
        }
        let saved = self.positions.get();
        let (answer, listed) = tokio::join!(
            self.compare_with_registry(api, saved.for_registry.unwrap_or_default(), false),
            timeout(ARCHIVE_TIMEOUT, self.compare_with_archive()),
        );
        let is_replaced = answer.as_ref().is_err_and(|status| reason(status) == Some(ErrorReason::Fenced));
        if let Some(finding) = self.positions.get().finding {
            self.close_reverted(&finding).await;
        }
        // If the group has another primary, the server stays closed until the registry sends the group's topology.
        if is_replaced || self.is_reverted() {
            return Ok(());
        }
        let errors = [
            ("the registry", answer.err().map(|status| status.message().to_owned())),
            (
                "the WAL archive",
                listed.map_or(Some("it is slow".to_owned()), |read| read.err().map(|e| e.to_string())),
            ),
        ];
        for (source, error) in errors.into_iter().filter_map(|(source, error)| Some((source, error?))) {
            warn!(error, "admitting tenants, although the WAL position is not checked against {source} yet");
        }
        // Do not use `set_mode`, which would replace the saved logins with those in the catalog.
        self.host.hba().switch_mode(Mode::Primary)?;
        self.host.hba().renew().await
    }

    /// Whether this server must stay closed, because it went back in time.
    pub(super) fn is_reverted(&self) -> bool {
        self.positions.get().finding.is_some()
    }

    /// While this member is the primary, compares its WAL position with the registry and the archive. The channel
    /// `resumed` receives the last epoch in which an operator resumed the server.
    pub(super) async fn watch_position(self: Arc<Member>, api: Api, pitr: Pitr, resumed: watch::Sender<u64>) {
        let mut stages = self.store.watch();
        loop {
            if self.store.get().stage == Stage::Open {
                // `wait_for` cannot fail, because the channel's sender lives as long as `self`.
                let demoted = async { stages.wait_for(|saved| saved.stage != Stage::Open).await.is_ok() };
                tokio::select! {
                    never = self.watch_registry(&api, &pitr, &resumed) => match never {},
                    never = self.watch_archive() => match never {},
                    _ = demoted => {}
                }
            }
            // This member is not an open primary. The saved positions can be dropped, because the registry compares
            // positions again in the next election.
            if self.is_reverted() {
                pitr::stop_archiving(&self.host);
            }
            self.forget_positions();
            let _ = stages.wait_for(|saved| saved.stage == Stage::Open).await;
        }
    }

    async fn watch_registry(&self, api: &Api, pitr: &Pitr, resumed: &watch::Sender<u64>) -> Infallible {
        let host = &self.host;
        // The next position to report. The loop reads the position before it sleeps, and replaces it only after the
        // registry has answered. If the machine is reverted to a snapshot that includes its memory, the agent wakes up
        // with the old position and reports that first. A fresh position could hide the revert, because new WAL may
        // already have passed the position that the registry last saw.
        let mut next = self.positions.get().for_registry;
        let (mut rows, mut rows_read, mut persist) = (None, Instant::now(), false);
        let mut resume_pause = Backoff::between(RESUME_PAUSE_MIN, RESUME_PAUSE_MAX);
        let mut last_choice = None;
        loop {
            let finding = self.positions.get().finding;
            if let Some(finding) = &finding {
                self.close_reverted(finding).await;
            }
            let mut is_answered = true;
            if let Some(position) = finding.as_ref().map(|finding| finding.position).or(next) {
                match self.compare_with_registry(api, position, persist).await {
                    Ok(answer) if finding.is_some() => {
                        next = None;
                        let is_due = answer.choice != last_choice || resume_pause.is_due(Instant::now());
                        last_choice.clone_from(&answer.choice);
                        if let Some(choice) = answer.choice.filter(|_| is_due)
                            && self.note(CHECK, self.resume(choice, pitr).await).is_none()
                        {
                            resume_pause.note(Instant::now());
                        }
                    }
                    Ok(answer) => {
                        persist = false;
                        resumed.send_replace(answer.resumed_epoch);
                    }
                    Err(status) => {
                        is_answered = false;
                        debug!(error = status.message(), "the WAL position was not checked");
                    }
                }
            }
            if is_answered && host.postmaster().is_ready() {
                next = position::flushed(host).await.ok().filter(position::ends_record).or(next);
                if rows_read.elapsed() >= PERSIST_EVERY {
                    let now = position::row_changes(host).await.ok();
                    persist |= std::mem::replace(&mut rows, now) != now;
                    rows_read = Instant::now();
                }
            }
            sleep(PERIOD).await;
        }
    }

    /// Reports `position` to the registry. If the server is already known to have gone back in time, reports that
    /// finding instead. Closes the server if the registry has seen a later position.
    async fn compare_with_registry(
        &self,
        api: &Api,
        position: WalPosition,
        persist: bool,
    ) -> Result<SyncWalPositionResponse, Status> {
        let finding = self.positions.get().finding;
        let mut call = Request::new(request(&Report { position, finding: finding.clone(), persist }));
        call.set_timeout(CALL_TIMEOUT);
        let answer = api.agents().sync_wal_position(call).await?.into_inner();
        let position = finding.map_or(position, |finding| finding.position);
        if let Some(seen) = answer.seen.map(position_from_wire).filter(|seen| position.is_behind(seen)) {
            self.record_finding(Finding {
                position,
                seen,
                source: Source::Registry,
                later_archives: Vec::new(),
            })
            .await;
        }
        self.positions.update(|saved| saved.for_registry = None);
        Ok(answer)
    }

    async fn watch_archive(&self) -> Infallible {
        let mut pause = Backoff::between(PERIOD, ARCHIVE_PAUSE_MAX);
        while let Err(error) = self.compare_with_archive().await {
            debug!(%error, "the WAL position is not checked against the archive yet");
            sleep(pause.note(Instant::now())).await;
        }
        std::future::pending().await
    }

    /// Compares the position at which PostgreSQL started with the archive's end, if this comparison is still due. Then
    /// lets PostgreSQL archive again, unless the server went back in time.
    async fn compare_with_archive(&self) -> Result<(), Error> {
        // Compare only if archiving is paused. Otherwise the server may have archived later segments since its start.
        if let Some(position) = self.positions.get().for_archive.filter(|_| archive::is_held(&self.host)) {
            let end = archive::archived_end(&self.host, position.system_identifier).await?;
            // An operator may have resumed the server during the listing.
            let is_due = self.positions.get().for_archive.is_some();
            if let Some((seen, later_archives)) = end.filter(|(end, _)| is_due && position.is_behind(end)) {
                self.record_finding(Finding { position, seen, source: Source::Archive, later_archives })
                    .await;
            }
        }
        self.positions.update(|saved| saved.for_archive = None);
        if !self.is_reverted() {
            archive::release_archiving(&self.host)?;
        }
        Ok(())
    }

    /// Saves the finding that the server went back in time, merged with any earlier finding. Then closes the server.
    async fn record_finding(&self, finding: Finding) {
        let known = self.positions.get().finding;
        let finding = match known.clone() {
            Some(known) => known.merge(finding),
            None => finding,
        };
        if known.as_ref() != Some(&finding) {
            self.positions.update(|saved| saved.finding = Some(finding.clone()));
            self.close_reverted(&finding).await;
        }
    }

    /// Closes the server to tenants, and pauses its archiving. Safe to repeat.
    async fn close_reverted(&self, finding: &Finding) {
        archive::hold_archiving(&self.host);
        self.status.send_modify(|status| status.is_open = false);
        let closed = self.host.set_mode(Mode::Closed).await;
        // The agent's own allowlists went back in time too. They may omit new tenants or still admit deleted tenants,
        // so use the registry's allowlists instead.
        self.note("close", closed.and_then(|()| self.host.hba().distrust_own_allowlists()));
        self.set_fault(CHECK, Some(format!("it went back in time: {finding}")));
    }

    /// Carries out the operator's choice. Safe to repeat.
    ///
    /// The server switches to a timeline that is higher than every timeline it is known to have used. Its new
    /// positions therefore count as later than every position in the lost history. So a second revert, to any snapshot
    /// of the lost history, is detected too.
    async fn resume(&self, choice: Choice, pitr: &Pitr) -> Result<(), Error> {
        let (host, Some(finding)) = (&self.host, self.positions.get().finding) else {
            return Ok(());
        };
        // The existing archive holds the lost history, so the server's new WAL must not be added to it.
        pitr::stop_archiving(host);
        let is_behind = |now: WalPosition| now.timeline <= finding.seen.timeline;
        if let Choice::Replay(archive) = choice
            && is_behind(position::flushed(host).await?)
        {
            info!("restoring the server from its WAL archive");
            let replayed = pitr.replay_own_archive(archive, finding.position.lsn).await;
            replayed.map_err(|error| error.of("the archive was not replayed"))?;
        }
        while is_behind(position::flushed(host).await?) {
            host.supervisor().begin_timeline().await?;
        }
        let version = self.answers.borrow().as_ref().map(|answer| answer.admission_version);
        self.admission.wait_for(version.unwrap_or_default()).await;
        self.forget_positions();
        self.open_again().await;
        Ok(())
    }

    async fn open_again(&self) {
        self.persist("open", async || self.host.set_mode(Mode::Primary).await).await;
        self.status.send_modify(|status| status.is_open = true);
        info!("the server admits tenants again");
    }

    fn forget_positions(&self) {
        self.positions.update(|saved| *saved = Saved::default());
        self.set_fault(CHECK, None);
        self.note(CHECK, archive::release_archiving(&self.host).map_err(Error::from));
    }
}
