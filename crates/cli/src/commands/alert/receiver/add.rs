//! `reeve alert receiver add`. Secrets can come from a prompt, standard input or a file.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use reeve_client::v1;
use reeve_convert::typed::label;

use super::views::Added;
use crate::args::dry_run::{self, DryRunArgs};
use crate::args::question;
use crate::failure::Failure;
use crate::files;
use crate::session::Session;

const AFTER_HELP: &str = "Examples:
  reeve alert receiver add slack
  reeve alert receiver add email smtp://smtp.example.com --user reeve@example.com --to ops@example.com
  reeve alert receiver add pagerduty --address-file pagerduty.key --min-severity critical
  reeve alert receiver add alertmanager http://localhost:9093
  reeve alert receiver add webhook https://ops.example.com/alerts --name gold --label tier=gold
  reeve alert receiver add heartbeat < heartbeat.url

A URL is often a secret. Leave ADDRESS out to keep it out of the shell's history: the command then asks
for it, or reads standard input. A terminal also asks for the password of --user.
The registry sends a test, and adds the receiver only if it accepts the test.";

/// The most that is read from standard input.
const INPUT_BYTES_MAX: u64 = 64 << 10;

/// Send alerts to Slack, email, PagerDuty, Alertmanager or a webhook, or add a heartbeat
#[derive(Debug, Default, Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Add {
    /// The kind of receiver
    #[arg(value_enum)]
    pub kind: Kind,
    /// The URL. For email, smtp://HOST or smtps://HOST. For PagerDuty, the integration key
    pub address: Option<String>,
    /// A file with ADDRESS
    #[arg(long, value_name = "FILE", conflicts_with = "address")]
    pub address_file: Option<PathBuf>,
    /// The receiver's name; by default its kind
    #[arg(long, value_parser = super::name)]
    pub name: Option<String>,
    /// Send only alerts of at least this severity
    #[arg(long, value_enum, value_name = "SEVERITY")]
    pub min_severity: Option<Severity>,
    /// Send only alerts about tenants with this label; may be repeated
    #[arg(long, value_parser = label, value_name = "KEY=VALUE")]
    pub label: Vec<(String, String)>,
    /// Name tenants only by their ids
    #[arg(long)]
    pub hide_tenant_slugs: bool,
    /// For email: the recipients, separated by commas
    #[arg(long = "to", value_name = "ADDRESSES", required_if_eq("kind", "email"))]
    pub email_to: Vec<String>,
    /// For email: the sender; by default the user if that is an address, or else the first recipient
    #[arg(long = "from", value_name = "ADDRESS")]
    pub email_from: Option<String>,
    /// The user of the mail server, or of HTTP's basic authentication
    #[arg(long = "user", value_name = "USER")]
    pub secret_user: Option<String>,
    /// A file with that user's password, or - for standard input
    #[arg(long = "password-file", value_name = "FILE")]
    pub password: Option<PathBuf>,
    /// A file with a token to send as "Authorization: Bearer TOKEN", or - for standard input
    #[arg(long = "bearer-token-file", value_name = "FILE")]
    pub bearer_token: Option<PathBuf>,
    /// For PagerDuty: eu for its EU endpoint, or another URL of the Events API
    #[arg(long, value_name = "URL")]
    pub endpoint: Option<String>,
    /// A PEM file with the only CAs to trust
    #[arg(long = "ca-file", value_name = "FILE")]
    pub ca_pem: Option<PathBuf>,
    /// Replace all settings of the receiver that has this name
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// An incoming webhook of Slack, or of a chat service that takes the same messages
    #[default]
    #[value(alias = "mattermost")]
    Slack,
    /// A mail server
    #[value(alias = "mail", alias = "smtp")]
    Email,
    /// PagerDuty's Events API
    Pagerduty,
    /// Prometheus Alertmanager
    Alertmanager,
    /// A URL that takes the webhooks that Alertmanager sends
    Webhook,
    /// A URL to call regularly, at a service that notifies you when the calls stop
    Heartbeat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Severity {
    Warning,
    Critical,
}

