//! `reeve ca`: shows the certificate authority, renews the issuing CA and replaces the root.

mod views;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_client::v1::rotate_ca_request::Step;

use self::views::{Bundle, Status};
use crate::args::dry_run::DryRunArgs;
use crate::failure::Failure;
use crate::session::Session;

#[derive(Debug, Args)]
pub struct Ca {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the root CAs, the issuing CA, and the progress of a rotation.
    ///
    /// During a rotation, the output lists the identities that the next step would lock out.
    #[command(after_help = "Examples:\n  reeve ca status\n  reeve ca status -o json")]
    Status,
    /// Print the trusted roots as PEM
    #[command(after_help = "Examples:\n  reeve ca bundle > roots.crt")]
    Bundle,
    /// Update your certificate and root file after the CA has changed
    #[command(
        after_help = "Examples:\n  reeve ca sync\n  reeve ca sync --cert ehr/client.crt --key ehr/client.key --ca ehr/root.crt"
    )]
    Sync,
    /// Replace the issuing CA now.
    ///
    /// If the registry holds the root CA's key, it also renews the issuing CA automatically, halfway through that CA's
    /// lifetime.
    #[command(after_help = "Examples:\n  reeve ca renew\n  reeve ca renew --root-key ca/root.key --keep-key")]
    Renew(Renew),
    /// Replace the root CA: start, switch, finish
    #[command(subcommand)]
    Rotate(Rotate),
}

#[derive(Debug, Args)]
struct Renew {
    /// The root CA's private key, if the registry does not hold it.
    ///
    /// `cluster init` wrote this key to ca/root.key.
    #[arg(long, value_name = "FILE")]
    root_key: Option<PathBuf>,
    /// Store the root CA's key, encrypted, in the registry.
    ///
    /// The registry can then renew the issuing CA automatically.
    #[arg(long, requires = "root_key")]
    keep_key: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Debug, Subcommand)]
enum Rotate {
    /// Create a new root, and trust both the old and the new root
    #[command(after_help = "Examples:\n  reeve ca rotate start")]
    Start(DryRunArgs),
    /// Issue certificates from the new root, once everyone trusts it
    #[command(after_help = "Examples:\n  reeve ca rotate switch")]
    Switch(Gated),
    /// Stop trusting the old root, once everyone has a new certificate; this cannot be reverted
    #[command(after_help = "Examples:\n  reeve ca rotate finish")]
    Finish(Gated),
    /// Go back one step: issue certificates from the old root, or drop the new root
    #[command(after_help = "Examples:\n  reeve ca rotate revert")]
    Revert(Gated),
}

#[derive(Debug, Args)]
struct Gated {
    /// Continue even if identities with outdated certificates or roots lose access
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    trial: DryRunArgs,
}

pub async fn run(ca: Ca, session: &Session) -> Result<(), Failure> {
    match ca.verb {
        Verb::Status => session.print(&Status::from(get(session).await?)),
        Verb::Bundle => session.print(&Bundle { roots_pem: get(session).await?.roots_pem }),
        Verb::Sync => {
            session.follow_ca().await?;
            session.print_note("your certificate and roots are up to date");
            Ok(())
        }
        Verb::Renew(args) => renew(args, session).await,
        Verb::Rotate(Rotate::Start(trial)) => {
            let args = Gated { force: false, trial };
            rotate(Step::Start, args, "a new root would be created and trusted", session).await
        }
        Verb::Rotate(Rotate::Switch(args)) => {
            rotate(Step::Switch, args, "the new root would issue certificates", session).await
        }
        Verb::Rotate(Rotate::Finish(args)) => {
            rotate(Step::Finish, args, "the old root would be dropped", session).await
        }
        Verb::Rotate(Rotate::Revert(args)) => {
            rotate(Step::Revert, args, "the rotation would go back one step", session).await
        }
    }
}

async fn get(session: &Session) -> Result<v1::Ca, Failure> {
    let response = session.api()?.ca().get_ca(session.ask(v1::GetCaRequest::default())).await?;
    Ok(response.into_inner().ca.unwrap_or_default())
}

async fn renew(args: Renew, session: &Session) -> Result<(), Failure> {
    const STAYS: &str = "the issuing CA was not renewed";
    let secret_key = match &args.root_key {
        None => String::new(),
        Some(path) => {
            let unusable =
                |why: String| Failure::usage(STAYS, format!("--root-key {}: {why}", path.display()));
            let text = std::fs::read_to_string(path).map_err(|error| unusable(error.to_string()))?;
            // Two files are named root.key: one holds the CA's key, and the other holds the key that encrypts all
            // secrets. Only the CA's key is in PEM format, so this check prevents an upload of the wrong file.
            if !text.contains("PRIVATE KEY-----") {
                let fix = "use ca/root.key, not the root.key outside the `ca` folder";
                return Err(unusable("it holds no PEM private key".to_owned()).fix(fix));
            }
            text
        }
    };
    let request = v1::RenewCaRequest {
        request_id: session.request_id(),
        secret_key,
        keep_key: args.keep_key,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.ca().renew_ca(session.ask(request)).await;
    let ca = response.map_err(|status| Failure::from(status).doing(STAYS))?.into_inner().ca;
    print(ca, "the issuing CA would be renewed", args.trial, session).await
}

async fn rotate(step: Step, args: Gated, would: &str, session: &Session) -> Result<(), Failure> {
    // Update the user's own certificate first, because this step could lock out anyone whose certificate is outdated.
    // The registry would then refuse the step or, with `--force`, the user would lose access.
    if !args.trial.dry_run {
        session.follow_ca().await?;
    }
    let request = v1::RotateCaRequest {
        request_id: session.request_id(),
        step: step as i32,
        force: args.force,
        validate_only: args.trial.dry_run,
    };
    let response = session.api()?.ca().rotate_ca(session.ask(request)).await;
    let response = response.map_err(|status| Failure::from(status).doing("the root CA was not changed"))?;
    print(response.into_inner().ca, would, args.trial, session).await
}

async fn print(ca: Option<v1::Ca>, would: &str, trial: DryRunArgs, session: &Session) -> Result<(), Failure> {
    if trial.dry_run {
        return trial.print(session, would.to_owned(), Status::from(ca.unwrap_or_default()));
    }
    if let Err(failure) = session.follow_ca().await {
        session.print_note(&format!(
            "warning: your own certificate was not updated (run `reeve ca sync` to retry): {}",
            failure.why
        ));
    }
    session.print(&Status::from(get(session).await.ok().or(ca).unwrap_or_default()))
}
