//! A process's certificate, key, roots and revocation list, replaceable while connections are open.
//!
//! Each use loads the current set through one atomic pointer. So a renewal or a revocation takes effect at the next
//! handshake, without rebuilding servers or channels.

use std::{collections::BTreeSet, io, path::Path, sync::Arc, time::SystemTime};

use arc_swap::ArcSwap;
use rustls::{
    RootCertStore, SignatureScheme,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};

use super::{
    certificate::{self, Certificate},
    provider,
    spiffe::SpiffeId,
};

/// A cloneable handle; all clones see a replacement at once.
#[derive(Clone)]
pub struct Credentials(Arc<ArcSwap<Held>>);

/// One consistent set of credentials, replaced as a unit so that chain and key always match.
pub(crate) struct Held {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) clients: Arc<dyn ClientCertVerifier>,
    pub(crate) spiffe: SpiffeId,
    pub(crate) revoked: Arc<BTreeSet<Vec<u8>>>,
    leaf: Certificate,
    chain_pem: Arc<str>,
    roots_pem: Arc<str>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{what} {path:?} cannot be read")]
    File { what: &'static str, path: String, source: io::Error },
    #[error("{0} holds no readable PEM; expected {1}")]
    Pem(&'static str, &'static str),
    #[error("certificate is refused")]
    Certificate(#[from] certificate::Error),
    #[error("key and certificate do not match, or the root certificates are unusable")]
    Tls(#[from] rustls::Error),
    #[error("the root certificates cannot be used to verify clients")]
    Roots(#[from] rustls::server::VerifierBuilderError),
    #[error("certificate was not issued by one of the given root CAs")]
    Chain(#[source] rustls::Error),
    #[error(
        "new certificate is for {found}, but this process is {expected}; a renewal cannot change the identity"
    )]
    Identity { found: SpiffeId, expected: SpiffeId },
}

impl Credentials {
    /// Takes a chain (leaf first), its key and the trusted roots, all PEM.
    pub fn from_pem(chain: &str, key: &str, roots: &str) -> Result<Credentials, Error> {
        let held = Held::build(chain, key, roots)?;
        Ok(Credentials(Arc::new(ArcSwap::from_pointee(held))))
    }

    /// Like `from_pem`, but reads the three texts from files.
    pub fn from_files(chain: &Path, key: &Path, roots: &Path) -> Result<Credentials, Error> {
        let [chain, key, roots] = read_all(chain, key, roots)?;
        Credentials::from_pem(&chain, &key, &roots)
    }

    /// Replaces chain, key and roots; the identity must stay the same. Revocations are kept.
    pub fn replace_pem(&self, chain: &str, key: &str, roots: &str) -> Result<(), Error> {
        self.replace(Held::build(chain, key, roots)?)
    }

    /// Replaces the chain and the key, and keeps the trusted roots.
    pub fn renew_pem(&self, chain: &str, key: &str) -> Result<(), Error> {
        self.replace(Held::build(chain, key, &self.held().roots_pem)?)
    }

    /// Copies the chain, key and roots of another handle. The identity must be the same.
    pub fn replace_with(&self, other: &Credentials) -> Result<(), Error> {
        let held = other.held();
        self.replace(held.with_revoked(held.revoked.clone()))
    }

    fn replace(&self, new: Held) -> Result<(), Error> {
        let expected = self.spiffe();
        if new.spiffe != expected {
            return Err(Error::Identity { found: new.spiffe, expected });
        }
        self.0.rcu(|old| new.with_revoked(old.revoked.clone()));
        Ok(())
    }

    /// Reads the files again, for example after a renewal wrote them.
    pub fn replace_files(&self, chain: &Path, key: &Path, roots: &Path) -> Result<(), Error> {
        let [chain, key, roots] = read_all(chain, key, roots)?;
        self.replace_pem(&chain, &key, &roots)
    }

    /// Sets the serial numbers of the revoked certificates. From then on, these certificates are refused in handshakes
    /// and on open connections.
    pub fn set_revoked(&self, serials: BTreeSet<Vec<u8>>) {
        let serials = Arc::new(serials);
        self.0.rcu(|old| old.with_revoked(serials.clone()));
    }

    pub fn is_revoked(&self, serial: &[u8]) -> bool {
        self.0.load().revoked.contains(serial)
    }

    /// This process's identity.
    pub fn spiffe(&self) -> SpiffeId {
        self.0.load().spiffe.clone()
    }

    /// When the certificate expires. Renew it at about half of its lifetime.
    pub fn not_after(&self) -> SystemTime {
        self.0.load().leaf.not_after
    }

    /// When the certificate became valid.
    pub fn not_before(&self) -> SystemTime {
        self.0.load().leaf.not_before
    }

    /// When the certificate was signed.
    pub fn issued(&self) -> SystemTime {
        self.not_before() + super::ca::SKEW
    }

    /// The certificate chain in use.
    pub fn chain_pem(&self) -> String {
        self.0.load().chain_pem.to_string()
    }

    /// The roots that are trusted.
    pub fn roots_pem(&self) -> String {
        self.0.load().roots_pem.to_string()
    }

    /// The serial of the certificate in use.
    pub fn serial(&self) -> Vec<u8> {
        self.0.load().leaf.serial.clone()
    }

    /// Signs a message with this process's key. Returns the signature, and the certificate chain without the root.
    pub fn sign(&self, message: &[u8]) -> Result<(Vec<u8>, Vec<Vec<u8>>), Error> {
        let held = self.held();
        let signer = held.key.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
        let signer =
            signer.ok_or_else(|| Error::Tls(rustls::Error::General("the key is not P-256".into())))?;
        let chain = held.key.cert.iter().take(2).map(|der| der.to_vec()).collect();
        Ok((signer.sign(message)?, chain))
    }

    /// Returns a verifier that checks certificate chains against the currently trusted roots. This method is not part
    /// of the client's API.
    #[doc(hidden)]
    pub fn chain_verifier(&self) -> Arc<dyn ClientCertVerifier> {
        self.0.load().clients.clone()
    }

    pub(crate) fn held(&self) -> Arc<Held> {
        self.0.load_full()
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Credentials({}, key ***)", self.spiffe())
    }
}

impl Held {
    fn build(chain_pem: &str, key: &str, roots_pem: &str) -> Result<Held, Error> {
        let roots = read_roots(roots_pem)?;
        let chain = certificates(chain_pem, "chain")?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_| Error::Pem("key", "one PKCS#8 private key"))?;
        let leaf = Certificate::read(&chain[0])?;
        let spiffe = leaf.spiffe()?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).build()?;
        leads_to_roots(&chain, &leaf, clients.as_ref())?;
        let key = CertifiedKey::from_der(chain, key, &provider())?;
        Ok(Held {
            key: Arc::new(key),
            roots,
            clients,
            spiffe,
            revoked: Arc::default(),
            leaf,
            // Keep only the certificates: the file may also hold the private key, and the chain is sent to the
            // registry.
            chain_pem: super::bundle::only_certificates(chain_pem).into(),
            roots_pem: super::bundle::only_certificates(roots_pem).into(),
        })
    }

    fn with_revoked(&self, revoked: Arc<BTreeSet<Vec<u8>>>) -> Held {
        Held {
            key: self.key.clone(),
            roots: self.roots.clone(),
            clients: self.clients.clone(),
            spiffe: self.spiffe.clone(),
            revoked,
            leaf: self.leaf.clone(),
            chain_pem: self.chain_pem.clone(),
            roots_pem: self.roots_pem.clone(),
        }
    }
}

