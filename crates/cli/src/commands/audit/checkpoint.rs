//! `reeve audit status`, `key`, `checkpoint`, `save-checkpoint` and `set`.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use reeve_audit::checkpoint::Signed;
use reeve_client::v1;
use reeve_convert as convert;
use reeve_domain::digest;
use serde::Serialize;

use crate::args::dry_run::DryRunArgs;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, pairs, plain, rounded_duration, table, time, to_the_second};
use crate::session::{self, Session};

const POLL: Duration = Duration::from_millis(200);

/// Sign the audit logs now, and wait until the checkpoint is in the store
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve audit checkpoint")]
pub struct Create {
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Save the last checkpoint, to verify the logs against it later
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve audit save-checkpoint 2026-q4.checkpoint")]
pub struct Save {
    /// The file to write; it must not exist
    file: PathBuf,
}

/// Change how audit records are stored, signed and verified
#[derive(Debug, Args)]
#[command(
    group(ArgGroup::new("settings").required(true).multiple(true).args(["retention_days", "checkpoint_every", "regional_store", "clear_region", "verify_every", "accept_problems"])),
    after_help = "Examples:\n  reeve audit set --retention-days 3653\n  reeve audit set --checkpoint-every 15m\n  reeve audit set --regional-store vn"
)]
pub struct Set {
    /// Keep records in the store for this many days.
    ///
    /// If you shorten the retention, the change also applies to records that are already stored.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    retention_days: Option<u32>,
    /// The time between two checkpoints, from 1s to 1d
    #[arg(long, value_parser = session::duration, value_name = "TIME")]
    checkpoint_every: Option<Duration>,
    /// Make this backup store the audit store of its region.
    ///
    /// By default, Reeve chooses one of the region's stores.
    #[arg(long, value_name = "STORE")]
    regional_store: Option<String>,
    /// Send this region's records to the fleet's audit store
    #[arg(long, value_name = "REGION")]
    clear_region: Option<String>,
    /// The time between two verifications of the stores, from 1s to 90d
    #[arg(long, value_parser = session::duration, value_name = "TIME")]
    verify_every: Option<Duration>,
    /// Accept the losses that the last verification found.
    ///
    /// After that, only other problems raise the alert.
    #[arg(long)]
    accept_problems: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn status(session: &Session) -> Result<(), Failure> {
    session.print(&Status::from(get(session).await?))
}

pub async fn key(session: &Session) -> Result<(), Failure> {
    let public_key = get(session).await?.public_key;
    if public_key.is_empty() {
        let failure = Failure::error("there is no signing key yet", "it is created for the first checkpoint");
        return Err(failure.fix("an admin can run `reeve audit checkpoint`"));
    }
    session.print(&Key { public_key })
}

pub async fn create(args: Create, session: &Session) -> Result<(), Failure> {
    const NOT_WRITTEN: &str = "the checkpoint was not written";
    let request =
        v1::CreateCheckpointRequest { request_id: session.request_id(), validate_only: args.trial.dry_run };
    let response = session.api()?.checkpoints().create_checkpoint(session.ask(request)).await;
    let response = response.map_err(|status| Failure::from(status).doing(NOT_WRITTEN))?;
    let mut status = response.into_inner().status.unwrap_or_default();
    let (wanted, began) = (status.requested_revision, Instant::now());
    while !args.trial.dry_run && status.last.as_ref().map_or(0, |last| last.revision) < wanted {
        if !status.error.is_empty() {
            let fix = "repair the store; the leader keeps trying, and `reeve audit status` shows the result";
            return Err(Failure::error(NOT_WRITTEN, status.error).fix(fix));
        }
        if began.elapsed() > session.wait_timeout() {
            let failure =
                Failure::new(Exit::TimedOut, "the checkpoint is not written yet", "the leader keeps trying");
            return Err(failure.fix("follow it with `reeve audit status`"));
        }
        tokio::time::sleep(POLL).await;
        status = get(session).await?;
    }
    let would = "a checkpoint would be written".to_owned();
    args.trial.print(session, would, Status::from(status))
}

pub async fn save(args: Save, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::GetSignedCheckpointRequest {});
    let response = session.api()?.checkpoints().get_signed_checkpoint(request).await?;
    let signed = Signed::parse(response.into_inner().checkpoint.as_bytes());
    let signed = signed.map_err(|why| Failure::error("the registry's checkpoint is invalid", why))?;
    write_new(&args.file, &signed, session)?;
    session.print(&Shown::from(&signed))
}

