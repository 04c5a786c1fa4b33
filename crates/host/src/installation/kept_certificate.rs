//! Chooses the version of its own certificate that a taken-over server serves.
//!
//! The operator goes on renewing the certificate's files. Reeve's clients trust only the CA from the takeover, so a
//! renewal that they would refuse is not installed. The last accepted version is kept for that case.

use std::fs;
use std::path::{Path, PathBuf};

use reeve_database::Error;
use reeve_domain::takeover::{FORMAT, KeptCertificate};
use reeve_pki::certificate;
use reeve_pki::server_ca::{Verify, verifies};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use super::inherited::former_folder;
use super::{Installation, read_pem};
use crate::disk;

const ACCEPTED_FILE: &str = "certificate.json";
const CA_FILE: &str = "server_ca.crt";

/// A certificate chain and its private key, as PEM. It has no `Debug`, because of the key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pair {
    format: u32,
    pub chain: String,
    pub key: String,
}

/// What the last look at the certificate's files found.
#[derive(Clone, Default)]
pub(crate) struct CertificateState {
    /// Why Reeve's clients would refuse the certificate in the files.
    pub problem: Option<String>,
    /// One of this host's names that the served certificate has.
    pub name: Option<String>,
}

impl Installation {
    /// The server's own certificate, if it had one. `Members::kept_certificate` says whether it is served.
    pub(crate) fn kept_certificate(&self) -> Option<&KeptCertificate> {
        self.origin()?.certificate.as_ref()
    }

    /// The file with the kept certificate's CA. [`Installation::choose_certificate`] writes it.
    pub(crate) fn kept_ca_file(&self) -> PathBuf {
        former_folder(&self.settings.data_dir).join(CA_FILE)
    }

    pub(crate) fn certificate_state(&self) -> CertificateState {
        self.taken_over.as_ref().map(|taken_over| taken_over.certificate.lock().clone()).unwrap_or_default()
    }

    /// Reads the certificate's files, and returns the version to serve.
    pub(crate) fn choose_certificate(&self, kept: &KeptCertificate) -> Result<Pair, Error> {
        // Reeve's own certificate lists the names under which clients reach this host.
        let names = certificate::hosts(&String::from_utf8_lossy(&read_pem(&self.settings.tls.cert)?));
        let names = names.unwrap_or_default();
        let path = former_folder(&self.settings.data_dir).join(ACCEPTED_FILE);
        let accepted: Option<Pair> = disk::read_state(&path, Some(FORMAT))?;
        let (pair, problem) = choose(Pair::read(kept), accepted.clone(), &kept.ca_pem, &names)
            .map_err(|why| Error::permanent("TLS", format!("the server's certificate is unusable: {why}")))?;
        if accepted.as_ref() != Some(&pair) {
            self.owner.file(&path, &serde_json::to_vec(&pair).map_err(std::io::Error::from)?)?;
        }
        if fs::read_to_string(self.kept_ca_file()).ok().as_ref() != Some(&kept.ca_pem) {
            self.owner.file(&self.kept_ca_file(), kept.ca_pem.as_bytes())?;
        }
        let name = names.into_iter().find(|name| pair.is_valid_for(&kept.ca_pem, name));
        if let Some(taken_over) = &self.taken_over {
            *taken_over.certificate.lock() = CertificateState { problem, name };
        }
        Ok(pair)
    }
}

/// Returns the version to serve, and what is wrong with the one in the files. Without an accepted version, even an
/// expired certificate is served, as it was before the takeover.
fn choose(
    in_files: Result<Pair, String>,
    accepted: Option<Pair>,
    ca_pem: &str,
    names: &[String],
) -> Result<(Pair, Option<String>), String> {
    let new = match (in_files, &accepted) {
        (Ok(new), _) => new,
        (Err(why), Some(accepted)) => return Ok((accepted.clone(), Some(why))),
        (Err(why), None) => return Err(why),
    };
    Ok(match new.check(accepted.as_ref(), ca_pem, names) {
        Ok(()) => (new, None),
        Err(why) => (accepted.unwrap_or(new), Some(why)),
    })
}

impl Pair {
    fn read(kept: &KeptCertificate) -> Result<Pair, String> {
        let read = |path: &Path| match fs::read(path) {
            Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        };
        Pair::new(read(&kept.cert_file)?, read(&kept.key_file)?)
    }

