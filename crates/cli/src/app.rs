//! Defines the command line, `reeve NOUN VERB`, and dispatches to the module of each noun.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{ArgMatches, Args as _, Command, CommandFactory, FromArgMatches, Parser, Subcommand};
use futures::future::{LocalBoxFuture, ready};

use crate::commands;
use crate::failure::{Exit, Failure};
use crate::output::format;
use crate::session::{Colour, GlobalArgs, NodesArgs, Session};

const AFTER_HELP: &str = "Examples:
  reeve dev                                     try Reeve with a temporary fleet
  sudo reeve setup --store /mnt/backups         set up this machine for production

Exit codes:
  0 ok                   4 conflict, precondition   8 operation failed, undone
  1 error                5 not allowed              9 operation is stuck
  2 usage                6 no quorum, unavailable   10 a check failed
  3 not found            7 waiting timed out        130 interrupted";

/// Manage a PostgreSQL fleet with one database per tenant.
#[derive(Debug, Parser)]
#[command(name = "reeve", version, after_help = AFTER_HELP, max_term_width = 110)]
struct Cli {
    #[command(flatten)]
    globals: GlobalArgs,
    #[command(flatten)]
    link: NodesArgs,
    #[command(subcommand)]
    noun: TopCommand,
}

#[derive(Debug, Subcommand)]
enum TopCommand {
    Status(commands::status::Status),
    Apply(commands::apply::Apply),
    Export(commands::apply::export::Export),
    /// Create, list, change and delete tenants
    Tenant(commands::tenant::Tenant),
    /// Push and list the migrations that new tenants get
    Schema(commands::schema::Schema),
    Rollout(commands::rollout::Rollout),
    /// Back up tenants, and manage stores, schedules and retention
    Backup(commands::backup::Backup),
    Restore(commands::restore::Restore),
    Repair(Box<commands::repair::Repair>),
    Recover(Box<commands::recover::Recover>),
    /// Draft and check the rules that mask a copy or an export
    Mask(commands::mask::Mask),
    /// Stream tenants' row changes to other systems (change data capture)
    Cdc(commands::cdc::Cdc),
    Top(commands::top::Top),
    Rebalance(commands::rebalance::Rebalance),
    Resolve(commands::resolve::Resolve),
    Psql(commands::psql::Psql),
    Url(commands::url::Url),
    Query(commands::query::Query),
    /// List and revoke personal and read-only database logins
    DbLogin(commands::db_login::DbLogin),
    ServiceFile(commands::connection_file::ServiceFile),
    PgbouncerIni(commands::connection_file::PgbouncerIni),
    Pool(commands::pool::Pool),
    /// Follow, cancel and retry operations (long-running changes)
    Op(commands::op::Op),
    /// Manage groups: a PostgreSQL primary and its standbys
    Group(commands::group::Group),
    /// List and create the regions where data may be stored
    Region(commands::region::Region),
    /// Check that tenants are isolated from each other
    Isolation(commands::isolation::Isolation),
    /// Check databases for damage
    Integrity(commands::integrity::Integrity),
    Maintain(commands::maintain::Maintain),
    /// Show, attest and require encryption at rest
    Encryption(commands::encryption::Encryption),
    /// Gather evidence for auditors from the live fleet
    Compliance(commands::compliance::Compliance),
    /// Show, renew and replace the certificate authority
    Ca(commands::ca::Ca),
    /// List and acknowledge alerts, and choose where they are sent
    Alert(commands::alert::AlertArgs),
    /// Send lifecycle events to other systems
    Webhook(commands::webhook::WebhookArgs),
    /// Choose the hosts that webhooks, change streams and alerts may be sent to
    AllowedHost(commands::allowed_host::AllowedHostArgs),
    /// Rotate tenants' database passwords and show their age
    Secret(commands::secret::Secret),
    /// Rotate the keys that encrypt secrets and backups, and keep them in Vault or KMS
    Key(commands::key::Key),
    /// List and revoke the identities of people, services and agents
    Principal(commands::principal::Principal),
    /// Restrict what roles allow, with policies in Cedar
    Policy(commands::policy::PolicyArgs),
    /// List, approve and reject requests that need a second person
    Approval(commands::approval::ApprovalArgs),
    #[command(name = "whoami")]
    WhoAmI(commands::principal::WhoAmI),
    Login(commands::login::Login),
    Logout(commands::session::Logout),
    Console(commands::console::Console),
    /// List and end people's sessions
    Session(commands::session::SessionArgs),
    /// Create, list and revoke API tokens
    Token(commands::token::TokenArgs),
    /// Create, list and revoke the join tokens that an application's replicas share
    EnrollmentToken(commands::enrollment_token::EnrollmentTokenArgs),
    Setup(Box<commands::setup::Setup>),
    /// Set up, check and back up the registry cluster, and issue join tokens
    Cluster(commands::cluster::Cluster),
    /// Set up registry nodes and database hosts
    Host(commands::host::Host),
    /// Read, export and verify the audit log
    Audit(commands::audit::Audit),
    /// Collect diagnostics for support
    #[command(subcommand)]
    Debug(commands::debug::Verb),
    /// Measure throughput and latency
    Bench(commands::bench::Bench),
    /// Choose the cluster and the identity that commands use
    Context(commands::context::ContextArgs),
    /// Run a whole fleet on this machine until Ctrl-C
    #[command(
        after_help = "Examples:\n  reeve dev\n  reeve dev --schema shop=prisma/migrations\n  reeve dev --nodes 5 --regions vn,eu --tenants 8\n  reeve dev --persist ~/reeve-dev\n  reeve dev --external\n  reeve dev --postgres postgres://reeve@localhost:5432 --schema db/migrations"
    )]
    Dev(commands::dev::Args),
    /// Run a demo: eight hospitals, with injected failures
    #[command(
        after_help = "Examples:\n  reeve demo\n  reeve demo --schema db/migrations\n  reeve demo --patients 100"
    )]
    Demo(commands::demo::Args),
    Doctor(commands::doctor::Doctor),
    Explain(commands::explain::Explain),
    Completion(commands::completion::Completion),
    Man(commands::completion::Manual),
    /// Print the version
    #[command(after_help = "Examples:\n  reeve version\n  reeve version -o json")]
    Version,
}

