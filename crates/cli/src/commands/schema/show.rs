//! `reeve schema show`: lists a pushed channel's migrations, or prints the SQL of one migration.

use std::collections::BTreeSet;

use clap::Args;
use futures::{StreamExt, stream};
use reeve_client::v1;
use reeve_domain::monitoring::redact::Allowlist;
use reeve_schema::{File, chunks};

use super::Versions;
use super::views::{Channel, Entry, Source};
use crate::failure::{Exit, Failure};
use crate::output::format::OutputFormat;
use crate::session::Session;

/// Show a pushed channel's versions, or the SQL of one version
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve schema show shop\n  reeve schema show shop V3\n  reeve schema show shop 20240611_add_orders"
)]
pub struct Show {
    /// The channel's name
    channel: String,
    /// A version's name (such as V3) or number, or the name of a repeatable migration or seed
    #[arg(id = "migration", value_name = "VERSION")]
    version: Option<String>,
}

pub async fn run(args: Show, session: &Session) -> Result<(), Failure> {
    let schema = super::get(session, &args.channel).await?;
    let Some(wanted) = &args.version else {
        return session.print(&Channel::from(&schema));
    };
    let versions = Versions(schema.clone());
    let found = versions.find(wanted).ok();
    let number = found.map(|found| versions.settle(session, wanted, found, true)).transpose()?;
    let by_number = Entry::all(&schema).find(|(entry, _)| number.is_some() && entry.number == number);
    let found = by_number.or_else(|| Entry::all(&schema).find(|(entry, _)| entry.name == *wanted));
    let (entry, migration) = found.ok_or_else(|| no_version(&args.channel, wanted))?;
    let sql = download(session, migration.file.as_ref()).await?.unwrap_or_default();
    if matches!(session.form(), OutputFormat::Table | OutputFormat::Wide) {
        return session.put_document(sql);
    }
    session.print(&Source {
        channel: args.channel,
        entry,
        sql,
        down_sql: download(session, migration.down_file.as_ref()).await?,
    })
}

/// The words that occur in these channels' migrations, excluding seeds. Unreadable files are skipped.
pub(crate) async fn words_of(session: &Session, channels: BTreeSet<&str>) -> Allowlist {
    let mut known = Allowlist::default();
    for channel in channels {
        let schema = super::get(session, channel).await.unwrap_or_default();
        let migrations = schema.versions.iter().chain(&schema.repeatables).chain(&schema.baseline);
        let downloads: Vec<_> = migrations.map(|one| download(session, one.file.as_ref())).collect();
        let mut texts = stream::iter(downloads).buffer_unordered(8);
        while let Some(text) = texts.next().await {
            known.add_sql(&text.ok().flatten().unwrap_or_default());
        }
    }
    known
}

fn no_version(channel: &str, version: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("channel {channel} has no version {version}"), "")
        .fix(format!("`reeve schema show {channel}` lists them"))
}

async fn download(session: &Session, file: Option<&v1::SchemaFile>) -> Result<Option<String>, Failure> {
    let file = download_file(session, file).await?;
    Ok(file.map(|file| String::from_utf8_lossy(&file.bytes).into_owned()))
}

pub(super) async fn download_file(
    session: &Session,
    file: Option<&v1::SchemaFile>,
) -> Result<Option<File>, Failure> {
    let Some(file) = file else {
        return Ok(None);
    };
    let damaged = |why: String| Failure::error(format!("the stored copy of {} is damaged", file.path), why);
    let mut fetched: Vec<Vec<u8>> = Vec::new();
    while fetched.len() < file.chunk_hashes.len() {
        let hashes = file.chunk_hashes[fetched.len()..].to_vec();
        let request = session.ask(v1::GetSchemaChunksRequest { hashes });
        let response = session.api()?.schemas().get_schema_chunks(request).await?.into_inner();
        if response.chunks.is_empty() {
            return Err(damaged("the registry returned no chunk".to_owned()));
        }
        fetched.extend(response.chunks);
    }
    let bytes =
        chunks::unpack(fetched.iter().map(Vec::as_slice)).map_err(|error| damaged(error.to_string()))?;
    let content = File { path: file.path.clone(), bytes };
    if !content.matches(&file.checksum) {
        return Err(damaged("it does not match its checksum".to_owned()));
    }
    Ok(Some(content))
}
