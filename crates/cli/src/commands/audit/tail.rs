//! `reeve audit tail`: prints the latest records, and optionally follows new ones.

use std::collections::VecDeque;
use std::time::Duration;

use reeve_client::v1;

use super::export::record_of;
use super::views::{Entries, Entry};
use crate::commands::tenant;
use crate::failure::{Exit, Failure};
use crate::output::format::OutputFormat;
use crate::output::{Show, printable_lines};
use crate::session::Session;

/// A shard is the audit log of one tenant, or of the fleet. This special shard name requests the records of all shards
/// in one stream. A position in that stream is a registry revision, because sequence numbers count only within a
/// shard.
const ALL: &str = "*";
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// Show the newest audit records
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  reeve audit tail\n  reeve audit tail --shard cho-ray --limit 5\n  reeve audit tail --follow -o json"
)]
pub struct Args {
    /// Only this shard: "fleet", or the id or slug of a tenant, even a deleted one
    #[arg(long, visible_alias = "tenant", value_name = "SHARD")]
    shard: Option<String>,
    /// Number of records to show
    #[arg(long, default_value_t = 20, value_name = "N")]
    limit: u64,
    /// Keep printing new records until Ctrl-C
    #[arg(short, long)]
    follow: bool,
}

pub async fn run(args: Args, session: &Session) -> Result<(), Failure> {
    let named = args.shard.as_deref().unwrap_or(ALL);
    let (mut shard, mut records) = match newest(session, named, args.limit).await {
        Err(failure) if failure.field.as_deref() == Some("shard") => {
            let id = tenant::get(session, named).await?.0.id;
            let records = newest(session, &id, args.limit).await?;
            (id, records)
        }
        other => (named.to_owned(), other?),
    };
    let next = match records.back() {
        Some(last) if shard == ALL => last.revision + 1,
        Some(last) => {
            shard.clone_from(&last.shard);
            last.sequence + 1
        }
        None => {
            let why = "the audit log has no record of a tenant with this id";
            let failure = Failure::new(Exit::NotFound, format!("there is no shard {shard}"), why);
            return Err(failure.fix("`reeve tenant ls` shows the tenants; name one by its id or slug"));
        }
    };
    if args.limit == 0 {
        records.clear();
    }
    if !args.follow {
        let records = records.into();
        return session.print(&Entries { records });
    }
    for entry in records {
        if !print_record(session, entry)? {
            return Ok(());
        }
    }
    follow(session, shard, next).await
}

/// Fetches the newest records. Fetches one record even if `limit` is 0, because `--follow` needs a position to start
/// from.
async fn newest(session: &Session, shard: &str, limit: u64) -> Result<VecDeque<Entry>, Failure> {
    let newest = limit.max(1);
    let request = v1::TailRecordsRequest { shard: shard.to_owned(), newest, ..Default::default() };
    let mut stream = session.api()?.audit().tail_records(session.ask(request)).await?.into_inner();
    let mut records = VecDeque::new();
    while let Some(answer) = stream.message().await? {
        let Some(record) = answer.record else { continue };
        records.push_back(Entry::of(&record_of(record)?)?);
        // The stream can return more than `newest` records. New records may be added during the call, and an older
        // node ignores the limit.
        if records.len() as u64 > newest {
            records.pop_front();
        }
    }
    Ok(records)
}

async fn follow(session: &Session, shard: String, mut next: u64) -> Result<(), Failure> {
    loop {
        match stream(session, &shard, &mut next).await {
            Ok(()) => {}
            Err(StreamEnd::Call(error)) if error.is_transient() => {}
            Err(StreamEnd::Call(error)) => return Err(error.into()),
            Err(StreamEnd::Failure(failure)) => return Err(failure),
            Err(StreamEnd::Unread) => return Ok(()),
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

/// How one stream ended.
enum StreamEnd {
    Call(reeve_client::Error),
    Failure(Failure),
    /// The reader of standard output has closed the pipe.
    Unread,
}

async fn stream(session: &Session, shard: &str, next: &mut u64) -> Result<(), StreamEnd> {
    let call = |status| StreamEnd::Call(reeve_client::Error::from(status));
    let request = v1::TailRecordsRequest {
        shard: shard.to_owned(),
        from_sequence: *next,
        follow: true,
        ..Default::default()
    };
    let mut audit = session.api().map_err(StreamEnd::Failure)?.audit();
    let mut stream = audit.tail_records(request).await.map_err(call)?.into_inner();
    while let Some(answer) = stream.message().await.map_err(call)? {
        let Some(record) = answer.record else { continue };
        let record = record_of(record).map_err(|error| StreamEnd::Failure(error.into()))?;
        let entry = Entry::of(&record).map_err(StreamEnd::Failure)?;
        *next = 1 + if shard == ALL { entry.revision } else { entry.sequence };
        if !print_record(session, entry).map_err(StreamEnd::Failure)? {
            return Err(StreamEnd::Unread);
        }
    }
    Ok(())
}

/// Prints a record. Returns false if the reader of standard output has closed the pipe.
fn print_record(session: &Session, mut entry: Entry) -> Result<bool, Failure> {
    let text = match session.form() {
        OutputFormat::Json | OutputFormat::Jsonl => serde_json::to_string(&entry).unwrap_or_default(),
        OutputFormat::Yaml => format!("---\n{}", Entries { records: vec![entry] }.yaml()?),
        OutputFormat::Table | OutputFormat::Wide | OutputFormat::Name | OutputFormat::Env => {
            let options = session.page_options();
            session.add_name(&mut entry.actor);
            printable_lines(&entry.line(options.width.filter(|_| !options.wide)))
        }
    };
    session.put(&format!("{text}\n"))
}
