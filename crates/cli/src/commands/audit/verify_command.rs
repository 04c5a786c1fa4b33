//! `reeve audit verify`: checks an export or an audit store offline, and reports which checks were not possible.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use reeve_audit::checkpoint::{Hex, Signed};
use reeve_audit::verify::{Kind, Problem, Report, Trust};
use reeve_domain::Stamp;
use reeve_domain::audit::Head;
use reeve_domain::audit::checkpoint::RETENTION_DAYS_DEFAULT;
use reeve_storage::store::{Location, Store};
use serde::Serialize;

use super::checkpoint::{self, Shown};
use super::{Summary, SummaryOutput, verify};
use crate::commands::backup::store::{self, Bucket};
use crate::failure::Failure;
use crate::output::{Page, Show};
use crate::session::Session;

/// The maximum number of problems in the text output. The JSON output has all of them.
const LISTED_MAX: usize = 20;
const CHECK_PATH: &str = "check the path; if it names a store, check that the store is mounted";

/// Verify an export or the audit store, offline
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  reeve audit verify audit.jsonl\n  reeve audit verify audit.jsonl --public-key audit.pub --checkpoint 2026-q4.checkpoint\n  reeve audit verify s3://backups/reeve --public-key audit.pub --checkpoint 2026-q4.checkpoint -o json\n\nThis command needs no registry. To detect a log that was rewritten from its start, you need a checkpoint that you kept elsewhere."
)]
pub struct Args {
    /// A file that `reeve audit export` wrote, or a store's folder or URL, such as s3://bucket/prefix
    file: PathBuf,
    /// Additional audit stores to verify.
    ///
    /// Name any audit stores that the fleet used later, and the regional audit stores. `reeve audit status` lists them.
    #[arg(value_name = "STORE")]
    later: Vec<PathBuf>,
    /// The key that `reeve audit key` prints, or a file with that key; can be repeated
    #[arg(long, value_name = "KEY")]
    public_key: Vec<String>,
    /// Your own copy of an earlier checkpoint
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    /// If a store is intact, save its last checkpoint in this new file
    #[arg(long, value_name = "FILE")]
    save_checkpoint: Option<PathBuf>,
    /// Accept the forks and gaps at this checkpoint of a store; can be repeated.
    ///
    /// Accepted forks and gaps are still listed, but do not fail the verification.
    #[arg(long, value_name = "NUMBER")]
    accept: Vec<u64>,
    /// Fail if a store's records expired before they were this many days old
    #[arg(long, value_name = "N", default_value_t = RETENTION_DAYS_DEFAULT)]
    retention_days: u32,
    /// Verify PostgreSQL's records only for this member; can be repeated.
    ///
    /// With this option, you do not need the stores of other regions.
    #[arg(long, value_name = "NAME")]
    member: Vec<String>,
    #[command(flatten)]
    bucket: Bucket,
}

pub async fn run(args: Args, session: &Session) -> Result<(), Failure> {
    let trust = Trust {
        keys: args.public_key.iter().map(|key| read_key(key)).collect::<Result<_, _>>()?,
        checkpoint: args.checkpoint.as_deref().map(read_checkpoint).transpose()?,
        accepted: args.accept.iter().copied().collect(),
        retention_days: args.retention_days,
        members: (!args.member.is_empty()).then(|| args.member.iter().cloned().collect()),
    };
    if let Some(own) = trust.checkpoint.as_ref().filter(|own| !trust.allows(own.checkpoint.key)) {
        let why = format!("the checkpoint was signed by another key: {}", own.checkpoint.key);
        return Err(failed(&args.file, why).fix("check where the checkpoint and the key came from"));
    }
    if args.file.is_dir() || Location::is_url(&args.file.to_string_lossy()) {
        return stores(&args, &trust, session).await;
    }
    std::fs::metadata(&args.file).map_err(|error| unreadable(&args.file, error).fix(CHECK_PATH))?;
    export(&args, &trust, session)
}

fn export(args: &Args, trust: &Trust, session: &Session) -> Result<(), Failure> {
    if !args.later.is_empty()
        || !args.accept.is_empty()
        || !args.member.is_empty()
        || args.save_checkpoint.is_some()
    {
        let why = "several sources, --accept, --member and --save-checkpoint apply only to stores";
        return Err(Failure::usage(format!("{} is not a store", args.file.display()), why));
    }
    if !trust.keys.is_empty() && trust.checkpoint.is_none() {
        let failure = Failure::usage("--public-key needs --checkpoint here", "an export holds no signature");
        return Err(failure.fix("add a file from `reeve audit save-checkpoint`, or verify the store"));
    }
    let own = trust.checkpoint.as_ref().map(|own| &own.checkpoint);
    let summary = verify::file(&args.file, own).map_err(|error| {
        failed(&args.file, error.to_string())
            .fix("keep the file as evidence, export again from another node, and compare")
    })?;
    let mut not_checked = trust.not_checked();
    not_checked.push("PostgreSQL's records, which only the store holds".to_owned());
    let verified = Verified { summary: SummaryOutput::from(&summary), store: None, not_checked };
    session.print_note(&format!("{} is intact", args.file.display()));
    verified.print(session)
}

