//! Renews a service's certificate at half its lifetime, and when the issuing CA or the roots change.
//!
//! ```text
//! half of lifetime ─► newer cert on disk? ─────┬─► yes: load it
//!                                              └─► no: a new key ─► RenewCertificate ─► on disk ─► in use
//! ```
//! Open connections are not affected; new connections use the new certificate.

mod files;

use std::time::{Duration, SystemTime};

use reeve_pki::{Credentials, KeyRequest, Kind, bundle};
use reeve_proto::backoff::jittered;
use reeve_proto::v1::{CheckCertificateRequest, RenewCertificateRequest};
use tonic::Request;

pub use self::files::IdentityFiles;
use self::files::RenewalLock;
use crate::{
    Error,
    rpc::Api,
    trace::{debug, info, warn},
};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a failed renewal is retried. It is short enough for hundreds of attempts before the certificate
/// expires.
const PAUSE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The delay before the first certificate check. Short-lived programs exit before then, and so skip the check.
const FIRST_CHECK: Duration = Duration::from_secs(5);
/// The retry delay while another process is renewing the certificate.
const ANOTHERS_PAUSE: Duration = Duration::from_secs(1);

/// The result of a renewal attempt.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RenewalOutcome {
    Renewed,
    /// Another process had already written a newer certificate, which is now in use.
    Taken,
    /// Another process is renewing the certificate.
    Later,
}

/// Renews a service's certificate for as long as the service runs. Returns at once for a person's certificate, which
/// is renewed only when that person runs a command.
///
/// The `trust` callback receives the current root certificates. It is first called when the roots change, and after
/// that before each periodic check of the certificate.
pub(crate) async fn keep_fresh(
    api: Api,
    credentials: Credentials,
    files: Option<IdentityFiles>,
    trust: impl Fn(String),
) {
    if matches!(credentials.spiffe().kind(), Kind::Service(_)) {
        let files = files.as_ref();
        futures::future::join(
            renew_at_half_life(&api, &credentials, files),
            follow_ca(&api, &credentials, files, trust),
        )
        .await;
    }
}

/// Periodically asks the registry whether the certificate must be renewed, and renews it if so. Each request includes
/// this service's chain and trusted roots, so the registry can track the service's progress in a CA rotation.
async fn follow_ca(
    api: &Api,
    credentials: &Credentials,
    files: Option<&IdentityFiles>,
    trust: impl Fn(String),
) {
    let (first_roots, mut have_changed) = (credentials.roots_pem(), false);
    let (mut interval, mut pause, mut has_renewed) = (POLL_INTERVAL, FIRST_CHECK, false);
    loop {
        tokio::time::sleep(pause).await;
        let request = check_request(credentials);
        have_changed |= request.trusted_roots_pem != first_roots;
        if have_changed {
            trust(request.trusted_roots_pem.clone());
        }
        let is_outdated = match check(api, request).await {
            Ok((is_outdated, wanted)) => {
                interval = wanted;
                is_outdated
            }
            Err(error) => {
                debug!(%error, "this service's certificate was not checked");
                false
            }
        };
        // The jitter keeps services that were enrolled together from always calling the registry at the same time.
        pause = jittered(interval, rand::random());
        // After a renewal, the loop checks the certificate again at once. That extra check never triggers a second
        // renewal, so there is at most one renewal per interval.
        if std::mem::take(&mut has_renewed) || !is_outdated {
            continue;
        }
        match renew(api, credentials, files).await {
            Ok(RenewalOutcome::Later) => pause = pause.min(ANOTHERS_PAUSE),
            Ok(_) => (pause, has_renewed) = (Duration::ZERO, true),
            Err(error) => {
                warn!(%error, "the CA has changed, and this service's certificate was not renewed; retrying")
            }
        }
    }
}

fn check_request(credentials: &Credentials) -> CheckCertificateRequest {
    CheckCertificateRequest {
        certificate_chain_pem: credentials.chain_pem(),
        trusted_roots_pem: credentials.roots_pem(),
    }
}

