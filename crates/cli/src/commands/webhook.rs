//! `reeve webhook`: subscribes URLs to lifecycle events, and lists, changes, tests, replays and removes them.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use reeve_client::v1;
use reeve_describe::webhook as describe;
use serde::Serialize;

use crate::args::dry_run::{self, DryRunArgs};
use crate::args::sink::CredentialArgs;
use crate::args::timestamp::TimeArg;
use crate::failure::{Exit, Failure};
use crate::output::{Freshness, Page, Show, col, cut, lines, table, time, to_the_second, wide};
use crate::session::{self, Session};

#[derive(Debug, Args)]
pub struct WebhookArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Subscribe a URL to lifecycle events, and print its signing secret once
    #[command(
        after_help = "Examples:\n  reeve webhook add billing --url https://billing.example.com/reeve\n  reeve webhook add pager --url https://ops.example.com/reeve --event group.failover,backup.failed\n\nAn admin must first allow the host with `reeve allowed-host add`."
    )]
    Add(Add),
    /// List webhooks and the state of their deliveries
    #[command(after_help = "Examples:\n  reeve webhook ls\n  reeve webhook ls -o wide")]
    Ls,
    /// Change a webhook's URL, event types or credentials, or rotate its secret
    ///
    /// The webhook keeps its position in the stream of events.
    #[command(
        after_help = "Examples:\n  reeve webhook set billing --url https://billing.example.com/v2/reeve\n  reeve webhook set billing --client-cert reeve.crt --client-key reeve.key\n  reeve webhook set billing --rotate-secret --overlap 2h"
    )]
    Set(Set),
    /// Remove a webhook; its undelivered events are not sent
    #[command(after_help = "Examples:\n  reeve webhook rm billing")]
    Rm(Named),
    /// Send a test event, and exit with 10 unless the endpoint accepts it
    #[command(after_help = "Examples:\n  reeve webhook test billing")]
    Test(Named),
    /// Send past events again, with the same ids
    #[command(
        after_help = "Examples:\n  reeve webhook replay billing --since '2h ago'\n  reeve webhook replay billing --since 2026-03-01T08:00:00Z"
    )]
    Replay(Replay),
}

#[derive(Debug, Args)]
struct Add {
    #[command(flatten)]
    webhook: Named,
    /// Where to post the events
    #[arg(long, value_name = "URL")]
    url: String,
    /// The event types to send, such as tenant.created; all by default
    #[arg(long = "event", value_delimiter = ',', value_name = "TYPES")]
    event_types: Vec<String>,
    #[command(flatten)]
    credentials: CredentialArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true).args([
    "url", "event_types", "all_events", "ca_pem", "client_cert_pem", "bearer_token", "no_credentials", "rotate_secret",
    "take_over",
]))]
struct Set {
    #[command(flatten)]
    webhook: Named,
    /// Where to post the events, including those that are pending
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    url: Option<String>,
    /// Replace the event types to send
    #[arg(long = "event", value_delimiter = ',', value_name = "TYPES")]
    event_types: Vec<String>,
    /// Send all event types
    #[arg(long, conflicts_with = "event_types")]
    all_events: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Remove the stored CA, client certificate and token
    ///
    /// Credentials that you pass in the same command are still stored.
    #[arg(long)]
    no_credentials: bool,
    /// Make a new signing secret, and print it once
    #[arg(long)]
    rotate_secret: bool,
    /// How long to keep signing with the old secret too, up to 30d [default: 24h]
    #[arg(long, value_name = "DURATION", requires = "rotate_secret", value_parser = overlap)]
    overlap: Option<Duration>,
    /// Make yourself the webhook's creator.
    ///
    /// The webhook then receives the events that you are allowed to see.
    #[arg(long)]
    take_over: bool,
}

fn overlap(text: &str) -> Result<Duration, String> {
    match text.trim() {
        "0" => Ok(Duration::ZERO),
        text => session::duration(text),
    }
}

#[derive(Debug, Args)]
struct Named {
    /// The webhook's name
    name: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Debug, Args)]
struct Replay {
    #[command(flatten)]
    webhook: Named,
    /// Replay from this time: a date and time with its zone, or, for example, '2h ago'
    #[arg(long, value_name = "TIME")]
    since: TimeArg,
}

pub async fn run(args: WebhookArgs, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Add(args) => add(args, session).await,
        Verb::Ls => list(session).await,
        Verb::Set(args) => set(args, session).await,
        Verb::Rm(args) => remove(args, session).await,
        Verb::Test(args) => test(args, session).await,
        Verb::Replay(args) => replay(args, session).await,
    }
}

