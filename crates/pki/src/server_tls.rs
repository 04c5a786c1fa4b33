//! Verifies a PostgreSQL server's certificate against the given CAs alone.
//!
//! webpki does the verification. This module also accepts what libpq accepts and webpki does not: a name with a final
//! dot, a host name that is only the common name, and a self-signed certificate that is itself among the CAs.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio_rustls::TlsConnector;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::server_ca::{self, Verify};

/// A TLS client that trusts only the certificates in `pem`. If `pem` has a public CA, the client checks the host name
/// even with [`Verify::Ca`].
pub fn connector(pem: &[u8], verify: Verify) -> io::Result<TlsConnector> {
    let verifier = Arc::new(Verifier::new(pem, verify)?);
    let builder =
        ClientConfig::builder_with_provider(crate::provider()).with_safe_default_protocol_versions();
    let builder = builder.map_err(io::Error::other)?.dangerous().with_custom_certificate_verifier(verifier);
    Ok(TlsConnector::from(Arc::new(builder.with_no_client_auth())))
}

/// Checks a server's certificate as a client from [`connector`] would.
pub(crate) fn verify_chain(
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    pem: &[u8],
    verify: Verify,
    name: &ServerName<'_>,
) -> io::Result<()> {
    let verifier = Verifier::new(pem, verify)?;
    let verified = verifier.verify_server_cert(certificate, intermediates, name, &[], UnixTime::now());
    verified.map(drop).map_err(io::Error::other)
}

/// The host names that a certificate has only with a final dot. They are returned in lower case, without the dot.
pub(crate) fn dotted_names(der: &[u8]) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(der) else {
        return Vec::new();
    };
    let Ok(Some(extension)) = certificate.subject_alternative_name() else {
        return Vec::new();
    };
    let mut names = Vec::new();
    for name in &extension.value.general_names {
        if let GeneralName::DNSName(name) = name {
            names.push(name.to_ascii_lowercase());
        }
    }
    let dotted = names.iter().filter_map(|name| name.strip_suffix('.'));
    dotted.map(str::to_owned).filter(|name| !names.contains(name)).collect()
}

#[derive(Debug)]
struct Verifier {
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    checks_name: bool,
    has_public_ca: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(pem: &[u8], verify: Verify) -> io::Result<Verifier> {
        let has_public_ca = server_ca::has_public_ca(pem);
        let trusted: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let trusted = trusted.map_err(io::Error::other)?;
        let mut roots = RootCertStore::empty();
        for certificate in &trusted {
            roots.add(certificate.clone()).map_err(io::Error::other)?;
        }
        Ok(Verifier {
            trusted,
            roots,
            checks_name: verify == Verify::Full || has_public_ca,
            has_public_ca,
            algorithms: crate::provider().signature_verification_algorithms,
        })
    }