/// Whether the certificate must be renewed, and when to check again.
async fn check(api: &Api, request: CheckCertificateRequest) -> Result<(bool, Duration), Error> {
    let mut request = Request::new(request);
    request.set_timeout(TIMEOUT);
    let response = api.ca().check_certificate(request).await?.into_inner();
    let interval = response.check_interval.and_then(|interval| Duration::try_from(interval).ok());
    Ok((response.renew, interval.unwrap_or(POLL_INTERVAL)))
}

async fn renew_at_half_life(api: &Api, credentials: &Credentials, files: Option<&IdentityFiles>) {
    loop {
        let left = until_half_life(credentials, SystemTime::now());
        if !left.is_zero() {
            // Sleep in short steps, because the clock may jump or the machine may be suspended.
            tokio::time::sleep(left.min(POLL_INTERVAL)).await;
            continue;
        }
        let pause = match renew(api, credentials, files).await {
            Ok(RenewalOutcome::Later) => ANOTHERS_PAUSE,
            Ok(done) => {
                info!(?done, "this service's certificate has changed");
                PAUSE
            }
            Err(error) => {
                warn!(%error, "this service's certificate was not renewed; retrying");
                PAUSE
            }
        };
        tokio::time::sleep(jittered(pause.min(lifetime(credentials) / 6), rand::random())).await;
    }
}

pub(crate) async fn renew(
    api: &Api,
    credentials: &Credentials,
    files: Option<&IdentityFiles>,
) -> Result<RenewalOutcome, Error> {
    // Hold the lock until the files are written, so that one process renews and the other processes load its result.
    let renewal_lock = files.map_or(RenewalLock::Unwritable, IdentityFiles::renewal_lock);
    if let Some(files) = files {
        match files.take_newer(credentials) {
            Ok(true) => return Ok(RenewalOutcome::Taken),
            Ok(false) => {}
            // The certificate in memory is still valid, and can authenticate the renewal.
            Err(error) => warn!(%error, "the certificate on disk cannot be used"),
        }
        if matches!(renewal_lock, RenewalLock::HeldByOther) {
            return Ok(RenewalOutcome::Later);
        }
    }
    let (chain, own) = request_certificate(api, credentials).await?;
    if let (Some(files), RenewalLock::Ours { .. }) = (files, &renewal_lock)
        && let Err(error) = files.write(&chain, &own.key_pem)
    {
        warn!(%error, "the renewed certificate is in use but could not be saved to disk");
    }
    Ok(RenewalOutcome::Renewed)
}

/// Generates a key, requests a certificate for it, and stores both in `credentials`. Returns the chain and the key, so
/// that the caller can write them to disk.
async fn request_certificate(api: &Api, credentials: &Credentials) -> Result<(String, KeyRequest), Error> {
    let own =
        KeyRequest::generate().map_err(|error| Error::Invalid { what: "key", why: error.to_string() })?;
    let mut request = Request::new(RenewCertificateRequest { csr_pem: own.csr_pem.clone() });
    request.set_timeout(TIMEOUT);
    let chain = api.access().renew_certificate(request).await?.into_inner().certificate_chain_pem;
    let roots = bundle::updated(&credentials.roots_pem(), &chain);
    credentials
        .replace_pem(&chain, &own.key_pem, &roots)
        .map_err(|error| Error::Answer(error.to_string()))?;
    Ok((chain, own))
}

/// Whether the certificate's lifetime is shorter than `wanted`. The comparison has two seconds of slack, because a
/// certificate's times are rounded to seconds.
pub(crate) fn lasts_less_than(credentials: &Credentials, wanted: Duration) -> bool {
    lifetime(credentials) < wanted.saturating_sub(Duration::from_secs(2))
}

fn lifetime(credentials: &Credentials) -> Duration {
    credentials.not_after().duration_since(credentials.issued()).unwrap_or(Duration::MAX)
}

fn until_half_life(credentials: &Credentials, now: SystemTime) -> Duration {
    let (from, to) = (credentials.not_before(), credentials.not_after());
    let half = from + to.duration_since(from).unwrap_or_default() / 2;
    half.duration_since(now).unwrap_or_default()
}
