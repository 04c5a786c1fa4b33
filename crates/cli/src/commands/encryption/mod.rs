//! `reeve encryption`: shows, attests and requires encryption at rest.

mod views;

use clap::{ArgGroup, Args, Subcommand};
use reeve_client::v1;

use self::views::Encryption as Shown;
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Encryption {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show which members' folders are encrypted, and where encryption is required
    #[command(after_help = "Examples:\n  reeve encryption status\n  reeve encryption status -o wide")]
    Status,
    /// Declare that a member's volumes are encrypted, if its agent cannot detect this
    #[command(
        after_help = "Examples:\n  reeve encryption attest vn-1 --evidence 'EBS vol-0a1b2c, KMS key alias/db'\n  reeve encryption attest vn-1 --withdraw"
    )]
    Attest(Attest),
    /// Keep a region's or a tenant's data on encrypted or attested members
    #[command(
        after_help = "Examples:\n  reeve encryption require --region vn\n  reeve encryption require --tenant cho-ray"
    )]
    Require(Require),
    /// Stop requiring encryption for a region or a tenant
    #[command(after_help = "Examples:\n  reeve encryption waive --tenant cho-ray")]
    Waive(Subject),
}

#[derive(Debug, Args)]
struct Attest {
    /// The member's name
    member: String,
    /// The evidence that the volumes are encrypted, in one line, for the audit log
    #[arg(long, value_name = "TEXT", required_unless_present = "withdraw")]
    evidence: Option<String>,
    /// Withdraw the attestation
    #[arg(long, conflicts_with = "evidence")]
    withdraw: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("whose").required(true).args(["region", "tenant"])))]
struct Subject {
    /// Every group with a member in this region, and every tenant with this home region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// This tenant, and its clones
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Debug, Args)]
struct Require {
    #[command(flatten)]
    subject: Subject,
    /// Require encryption even if some of the data is on unencrypted members
    ///
    /// An alert fires until that data is moved.
    #[arg(long)]
    force: bool,
}

pub async fn run(encryption: Encryption, session: &Session) -> Result<(), Failure> {
    match encryption.verb {
        Verb::Status => {
            let request = session.ask(v1::GetEncryptionRequest::default());
            let response = session.api()?.encryption().get_encryption(request).await?;
            session.print(&Shown::from(response.into_inner().encryption.unwrap_or_default()))
        }
        Verb::Attest(args) => attest(args, session).await,
        Verb::Require(args) => require(args.subject, false, args.force, session).await,
        Verb::Waive(subject) => require(subject, true, false, session).await,
    }
}

async fn attest(args: Attest, session: &Session) -> Result<(), Failure> {
    let member = args.member;
    let would = match args.withdraw {
        true => format!("the attestation of {member} would be withdrawn"),
        false => format!("{member} would be attested"),
    };
    let request = v1::AttestEncryptionRequest {
        request_id: session.request_id(),
        member: member.clone(),
        evidence: args.evidence.unwrap_or_default(),
        withdraw: args.withdraw,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.encryption().attest_encryption(session.ask(request)).await;
    let response =
        response.map_err(|status| Failure::from(status).doing("the attestation was not changed"))?;
    let mut fleet = response.into_inner().encryption.unwrap_or_default();
    fleet.members.retain(|one| one.name == member);
    args.trial.print(session, would, Shown::from(fleet))
}

async fn require(subject: Subject, waive: bool, force: bool, session: &Session) -> Result<(), Failure> {
    let would = format!("encryption at rest would {}be required", if waive { "no longer " } else { "" });
    let request = v1::RequireEncryptionRequest {
        request_id: session.request_id(),
        region: subject.region.unwrap_or_default(),
        tenant: subject.tenant.unwrap_or_default(),
        waive,
        force,
        validate_only: subject.trial.dry_run,
    };
    let response = session.api()?.encryption().require_encryption(session.ask(request)).await;
    let response =
        response.map_err(|status| Failure::from(status).doing("the requirement was not changed"))?;
    let fleet = response.into_inner().encryption.unwrap_or_default();
    subject.trial.print(session, would, Shown::from(fleet))
}
