//! `reeve schema push`: reads and checks a migration folder, and stores it in the registry.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use reeve_client::v1::ErrorReason;
use reeve_schema::{Folder, Layout, Options};

use super::folder_args::FolderArgs;
use super::trial::{self, Check};
use super::upload::{self, Planned, PushOptions};
use super::views::PushResult;
use crate::args::dry_run::DryRunArgs;
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// Store a migration folder in the registry, or add its new versions
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve schema push shop prisma/migrations\n  reeve schema push shop db/migrations --seed db/seed.sql\n  reeve schema push shop db/migrations --dry-run\n  reeve schema push stock db/migration --default-schema stock --placeholder currency=VND\n  reeve schema push legacy schema.sql\n  reeve schema push ward db/migrations --role app=application,readonly=reader\n\nThe files first run on an empty scratch database, also with --dry-run, and are stored only if that works. Existing tenants get the pushed versions from `reeve rollout start`. New tenants get them after that rollout, or at once if the channel has no tenants."
)]
pub struct Push {
    /// The channel's name: a-z, 0-9 and '-'
    channel: String,
    /// The migration folder, or one file written by pg_dump
    #[arg(value_hint = clap::ValueHint::AnyPath)]
    dir: PathBuf,
    #[command(flatten)]
    folder: FolderArgs,
    /// Do not run the files on a scratch database first; a dry run then checks only their syntax
    #[arg(long)]
    no_trial: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub(crate) fn layout_parser() -> impl TypedValueParser<Value = Layout> {
    PossibleValuesParser::new(Layout::ALL.map(Layout::name))
        .try_map(|name| name.to_lowercase().parse::<Layout>())
}

pub async fn run(args: Push, session: &Session) -> Result<(), Failure> {
    let channel = &args.channel;
    let not_pushed = |failure: Failure| {
        let failure = failure.doing(format!("{channel} was not pushed"));
        match failure.reason {
            // The registry's message already says what to do.
            Some(ErrorReason::BadField) => failure.fix(""),
            _ => failure,
        }
    };
    let before = match super::get(session, channel).await {
        Err(failure) if failure.reason == Some(ErrorReason::SchemaNotFound) => Default::default(),
        result => result.map_err(not_pushed)?,
    };
    let folder = args.folder.read(session, &before, &args.dir)?;
    if let Some(named) = folder.manifest_channel.as_ref().filter(|named| *named != channel) {
        session.print_note(&format!("warning: versions.toml names channel {named}; pushing to {channel}"));
    }
    let options = args.folder.push_options(session, &before, &folder).await?;
    let options = PushOptions { request_id: Some(session.request_id()), ..options };
    let mut planned = upload::plan(session.api()?, channel, &folder, &options).await.map_err(not_pushed)?;
    if planned.plan.changed {
        let added = &planned.plan.added_versions;
        args.folder.review(session, &before, &folder, added, args.trial.dry_run).map_err(not_pushed)?;
    }
    let check = match (args.no_trial, args.trial.dry_run) {
        _ if !planned.plan.changed => Ok(Check::not_needed()),
        (true, false) => Ok(Check::skipped()),
        (true, true) => check_syntax(&folder, &planned, "you passed --no-trial"),
        (false, _) => check(session, &folder, &mut planned).await,
    };
    let check = check.map_err(|failure| {
        let failure = Failure { what: format!("{channel} was not pushed: {}", failure.what), ..failure };
        let has_remedy =
            failure.exit == Exit::RolledBack || failure.reason == Some(ErrorReason::ApprovalRequired);
        if has_remedy { failure } else { failure.fix(trial::PUSH_AGAIN) }
    })?;
    let uploaded_bytes = planned.upload_bytes;
    let response = match args.trial.dry_run {
        true => planned.plan,
        false => planned.commit().await.map_err(not_pushed)?,
    };
    let has_tenants = response.schema.as_ref().is_none_or(|schema| schema.tenant_count > 0);
    let warnings = super::warnings::report(session, &folder, &response.added_versions, has_tenants);
    for warning in args.folder.history.warnings(&folder, &before) {
        session.print_warning(&format!("warning: {warning}"));
    }
    let mut result = PushResult::new(response, check, warnings, uploaded_bytes, args.trial.dry_run);
    result.history = options.changes.report(&before);
    if let Some(baseline) = &result.history.baseline {
        session.print_note(&format!(
            "note: only new tenants run {baseline}, and it was not checked against the versions that it replaces; \
             `reeve schema drift {channel}` compares the existing tenants with it"
        ));
    }
    for name in &result.out_of_order_versions {
        session.print_note(&format!(
            "note: {name} sorts before a version that was pushed earlier, and is applied after it"
        ));
    }
    let would = match result.changed {
        true => format!("{channel} would be pushed"),
        false => format!("{channel} is up to date"),
    };
    args.trial.print(session, would, result)
}

/// Does a trial run of the files on a scratch database. If a trial run is not possible, checks the syntax of the new
/// files.
pub(super) async fn check(
    session: &Session,
    folder: &Folder,
    planned: &mut Planned<'_>,
) -> Result<Check, Failure> {
    match trial::started(planned.start_trial(false).await)? {
        Ok(id) => {
            trial::verdict_on_push(session, &id).await?;
            if planned.stores_squashed() {
                trial::verdict_on_push(session, &planned.start_trial(true).await?).await?;
            }
            Ok(Check::trial())
        }
        Err(why) => check_syntax(folder, planned, &why),
    }
}

fn check_syntax(folder: &Folder, planned: &Planned<'_>, why: &str) -> Result<Check, Failure> {
    let squashed = folder.squashed.iter().flat_map(|(_, parsed)| parsed);
    let new = squashed.chain(&folder.versions).filter(|one| planned.stores(&one.name));
    Check::syntax(new.chain(&folder.repeatables).chain(&folder.seeds).chain(&folder.bootstrap), why)
}

/// Reads and checks a migration folder. Any problem is a usage error.
pub(crate) fn read(dir: &Path, options: &Options) -> Result<Folder, Failure> {
    Folder::read(dir, options).map_err(|error| {
        let mut why = error.to_string();
        for other in error.others() {
            why.push_str(&format!("\n  also: {other}"));
        }
        Failure::usage(format!("cannot read the migrations in {}", dir.display()), why)
            .fix("correct the folder, and repeat the command")
    })
}
