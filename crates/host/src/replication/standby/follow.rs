//! Decides how a member gets onto its leader's timeline: by simply streaming, by a rewind, or by a new clone.

use std::convert::Infallible;
use std::time::Duration;

use reeve_database::Error;
use reeve_proto::backoff::Backoff;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::history::LEFT_HISTORY;
use super::upstream::{Facts, Session, Upstream};
use super::{Observed, Supervisor};
use crate::postmaster::activity::Activity;
use crate::replication::member::Member;
use crate::replication::saved::{Data, DivergedWal};
use crate::replication::sync::QUIET_MS;
use crate::replication::timeline::{self, Fork, History};

const PROMOTION_POLL: Duration = Duration::from_millis(10);
const CHECK_PERIOD: Duration = Duration::from_millis(500);
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A rewound standby is cloned again if it is not yet consistent and makes no progress for this long.
const REWOUND_TIMEOUT: Duration = Duration::from_secs(60);
/// The agent starts a standby to learn where its WAL ends. If the start makes no progress for this long, the agent
/// goes by the WAL files on disk instead.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// While PostgreSQL fails to start, the agent checks this often whether the WAL needed for the start is lost.
const LOST_WAL_PERIOD: Duration = Duration::from_secs(2);

/// The result of an attempt to get onto the leader's timeline. The string in a variant explains why a clone is needed.
enum Joined {
    Yes,
    NeedsClone(&'static str),
    /// A clone is needed, but the former data directory should be kept. It may have commits that no other member has.
    CannotRewind(&'static str),
}

impl Member {
    pub(in crate::replication) async fn follow(&self) -> Infallible {
        self.yield_to_standbys().await;
        self.persist("streams", async || self.drop_stream_slots().await).await;
        let mut backoff = Backoff::between(PAUSE_MIN, PAUSE_MAX);
        loop {
            if self.note("follow", self.follow_step().await).is_none() {
                let pause = backoff.note(Instant::now());
                self.supervised(false, |_| sleep(pause)).await;
            }
        }
    }

    /// Makes one step towards streaming, or streams for as long as that is possible.
    async fn follow_step(&self) -> Result<(), Error> {
        let saved = self.store.get();
        let is_on_timeline = saved.wal_epoch == saved.topology.epoch && self.left_history_at().is_none();
        // Do not retry the clone if the primary has a damaged page. The clone would fail again, and this healthy
        // standby could not stream during the attempt.
        let is_futile = saved.topology.keep_data && self.memory.lock().is_source_damaged;
        let is_requested = saved.topology.reinit_revision > saved.reinit_done && !is_futile;
        let mut keeps_former = false;
        let why = if !self.host.installation().has_data() {
            "it has no data yet"
        } else if saved.data == Data::Incomplete {
            "its last clone or rewind did not finish"
        } else if is_requested {
            "an operator requested a new clone"
        } else if is_on_timeline {
            let stranded = self.supervised(true, |observed| self.wait_until_stranded(observed));
            match stranded.await {
                // Do not clone yet: the next call to `follow_step` first saves the diverged WAL.
                LEFT_HISTORY => return Ok(()),
                why => why,
            }
        } else if saved.data == Data::Rewound {
            "its primary changed before its rewind was complete"
        } else {
            match self.join_timeline().await? {
                Joined::Yes => return Ok(()),
                Joined::NeedsClone(why) => why,
                Joined::CannotRewind(why) => {
                    keeps_former = true;
                    why
                }
            }
        };
        let upstream = self.supervised(false, |_| self.reach_leader()).await.0.upstream;
        if !is_requested {
            self.check_may_replace(self.store.get().data, &format!("a new clone ({why})"))?;
        }
        info!(why, from = upstream.name, "cloning the primary");
        self.clone_from(&upstream, is_requested, keeps_former).await
    }

    /// Keeps PostgreSQL running as a standby, if it can, while `work` runs.
    async fn supervised<F: Future>(
        &self,
        follows: bool,
        work: impl FnOnce(watch::Receiver<Observed>) -> F,
    ) -> F::Output {
        let (publish, observed) = watch::channel(Observed::default());
        tokio::select! {
            never = Supervisor::new(self, follows).run(&publish) => match never {},
            done = work(observed) => done,
        }
    }

    /// Compares this member's timeline history with the leader's, and rewinds this member if necessary. This must
    /// happen before streaming, because PostgreSQL refuses to start if the two histories conflict.
    async fn join_timeline(&self) -> Result<Joined, Error> {
        let data_dir = &self.host.settings().data_dir;
        let both = |observed| async { tokio::join!(self.wait_for_end_of_wal(observed), self.reach_leader()) };
        let (known_end, (mut session, timeline)) = tokio::select! {
            known = self.supervised(false, both) => known,
            () = self.wait_until_wal_is_lost() => {
                return Ok(Joined::CannotRewind("it lacks the WAL that it needs to start or to be rewound"));
            }
        };
        let end = known_end.map_or_else(|| timeline::end_of_segments(data_dir), Ok)?;
        let (own, theirs) = (History::of_local_wal(data_dir, end)?, session.history(timeline).await?);
        let fork = own.fork(&theirs).filter(|fork| fork.lsn < end);
        if let Some(fork) = fork {
            self.keep_diverged_wal(own.timeline(), fork, end).await?;
        }
        if self.left_history_at().is_some() {
            return Ok(Joined::NeedsClone(LEFT_HISTORY));
        }

        let saved = self.store.get();
        let mut abandoned = saved.topology.abandoned_epochs.iter();
        if abandoned.any(|epoch| *epoch >= saved.wal_epoch) {
            return Ok(Joined::NeedsClone("it may have WAL from an abandoned promotion"));
        }
        if own != theirs && own.timeline() >= theirs.timeline() {
            return Ok(Joined::NeedsClone("its timeline number conflicts with the primary's history"));
        }
        if fork.is_none() {
            let epoch = saved.topology.epoch;
            self.store.update(move |saved| saved.wal_epoch = epoch).await?;
            return Ok(Joined::Yes);
        }
        self.supervised(false, |_| async {
            while !session.facts().await?.has_checkpoint {
                sleep(PROMOTION_POLL * 10).await;
            }
            Ok::<(), Error>(())
        })
        .await?;
        // A rewind could spread the primary's damage: it copies pages from the primary, and deletes the files that
        // the primary has lost.
        self.check_may_replace(saved.data, "a rewind")?;
        let rewound = self.rewind_from(&session.upstream).await;
        let failed = rewound.inspect_err(|error| warn!(%error, "the rewind failed"));
        Ok(failed.map_or(Joined::CannotRewind("its rewind failed"), |()| Joined::Yes))
    }

    /// Waits until PostgreSQL fails to start and has lost the WAL of its last checkpoint. A start that fails for
    /// another reason, such as a port that is in use, is no reason for a clone.
    async fn wait_until_wal_is_lost(&self) {
        loop {
            sleep(LOST_WAL_PERIOD).await;
            if self.host.postmaster().start_error().is_some()
                && self.host.installation().has_lost_checkpoint().await == Ok(true)
            {
                return;
            }
        }
    }

    /// Waits until the end of this member's WAL is known. `None` if PostgreSQL cannot determine it.
    async fn wait_for_end_of_wal(&self, mut observed: watch::Receiver<Observed>) -> Option<u64> {
        let mut activity = Activity::begin();
        loop {
            let end = observed.borrow_and_update().end;
            let failure = self.host.postmaster().start_error().map(|error| error.to_string());
            let is_hopeless = failure.is_some_and(|message| message.contains("timeline"))
                || (activity.idle_for(self.host.postmaster()) > START_TIMEOUT
                    && self.host.postmaster().exists()
                    && !self.host.postmaster().is_ready());
            if end.is_some() || is_hopeless || !self.host.installation().has_data() {
                return end;
            }
            observed.changed().await.ok()?;
        }
    }

    async fn keep_diverged_wal(&self, timeline: u32, fork: Fork, end: u64) -> Result<(), Error> {
        let commits = self.count_commits(timeline, fork.lsn, end).await;
        if commits == Some(0) {
            return Ok(());
        }
        let (data_dir, folder) = (self.host.settings().data_dir.clone(), self.agent_dir.join("diverged"));
        let epoch = self.topology().epoch;
        let keep = move || timeline::keep_diverged(&data_dir, &folder, epoch, fork, end);
        let kept = tokio::task::spawn_blocking(keep).await.map_err(std::io::Error::from)?;
        let kept = kept.map_err(|error| Error::from(error).of("the diverged WAL cannot be kept"))?;
        let kept = DivergedWal { commits, ..kept };
        warn!(
            commits,
            path = %kept.path.display(),
            bytes = kept.bytes,
            "this member has WAL that the new primary never received; a copy is kept"
        );
        Ok(self.store.update(|saved| saved.diverged = Some(kept)).await?)
    }

    /// Waits until the leader is a primary that this member can follow, and returns its timeline.
    async fn reach_leader(&self) -> (Session, u32) {
        self.persist("upstream", async || {
            let mut session = self.connect_to_leader().await?;
            let mut facts = session.facts().await?;
            self.check_leader(&facts).await?;
            loop {
                if let Some(timeline) = facts.timeline {
                    return Ok((session, timeline));
                }
                sleep(PROMOTION_POLL).await;
                facts = session.facts().await?;
            }
        })
        .await
    }

    pub(super) async fn connect_to_leader(&self) -> Result<Session, Error> {
        // Before this member's first clone, nothing else has installed the certificates.
        if !self.host.installation().has_data() || self.store.get().data == Data::Incomplete {
            self.host.members().install_member_tls()?;
        }
        Upstream::of(&self.topology(), &self.host)?.connect().await
    }

    async fn check_leader(&self, facts: &Facts) -> Result<(), Error> {
        let (own, theirs) = (self.host.installation().major_version().await?, facts.major_version);
        if own != theirs.to_string() {
            let why = format!(
                "the primary runs PostgreSQL {theirs}, and this member has version {own}. \
                 Set postgres.bin_dir to the programs of version {theirs}, and restart the agent"
            );
            return Err(Error::permanent("NO_POSTGRES", why));
        }
        // Do not check the system identifier of an incomplete directory: it was checked before its rebuild began.
        // Also skip a directory without pg_control, which must be replaced in any case.
        let has_control_file = self.host.settings().data_dir.join("global/pg_control").exists();
        let saved = self.store.get();
        if !self.host.installation().has_data() || !has_control_file || saved.data == Data::Incomplete {
            return Ok(());
        }
        match self.check_system_identifier(&facts.system_identifier).await {
            Err(error) if error.code() == "CONTROL_FILE" => {
                match saved.topology.reinit_revision > saved.reinit_done {
                    true => Ok(()),
                    false => Err(Error::retry(
                        "CONTROL_FILE",
                        "if pg_control stays unreadable, run `reeve group reinit`",
                    )),
                }
            }
            checked => checked,
        }
    }

    /// Waits until it is clear that this standby can never catch up, and returns the reason.
    async fn wait_until_stranded(&self, observed: watch::Receiver<Observed>) -> &'static str {
        let mut activity = Activity::begin();
        loop {
            sleep(CHECK_PERIOD).await;
            if self.left_history_at().is_some() {
                return LEFT_HISTORY;
            }
            if !self.host.installation().has_data() {
                return "its data directory was emptied";
            }
            if self.store.get().data == Data::Rewound
                && (self.host.postmaster().start_error().is_some()
                    || activity.idle_for(self.host.postmaster()) > REWOUND_TIMEOUT)
            {
                return "it did not start after its rewind";
            }
            let Observed { needs, replayed, quiet, .. } = *observed.borrow();
            let is_removed = match needs.filter(|_| quiet > Duration::from_millis(QUIET_MS)) {
                Some(lsn) => async { self.connect_to_leader().await?.has_removed(lsn).await }.await,
                None => Ok(false),
            };
            let is_streaming = self.status.borrow().streaming;
            let is_refused = needs.is_some() && !is_streaming && quiet > Duration::from_millis(QUIET_MS);
            let history = match is_refused && is_removed == Ok(false) {
                true => self.check_history(replayed).await,
                false => Ok(()),
            };
            self.note("history", history);
            // Compare `needs` again, because the standby may have caught up during the query to the primary.
            if self.note("upstream", is_removed) == Some(true) && observed.borrow().needs == needs {
                return "the primary has removed WAL that it needs";
            }
        }
    }
}
