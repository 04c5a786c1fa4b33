//! Flags for the credentials that Reeve uses to connect to the receiver of a webhook or a change stream. Secrets are
//! read from files, so that they stay out of the shell's history.

use std::path::{Path, PathBuf};

use clap::Args;
use reeve_client::v1;

use crate::failure::Failure;
use crate::files;

// The fields have the same names as in the API. When an error names an API field, `flags::name_in` can then show the
// matching flag instead.
#[derive(Debug, Args)]
pub(crate) struct CredentialArgs {
    /// A PEM file with the only CAs to trust.
    ///
    /// By default, the public CAs and the CAs of the sending host are trusted.
    #[arg(long = "ca-file", value_name = "FILE")]
    ca_pem: Option<PathBuf>,
    /// A PEM file with a client certificate and its chain; it may also hold the key
    #[arg(long = "client-cert", value_name = "FILE")]
    client_cert_pem: Option<PathBuf>,
    /// A PEM file with the unencrypted key of the client certificate
    #[arg(long = "client-key", value_name = "FILE", requires = "client_cert_pem")]
    client_key_pem: Option<PathBuf>,
    /// A file with a token to send as "Authorization: Bearer TOKEN"
    #[arg(long = "bearer-token-file", value_name = "FILE")]
    bearer_token: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct NatsArgs {
    /// A NATS credentials file, with a user's JWT and NKey seed
    #[arg(long = "nats-creds", value_name = "FILE")]
    nats_credentials: Option<PathBuf>,
}

impl CredentialArgs {
    /// `None` if no flag was given.
    pub(crate) fn read(&self, nats: Option<&NatsArgs>) -> Result<Option<v1::SinkCredentials>, Failure> {
        let nats = nats.and_then(|nats| nats.nats_credentials.as_deref());
        let read = v1::SinkCredentials {
            ca_pem: read("--ca-file", self.ca_pem.as_deref())?,
            client_cert_pem: read("--client-cert", self.client_cert_pem.as_deref())?,
            client_key_pem: read("--client-key", self.client_key_pem.as_deref())?,
            bearer_token: read("--bearer-token-file", self.bearer_token.as_deref())?,
            nats_credentials: read("--nats-creds", nats)?,
        };
        Ok((read != v1::SinkCredentials::default()).then_some(read))
    }
}

fn read(flag: &str, path: Option<&Path>) -> Result<String, Failure> {
    let Some(path) = path else {
        return Ok(String::new());
    };
    let unusable = |failure: Failure| {
        Failure::usage(format!("{flag} {} cannot be used", path.display()), failure.why.to_string())
    };
    files::read_text(path).map_err(unusable)
}
