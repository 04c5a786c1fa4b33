//! Renews the certificate that a command used, so that an active user stays enrolled.

use std::time::{Duration, SystemTime};

use reeve_client::grpc::Api;
use reeve_client::{Credentials, IdentityFiles, v1};
use reeve_pki::Kind;
use reeve_pki::ca::CLI_RENEWS_AFTER;

use crate::failure::Failure;
use crate::output::time;

/// The timeout of a renewal. It can be short: the command has already printed its result, and if the renewal times
/// out, the next command tries again.
const TIMEOUT: Duration = Duration::from_secs(5);
const TRIES: usize = 4;

/// Renews the certificate if renewal is due. On failure, returns a warning to show to the user.
pub async fn renew_if_due(api: &Api, credentials: &Credentials, files: &IdentityFiles) -> Result<(), String> {
    let expires = credentials.not_after();
    // Registry nodes and agents use other RPCs to renew their certificates.
    let is_renewable = matches!(credentials.spiffe().kind(), Kind::Person(_) | Kind::Service(_));
    if !is_renewable || SystemTime::now() < credentials.issued() + CLI_RENEWS_AFTER {
        return Ok(());
    }
    let why = match tokio::time::timeout(TIMEOUT, files.renew(api, credentials)).await {
        Ok(Ok(())) => {
            // `is_outdated` is called for its side effect: during a CA rotation, the registry records that the user
            // has a current certificate. If the call fails, `reeve ca status` just keeps listing the certificate as
            // outdated.
            let _ = is_outdated(api, credentials, TIMEOUT).await;
            return Ok(());
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the registry did not answer in time".to_owned(),
    };
    Err(format!(
        "warning: your certificate was not renewed and expires at {}: {why}",
        time(Some(expires.into()))
    ))
}

/// Renews the certificate and the trusted roots until the registry confirms that both are up to date.
pub async fn follow_ca(api: &Api, credentials: &Credentials, files: &IdentityFiles) -> Result<(), Failure> {
    for _ in 0..TRIES {
        if !is_outdated(api, credentials, super::CALL_TIMEOUT).await? {
            return Ok(());
        }
        if matches!(credentials.spiffe().kind(), Kind::Sso(_)) {
            let why = "the CA has changed, and a session cannot be renewed; sign in again with `reeve login`";
            return Err(Failure::error("your certificate is not up to date", why));
        }
        files.renew(api, credentials).await?;
    }
    let why = "another process is renewing it, or the CA keeps changing";
    Err(Failure::error("your certificate is not up to date", why).fix("run `reeve ca sync` again"))
}

async fn is_outdated(api: &Api, credentials: &Credentials, timeout: Duration) -> Result<bool, Failure> {
    let mut request = tonic::Request::new(v1::CheckCertificateRequest {
        certificate_chain_pem: credentials.chain_pem(),
        trusted_roots_pem: credentials.roots_pem(),
    });
    request.set_timeout(timeout);
    Ok(api.ca().check_certificate(request).await?.into_inner().renew)
}
