//! `reeve key provider`: changes the provider that protects the key ring.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use reeve_client::v1;
use reeve_convert::key::provider_subject;
use reeve_keys::KeyFile;

use super::list::Keys;
use super::recovery::{newer_than_cluster, open_current, read_file};
use super::{Change, NOT_CHANGED, list, refused, show, wait};
use crate::failure::{Exit, Failure};
use crate::session::Session;

pub(crate) const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Protect the key ring with Vault, AWS KMS or another key file
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve key provider vault --recovery-key recovery.key --address https://vault.example:8200 \\\n    --key-name reeve --secret-file /etc/reeve/vault-token\n  reeve key provider aws-kms --recovery-key recovery.key --region eu-west-1 --key-name alias/reeve \\\n    --auth instance-role\n  reeve key provider file --recovery-key recovery.key --secret-file /etc/reeve/root-2.key\n\nThis command also rotates the root key. Nothing changes until every node has used the new provider. The nodes then erase the former key file. From then on, keep the recovery key in your safe instead of that file."
)]
pub(super) struct Provider {
    /// The new provider
    #[arg(value_enum)]
    kind: Kind,
    /// The file that `reeve key recovery` wrote; it never leaves this machine
    #[arg(long, value_name = "FILE")]
    recovery_key: PathBuf,
    /// The name of Vault's transit key, or the id, alias or ARN of the KMS key
    #[arg(long, value_name = "NAME")]
    key_name: Option<String>,
    /// The path, on every node, of the file with the provider's secret
    ///
    /// For the `file` provider, this is the key file. For Vault, the file holds the token, the secret id or the JWT.
    /// For AWS, the file holds the secret access key.
    #[arg(long, value_name = "PATH")]
    secret_file: Option<String>,
    /// The URL of Vault or KMS; for KMS, the default is the region's endpoint
    #[arg(long, value_name = "URL")]
    address: Option<String>,
    /// A PEM file on this machine with the only CAs to trust for --address
    ///
    /// The key ring keeps a copy of the file.
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// Like --ca-file, but the path of a PEM file on every node
    ///
    /// The nodes reread the file before each call to the provider, so you can replace the file later.
    #[arg(long, value_name = "PATH", conflicts_with = "ca_file")]
    node_ca_file: Option<String>,
    /// How the nodes log in to the provider
    ///
    /// For AWS access keys, choose `token`. For the role of a pod or task, choose `instance-role`.
    #[arg(long, default_value = "token", value_parser = ["token", "approle", "kubernetes", "instance-role"])]
    auth: String,
    /// AppRole's role id, or the role of the Kubernetes login
    #[arg(long, value_name = "ROLE")]
    role: Option<String>,
    /// The mount path of Vault's login method; by default the method's name
    #[arg(long, value_name = "PATH")]
    auth_mount: Option<String>,
    /// The mount path of Vault's transit engine; by default `transit`
    #[arg(long, value_name = "PATH")]
    mount: Option<String>,
    /// Vault's namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// AWS's region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    /// The path, on every node, of the file with the AWS access key id
    ///
    /// By default, each node reads the access keys from its environment.
    #[arg(long, value_name = "PATH")]
    access_key_file: Option<String>,
    #[command(flatten)]
    change: Change,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Kind {
    File,
    Vault,
    AwsKms,
}

pub(super) async fn run(args: Provider, session: &Session) -> Result<(), Failure> {
    let file = read_file(&args.recovery_key);
    let wanted = list(session).await?.recovery_key_id;
    if wanted.is_empty() {
        let ids = file.as_ref().map(KeyFile::recovery_ids).unwrap_or_default();
        if let Some((why, fix)) = newer_than_cluster(&args.recovery_key, &ids, &wanted) {
            return Err(Failure::new(Exit::Conflict, NOT_CHANGED, why).fix(fix));
        }
        let why = "the root.key in your safe will not decrypt data that is written with another provider";
        let failure = Failure::new(Exit::Conflict, NOT_CHANGED, why);
        return Err(failure.fix("first run `reeve key recovery --root-key root.key --out recovery.key`"));
    }
    let file = file?;
    if !file.recovery_ids().contains(&wanted) {
        let why = format!("{} is not the recovery key {wanted}", args.recovery_key.display());
        let failure = Failure::new(Exit::Conflict, NOT_CHANGED, why);
        return Err(
            failure.fix("give that key; if it is lost, make another with `reeve key recovery --replace`")
        );
    }
    let keys = open_current(session, file).await?;
    let read_ca = |path: &PathBuf| {
        std::fs::read_to_string(path)
            .map_err(|error| Failure::usage(format!("{} cannot be read", path.display()), error.to_string()))
    };
    let default_file = (args.auth == "kubernetes").then(|| SERVICE_ACCOUNT_TOKEN.to_owned());
    let provider = v1::KeyProviderSettings {
        kind: match args.kind {
            Kind::File => "file",
            Kind::Vault => "vault",
            Kind::AwsKms => "aws-kms",
        }
        .to_owned(),
        key: args.key_name.unwrap_or_default(),
        secret_file: args.secret_file.or(default_file).unwrap_or_default(),
        address: args.address.unwrap_or_default(),
        ca_pem: args.ca_file.as_ref().map(read_ca).transpose()?.unwrap_or_default(),
        ca_file: args.node_ca_file.unwrap_or_default(),
        namespace: args.namespace.unwrap_or_default(),
        mount: args.mount.unwrap_or_default(),
        auth: args.auth,
        auth_mount: args.auth_mount.unwrap_or_default(),
        role: args.role.unwrap_or_default(),
        region: args.region.unwrap_or_default(),
        access_key_file: args.access_key_file.unwrap_or_default(),
    };
    let request = v1::SetKeyProviderRequest {
        proof: keys.proof(&provider_subject(&provider)),
        request_id: session.request_id(),
        provider: Some(provider),
        reason: args.change.reason.clone(),
        validate_only: args.change.trial.dry_run,
    };
    let response = session.api()?.keys().set_key_provider(session.ask(request)).await;
    let generation = response.map_err(refused)?.into_inner().generation;
    if args.change.trial.dry_run || args.change.no_wait {
        return show(session, args.change.trial.dry_run).await;
    }
    let listed = wait(session, generation).await?;
    let left = listed.key_files.join("; ");
    session.print(&Keys::from(listed))?;
    if left.is_empty() {
        return Ok(());
    }
    let failure =
        Failure::new(Exit::Found, "the provider was changed, but a key is still on a node's disk", left);
    Err(failure.fix("keep the recovery key in your safe, and remove these files with `shred -u`"))
}