impl Kind {
    fn to_wire(self) -> v1::receiver::Kind {
        match self {
            Kind::Slack => v1::receiver::Kind::Slack,
            Kind::Email => v1::receiver::Kind::Email,
            Kind::Pagerduty => v1::receiver::Kind::Pagerduty,
            Kind::Alertmanager => v1::receiver::Kind::Alertmanager,
            Kind::Webhook => v1::receiver::Kind::Webhook,
            Kind::Heartbeat => v1::receiver::Kind::Heartbeat,
        }
    }

    /// What this kind takes as its address.
    fn address(self) -> &'static str {
        match self {
            Kind::Slack => "URL of the incoming webhook",
            Kind::Email => "mail server's URL, such as smtp://smtp.example.com",
            Kind::Pagerduty => "integration key",
            Kind::Alertmanager => "Alertmanager's URL",
            Kind::Webhook => "webhook's URL",
            Kind::Heartbeat => "URL to call",
        }
    }
}

pub(super) async fn run(args: Add, session: &Session) -> Result<(), Failure> {
    let dry_run = args.trial.dry_run;
    let added = create(args.request(question::can_ask())?, session.request_id(), session).await?;
    match dry_run {
        true => dry_run::print_result(session, added.would(), added),
        false => session.print(&added),
    }
}

pub(crate) async fn create(
    request: v1::CreateReceiverRequest,
    request_id: String,
    session: &Session,
) -> Result<Added, Failure> {
    let request = session.ask(v1::CreateReceiverRequest { request_id, ..request });
    let created = session.api()?.alerts().create_receiver(request).await;
    created.map(|response| Added::from(response.into_inner())).map_err(|status| {
        let failure = Failure::from(status);
        match failure.reason {
            Some(v1::ErrorReason::AlreadyExists) => {
                failure.fix("give this one another name with --name, or add --replace")
            }
            _ => failure,
        }
    })
}

impl Add {
    /// Reads the files and standard input. If `can_ask`, prompts for a missing address or password.
    pub(crate) fn request(self, can_ask: bool) -> Result<v1::CreateReceiverRequest, Failure> {
        if self.endpoint.is_some() && self.kind != Kind::Pagerduty {
            let failure = Failure::usage("--endpoint is only for pagerduty", "");
            return Err(failure.fix("give the URL as ADDRESS"));
        }
        let ca_pem = read("--ca-file", self.ca_pem.as_deref())?;
        let bearer_token = read("--bearer-token-file", self.bearer_token.as_deref())?;
        let mut password = read("--password-file", self.password.as_deref())?;
        let address = self.read_address(can_ask)?;
        let names_user = self.secret_user.is_some() || (self.kind == Kind::Email && has_only_user(&address));
        if can_ask && names_user && password.is_empty() {
            password = ask_secret("Password:")?;
        }
        let (secret_url, routing_key) = match self.kind {
            Kind::Pagerduty => (self.endpoint.unwrap_or_default(), address),
            _ => (address, String::new()),
        };
        let min_severity = match self.min_severity {
            None => v1::alert::Severity::Unspecified,
            Some(Severity::Warning) => v1::alert::Severity::Warning,
            Some(Severity::Critical) => v1::alert::Severity::Critical,
        };
        Ok(v1::CreateReceiverRequest {
            request_id: String::new(),
            name: self.name.unwrap_or_default(),
            kind: self.kind.to_wire().into(),
            secret_url,
            secret_user: self.secret_user.unwrap_or_default(),
            password,
            bearer_token,
            routing_key,
            email_from: self.email_from.unwrap_or_default(),
            email_to: self.email_to,
            min_severity: min_severity.into(),
            labels: self.label.into_iter().collect(),
            hide_tenant_slugs: self.hide_tenant_slugs,
            ca_pem,
            replace: self.replace,
            keep_fields: Vec::new(),
            validate_only: self.trial.dry_run,
        })
    }

    fn read_address(&self, can_ask: bool) -> Result<String, Failure> {
        let what = self.kind.address();
        let address = match (self.address.as_deref(), self.address_file.as_deref()) {
            (_, Some(file)) => read("--address-file", Some(file))?,
            (Some(given), None) if given != "-" => given.to_owned(),
            _ if can_ask && self.kind == Kind::Email => question::ask_text(&format!("The {what}:")),
            _ if can_ask => ask_secret(&format!("Paste the {what} (it is not shown):"))?,
            _ => read_input()?,
        };
        match address.trim() {
            "" => Err(Failure::usage("no address was given", format!("this receiver needs the {what}"))
                .fix("give it as ADDRESS, with --address-file, or on standard input")),
            address => Ok(address.to_owned()),
        }
    }
}