/// The top-level commands that call a registry and therefore take `--nodes ADDRESSES`. That flag cannot be global,
/// because `reeve dev` has its own `--nodes COUNT`.
const NOUNS_WITH_NODES: &[&str] = &[
    "status",
    "apply",
    "export",
    "key",
    "tenant",
    "schema",
    "rollout",
    "top",
    "rebalance",
    "resolve",
    "psql",
    "url",
    "query",
    "db-login",
    "cdc",
    "service-file",
    "pgbouncer-ini",
    "pool",
    "op",
    "group",
    "region",
    "isolation",
    "integrity",
    "maintain",
    "encryption",
    "compliance",
    "ca",
    "alert",
    "webhook",
    "allowed-host",
    "secret",
    "principal",
    "policy",
    "approval",
    "whoami",
    "login",
    "logout",
    "console",
    "session",
    "token",
    "enrollment-token",
    "cluster",
    "host",
    "audit",
    "debug",
    "bench",
    "doctor",
    "backup",
    "restore",
    "repair",
    "mask",
];

/// The definition of all commands and options.
pub fn command() -> Command {
    let command = Cli::command().mut_arg("nodes", |nodes| nodes.global(false));
    let command = crate::args::accept::add(crate::args::reason::add(command, ""), "");
    let command = command.mut_subcommands(|noun| match NOUNS_WITH_NODES.contains(&noun.get_name()) {
        true => with_nodes(noun),
        false => noun,
    });
    let command = crate::verbs::add_aliases(command, "");
    crate::help::with_first_page(crate::args::flags::ignoring_case(command))
}

/// Adds `--nodes` to a noun. Also restores the noun's description, which `augment_args` overwrites.
fn with_nodes(noun: Command) -> Command {
    let about = noun.get_about().cloned().unwrap_or_default();
    NodesArgs::augment_args(noun).about(about).long_about(None)
}

/// Parses the arguments, runs the command and prints its error, if any.
pub async fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let (root, words) = crate::help::expand_all(command(), arguments.into_iter().collect());
    let parsed = crate::args::guesses::parse(root, words);
    let (cli, matches) = match parsed.and_then(|matches| Ok((read(&matches)?, matches))) {
        Ok(parsed) => parsed,
        Err(parse_error) => {
            // clap prints to stdout or stderr. If that write fails, there is nowhere to report the failure.
            let _ = parse_error.print();
            return if parse_error.use_stderr() { Exit::Usage } else { Exit::Ok }.into();
        }
    };
    let session = Session::new(cli.globals, cli.link);
    let result = dispatch(cli.noun, &session).await;
    // A dry run whose output has no place for the review must still show it.
    if let Some(review) = session.take_review().filter(|_| crate::args::dry_run::is_given(&matches)) {
        session.print_warning(&review.text());
    }
    match &result {
        Ok(()) => session.renew().await.unwrap_or_else(|warning| session.print_note(&warning)),
        Err(failure) if matches!(failure.exit, Exit::Unavailable | Exit::Interrupted) => {}
        // Renew the user's certificate even though the command failed. Ignore a renewal error, so that only the
        // command's error is shown.
        Err(_) => drop(session.renew().await),
    }
    match result {
        Ok(()) => Exit::Ok.into(),
        Err(failure) => {
            let mut failure = commands::cluster::quorum::explain(failure, &session).await;
            crate::args::flags::name_in(&mut failure, &command(), &matches);
            if let (Exit::Unavailable, Some(id)) = (failure.exit, session.tried()) {
                failure.fix = format!(
                    "repeat the command with --request-id {id}; the change is then applied only once"
                );
            }
            session.print_warning(&format!("{} {failure}", session.paint(Colour::Red, "error:")));
            failure.exit.into()
        }
    }
}

