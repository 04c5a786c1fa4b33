//! `reeve policy`: applies, lists, removes and checks access policies.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_domain::access::policy::TEXT_BYTES_MAX;
use serde::Serialize;

use crate::args::dry_run::DryRunArgs;
use crate::failure::{Exit, Failure};
use crate::output::{Page, Show, col, cut, lines, plain, table, time, to_the_second};
use crate::session::{self, Session};

#[derive(Debug, Args)]
pub struct PolicyArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    Apply(ApplyArgs),
    Ls(LsArgs),
    Rm(RmArgs),
    Check(CheckArgs),
}

/// Create or replace a policy from a file of Cedar rules
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve policy apply production.cedar\n  reeve policy apply rules.cedar --name office-only --dry-run\n\ndocs/guides/policies.md has examples."
)]
struct ApplyArgs {
    /// The file with the Cedar rules
    file: PathBuf,
    /// The policy's name [default: the file's name without its extension]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// List the policies, or print one
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve policy ls\n  reeve policy ls production\n  reeve policy ls --schema"
)]
struct LsArgs {
    /// Print this policy's text
    name: Option<String>,
    /// Print the Cedar schema, with every action
    #[arg(long, conflicts_with = "name")]
    schema: bool,
}

/// Remove a policy
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  reeve policy rm production")]
struct RmArgs {
    /// The policy's name
    name: String,
    #[command(flatten)]
    trial: DryRunArgs,
}

/// Show whether a principal's role and the policies allow an action
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve policy check tenant.delete --tenant cho-ray\n  reeve policy check tenant.export --tenant cho-ray --principal vera --group dba --source 10.1.2.3\n\nExits with 10 if the action is forbidden or needs approval."
)]
struct CheckArgs {
    /// An action from `reeve policy ls --schema`
    action: String,
    /// The tenant's slug or id [default: the fleet]
    #[arg(long)]
    tenant: Option<String>,
    /// Check the access of this person or service, instead of your own
    #[arg(long)]
    principal: Option<String>,
    /// Assume that the principal is in this identity provider group; may be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Assume this source address
    #[arg(long, value_name = "IP")]
    source: Option<String>,
    /// Assume that the sign-in was this long ago, such as 20m
    #[arg(long, value_name = "DURATION", value_parser = session::duration)]
    sign_in_age: Option<Duration>,
}

pub async fn run(args: PolicyArgs, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Apply(args) => apply(args, session).await,
        Verb::Ls(args) => ls(args, session).await,
        Verb::Rm(args) => rm(args, session).await,
        Verb::Check(args) => check(args, session).await,
    }
}

