//! TLS for the web listener, with either the operator's certificate or the node's certificate. The listener does not
//! ask for a client certificate.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use reeve_pki::{ClientAuth, Credentials};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tracing::{info, warn};

use crate::config::Web;

pub(super) fn server_config(web: &Web, credentials: &Credentials) -> Result<Arc<ServerConfig>> {
    let api = reeve_pki::server_config(credentials, ClientAuth::Optional)?;
    let provider = api.crypto_provider().clone();
    let resolver: Arc<dyn ResolvesServerCert> = match web.has_own_certificate() {
        true => Arc::new(OperatorCertificate::open(web, provider.clone())?),
        // Share the API's resolver, so that renewals of the node's certificate apply here too.
        false => api.cert_resolver.clone(),
    };
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

/// The operator's certificate, in files that an external tool renews.
#[derive(Debug)]
struct OperatorCertificate {
    files: CertificateFiles,
    /// The last usable certificate, and the files' modification times when they were last read.
    loaded: Mutex<(Arc<CertifiedKey>, [Option<SystemTime>; 2])>,
}

#[derive(Debug)]
struct CertificateFiles {
    cert: PathBuf,
    key: PathBuf,
    provider: Arc<CryptoProvider>,
}

impl OperatorCertificate {
    fn open(web: &Web, provider: Arc<CryptoProvider>) -> Result<OperatorCertificate> {
        let files = CertificateFiles { cert: web.cert.clone(), key: web.key.clone(), provider };
        let modified = files.modified();
        let loaded = Mutex::new((files.read()?, modified));
        Ok(OperatorCertificate { files, loaded })
    }
}

impl ResolvesServerCert for OperatorCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let modified = self.files.modified();
        let mut loaded = self.loaded.lock();
        if loaded.1 != modified {
            loaded.1 = modified;
            match self.files.read() {
                Ok(certificate) => {
                    info!("loaded the changed web.cert");
                    loaded.0 = certificate;
                }
                // A renewal may have replaced one file but not yet the other.
                Err(error) => warn!(error = format!("{error:#}"), "keeping the previous web certificate"),
            }
        }
        Some(loaded.0.clone())
    }
}

impl CertificateFiles {
    fn modified(&self) -> [Option<SystemTime>; 2] {
        [&self.cert, &self.key].map(|path| path.metadata().and_then(|file| file.modified()).ok())
    }

    fn read(&self) -> Result<Arc<CertifiedKey>> {
        let chain =
            CertificateDer::pem_file_iter(&self.cert).and_then(|chain| chain.collect::<Result<Vec<_>, _>>());
        let chain = chain.with_context(|| format!("web.cert: cannot read {}", self.cert.display()))?;
        ensure!(!chain.is_empty(), "web.cert: {} has no PEM certificate", self.cert.display());
        let key = PrivateKeyDer::from_pem_file(&self.key);
        let key = key
            .with_context(|| format!("web.key: cannot read a PEM private key from {}", self.key.display()))?;
        let certified = CertifiedKey::from_der(chain, key, &self.provider);
        Ok(Arc::new(certified.context("web.key: is not the key of the first certificate in web.cert")?))
    }
}