    /// Fails if PostgreSQL could not load the two together, as in the middle of a renewal.
    fn new(chain: String, key: String) -> Result<Pair, String> {
        let certificates: Result<Vec<CertificateDer<'static>>, _> =
            CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        let certificates = certificates.ok().filter(|all| !all.is_empty());
        let certificates = certificates.ok_or("its file holds no complete certificate")?;
        let der = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| "its key's file holds no key")?;
        match CertifiedKey::from_der(certificates, der, &default_provider()) {
            Err(rustls::Error::InconsistentKeys(_)) => {
                Err("its key belongs to another certificate".to_owned())
            }
            // OpenSSL accepts kinds of keys and certificates that rustls cannot compare.
            _ => Ok(Pair { format: FORMAT, chain, key }),
        }
    }

    fn is_valid_for(&self, ca_pem: &str, name: &str) -> bool {
        verifies(&self.chain, ca_pem, name) == Ok(true)
    }

    /// Fails if a client that accepts the `earlier` version would refuse this one.
    fn check(&self, earlier: Option<&Pair>, ca_pem: &str, names: &[String]) -> Result<(), String> {
        let (valid, others): (Vec<&String>, Vec<&String>) =
            names.iter().partition(|name| self.is_valid_for(ca_pem, name));
        if valid.is_empty() {
            verifies(&self.chain, ca_pem, "localhost")?;
        }
        let was_valid = |name: &&String| earlier.is_some_and(|earlier| earlier.is_valid_for(ca_pem, name));
        match others.into_iter().find(was_valid) {
            Some(name) if Verify::of(ca_pem) == Verify::Full => Err(format!("it is not valid for {name}")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use reeve_pki::server_ca::CA_ONLY_LINE;
    use reeve_pki::{Issuer, KeyRequest, Kind, SpiffeId, Usage, ca};

    use super::*;

    /// A CA's root, and a function that issues a certificate for a host.
    fn authority() -> (String, impl Fn(&str) -> Pair) {
        let now = SystemTime::now();
        let root = ca::root("test", now).unwrap();
        let issuing = ca::issuing(&root, "test", now).unwrap();
        let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
        let issue = move |host: &str| {
            let key = KeyRequest::generate().unwrap();
            let id = SpiffeId::new("test", Kind::Agent("a".into())).unwrap();
            let usage = Usage::Postgres { hosts: vec![host.to_owned()] };
            let issued = issuer.issue(&key.csr_pem, &id, &usage, ca::AGENT_TTL, now).unwrap();
            Pair::new(issued.chain_pem, key.key_pem.to_string()).unwrap()
        };
        (root.cert_pem.clone(), issue)
    }

    #[test]
    fn a_renewal_is_served_only_if_the_clients_would_accept_it() {
        let ((root, issue), (_, issue_elsewhere)) = (authority(), authority());
        let (old, names) = (issue("db.example"), ["db.example".to_owned(), "localhost".to_owned()]);
        let ca_only = format!("{root}{CA_ONLY_LINE}");
        let half_written = Pair::new(issue("db.example").chain, old.key.clone());
        // The last two columns: whether the files' version is served, and whether a problem is reported.
        for (case, in_files, has_accepted, ca_pem, expected) in [
            ("renewed", Ok(issue("db.example")), true, &root, (true, false)),
            ("another name", Ok(issue("other.example")), true, &root, (false, true)),
            ("names are not checked", Ok(issue("other.example")), true, &ca_only, (true, false)),
            ("another CA", Ok(issue_elsewhere("db.example")), true, &root, (false, true)),
            ("nothing better", Ok(issue_elsewhere("db.example")), false, &root, (true, true)),
            ("half written", half_written, true, &root, (false, true)),
            ("empty", Pair::new(String::new(), old.key.clone()), true, &root, (false, true)),
            ("no key", Pair::new(old.chain.clone(), String::new()), true, &root, (false, true)),
        ] {
            let accepted = has_accepted.then(|| old.clone());
            let (served, problem) = choose(in_files, accepted, ca_pem, &names).unwrap();
            assert_eq!((served != old, problem.is_some()), expected, "{case}: {problem:?}");
        }
        assert_eq!(choose(Err("gone".to_owned()), None, &root, &names).err().as_deref(), Some("gone"));
    }
}
