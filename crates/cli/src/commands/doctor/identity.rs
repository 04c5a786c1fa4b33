//! Checks the client certificate, its key and the root certificate, separately and together.

use std::error::Error;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use reeve_client::Credentials;
use reeve_pki::ca::SKEW;
use reeve_pki::{Certificate, Kind, credentials};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::{Check, Level};
use crate::context_file::Context;

const ABOUT: &str = "identity";
const ROOT: &str = "the root certificate can be read";
const CERT: &str = "the certificate can be read";
const LIVES: &str = "the certificate is valid and not about to expire";
const ROOT_LIVES: &str = "the root certificate is valid and not about to expire";
const KEY: &str = "the key can be read";
const KEY_MODE: &str = "only you can read the key";
const MATCH: &str = "the certificate, key and root certificate match";
const DAY: Duration = Duration::from_secs(86_400);
/// The check warns if a certificate expires within this time and is past the middle of its lifetime.
const SOON: Duration = Duration::from_secs(7 * 86_400);
const ROOT_SOON: Duration = Duration::from_secs(90 * 86_400);

/// Returns the checks, and the credentials if they are usable.
pub fn diagnose(context: &Context, now: SystemTime) -> (Vec<Check>, Option<Credentials>) {
    let mut checks = Vec::new();
    let root = pem(&context.ca, "root", ROOT, &mut checks);
    let root = root.filter(|pem| {
        let (check, leaf) = readable(pem, &context.ca, "root", ROOT);
        checks.push(check);
        let Some(leaf) = leaf else { return false };
        checks.push(lives(&leaf, now, "root_lives", ROOT_LIVES, ROOT_SOON));
        true
    });
    let mut is_alive = true;
    let chain = pem(&context.cert, "certificate", CERT, &mut checks);
    let chain = chain.filter(|pem| {
        let (check, leaf) = readable(pem, &context.cert, "certificate", CERT);
        checks.push(check);
        let Some(leaf) = leaf else { return false };
        let check = lives(&leaf, now, "certificate_lives", LIVES, SOON);
        is_alive = check.result != Level::Failure;
        checks.push(check);
        true
    });
    let key = key(&context.key, &mut checks);
    let (check, credentials) = match (&chain, &key, &root) {
        (Some(chain), Some(key), Some(root)) => together(chain, key, root),
        _ => (Check::skipped("identity_matches", MATCH), None),
    };
    checks.push(check);
    let checks = checks.into_iter().map(|check| check.about(ABOUT)).collect();
    // Return no credentials if the certificate has expired. Otherwise every node's check would report the expiry again.
    (checks, credentials.filter(|_| is_alive))
}

fn pem(path: &Path, kind: &'static str, question: &'static str, checks: &mut Vec<Check>) -> Option<String> {
    match fs::read_to_string(path) {
        Ok(text) => Some(text),
        Err(error) => {
            checks.push(unread(path, kind, question, &error));
            None
        }
    }
}

fn unread(path: &Path, kind: &'static str, question: &'static str, error: &std::io::Error) -> Check {
    let fix = "check that it exists and that you own it, or enroll again with `reeve cluster enroll`";
    Check::failed(kind, question, format!("{}: {error}", path.display()), fix)
}

fn readable(
    pem: &str,
    path: &Path,
    kind: &'static str,
    question: &'static str,
) -> (Check, Option<Certificate>) {
    let first = CertificateDer::pem_slice_iter(pem.as_bytes()).next();
    let read = match first {
        Some(Ok(der)) => Certificate::read(&der).map_err(|error| error.to_string()),
        _ => Err("it holds no certificate (PEM)".to_owned()),
    };
    match read {
        Ok(leaf) => (Check::ok(kind, question, path.display().to_string()), Some(leaf)),
        Err(why) => {
            let message = format!("{}: {why}", path.display());
            let fix = "correct the path in the context, or enroll again with `reeve cluster enroll`";
            (Check::failed(kind, question, message, fix), None)
        }
    }
}