async fn stores(args: &Args, trust: &Trust, session: &Session) -> Result<(), Failure> {
    let (mut stores, mut without_audit) = (Vec::new(), None);
    for source in std::iter::once(&args.file).chain(&args.later) {
        let location = locate(source)?;
        stores.push(open(source, &location, &args.bucket)?);
        if matches!(&location, Location::Folder(path) if !path.join("audit").is_dir()) {
            without_audit = Some(source);
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let report = reeve_audit::verify::stores(&stores, trust, Stamp(now.as_millis() as u64)).await;
    let report = report.map_err(|error| unreadable(&args.file, error))?;
    let verified = Verified::of(&report);
    for note in &report.notes {
        session.print_note(&format!("note: {note}"));
    }
    for problem in &report.accepted {
        session.print_note(&format!("accepted: {}", problem.detail));
    }
    if !report.problems.is_empty() {
        verified.print(session)?;
        let failure = failure_of(&args.file, &report.problems);
        return Err(match without_audit {
            Some(source) => failure.fix(format!(
                "{} has no folder audit/, so check that the store is mounted there, and that `reeve audit status` \
                 lists it; if both are true, keep the store as evidence",
                source.display()
            )),
            None => failure,
        });
    }
    session.print_note(&format!("{} is intact", args.file.display()));
    verified.print(session)?;
    match args.save_checkpoint.as_ref().zip(report.newest.as_ref()) {
        Some((path, newest)) => checkpoint::write_new(path, newest, session),
        None => Ok(()),
    }
}

fn failure_of(source: &Path, problems: &[Problem]) -> Failure {
    let mut details: Vec<String> = problems.iter().take(LISTED_MAX).map(|one| one.detail.clone()).collect();
    if problems.len() > LISTED_MAX {
        details.push(format!("and {} more, which -o json lists", problems.len() - LISTED_MAX));
    }
    let fix = match problems.iter().find(|one| !matches!(one.kind, Kind::Fork | Kind::Gap)) {
        Some(_) => "keep the store as evidence; if the fleet has or had several audit stores, name them all",
        None => {
            "if a restore or a lost disk explains the fork or gap, add --accept with the checkpoint's number"
        }
    };
    failed(source, details.join("; ")).fix(fix)
}

fn locate(source: &Path) -> Result<Location, Failure> {
    let url = store::url_of(&source.to_string_lossy())?;
    Location::parse(&url).map_err(|why| Failure::usage("the store's URL is invalid", why))
}

fn open(source: &Path, location: &Location, bucket: &Bucket) -> Result<Store, Failure> {
    let (options, keys) = match location {
        // Check that the folder exists, because opening the store would otherwise create it.
        Location::Folder(path) if !path.is_dir() => {
            return Err(unreadable(source, "it is not a folder").fix(CHECK_PATH));
        }
        Location::Folder(_) => Default::default(),
        Location::Bucket { .. } => bucket.to_wire(location)?,
    };
    store::open(location, &options, keys.as_ref()).map_err(|error| unreadable(source, error))
}

fn read_key(text: &str) -> Result<Hex, Failure> {
    let invalid = |why: String| {
        Failure::usage(format!("--public-key {text} is not a public key"), why)
            .fix("give the key that `reeve audit key` prints, or a file with that key")
    };
    if let Ok(key) = Hex::try_from(text.trim().to_owned()) {
        return Ok(key);
    }
    let content = std::fs::read_to_string(text).map_err(|error| invalid(error.to_string()))?;
    let content = content.trim_start_matches('\u{feff}').trim();
    Hex::try_from(content.to_owned()).map_err(|why| invalid(why.to_owned()))
}

fn read_checkpoint(path: &Path) -> Result<Signed, Failure> {
    let bytes = std::fs::read(path).map_err(|error| unreadable(path, error))?;
    Signed::parse(&bytes).map_err(|why| failed(path, why))
}

fn failed(source: &Path, why: String) -> Failure {
    Failure::error(format!("{} failed verification", source.display()), why)
}

fn unreadable(source: &Path, why: impl ToString) -> Failure {
    Failure::error(format!("{} could not be read", source.display()), why.to_string())
}

#[derive(Serialize)]
struct Verified {
    #[serde(flatten)]
    summary: SummaryOutput,
    #[serde(flatten)]
    store: Option<InStore>,
    not_checked: Vec<String>,
}

#[derive(Serialize)]
struct InStore {
    checkpoints: u64,
    last_checkpoint: Option<Shown>,
    segments: u64,
    database_records: u64,
    problems: Vec<Problem>,
    accepted: Vec<Problem>,
    notes: Vec<String>,
}

impl Verified {
    fn of(report: &Report) -> Verified {
        let shards = report.newest.iter().flat_map(|newest| &newest.checkpoint.shards);
        let heads: Vec<_> = shards.map(|(shard, head)| (shard.clone(), Head::from(*head))).collect();
        let summary = Summary { shards: heads.len(), records: report.records, heads };
        Verified {
            summary: SummaryOutput::from(&summary),
            store: Some(InStore {
                checkpoints: report.checkpoints,
                last_checkpoint: report.newest.as_ref().map(Shown::from),
                segments: report.segments,
                database_records: report.database_records,
                problems: report.problems.clone(),
                accepted: report.accepted.clone(),
                notes: report.notes.clone(),
            }),
            not_checked: report.not_checked.clone(),
        }
    }

    fn print(&self, session: &Session) -> Result<(), Failure> {
        if let Some(store) = &self.store {
            let last = store.last_checkpoint.as_ref().map_or("none".to_owned(), Shown::line);
            session.print_note(&format!(
                "read {} checkpoints, {} registry records, and {} PostgreSQL records in {} segments\n\
                 last checkpoint: {last}",
                store.checkpoints, self.summary.records, store.database_records, store.segments
            ));
        }
        for what in &self.not_checked {
            session.print_note(&format!("not checked: {what}"));
        }
        session.print(self)
    }
}

impl Show for Verified {
    fn page(&self) -> Page {
        self.summary.page()
    }
}
