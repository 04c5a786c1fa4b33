//! Opens a byte stream to a server that Reeve does not manage. The connection options have the same effect as in sqlx.

use std::io;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use sqlx::ConnectOptions;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{self, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use zeroize::Zeroizing;

use super::TIMEOUT;
use super::stream::{Stream, offers_tls};

/// Connects, and returns a stream that is ready for the startup message.
pub async fn open(options: &PgConnectOptions) -> io::Result<Box<dyn Stream>> {
    let host = options.get_host();
    let folder = options.get_socket().cloned();
    match folder.or_else(|| host.starts_with('/').then(|| host.into())) {
        Some(folder) => {
            let path = folder.join(format!(".s.PGSQL.{}", options.get_port()));
            Ok(Box::new(UnixStream::connect(path).await?))
        }
        None => tokio::time::timeout(TIMEOUT, open_tcp(options)).await?,
    }
}

/// The password in `options`.
pub fn password(options: &PgConnectOptions) -> Option<Zeroizing<String>> {
    let url = printable(options).to_url_lossy();
    let password = percent_decode_str(url.password()?).decode_utf8().ok()?;
    Some(Zeroizing::new(password.into_owned()))
}

/// Returns the options with a dummy host and user, so that they can be converted to a URL. sqlx exposes some options
/// only through that URL. The conversion panics if the host or user is not valid in a URL.
fn printable(options: &PgConnectOptions) -> PgConnectOptions {
    options.clone().host("host").username("user")
}

fn parameter(options: &PgConnectOptions, name: &str) -> Option<String> {
    let url = printable(options).to_url_lossy();
    let found = url.query_pairs().find(|(key, _)| key == name);
    found.map(|(_, value)| value.into_owned())
}

/// Reads the certificates or keys of the option `name`. The option holds either PEM text or a file's path.
fn read_pem<T: PemObject>(options: &PgConnectOptions, name: &str) -> io::Result<Option<Vec<T>>> {
    let read = |value: String| -> Result<Vec<T>, pem::Error> {
        match value.strip_prefix("file: ") {
            Some(path) => T::pem_file_iter(path)?.collect(),
            None => T::pem_slice_iter(value.as_bytes()).collect(),
        }
    };
    parameter(options, name).map(read).transpose().map_err(io::Error::other)
}

async fn open_tcp(options: &PgConnectOptions) -> io::Result<Box<dyn Stream>> {
    let host = options.get_host().trim_matches(['[', ']']);
    let address = parameter(options, "hostaddr").unwrap_or_else(|| host.to_owned());
    let mut socket = TcpStream::connect((address, options.get_port())).await?;
    socket.set_nodelay(true)?;
    let mode = options.get_ssl_mode();
    if matches!(mode, PgSslMode::Disable | PgSslMode::Allow) {
        return Ok(Box::new(socket));
    }
    match (offers_tls(&mut socket).await?, mode) {
        (true, _) => {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            Ok(Box::new(tls_connector(options)?.connect(name, socket).await?))
        }
        (false, PgSslMode::Prefer) => Ok(Box::new(socket)),
        (false, _) => Err(io::Error::other("the server offers no TLS")),
    }
}

fn tls_connector(options: &PgConnectOptions) -> io::Result<TlsConnector> {
    let mode = options.get_ssl_mode();
    let mut roots = RootCertStore::empty();
    if matches!(mode, PgSslMode::VerifyCa | PgSslMode::VerifyFull) {
        roots.add_parsable_certificates(match read_pem(options, "sslrootcert")? {
            Some(named) => named,
            None => rustls_native_certs::load_native_certs().certs,
        });
    }
    let provider = Arc::new(crypto::aws_lc_rs::default_provider());
    let verifier = Verifier { mode, roots, algorithms: provider.signature_verification_algorithms };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.dangerous();
    let builder = builder.with_custom_certificate_verifier(Arc::new(verifier));
    let key = read_pem::<PrivateKeyDer<'static>>(options, "sslkey")?.and_then(|keys| keys.into_iter().next());
    let config = match read_pem(options, "sslcert")?.zip(key) {
        Some((chain, key)) => {
            let config = builder.with_client_auth_cert(chain, key);
            config.map_err(io::Error::other)?
        }
        None => builder.with_no_client_auth(),
    };
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Verifies as much of the server's certificate as the user's `sslmode` asks for.
#[derive(Debug)]
struct Verifier {
    mode: PgSslMode,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if matches!(self.mode, PgSslMode::VerifyCa | PgSslMode::VerifyFull) {
            let (parsed, all) = (ParsedCertificate::try_from(certificate)?, self.algorithms.all);
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, all)?;
            if matches!(self.mode, PgSslMode::VerifyFull) {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_with_special_characters_is_read_back_unchanged() {
        for text in ["plain", "p%41 @:/?#'\\", "mật khẩu%"] {
            let options = PgConnectOptions::new_without_pgpass().host("::1").username("a@b/c");
            assert_eq!(password(&options.password(text)).unwrap().as_str(), text);
        }
    }
}