/// Writes a checkpoint to a new file. Never overwrites a file, because it may hold an earlier checkpoint that an
/// auditor needs as evidence.
pub(super) fn write_new(path: &Path, signed: &Signed, session: &Session) -> Result<(), Failure> {
    let written = File::create_new(path).and_then(|mut file| {
        file.write_all(&signed.bytes)?;
        file.sync_all()
    });
    written.map_err(|error| {
        Failure::error(format!("{} was not written", path.display()), error.to_string())
            .fix("name a new file in a folder that you can write to")
    })?;
    session.print_note(&format!("wrote {}", path.display()));
    Ok(())
}

pub async fn set(args: Set, session: &Session) -> Result<(), Failure> {
    let request = v1::UpdateCheckpointSettingsRequest {
        request_id: session.request_id(),
        retention_days: args.retention_days.unwrap_or(0),
        checkpoint_every: args.checkpoint_every.map(convert::time::duration),
        regional_store: args.regional_store.unwrap_or_default(),
        clear_region: args.clear_region.unwrap_or_default(),
        verify_every: args.verify_every.map(convert::time::duration),
        accept_problems: args.accept_problems,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.checkpoints().update_checkpoint_settings(session.ask(request)).await;
    let response = response.map_err(|status| Failure::from(status).doing("the settings were not changed"))?;
    let status = Status::from(response.into_inner().status.unwrap_or_default());
    args.trial.print(session, "the settings would be changed".to_owned(), status)
}

async fn get(session: &Session) -> Result<v1::CheckpointStatus, Failure> {
    let request = session.ask(v1::GetCheckpointStatusRequest::default());
    let response = session.api()?.checkpoints().get_checkpoint_status(request).await?;
    Ok(response.into_inner().status.unwrap_or_default())
}

#[derive(Serialize)]
struct Key {
    public_key: String,
}

#[derive(Serialize)]
struct Status {
    last: Option<Shown>,
    store: Option<String>,
    object_lock: String,
    retention_days: u32,
    checkpoint_every_ms: u64,
    public_key: Option<String>,
    overdue: bool,
    error: Option<String>,
    stores: Vec<Store>,
    verification: Option<Verification>,
}

#[derive(Serialize)]
struct Store {
    name: String,
    url: String,
    /// `None` if the store was removed from the registry.
    region: Option<String>,
    for_fleet: bool,
    for_region: Option<String>,
}

#[derive(Serialize)]
struct Verification {
    every_ms: u64,
    complete_time: Option<String>,
    problems: u32,
    first_problem: Option<String>,
    accepted: bool,
    error: Option<String>,
}

impl Store {
    fn row(&self) -> Vec<String> {
        let fleet = self.for_fleet.then(|| "the fleet".to_owned());
        let region = self.for_region.as_ref().map(|region| format!("region {region}"));
        let users: Vec<String> = fleet.into_iter().chain(region).collect();
        vec![
            self.name.clone(),
            self.region.clone().unwrap_or_else(|| "removed".to_owned()),
            if users.is_empty() { "earlier records".to_owned() } else { users.join(", ") },
            self.url.clone(),
        ]
    }
}

impl Verification {
    fn lines(&self) -> Vec<(&'static str, String)> {
        let last = self.complete_time.as_deref().map_or_else(|| "not yet".to_owned(), to_the_second);
        let mut lines = vec![("verified", format!("{last}; every {}", rounded_duration(self.every_ms)))];
        let heading = if self.accepted { "accepted problems" } else { "problems" };
        let first = self.first_problem.as_ref();
        lines.extend(first.map(|first| (heading, format!("{}; the first is: {first}", self.problems))));
        lines.extend(self.error.clone().map(|error| ("not verified", error)));
        lines
    }
}

/// Identifies a checkpoint.
#[derive(Serialize)]
pub(super) struct Shown {
    number: u64,
    time: String,
    revision: u64,
    sha256: String,
}

impl From<&Signed> for Shown {
    fn from(signed: &Signed) -> Shown {
        let at = reeve_domain::Stamp(signed.checkpoint.time_ms);
        Shown {
            number: signed.checkpoint.number,
            time: time(Some(convert::time::timestamp(at))),
            revision: signed.checkpoint.revision,
            sha256: digest::hex(&signed.hash),
        }
    }
}

impl From<v1::CheckpointStatus> for Status {
    fn from(status: v1::CheckpointStatus) -> Status {
        let unless_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let store = |store: &v1::checkpoint_status::Store| Store {
            name: store.name.clone(),
            url: store.url.clone(),
            region: unless_empty(store.region.clone()),
            for_fleet: store.for_fleet,
            for_region: unless_empty(store.for_region.clone()),
        };
        Status {
            stores: status.stores.iter().map(store).collect(),
            verification: status.verification.clone().map(|found| Verification {
                every_ms: found.every.map_or(0, crate::output::ago_ms),
                complete_time: unless_empty(time(found.complete_time)),
                problems: found.problems,
                first_problem: unless_empty(found.first_problem),
                accepted: found.accepted,
                error: unless_empty(found.error),
            }),
            object_lock: plain(status.object_lock().as_str_name(), "OBJECT_LOCK_STATUS_"),
            store: status.last.as_ref().map(|last| last.store.clone()),
            last: status.last.map(|last| Shown {
                number: last.number,
                time: time(last.create_time),
                revision: last.revision,
                sha256: last.sha256,
            }),
            retention_days: status.retention_days,
            checkpoint_every_ms: status.checkpoint_every.map_or(0, crate::output::ago_ms),
            public_key: unless_empty(status.public_key),
            overdue: status.overdue,
            error: unless_empty(status.error),
        }
    }
}

impl Shown {
    pub(super) fn line(&self) -> String {
        format!("{} at {}, revision {}", self.number, to_the_second(&self.time), self.revision)
    }
}

impl Show for Shown {
    fn page(&self) -> Page {
        pairs([("checkpoint", self.line()), ("sha256", self.sha256.clone())])
    }
}

impl Show for Key {
    fn page(&self) -> Page {
        Page::from(self.public_key.as_str())
    }
}

impl Show for Status {
    fn page(&self) -> Page {
        let last = self.last.as_ref().map(Shown::line);
        let last = last.unwrap_or_else(|| "none: nothing protects the logs from being rewritten".to_owned());
        let mut lines = vec![("last checkpoint", last)];
        lines.extend(self.store.clone().map(|store| ("store", store)));
        lines.extend([
            ("Object Lock", self.object_lock.replace('_', " ")),
            ("retention", format!("{} days", self.retention_days)),
            ("interval", rounded_duration(self.checkpoint_every_ms)),
        ]);
        lines.extend(self.public_key.clone().map(|key| ("public key", key)));
        lines.extend(self.overdue.then(|| ("overdue", "yes".to_owned())));
        lines.extend(self.error.clone().map(|error| ("error", error)));
        lines.extend(self.verification.iter().flat_map(Verification::lines));
        match self.stores.is_empty() {
            true => pairs(lines),
            false => {
                pairs(lines).and(table(["STORE", "REGION", "FOR", "URL"], self.stores.iter().map(Store::row)))
            }
        }
    }
}