async fn apply(args: ApplyArgs, session: &Session) -> Result<(), Failure> {
    let stem = args.file.file_stem().unwrap_or_default().to_string_lossy();
    let name = args.name.unwrap_or_else(|| stem.to_lowercase().replace(['_', ' '], "-"));
    let request = v1::ApplyPolicyRequest {
        text: read(&args.file)?,
        request_id: session.request_id(),
        name: name.clone(),
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.policies().apply_policy(session.ask(request)).await;
    let response =
        response.map_err(|status| Failure::from(status).doing(format!("policy {name} was not applied")))?;
    let response = response.into_inner();
    for warning in &response.warnings {
        session.print_warning(&format!("warning: {warning}"));
    }
    let applied = Policy::from(response.policy.unwrap_or_default());
    args.trial.print(session, format!("policy {name} would be applied"), applied)
}

fn read(path: &Path) -> Result<String, Failure> {
    let unreadable = |why: String| {
        Failure::usage(format!("cannot read {}", path.display()), why).fix("name a UTF-8 file of Cedar rules")
    };
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| unreadable(error.to_string()))? > TEXT_BYTES_MAX {
        return Err(unreadable(format!("it has more than {TEXT_BYTES_MAX} bytes")));
    }
    let text = String::from_utf8(bytes).map_err(|error| unreadable(error.to_string()))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

async fn ls(args: LsArgs, session: &Session) -> Result<(), Failure> {
    let request = session.ask(v1::ListPoliciesRequest::default());
    let response = session.api()?.policies().list_policies(request).await?.into_inner();
    if args.schema {
        return print_text(session, "schema", response.schema);
    }
    let mut policies = response.policies.into_iter();
    let Some(name) = args.name else {
        let policies = policies.map(Policy::from).collect();
        return session.print(&Policies { policies });
    };
    match policies.find(|policy| policy.name == name) {
        Some(policy) => print_text(session, &name, policy.text),
        None => Err(reeve_convert::refusal(&reeve_domain::Refusal::PolicyNotFound(name)).into()),
    }
}

/// Prints a policy or the schema. In the table formats, the text is printed unchanged, so that the user can edit a
/// policy and apply it again.
fn print_text(session: &Session, name: &str, text: String) -> Result<(), Failure> {
    use crate::output::format::OutputFormat::{Table, Wide};
    match session.form() {
        Table | Wide => session.put_document(text),
        _ => session.print(&Text { name: name.to_owned(), text }),
    }
}

async fn rm(args: RmArgs, session: &Session) -> Result<(), Failure> {
    let request = v1::RemovePolicyRequest {
        request_id: session.request_id(),
        name: args.name.clone(),
        validate_only: args.trial.dry_run,
    };
    session.api()?.policies().remove_policy(session.ask(request)).await?;
    let removed = Removed { name: args.name };
    match args.trial.dry_run {
        true => crate::args::dry_run::print_result(
            session,
            format!("policy {} would be removed", removed.name),
            removed,
        ),
        false => session.print(&removed),
    }
}

async fn check(args: CheckArgs, session: &Session) -> Result<(), Failure> {
    let request = v1::GetPolicyDecisionRequest {
        action: args.action.clone(),
        tenant: args.tenant.unwrap_or_default(),
        principal: args.principal.unwrap_or_default(),
        groups: args.groups,
        source: args.source.unwrap_or_default(),
        sign_in_age: args.sign_in_age.map(reeve_convert::time::duration),
    };
    let response = session.api()?.policies().get_policy_decision(session.ask(request)).await?;
    let response = response.into_inner();
    let decision = response.decision();
    session.print(&Checked {
        decision: plain(decision.as_str_name(), "DECISION_"),
        action: args.action.clone(),
        principal: response.principal,
        policy: response.policy,
        explanation: response.explanation.clone(),
    })?;
    match decision {
        v1::get_policy_decision_response::Decision::Allowed => Ok(()),
        _ => Err(Failure::new(Exit::Found, format!("{} is not allowed", args.action), response.explanation)),
    }
}

#[derive(Debug, Serialize)]
struct Policy {
    name: String,
    author: String,
    update_time: String,
    text: String,
}

impl From<v1::AccessPolicy> for Policy {
    fn from(policy: v1::AccessPolicy) -> Policy {
        Policy {
            name: policy.name,
            author: policy.author,
            update_time: time(policy.update_time),
            text: policy.text,
        }
    }
}

fn policy_table(policies: &[Policy]) -> Page {
    let row = |policy: &Policy| {
        vec![policy.name.clone(), to_the_second(&policy.update_time), policy.author.clone()]
    };
    table([col("POLICY"), col("CHANGED"), cut("BY")], policies.iter().map(row))
}

impl Show for Policy {
    fn page(&self) -> Page {
        policy_table(std::slice::from_ref(self))
    }
}

#[derive(Debug, Serialize)]
struct Policies {
    policies: Vec<Policy>,
}

impl Show for Policies {
    fn lines(&self) -> Vec<String> {
        lines(&self.policies)
    }

    fn names(&self) -> Vec<String> {
        self.policies.iter().map(|policy| policy.name.clone()).collect()
    }

    fn page(&self) -> Page {
        policy_table(&self.policies).or("no policies; roles alone decide")
    }
}

#[derive(Debug, Serialize)]
struct Text {
    name: String,
    text: String,
}

impl Show for Text {
    fn names(&self) -> Vec<String> {
        vec![self.name.clone()]
    }

    fn page(&self) -> Page {
        Page::from(self.text.clone())
    }
}

#[derive(Debug, Serialize)]
struct Removed {
    name: String,
}

impl Show for Removed {
    fn page(&self) -> Page {
        Page::from(format!("policy {} was removed", self.name))
    }
}

#[derive(Debug, Serialize)]
struct Checked {
    decision: String,
    action: String,
    principal: String,
    policy: String,
    explanation: String,
}

impl Show for Checked {
    fn page(&self) -> Page {
        Page::from(format!("{}: {}", self.decision, self.explanation))
    }
}