    /// Parses the server's certificate if it is self-signed and is itself among the trusted certificates.
    fn self_signed<'a>(&self, der: &'a [u8]) -> Option<X509Certificate<'a>> {
        if !self.trusted.iter().any(|trusted| trusted[..] == *der) {
            return None;
        }
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        let is_own_issuer = certificate.issuer().as_raw() == certificate.subject().as_raw();
        is_own_issuer.then_some(certificate)
    }

    /// Whether the common name of a certificate from these CAs may count as its host name. A public CA vouches only
    /// for alternative names, and webpki applies a CA's name constraints only to alternative names.
    fn trusts_common_name(&self, intermediates: &[CertificateDer<'_>]) -> bool {
        let is_unconstrained = |ca: &CertificateDer<'_>| {
            parse_x509_certificate(ca).is_ok_and(|(_, ca)| matches!(ca.name_constraints(), Ok(None)))
        };
        !self.has_public_ca
            && self.trusted.iter().all(is_unconstrained)
            && intermediates.iter().all(is_unconstrained)
    }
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
        let (parsed, self_signed) =
            (ParsedCertificate::try_from(certificate)?, self.self_signed(certificate));
        match &self_signed {
            // webpki refuses a CA's certificate as a server's, and `openssl req -x509` marks every certificate as a CA's.
            Some(own) => check_dates(own, now)?,
            None => {
                let all = self.algorithms.all;
                verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, all)?;
            }
        }
        if self.checks_name
            && let Err(mismatch) = verify_server_name(&parsed, name)
        {
            let host = name.to_str().trim_end_matches('.').to_ascii_lowercase();
            let is_common_name = (self_signed.is_some() || self.trusts_common_name(intermediates))
                && parse_x509_certificate(certificate)
                    .is_ok_and(|(_, own)| has_only_common_name(&own, &host));
            if !is_common_name && !dotted_names(certificate).contains(&host) {
                return Err(mismatch);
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

fn check_dates(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let (validity, now) = (certificate.validity(), i64::try_from(now.as_secs()).unwrap_or(i64::MAX));
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Whether the certificate has no alternative names, and has `host` as its common name. The command in PostgreSQL's
/// manual makes such a certificate.
fn has_only_common_name(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let common_name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    matches!(certificate.subject_alternative_name(), Ok(None))
        && common_name.is_some_and(|name| name.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    const HOST: &str = "db.example";

    fn params(common_name: &str, names: &[&str]) -> CertificateParams {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params
    }

    fn as_ca(mut params: CertificateParams) -> CertificateParams {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    /// Returns a server's certificate and the PEM text of its new CA.
    fn issued(server: &CertificateParams) -> (CertificateDer<'static>, String) {
        let (ca, key) = (as_ca(params("ca", &[])), KeyPair::generate().unwrap());
        let pem = ca.self_signed(&key).unwrap().pem();
        let signed = server.signed_by(&KeyPair::generate().unwrap(), &Issuer::new(ca, key)).unwrap();
        (signed.der().clone(), pem)
    }

    fn self_signed(server: &CertificateParams) -> (CertificateDer<'static>, String) {
        let signed = server.self_signed(&KeyPair::generate().unwrap()).unwrap();
        (signed.der().clone(), signed.pem())
    }

    /// Whether the certificate is accepted with `Verify::Full`, and with `Verify::Ca`.
    fn accepted(certificate: &CertificateDer<'_>, pem: &str) -> [bool; 2] {
        [Verify::Full, Verify::Ca].map(|verify| {
            let (verifier, name) =
                (Verifier::new(pem.as_bytes(), verify).unwrap(), ServerName::try_from(HOST).unwrap());
            verifier.verify_server_cert(certificate, &[], &name, &[], UnixTime::now()).is_ok()
        })
    }

    #[test]
    fn each_kind_of_certificate_is_accepted_only_with_its_own_ca() {
        let mut expired = as_ca(params(HOST, &[HOST]));
        expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
        for (kind, (certificate, pem), expected) in [
            ("ordinary", issued(&params("x", &[HOST])), [true, true]),
            ("final dot", issued(&params("x", &["DB.example."])), [true, true]),
            ("another name", issued(&params(HOST, &["db.example.org."])), [false, true]),
            ("no name", issued(&params("project:instance", &[])), [false, true]),
            ("issued common name", issued(&params(HOST, &[])), [true, true]),
            ("self-signed", self_signed(&params("x", &[HOST])), [true, true]),
            ("self-signed CA", self_signed(&as_ca(params("x", &[HOST]))), [true, true]),
            ("common name", self_signed(&as_ca(params(HOST, &[]))), [true, true]),
            ("self-signed for another", self_signed(&as_ca(params(HOST, &["other"]))), [false, true]),
            ("expired", self_signed(&expired), [false, false]),
        ] {
            assert_eq!(accepted(&certificate, &pem), expected, "{kind}");
            for (_, other) in [issued(&params("x", &[HOST])), self_signed(&as_ca(params("x", &[HOST])))] {
                assert_eq!(accepted(&certificate, &other), [false, false], "{kind}");
            }
        }
    }

    #[test]
    fn the_host_name_is_always_checked_next_to_a_public_ca() {
        let (certificate, pem) = issued(&params("project:instance", &[]));
        let mut public = as_ca(params("x", &[]));
        public.distinguished_name = rcgen::DistinguishedName::new();
        let country = rcgen::DnValue::PrintableString("US".try_into().unwrap());
        public.distinguished_name.push(DnType::CountryName, country);
        for (kind, text) in [
            (DnType::OrganizationName, "Internet Security Research Group"),
            (DnType::CommonName, "ISRG Root X1"),
        ] {
            public.distinguished_name.push(kind, rcgen::DnValue::PrintableString(text.try_into().unwrap()));
        }
        let both = format!("{pem}{}", self_signed(&public).1);
        assert!(server_ca::has_public_ca(both.as_bytes()) && !server_ca::has_public_ca(pem.as_bytes()));
        assert_eq!(accepted(&certificate, &both), [false, false]);

        let (certificate, pem) = issued(&params(HOST, &[]));
        assert_eq!(accepted(&certificate, &format!("{pem}{}", self_signed(&public).1)), [false, false]);
    }

    #[test]
    fn a_common_name_does_not_count_next_to_a_ca_with_name_constraints() {
        let (certificate, pem) = issued(&params(HOST, &[]));
        let mut constrained = as_ca(params("x", &[]));
        constrained.name_constraints = Some(rcgen::NameConstraints {
            permitted_subtrees: vec![rcgen::GeneralSubtree::DnsName("other.example".to_owned())],
            excluded_subtrees: Vec::new(),
        });
        assert_eq!(accepted(&certificate, &format!("{pem}{}", self_signed(&constrained).1)), [false, true]);
    }

    #[test]
    fn a_final_dot_is_needed_only_if_the_name_is_not_listed_without_it() {
        let (certificate, _) = issued(&params("x", &["A.example.", "b.example.", "b.example", "c.example"]));
        assert_eq!(dotted_names(&certificate), ["a.example"]);
    }
}