async fn add(args: Add, session: &Session) -> Result<(), Failure> {
    let Named { name, trial } = args.webhook;
    let mut credentials = args.credentials.read(None)?.unwrap_or_default();
    let request = session.ask(v1::CreateWebhookRequest {
        request_id: session.request_id(),
        name,
        url: args.url,
        event_types: args.event_types,
        signing_secret: String::new(),
        ca_pem: std::mem::take(&mut credentials.ca_pem),
        credentials: Some(credentials).filter(|rest| *rest != v1::SinkCredentials::default()),
        validate_only: trial.dry_run,
    });
    let created = session.api()?.webhooks().create_webhook(request).await?.into_inner();
    let details = Webhook::from(created.webhook.unwrap_or_default());
    if trial.dry_run {
        let would = format!("webhook {} would post to {}", details.name, details.origin);
        return dry_run::print_result(session, would, details);
    }
    session.print_note("this is the signing secret; it is not shown again");
    session.print(&NewWebhook { secret: created.secret_key, details })
}

async fn set(args: Set, session: &Session) -> Result<(), Failure> {
    let Named { name, trial } = args.webhook;
    let request = session.ask(v1::UpdateWebhookRequest {
        request_id: session.request_id(),
        name,
        url: args.url.unwrap_or_default(),
        event_types: args.event_types,
        all_event_types: args.all_events,
        credentials: args.credentials.read(None)?,
        clear_credentials: args.no_credentials,
        rotate_secret: args.rotate_secret,
        signing_secret: String::new(),
        overlap: args.overlap.map(reeve_convert::time::duration),
        take_over: args.take_over,
        validate_only: trial.dry_run,
    });
    let updated = session.api()?.webhooks().update_webhook(request).await?.into_inner();
    let details = Webhook::from(updated.webhook.unwrap_or_default());
    if trial.dry_run {
        let would = format!("webhook {} would be changed, and post to {}", details.name, details.origin);
        return dry_run::print_result(session, would, details);
    }
    if !args.rotate_secret {
        return session.print(&details);
    }
    session.print_note("this is the new signing secret; it is not shown again");
    session.print_note(&match details.overlap_end_time.as_str() {
        "" => "the former secret no longer signs requests".to_owned(),
        end => format!("the former secret also signs each request until {}", to_the_second(end)),
    });
    session.print(&NewWebhook { secret: updated.secret_key, details })
}

pub(crate) async fn all(session: &Session) -> Result<v1::ListWebhooksResponse, Failure> {
    // One page is enough, because the page size exceeds the maximum number of webhooks.
    let request = session.ask(v1::ListWebhooksRequest { page_size: 1000, page_token: String::new() });
    Ok(session.api()?.webhooks().list_webhooks(request).await?.into_inner())
}

async fn list(session: &Session) -> Result<(), Failure> {
    let page = all(session).await?;
    session.print(&Webhooks {
        webhooks: page.webhooks.into_iter().map(Webhook::from).collect(),
        freshness: Freshness::of(page.freshness),
    })
}

async fn remove(Named { name, trial }: Named, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::RemoveWebhookRequest {
        request_id: session.request_id(),
        name: name.clone(),
        validate_only: trial.dry_run,
    });
    session.api()?.webhooks().remove_webhook(request).await?;
    let result = Outcome::of(&name, format!("webhook {name} was removed"));
    result.print(session, trial, format!("webhook {name} would be removed"))
}

async fn test(Named { name, trial }: Named, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::TestWebhookRequest {
        request_id: session.request_id(),
        name: name.clone(),
        validate_only: trial.dry_run,
    });
    let sent = session.api()?.webhooks().test_webhook(request).await?.into_inner();
    if !sent.delivered && !trial.dry_run {
        let what = format!("webhook {name} did not get the test event");
        return Err(Failure::new(Exit::Found, what, sent.error));
    }
    let message = format!("webhook {name} accepted the test event {}", sent.event_id);
    let result = Outcome { event_id: sent.event_id, ..Outcome::of(&name, message) };
    result.print(session, trial, format!("webhook {name} would be sent a test event"))
}