/// Whether a URL has a user but no password.
fn has_only_user(url: &str) -> bool {
    let user = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    user.is_some_and(|(user, _)| !user.contains(':'))
}

fn ask_secret(prompt: &str) -> Result<String, Failure> {
    let typed = question::ask_secret(prompt);
    let typed = typed.map_err(|error| Failure::error("the answer cannot be read", error.to_string()))?;
    Ok(typed.as_str().to_owned())
}

/// The content of a flag's file, or of standard input for `-`. Empty if the flag was not given.
fn read(flag: &str, path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else {
        return Ok(String::new());
    };
    let unusable = |why: String| Failure::usage(format!("{flag} {} cannot be used", path.display()), why);
    if path != Path::new("-") {
        return files::read_text(path).map_err(|failure| unusable(failure.why));
    }
    let text = read_input()?;
    if text.is_empty() { Err(unusable("standard input is empty".to_owned())) } else { Ok(text) }
}

fn read_input() -> Result<String, Failure> {
    let mut text = String::new();
    let read = io::stdin().take(INPUT_BYTES_MAX).read_to_string(&mut text);
    read.map_err(|error| Failure::usage("standard input cannot be read", error.to_string()))?;
    Ok(text.trim_start_matches('\u{feff}').trim().to_owned())
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn request(words: &str) -> Result<v1::CreateReceiverRequest, String> {
        let words = format!("reeve alert receiver add {words}");
        let matches = crate::app::command().try_get_matches_from(words.split(' '));
        let matches = matches.map_err(|error| error.to_string())?;
        let levels = std::iter::successors(Some(&matches), |level| Some(level.subcommand()?.1));
        let add = Add::from_arg_matches(levels.last().unwrap()).unwrap();
        add.request(false).map_err(|failure| failure.to_string())
    }

    #[test]
    fn each_kind_takes_one_address_and_secrets_come_from_files() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        std::fs::write(&file, "\u{feff}S3cret\r\n").unwrap();
        let file = file.display();

        let slack = request("SLACK https://chat.example/T/Ab --name Ops --label tier=gold").unwrap();
        assert_eq!((slack.kind(), slack.name.as_str()), (v1::receiver::Kind::Slack, "ops"));
        assert_eq!(slack.secret_url, "https://chat.example/T/Ab");
        assert_eq!(slack.labels["tier"], "gold");

        let pager = request(&format!("pagerduty --address-file {file} --min-severity critical")).unwrap();
        assert_eq!((pager.routing_key.as_str(), pager.secret_url.as_str()), ("S3cret", ""));
        assert_eq!(pager.min_severity(), v1::alert::Severity::Critical);
        let pager = request("pagerduty KEY --endpoint https://pager.example").unwrap();
        assert_eq!((pager.routing_key.as_str(), pager.secret_url.as_str()), ("KEY", "https://pager.example"));

        let mail = format!("email smtp://mail.example --to Ops@a.example --user u --password-file {file}");
        let mail = request(&mail).unwrap();
        assert_eq!((mail.secret_user.as_str(), mail.password.as_str()), ("u", "S3cret"));
        assert_eq!(mail.email_to, ["Ops@a.example"]);
    }

    #[test]
    fn a_mistake_is_refused_with_the_argument_to_correct() {
        for (words, expected) in [
            ("email smtp://mail.example", "--to"),
            ("https://chat.example/hook", "possible values"),
            ("slack --endpoint https://chat.example", "only for pagerduty"),
            ("slack --address-file /none/url", "--address-file /none/url cannot be used"),
            ("slack \t", "needs the URL of the incoming webhook"),
            ("slack https://chat.example --name=", "cannot be empty"),
        ] {
            let error = request(words).unwrap_err();
            assert!(error.contains(expected), "{words}: {error}");
        }
    }

    #[test]
    fn only_a_url_with_a_user_and_no_password_needs_a_prompt() {
        for (url, expected) in [
            ("smtp://mail.example:587", false),
            ("smtp://ann%40a.example@mail.example:587", true),
            ("smtp://ann:secret@mail.example", false),
        ] {
            assert_eq!(has_only_user(url), expected, "{url}");
        }
    }
}
