//! Keeps the load samples of the last 24 hours, and answers the registry's queries about them. The samples are saved
//! to disk, so they survive a restart.

mod files;
mod recent;
mod ring;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_convert::history as convert;
use reeve_convert::time::now;
use reeve_database::usage::Sample;
use reeve_domain::TenantId;
use reeve_domain::monitoring::history::Point;
use reeve_host::{Mode, disk};
use reeve_proto::v1::{MemberActivity, MemberHistory};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use self::ring::Ring;
use crate::hosting::Hosting;

/// How often the history is saved. When the agent stops, it loses at most this much history.
const SAVE_EVERY: Duration = Duration::from_secs(30);

/// A cloneable handle to the load history.
#[derive(Clone)]
pub(super) struct History {
    ring: Arc<Mutex<Ring>>,
    folder: PathBuf,
}

impl History {
    /// Reads the saved history, and starts the tasks that record samples and save them.
    pub(super) fn start(
        hosting: &Hosting,
        agent_dir: &Path,
        samples: watch::Receiver<Arc<Sample>>,
    ) -> History {
        let history = disk::blocking(|| History::open(agent_dir.join("history")));
        let tasks = hosting.tasks();
        tasks.spawn("load history", history.clone().record(hosting.clone(), samples));
        tasks.spawn("load history files", history.clone().keep_saved());
        history
    }

    fn open(folder: PathBuf) -> History {
        History { ring: Arc::new(Mutex::new(files::load(&folder))), folder }
    }

    /// The points of a tenant, or of all tenants together if `tenant` is empty.
    pub(super) fn answer(&self, tenant: &str) -> MemberActivity {
        let subject = (!tenant.is_empty()).then(|| TenantId::parse(tenant)).transpose();
        let mut answer = MemberActivity::default();
        match subject {
            Ok(subject) => {
                let points = self.ring.lock().points(&subject, now());
                let recent = self.ring.lock().recent.points(&subject);
                let taken_as = |points: &[Point], is_primary: bool| {
                    let taken = points.iter().filter(|point| point.has_primary == is_primary);
                    taken.map(convert::point).collect::<Vec<_>>()
                };
                answer.history = Some(MemberHistory {
                    as_primary: taken_as(&points, true),
                    as_standby: taken_as(&points, false),
                    recent_as_primary: taken_as(&recent, true),
                    recent_as_standby: taken_as(&recent, false),
                });
            }
            Err(error) => answer.error = error.to_string(),
        }
        answer
    }

    /// The tenants that appear in the history, but have no database in this sample. The agent asks the registry which
    /// of these tenants have been deleted.
    pub(super) fn absent(&self, sample: &Sample) -> Vec<String> {
        let ring = self.ring.lock();
        let absent = ring.tenants().filter(|id| !sample.databases.contains_key(*id));
        absent.map(ToString::to_string).collect()
    }

    /// Removes these tenants' points. The next save removes them from the files.
    pub(super) fn forget(&self, tenants: &[String]) {
        let mut ring = self.ring.lock();
        for id in tenants.iter().filter_map(|id| TenantId::parse(id).ok()) {
            ring.forget(id);
        }
    }

    async fn record(self, hosting: Hosting, mut samples: watch::Receiver<Arc<Sample>>) {
        let mut before = Arc::<Sample>::default();
        while samples.changed().await.is_ok() {
            let sample = samples.borrow_and_update().clone();
            let (at, is_primary) = (now(), hosting.mode() == Mode::Primary);
            let lag = longest_lag(&hosting).await;
            let mut ring = self.ring.lock();
            ring.expire(at);
            ring.record(at, &before, &sample, is_primary, lag);
            before = sample;
        }
    }

    async fn keep_saved(self) {
        let mut ticks = interval(SAVE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut was_failing = false;
        loop {
            ticks.tick().await;
            let saved = disk::blocking(|| self.save());
            if !was_failing && let Err(error) = &saved {
                warn!(folder = %self.folder.display(), %error, "cannot save the load history; the agent keeps trying");
            }
            was_failing = saved.is_err();
        }
    }

    /// Writes the files of the changed intervals. If one write fails, the remaining files are still written.
    fn save(&self) -> io::Result<()> {
        let changed = self.ring.lock().changed();
        let mut result = Ok(());
        for number in changed {
            let interval = self.ring.lock().take(number);
            if let Err(error) = files::save(&self.folder, number, &interval) {
                self.ring.lock().mark_changed(number);
                result = Err(error);
            }
        }
        result
    }
}

/// The longest lag of any standby, in seconds. `None` unless this member is a primary with a streaming standby.
async fn longest_lag(hosting: &Hosting) -> Option<f32> {
    let lags = hosting.own()?.standby_lags().await.ok()?;
    lags.iter().map(|lag| lag.seconds as f32).reduce(f32::max)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use reeve_domain::monitoring::history::interval_of;

    use super::ring::tests::{at, sample, tenant};
    use super::*;

    /// Returns a history that has points for two tenants in four intervals.
    fn filled(folder: &Path) -> History {
        let history = History::open(folder.to_owned());
        for interval in 0..4 {
            let mut ring = history.ring.lock();
            ring.record(at(interval), &sample(2), &sample(2), true, Some(0.5));
        }
        history
    }

    fn file(folder: &Path, interval: u64) -> PathBuf {
        folder.join(format!("{}.samples", interval_of(at(interval))))
    }

    #[test]
    fn a_restart_keeps_all_points_except_those_in_unreadable_files() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("history");
        let points = |history: &History| history.ring.lock().points(&Some(tenant(1)), at(3));
        let history = filled(&folder);
        history.save().unwrap();
        assert_eq!(points(&history).len(), 4);
        assert_eq!(points(&History::open(folder.clone())), points(&history));

        // Change the format byte in the first file, and a byte of the data in the second.
        for (interval, offset) in [(0, 0), (1, 40)] {
            let mut bytes = fs::read(file(&folder, interval)).unwrap();
            bytes[offset] ^= 2;
            fs::write(file(&folder, interval), bytes).unwrap();
        }
        fs::write(file(&folder, 2), "").unwrap();
        fs::write(folder.join("notes.txt"), "the operator's").unwrap();
        let reopened = History::open(folder.clone());
        assert_eq!(points(&reopened), points(&history)[3..]);

        reopened.ring.lock().expire(at(1_000));
        reopened.save().unwrap();
        let left: Vec<_> = fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["notes.txt"]);
    }

    #[test]
    fn a_deleted_tenant_is_removed_from_every_file_even_after_a_failed_save() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("history");
        let history = filled(&folder);
        history.save().unwrap();
        let absent = history.absent(&sample(1));
        assert_eq!(absent, [tenant(1).to_string()]);
        history.forget(&absent);

        let aside = dir.path().join("aside");
        fs::rename(&folder, &aside).unwrap();
        fs::write(&folder, "not a folder").unwrap();
        assert!(history.save().is_err());
        fs::remove_file(&folder).unwrap();
        fs::rename(&aside, &folder).unwrap();
        history.save().unwrap();
        for interval in 0..4 {
            let bytes = fs::read(file(&folder, interval)).unwrap();
            let text = String::from_utf8_lossy(&bytes);
            assert!(text.contains(tenant(0).as_str()) && !text.contains(tenant(1).as_str()));
        }
    }
}
