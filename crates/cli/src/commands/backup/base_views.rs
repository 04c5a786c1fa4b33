//! Output for WAL archives and their base backups.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{
    Freshness, Page, Show, ago_ms, bytes, col, lines, pairs, plain, spare, table, time, to_the_second,
};

#[derive(Serialize)]
pub(super) struct Archive {
    group: String,
    store: String,
    folder: String,
    /// Whether the group still writes its WAL to this archive.
    current: bool,
    report_time: String,
    error: String,
    /// Newest first.
    base_backups: Vec<BaseBackup>,
    creation: Job,
    verification: Job,
    passed_drill: Option<Drill>,
    /// Set if the last drill failed.
    failed_drill: Option<Drill>,
}

#[derive(Serialize)]
struct BaseBackup {
    label: String,
    kind: &'static str,
    end_time: String,
    size_bytes: u64,
    state: String,
    verify_time: String,
}

/// The status of the most recent request to take a base backup, or to verify the base backups.
#[derive(Serialize)]
struct Job {
    pending: bool,
    end_time: String,
    error: String,
}

#[derive(Serialize)]
struct Drill {
    tenant: String,
    time: String,
    took_ms: Option<u64>,
    data_time: String,
    error: String,
}

impl From<v1::WalArchive> for Archive {
    fn from(archive: v1::WalArchive) -> Archive {
        let base = |base: v1::BaseBackup| BaseBackup {
            state: plain(base.state().as_str_name(), "STATE_"),
            kind: if base.full { "full" } else { "differential" },
            label: base.label,
            end_time: time(base.end_time),
            size_bytes: base.size_bytes,
            verify_time: time(base.verify_time),
        };
        let job = |job: v1::BaseBackupJob| Job {
            pending: job.requested > job.answered,
            end_time: time(job.end_time),
            error: job.error,
        };
        let drill = |drill: v1::TimeDrill| Drill {
            tenant: drill.tenant_slug,
            time: time(drill.time),
            took_ms: drill.duration.map(ago_ms),
            data_time: time(drill.data_time),
            error: drill.error,
        };
        Archive {
            group: archive.group,
            store: archive.store,
            folder: archive.folder,
            current: archive.current,
            report_time: time(archive.report_time),
            error: archive.error,
            base_backups: archive.base_backups.into_iter().map(base).collect(),
            creation: job(archive.creation.unwrap_or_default()),
            verification: job(archive.verification.unwrap_or_default()),
            passed_drill: archive.passed_drill.map(drill),
            failed_drill: archive.failed_drill.map(drill),
        }
    }
}

impl Job {
    fn describe(&self) -> String {
        match self.error.as_str() {
            _ if self.pending => "not finished yet".to_owned(),
            "" => to_the_second(&self.end_time),
            error => format!("{}, failed: {error}", to_the_second(&self.end_time)),
        }
    }
}

impl Drill {
    fn describe(&self) -> String {
        let (at, tenant) = (to_the_second(&self.time), &self.tenant);
        match self.took_ms {
            Some(ms) => format!("{at}, restored {tenant} in {:.1} s", ms as f64 / 1000.0),
            None => format!("{at}, could not restore {tenant}: {}", self.error),
        }
    }
}

impl Show for Archive {
    fn page(&self) -> Page {
        let former = if self.current { "" } else { " (no longer written)" };
        let facts = pairs([
            ("group", self.group.clone()),
            ("archive", format!("{} in store {}{former}", self.folder, self.store)),
            ("reported", to_the_second(&self.report_time)),
            ("error", self.error.clone()),
            ("requested backup", self.creation.describe()),
            ("verification", self.verification.describe()),
            ("last passed drill", self.passed_drill.as_ref().map_or("never".to_owned(), Drill::describe)),
            ("failed drill", self.failed_drill.as_ref().map(Drill::describe).unwrap_or_default()),
        ]);
        let row = |base: &BaseBackup| {
            vec![
                base.label.clone(),
                base.kind.to_owned(),
                to_the_second(&base.end_time),
                bytes(base.size_bytes),
                base.state.replace('_', " "),
            ]
        };
        let head = [col("BASE BACKUP"), spare("KIND"), col("FINISHED"), spare("SIZE"), col("STATE")];
        facts.and(table(head, self.base_backups.iter().map(row)).or("no base backup has been reported"))
    }
}

#[derive(Serialize)]
pub(super) struct Archives {
    pub archives: Vec<Archive>,
    pub freshness: Freshness,
}

impl Show for Archives {
    fn lines(&self) -> Vec<String> {
        lines(&self.archives)
    }

    fn page(&self) -> Page {
        let pages = self.archives.iter().map(Archive::page);
        pages.reduce(|all, next| all.and(next)).unwrap_or_else(|| {
            Page::sentences(
                "no WAL archive has been reported; a group needs a store with --pitr-days above 0",
            )
        })
    }
}
