//! `reeve rollout exec`: runs the user's own migration tool, first on the channel's template database, and then on
//! each tenant as the rollout reaches it.

mod command;
mod generated;
mod runner;

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use reeve_client::v1;
use reeve_convert::time;
use reeve_domain::consequence;
use reeve_schema::{File, Kind, Layout, Migration};
use tokio::signal::unix::{SignalKind, signal};

use self::runner::Runner;
use super::start::WaveArgs;
use super::{View, follow};
use crate::args::dry_run::DryRunArgs;
use crate::commands::schema;
use crate::failure::{Exit, Failure};
use crate::session::{Session, duration};

const NOT_STARTED: &str = "no rollout was started";

/// Migrate a channel's tenants with your own tool, such as Django or TypeORM
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve rollout exec shop --name 1.4.0 -- python manage.py migrate\n  reeve rollout exec shop --name 1.5.0 --canary staging --max-failures 2% -- npx typeorm migration:run -d dist/db.js\n\nYour command runs on this machine, twice for the channel's template and then once per tenant. New tenants are created as copies of the template. Your command gets a login in DATABASE_URL, and also in PGHOST, PGPORT, PGUSER, PGPASSWORD and PGDATABASE. The login lasts until your command exits.\nTo resume after a failure or an interruption, run `reeve rollout exec` again with the same arguments."
)]
pub struct Exec {
    /// The channel's name; the channel is created with its first version
    channel: String,
    /// A name for the new version, such as your release number
    ///
    /// If you give the name of the newest version, the tenants that are not yet at that version are migrated.
    #[arg(long, value_name = "VERSION")]
    name: String,
    #[command(flatten)]
    waves: WaveArgs,
    /// How many commands may run at once on this machine
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=64), value_name = "N")]
    jobs: u32,
    /// How long a statement may wait for a lock before it fails
    ///
    /// While the statement waits, it blocks the tenant's queries.
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    lock_timeout: Duration,
    /// Extensions that only a superuser can create
    ///
    /// The agent creates them in the template and in each tenant.
    #[arg(long = "extension", value_delimiter = ',', value_name = "NAME")]
    extensions: Vec<String>,
    /// When resuming, skip the failed tenants instead of retrying them
    #[arg(long)]
    skip_failed: bool,
    #[command(flatten)]
    trial: DryRunArgs,
    /// The program and its arguments; they are run without a shell
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub async fn run(args: Exec, session: &Session) -> Result<(), Failure> {
    let waves = args.waves.request();
    let request = v1::ExecRolloutRequest {
        request_id: session.request_id(),
        channel: args.channel,
        version: args.name,
        regions: waves.regions,
        labels: waves.labels,
        canary_tenants: waves.canary_tenants,
        canary_count: waves.canary_count,
        waves: waves.waves,
        per_instance: waves.per_instance,
        max_failures: waves.max_failures,
        soak: waves.soak,
        max_errors: waves.max_errors,
        locks: Some(v1::LockLimits {
            lock_timeout: Some(time::duration(args.lock_timeout)),
            retry_for: None,
        }),
        validate_only: true,
        template: None,
        jobs: args.jobs,
        skip_failed: args.skip_failed,
    };
    command::check(&args.command)?;
    let mut planned = submit(session, request.clone()).await?;
    if args.trial.dry_run {
        (planned.id, planned.create_time, planned.end_time) = (String::new(), None, None);
        return super::answer(session, planned, args.trial, "started", false).await;
    }

    // The real call checks what the dry run could not.
    session.take_review();

    let runner = Runner::new(session, args.command)?;
    let mut started = None;
    let work = async {
        let template = add_template(session, &runner, &request, args.extensions).await?;
        let request = v1::ExecRolloutRequest { template, validate_only: false, ..request.clone() };
        let rollout = submit(session, request).await?;
        if rollout.state() == v1::rollout::State::Running {
            session.print_note(&format!("{0}  (reeve rollout status {0})", rollout.id));
        }
        let id = started.insert(rollout.id.clone()).clone();
        tokio::select! {
            stopped = follow::follow(session, rollout) => stopped,
            failure = runner.serve_rollout(&id) => Err(failure),
        }
    };
    // A stop request drops the `work` future, which kills the running commands.
    let result = tokio::select! {
        result = work => result,
        failure = stop_requested(session) => Err(failure),
    };
    match (result, started) {
        (Ok(stopped), _) => {
            session.print(&View::stopped(session, stopped.clone()).await)?;
            follow::verdict(&stopped)
        }
        (Err(failure), Some(id)) => Err(pause(session, &id, failure).await),
        (Err(failure), None) => Err(failure),
    }
}