async fn replay(args: Replay, session: &Session) -> Result<(), Failure> {
    let Named { name, trial } = args.webhook;
    let no_time = || {
        Failure::usage("--since needs a time", "'latest' is for restores; write '2h ago' or a date and time")
    };
    let request = session.ask(v1::ReplayWebhookRequest {
        request_id: session.request_id(),
        name: name.clone(),
        since: Some(args.since.fixed().ok_or_else(no_time)?.to_wire()),
        validate_only: trial.dry_run,
    });
    let replayed = session.api()?.webhooks().replay_webhook(request).await?.into_inner();
    let oldest = time(replayed.oldest_event_time);
    if !oldest.is_empty() {
        let oldest = to_the_second(&oldest);
        session.print_note(&format!(
            "the oldest retained event is from {oldest}; earlier ones cannot be replayed"
        ));
    }
    let events = match replayed.events {
        1 => "1 event".to_owned(),
        count => format!("{count} events"),
    };
    let result = Outcome {
        events: Some(replayed.events),
        oldest_event_time: oldest,
        ..Outcome::of(&name, format!("webhook {name} is being sent {events} again"))
    };
    result.print(session, trial, format!("webhook {name} would be sent {events} again"))
}

/// The result of `rm`, `test` or `replay`.
#[derive(Default, Serialize)]
struct Outcome {
    name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    event_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    events: Option<u64>,
    #[serde(skip_serializing_if = "String::is_empty")]
    oldest_event_time: String,
    #[serde(skip)]
    message: String,
}

impl Outcome {
    fn of(name: &str, message: String) -> Outcome {
        Outcome { name: name.to_owned(), message, ..Outcome::default() }
    }

    fn print(self, session: &Session, trial: DryRunArgs, would: String) -> Result<(), Failure> {
        match trial.dry_run {
            true => dry_run::print_result(session, would, self),
            false => session.print(&self),
        }
    }
}

impl Show for Outcome {
    fn page(&self) -> Page {
        Page::from(self.message.as_str())
    }
}

#[derive(Serialize)]
struct Webhook {
    /// The state and its error, as the table shows them.
    #[serde(skip)]
    words: String,
    #[serde(skip)]
    why: String,
    name: String,
    origin: String,
    /// Empty means all event types.
    event_types: Vec<String>,
    state: String,
    delivered: u64,
    pending: u64,
    missed: u64,
    failing_since: String,
    error: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    test_error: String,
    creator: String,
    create_time: String,
    credential_kinds: Vec<String>,
    overlap_end_time: String,
}

impl From<v1::Webhook> for Webhook {
    fn from(hook: v1::Webhook) -> Webhook {
        Webhook {
            words: describe::state(&hook).words.to_string(),
            why: describe::error(&hook).to_owned(),
            state: describe::deliveries(&hook).words.to_string(),
            name: hook.name,
            origin: hook.origin,
            event_types: hook.event_types,
            delivered: hook.delivered,
            pending: hook.pending,
            missed: hook.missed,
            failing_since: time(hook.failing_since),
            error: hook.error,
            test_error: hook.test_error,
            creator: hook.creator,
            create_time: time(hook.create_time),
            credential_kinds: hook.credential_kinds,
            overlap_end_time: time(hook.overlap_end_time),
        }
    }
}

/// The output of `webhook set`. With `--rotate-secret`, the command prints `NewWebhook` instead.
impl Show for Webhook {
    fn page(&self) -> Page {
        Page::from(format!("webhook {} was changed, and posts to {}", self.name, self.origin).as_str())
    }
}

#[derive(Serialize)]
struct NewWebhook {
    secret: String,
    #[serde(flatten)]
    details: Webhook,
}

impl Show for NewWebhook {
    fn page(&self) -> Page {
        Page::from(self.secret.as_str())
    }
}

#[derive(Serialize)]
struct Webhooks {
    webhooks: Vec<Webhook>,
    freshness: Freshness,
}

impl Show for Webhooks {
    fn lines(&self) -> Vec<String> {
        lines(&self.webhooks)
    }

    fn names(&self) -> Vec<String> {
        self.webhooks.iter().map(|hook| hook.name.clone()).collect()
    }

    fn page(&self) -> Page {
        let row = |hook: &Webhook| {
            vec![
                hook.name.clone(),
                hook.origin.clone(),
                hook.words.clone(),
                hook.delivered.to_string(),
                hook.pending.to_string(),
                hook.missed.to_string(),
                hook.why.clone(),
                match hook.event_types.is_empty() {
                    true => "all".to_owned(),
                    false => hook.event_types.join(","),
                },
                hook.creator.clone(),
                hook.credential_kinds.join(","),
            ]
        };
        let head = [
            col("NAME"),
            col("ENDPOINT"),
            col("STATE"),
            col("DELIVERED"),
            col("PENDING"),
            col("MISSED"),
            cut("ERROR"),
            wide("EVENTS"),
            wide("CREATOR"),
            wide("CREDENTIALS"),
        ];
        table(head, self.webhooks.iter().map(row))
    }
}