fn read(matches: &ArgMatches) -> Result<Cli, clap::Error> {
    let mut cli = Cli::from_arg_matches(matches)?;
    let verb = verb(matches);
    cli.globals.reason = crate::args::reason::given(&verb, matches).unwrap_or_default();
    cli.globals.accepted = crate::args::accept::given(&verb, matches);
    match format::refuse(&verb, cli.globals.output, &cli.globals.columns) {
        Some(why) => Err(command().error(ErrorKind::InvalidValue, why)),
        None => Ok(cli),
    }
}

/// The path of the parsed verb, such as `tenant ls`.
fn verb(matches: &ArgMatches) -> String {
    let mut words = Vec::new();
    let mut at = matches;
    while let Some((word, below)) = at.subcommand() {
        words.push(word);
        at = below;
    }
    words.join(" ")
}

/// Calls `visit` for every noun and verb below `command`, and passes its path, such as `reeve tenant ls`.
pub fn walk(command: &Command, path: &str, visit: &mut impl FnMut(&str, &Command)) {
    for verb in command.get_subcommands().filter(|verb| verb.get_name() != "help") {
        let path = format!("{path} {}", verb.get_name());
        visit(&path, verb);
        walk(verb, &path, visit);
    }
}

/// Runs the chosen command. Each future is boxed, so that the optimizer does not merge all commands into one function.
fn dispatch(noun: TopCommand, session: &Session) -> LocalBoxFuture<'_, Result<(), Failure>> {
    match noun {
        TopCommand::Status(args) => Box::pin(commands::status::run(args, session)),
        TopCommand::Apply(args) => Box::pin(commands::apply::run(args, session)),
        TopCommand::Export(_) => Box::pin(commands::apply::export::run(session)),
        TopCommand::Tenant(tenant) => Box::pin(commands::tenant::run(tenant, session)),
        TopCommand::Schema(schema) => Box::pin(commands::schema::run(schema, session)),
        TopCommand::Rollout(rollout) => Box::pin(commands::rollout::run(rollout, session)),
        TopCommand::Backup(args) => Box::pin(commands::backup::run(args, session)),
        TopCommand::Restore(args) => Box::pin(commands::restore::run(args, session)),
        TopCommand::Repair(args) => Box::pin(commands::repair::run(*args, session)),
        TopCommand::Recover(args) => Box::pin(commands::recover::run(*args, session)),
        TopCommand::Mask(args) => Box::pin(commands::mask::run(args, session)),
        TopCommand::Compliance(args) => Box::pin(commands::compliance::run(args, session)),
        TopCommand::Integrity(args) => Box::pin(commands::integrity::run(args, session)),
        TopCommand::Maintain(args) => Box::pin(commands::maintain::run(args, session)),
        TopCommand::Encryption(args) => Box::pin(commands::encryption::run(args, session)),
        TopCommand::Ca(args) => Box::pin(commands::ca::run(args, session)),
        TopCommand::Cdc(args) => Box::pin(commands::cdc::run(args, session)),
        TopCommand::Top(args) => Box::pin(commands::top::run(args, session)),
        TopCommand::Rebalance(args) => Box::pin(commands::rebalance::run(args, session)),
        TopCommand::Resolve(resolve) => Box::pin(commands::resolve::run(resolve, session)),
        TopCommand::Psql(args) => Box::pin(commands::psql::run(args, session)),
        TopCommand::Url(args) => Box::pin(commands::url::run(args, session)),
        TopCommand::Query(args) => Box::pin(commands::query::run(args, session)),
        TopCommand::DbLogin(args) => Box::pin(commands::db_login::run(args, session)),
        TopCommand::ServiceFile(file) => Box::pin(commands::connection_file::service_file(file, session)),
        TopCommand::PgbouncerIni(file) => Box::pin(commands::connection_file::pgbouncer_ini(file, session)),
        TopCommand::Pool(args) => Box::pin(commands::pool::run(args, session)),
        TopCommand::Op(op) => Box::pin(commands::op::run(op, session)),
        TopCommand::Group(group) => Box::pin(commands::group::run(group, session)),
        TopCommand::Region(region) => Box::pin(commands::region::run(region, session)),
        TopCommand::Principal(principal) => Box::pin(commands::principal::run(principal, session)),
        TopCommand::Policy(args) => Box::pin(commands::policy::run(args, session)),
        TopCommand::Approval(args) => Box::pin(commands::approval::run(args, session)),
        TopCommand::WhoAmI(_) => Box::pin(commands::principal::whoami(session)),
        TopCommand::Login(args) => Box::pin(commands::login::run(args, session)),
        TopCommand::Logout(args) => Box::pin(commands::session::logout(args, session)),
        TopCommand::Console(args) => Box::pin(commands::console::run(args, session)),
        TopCommand::Session(args) => Box::pin(commands::session::run(args, session)),
        TopCommand::Token(args) => Box::pin(commands::token::run(args, session)),
        TopCommand::EnrollmentToken(args) => Box::pin(commands::enrollment_token::run(args, session)),
        TopCommand::Isolation(isolation) => Box::pin(commands::isolation::run(isolation, session)),
        TopCommand::Alert(alert) => Box::pin(commands::alert::run(alert, session)),
        TopCommand::Webhook(args) => Box::pin(commands::webhook::run(args, session)),
        TopCommand::AllowedHost(args) => Box::pin(commands::allowed_host::run(args, session)),
        TopCommand::Key(args) => Box::pin(commands::key::run(args, session)),
        TopCommand::Secret(secret) => Box::pin(commands::secret::run(secret, session)),
        TopCommand::Setup(args) => Box::pin(commands::setup::run(*args, session)),
        TopCommand::Cluster(cluster) => Box::pin(commands::cluster::run(cluster, session)),
        TopCommand::Host(host) => Box::pin(commands::host::run(host, session)),
        TopCommand::Audit(audit) => Box::pin(commands::audit::run(audit, session)),
        TopCommand::Debug(verb) => Box::pin(commands::debug::run(verb, session)),
        TopCommand::Bench(bench) => Box::pin(commands::bench::run(bench, session)),
        TopCommand::Context(context) => Box::pin(commands::context::run(context, session)),
        TopCommand::Dev(args) => Box::pin(commands::dev::run(args)),
        TopCommand::Demo(args) => Box::pin(commands::demo::run(args)),
        TopCommand::Doctor(args) => Box::pin(commands::doctor::run(args, session)),
        TopCommand::Explain(args) => Box::pin(ready(commands::explain::run(&args, session))),
        TopCommand::Completion(args) => Box::pin(ready(commands::completion::completion(&args, session))),
        TopCommand::Man(args) => Box::pin(ready(commands::completion::man(&args, session))),
        TopCommand::Version => Box::pin(ready(commands::version::run(session))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<Cli, clap::Error> {
        read(&command().try_get_matches_from(words.split(' '))?)
    }

    #[test]
    fn every_noun_keeps_its_own_description() {
        let root = command();
        let about = |noun: &Command| noun.get_about().unwrap().to_string();
        let help = root.get_subcommands().map(about).collect::<Vec<_>>().join("\n");
        assert!(!help.contains("Which nodes to ask"), "{help}");
        assert!(help.contains("Read, export and verify the audit log"), "{help}");
    }

    #[test]
    fn every_verb_has_a_description_and_an_example() {
        walk(&command(), "reeve", &mut |path, verb| {
            if !verb.is_subcommand_required_set() {
                let help = verb.clone().render_long_help().to_string();
                assert!(help.contains("Examples:\n  reeve "), "{path} has no example");
                assert!(verb.get_about().is_some(), "{path} has no description");
            }
        });
        command().debug_assert();
    }

    #[test]
    fn nodes_may_be_named_before_and_after_the_verb() {
        for words in [
            "reeve --nodes a:1,b:2 tenant ls",
            "reeve tenant ls --nodes a:1,b:2",
            "reeve tenant --nodes a:1,b:2 ls",
        ] {
            assert_eq!(parse(words).unwrap().link.nodes, ["a:1", "b:2"], "{words}");
        }
        let cli = parse("reeve dev --nodes 5").unwrap();
        assert!(matches!(cli.noun, TopCommand::Dev(commands::dev::Args { nodes: 5, .. })));
        assert!(cli.link.nodes.is_empty());
    }

    #[test]
    fn an_alias_has_the_formats_and_options_of_its_verb() {
        for (typed, meant) in [
            ("tenant list -o name", "tenant ls -o name"),
            ("tenant show hue -o env", "tenant get hue -o env"),
            ("tenant rm hue --reason gone", "tenant delete hue --reason gone"),
            ("backup store remove vn", "backup store rm vn"),
            ("top --sort query-time", "top --sort load"),
            ("tenant ls --sort query-time", "tenant ls --sort load"),
        ] {
            let parsed = |words| format!("{:?}", parse(&format!("reeve {words}")).unwrap());
            assert_eq!(parsed(typed), parsed(meant));
        }
    }

    #[test]
    fn global_options_go_anywhere() {
        let cli = parse("reeve op wait op_1 -o json --timeout 90s -q --context dev").unwrap();
        assert_eq!(cli.globals.timeout, Some(std::time::Duration::from_secs(90)));
        assert_eq!(cli.globals.context.as_deref(), Some("dev"));
        assert!(cli.globals.quiet);
        for odd in ["soon", "-1s", "200000000h"] {
            assert!(parse(&format!("reeve op wait op_1 --timeout={odd}")).is_err(), "{odd}");
        }
        assert!(parse("reeve cluster join-token --role agent").is_err(), "an agent needs a name");
        assert!(parse("reeve cluster join-token --role node").is_ok());
        assert!(
            parse("reeve bench resolve --rate 0").is_err() && parse("reeve bench watch --rate 9").is_ok()
        );
        assert!(parse("reeve resolve").is_err() && parse("reeve resolve a --header x").is_err());
    }

    #[test]
    fn durations_take_days_hours_minutes_seconds_and_milliseconds() {
        for (text, millis) in [
            ("7d", 604_800_000),
            ("1d12h", 129_600_000),
            ("1.5h", 5_400_000),
            ("2m30s", 150_000),
            ("250ms", 250),
        ] {
            let cli = parse(&format!("reeve op wait op_1 --timeout {text}")).unwrap();
            assert_eq!(cli.globals.timeout, Some(std::time::Duration::from_millis(millis)), "{text}");
        }
        for refused in ["7", "1mo", "366d"] {
            assert!(parse(&format!("reeve op wait op_1 --timeout {refused}")).is_err(), "{refused}");
        }
        assert!(parse("reeve cluster join-token --role node --ttl 1d").is_ok());
    }

    #[test]
    fn case_in_names_and_spaces_in_lists_are_ignored() {
        for (typed, meant) in [
            ("tenant ls --region VN --state Active -o JSON", "tenant ls --region vn --state active -o json"),
            (
                "tenant create Hue --region \tvn --allow ::1,\t::2",
                "tenant create hue --region vn --allow ::1,::2",
            ),
            ("group fence VN-1 --confirm VN-1", "group fence vn-1 --confirm vn-1"),
            ("region create EU", "region create eu"),
        ] {
            let parsed = |words| format!("{:?}", parse(&format!("reeve {words}")).unwrap());
            assert_eq!(parsed(typed), parsed(meant));
        }
        for (words, kept) in [("context use Prod", "Prod"), ("url subject:iss|Ann", "Ann")] {
            assert!(format!("{:?}", parse(&format!("reeve {words}")).unwrap()).contains(kept));
        }
    }

    #[test]
    fn only_list_commands_accept_the_name_format() {
        for verb in ["tenant ls", "isolation report", "cluster members"] {
            assert!(parse(&format!("reeve {verb} -o name")).is_ok(), "{verb}");
        }
        let refused = parse("reeve cluster remove-node 3 -o name").unwrap_err().to_string();
        assert!(refused.contains("it is supported by") && refused.contains("cluster members"), "{refused}");
        assert!(parse("reeve cluster status --every 5s").is_err(), "--every requires --watch");
    }

    #[tokio::test]
    async fn waiting_without_an_identity_fails_at_once() {
        for verb in ["op wait", "op watch"] {
            let words = format!("reeve {verb} op_1 --nodes n1:7400 --ca /none --cert /none --key /none");
            let code = run(words.split(' ').map(OsString::from)).await;
            assert_eq!(code, ExitCode::from(5), "{verb}");
        }
    }

    #[tokio::test]
    async fn an_unknown_command_is_a_usage_error() {
        let code = run(["reeve", "tenant", "destroy"].map(OsString::from)).await;
        assert_eq!(code, ExitCode::from(2));
        assert_eq!(run(["reeve", "version", "-q"].map(OsString::from)).await, ExitCode::from(0));
    }
}