async fn submit(session: &Session, request: v1::ExecRolloutRequest) -> Result<v1::Rollout, Failure> {
    let response = session.api()?.migrations().exec_rollout(session.ask(request)).await;
    let response = response.map_err(|status| schema::refused(status, NOT_STARTED))?;
    Ok(response.into_inner().rollout.unwrap_or_default())
}

/// Builds the version's template, checks it, and uploads its dump. Does nothing if the channel already has the version.
async fn add_template(
    session: &Session,
    runner: &Runner<'_>,
    request: &v1::ExecRolloutRequest,
    extensions: Vec<String>,
) -> Result<Option<v1::SchemaFile>, Failure> {
    let (channel, version) = (&request.channel, &request.version);
    match schema::get(session, channel).await {
        Ok(found) if found.versions.iter().any(|one| one.name == *version) => return Ok(None),
        Err(failure) if failure.reason != Some(v1::ErrorReason::SchemaNotFound) => return Err(failure),
        _ => {}
    }
    let dump = build_template(session, runner, request, extensions.clone()).await?;
    if !session.accepts(consequence::Kind::SharedValues) {
        session
            .print_note("comparing with a second build, to find random values that new tenants would share");
        let again = build_template(session, runner, request, extensions).await?;
        let checked =
            session.check_consequences(generated::consequence(&dump.up, &again.up).as_slice(), false);
        checked.map_err(|failure| {
            failure.doing(format!("{version} was not added, and no tenant was changed"))
        })?;
    }
    schema::upload_file(session.api()?, &dump.file).await.map(Some)
}

/// Runs the user's command on a new template database, and returns the dump of that database.
async fn build_template(
    session: &Session,
    runner: &Runner<'_>,
    request: &v1::ExecRolloutRequest,
    extensions: Vec<String>,
) -> Result<Migration, Failure> {
    let (channel, version) = (&request.channel, &request.version);
    let build = v1::BuildTemplateRequest {
        request_id: reeve_client::request_id(),
        channel: channel.clone(),
        version: version.clone(),
        region: request.regions.first().cloned().unwrap_or_default(),
        extensions,
        validate_only: false,
    };
    let response = session.api()?.migrations().build_template(session.ask(build)).await;
    let response = response.map_err(|status| schema::refused(status, NOT_STARTED))?;
    let id = response.into_inner().operation.unwrap_or_default().id;
    session.print_note(&format!("{id}  building the template of {channel} at {version}"));
    let (ended, dump) = runner.serve_operation(&id, None).await?;
    let not_added = |exit, why: String| {
        let what = format!("the template failed, so {version} was not added and no tenant was changed");
        Failure::new(exit, what, why).fix("remove the cause, and run this again")
    };
    let Some(bytes) = dump.filter(|_| ended.state() == v1::operation::State::Done) else {
        return Err(not_added(Exit::RolledBack, ended.detail));
    };
    let path = "template.sql".to_owned();
    let parsed = Migration::parse(Layout::Dump, Kind::Version, version.clone(), File { path, bytes }, None);
    parsed.map_err(|error| not_added(Exit::Error, error.to_string()))
}

/// Waits for Ctrl-C, SIGTERM, or the end of `--timeout`.
async fn stop_requested(session: &Session) -> Failure {
    let terminated = async {
        match signal(SignalKind::terminate()) {
            Ok(mut signals) => signals.recv().await,
            Err(_) => std::future::pending().await,
        }
    };
    let (exit, why) = tokio::select! {
        _ = tokio::signal::ctrl_c() => (Exit::Interrupted, "you interrupted it"),
        _ = terminated => (Exit::Interrupted, "it received SIGTERM"),
        () = tokio::time::sleep(session.flags().timeout.unwrap_or(Duration::MAX)) => (Exit::TimedOut, "--timeout has passed"),
    };
    Failure::new(exit, "the migration was stopped", why).fix("run this again to resume")
}

/// Pauses the rollout before `reeve` exits. Without this call, the rollout would pause only after an agent had waited
/// a minute for `reeve` to connect.
async fn pause(session: &Session, id: &str, failure: Failure) -> Failure {
    let request = v1::ManageRolloutRequest {
        request_id: reeve_client::request_id(),
        rollout: id.to_owned(),
        action: v1::manage_rollout_request::Action::Pause.into(),
        ..Default::default()
    };
    let Ok(api) = session.api() else {
        return failure;
    };
    let why = match failure.exit {
        Exit::Interrupted => "`reeve rollout exec` was interrupted",
        Exit::TimedOut => "`reeve rollout exec` reached its --timeout",
        _ => "`reeve rollout exec` failed; its output has the error",
    };
    let request = reeve_proto::audit_reason::with(session.ask(request), why);
    match api.migrations().manage_rollout(request).await {
        Ok(_) => failure.doing(format!("{id} is paused")),
        Err(_) => failure,
    }
}