fn lives(leaf: &Certificate, now: SystemTime, kind: &'static str, question: &str, soon: Duration) -> Check {
    let again = match leaf.spiffe().map(|who| who.kind().clone()) {
        Ok(Kind::Sso(_)) => "run `reeve login`",
        _ => "enroll again with `reeve cluster enroll`",
    };
    let renew = match leaf.spiffe().map(|who| who.kind().clone()) {
        Ok(Kind::Service(_)) => {
            "the service should renew the certificate halfway through its lifetime; check that the service is running and can write the file"
        }
        Ok(Kind::Sso(_)) => "a single sign-on session cannot be renewed: run `reeve login` when it expires",
        _ => "to renew the certificate, run any command that reaches the registry, such as `reeve whoami`",
    };
    let Ok(left) = leaf.not_after.duration_since(now) else {
        let over = now.duration_since(leaf.not_after).unwrap_or_default();
        return Check::failed(kind, question, format!("it expired {} ago", length(over)), again);
    };
    if let Ok(early) = leaf.not_before.duration_since(now) {
        let message = format!("it is not valid yet, and becomes valid in {}", length(early));
        return Check::failed(kind, question, message, "correct this machine's clock, or wait");
    }
    // The CA backdates `not_before` by `SKEW`. That margin does not count as part of the certificate's lifetime.
    let life = leaf.not_after.duration_since(leaf.not_before).unwrap_or_default();
    let message = format!("{} left", length(left));
    match left < soon.min(life.saturating_sub(SKEW) / 2) {
        true => Check::new(kind, question, Level::Warning).message(message).fix(renew),
        false => Check::ok(kind, question, message),
    }
}

/// Reads the key, and returns its text if it is valid. The messages added to `checks` never contain the key.
fn key(path: &Path, checks: &mut Vec<Check>) -> Option<zeroize::Zeroizing<String>> {
    let text = match fs::read_to_string(path) {
        Ok(text) => zeroize::Zeroizing::new(text),
        Err(error) => {
            checks.push(unread(path, "key", KEY, &error));
            checks.push(Check::skipped("key_mode", KEY_MODE));
            return None;
        }
    };
    let is_key = PrivateKeyDer::from_pem_slice(text.as_bytes()).is_ok();
    checks.push(match is_key {
        true => Check::ok("key", KEY, path.display().to_string()),
        false => {
            let message = format!("{} holds no private key (PEM)", path.display());
            let fix = "correct the path in the context, or enroll again with `reeve cluster enroll`";
            Check::failed("key", KEY, message, fix)
        }
    });
    let mode = fs::metadata(path).map(|about| about.permissions().mode() & 0o7777);
    checks.push(match mode {
        Ok(mode) if mode & 0o077 == 0 => Check::ok("key_mode", KEY_MODE, format!("its mode is {mode:04o}")),
        Ok(mode) => {
            let fix = format!(
                "chmod 600 {}; if others use this machine, have the identity revoked and enroll again",
                path.display()
            );
            Check::failed("key_mode", KEY_MODE, format!("its mode is {mode:04o}"), fix)
        }
        Err(error) => unread(path, "key_mode", KEY_MODE, &error),
    });
    is_key.then_some(text)
}

fn together(chain: &str, key: &str, root: &str) -> (Check, Option<Credentials>) {
    let kind = "identity_matches";
    let error = match Credentials::from_pem(chain, key, root) {
        Ok(credentials) => {
            let who = credentials.spiffe().to_string();
            return (Check::ok(kind, MATCH, format!("you are {who}")), Some(credentials));
        }
        Err(error) => error,
    };
    let fix = match &error {
        credentials::Error::Tls(_) => {
            "the key belongs to another certificate: use the key that was issued with this one"
        }
        credentials::Error::Chain(_) => {
            "the root certificate belongs to another cluster: use the one that came with your certificate"
        }
        _ => "enroll again with `reeve cluster enroll`",
    };
    let mut message = error.to_string();
    let mut cause = error.source();
    while let Some(below) = cause {
        message.push_str(&format!(": {below}"));
        cause = below.source();
    }
    (Check::failed(kind, MATCH, message, fix), None)
}

/// Formats a duration in a suitable unit.
fn length(length: Duration) -> String {
    match length {
        length if length < Duration::from_secs(7_200) => format!("{} min", length.as_secs() / 60),
        length if length < 2 * DAY => format!("{} h", length.as_secs() / 3_600),
        length => format!("{} days", length.as_secs() / 86_400),
    }
}