/// Returns a verifier that checks certificate chains against these roots.
pub fn chain_verifier(roots_pem: &str) -> Result<Arc<dyn ClientCertVerifier>, Error> {
    Ok(WebPkiClientVerifier::builder_with_provider(read_roots(roots_pem)?, provider()).build()?)
}

pub(crate) fn read_roots(pem: &str) -> Result<Arc<RootCertStore>, Error> {
    let mut store = RootCertStore::empty();
    for root in certificates(pem, "roots")? {
        store.add(root)?;
    }
    Ok(Arc::new(store))
}

/// Parses every certificate in a PEM text. An empty or malformed text is an error.
pub(crate) fn certificates(pem: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let wanted = "one or more certificates";
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    match found {
        Ok(list) if !list.is_empty() => Ok(list),
        _ => Err(Error::Pem(what, wanted)),
    }
}

/// Checks a chain against the trusted roots when the chain is loaded. Otherwise a bad chain would be noticed only when
/// peers refuse it. An expired certificate must still load, so that it can be renewed. So the check uses the midpoint
/// of the leaf's lifetime as the current time.
fn leads_to_roots(
    chain: &[CertificateDer<'_>],
    leaf: &Certificate,
    verifier: &dyn ClientCertVerifier,
) -> Result<(), Error> {
    let begin = leaf.not_before.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let life = leaf.not_after.duration_since(leaf.not_before).unwrap_or_default();
    let moment = UnixTime::since_unix_epoch(begin + life / 2);
    verifier.verify_client_cert(&chain[0], &chain[1..], moment).map_err(Error::Chain)?;
    Ok(())
}

fn read_all(chain: &Path, key: &Path, roots: &Path) -> Result<[String; 3], Error> {
    let read = |what, path: &Path| {
        let path_text = path.display().to_string();
        std::fs::read_to_string(path).map_err(|source| Error::File { what, path: path_text, source })
    };
    Ok([read("certificate chain", chain)?, read("key", key)?, read("root certificates", roots)?])
}
