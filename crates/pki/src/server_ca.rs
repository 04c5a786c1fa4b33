//! Reads the CA file of an external PostgreSQL server. The file may be DER or PEM, and the PEM may have been
//! re-encoded or reformatted when someone saved it. Also defines what clients verify with that CA.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};

use crate::server_tls;

/// The size limit for the certificates as PEM. For comparison, Amazon's bundle for all regions is about 170 KB, and an
/// operating system's bundle is about 220 KB.
pub const PEM_BYTES_MAX: usize = 256 << 10;
/// Larger than `PEM_BYTES_MAX`, because a file may also hold comments, or be UTF-16.
const FILE_BYTES_MAX: u64 = 4 << 20;
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";
/// The last line of a group's CA text, if clients must not check the host name. The choice is part of the text, so it
/// cannot be applied to another CA. A client that does not know this line ignores it, and checks the host name.
pub const CA_ONLY_LINE: &str = "Verify: ca\n";
/// The value of `sslrootcert` and `--server-ca` that means the CAs that this machine trusts.
pub const SYSTEM: &str = "system";
/// Where Debian, Red Hat and Alpine keep the CAs that the machine trusts.
const SYSTEM_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// What a client verifies in a server's certificate. No value turns verification off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Verify {
    /// The CA and the host name.
    #[default]
    Full,
    /// Only the CA, which must be private.
    Ca,
}

impl Verify {
    /// Reads the choice from a group's CA text, as the registry sends it.
    pub fn of(pem: &str) -> Verify {
        match pem.ends_with(CA_ONLY_LINE) {
            true => Verify::Ca,
            false => Verify::Full,
        }
    }

    /// The value of libpq's `sslmode`.
    pub fn sslmode(self) -> &'static str {
        match self {
            Verify::Full => "verify-full",
            Verify::Ca => "verify-ca",
        }
    }
}

/// Why a CA file cannot be used. The messages never quote the file, because it may hold a private key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it cannot be read: {0}")]
    Read(io::Error),
    #[error(
        "it holds no certificate as PEM or DER; convert a PKCS #7 bundle with `openssl pkcs7 -print_certs`"
    )]
    Empty,
    #[error("its certificate number {0} is incomplete or damaged; download the file again")]
    Damaged(usize),
    #[error("it holds more than 256 KiB of certificates; use the provider's bundle for the server's region")]
    TooLarge,
}

/// Reads a file's certificates as plain PEM, and drops everything else in it.
pub fn read(path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    match read.map_err(Error::Read)? as u64 > FILE_BYTES_MAX {
        true => Err(Error::TooLarge),
        false => parse(&bytes),
    }
}

/// Like [`read`], for a file's content.
pub fn parse(bytes: &[u8]) -> Result<String, Error> {
    if is_certificate(bytes) {
        return Ok(encode(bytes));
    }
    // PEM is ASCII. Dropping NULs and non-ASCII bytes removes a BOM, and also decodes UTF-16.
    let ascii = bytes.iter().filter(|byte| (1..128).contains(*byte));
    let text: String = ascii.map(|byte| char::from(*byte)).collect();
    let mut pem = String::new();
    for (index, block) in text.split(BEGIN).skip(1).enumerate() {
        let der = block.split_once(END).and_then(|(body, _)| {
            // A certificate that was copied out of JSON has `\n` as two characters.
            let body = body.replace("\\r", "").replace("\\n", "");
            STANDARD.decode(body.split_whitespace().collect::<String>()).ok()
        });
        let der = der.filter(|der| is_certificate(der));
        pem.push_str(&encode(&der.ok_or(Error::Damaged(index + 1))?));
    }
    match pem.len() {
        0 => Err(Error::Empty),
        1..=PEM_BYTES_MAX => Ok(pem),
        _ => Err(Error::TooLarge),
    }
}

/// The file with the CAs that this machine trusts. `ssl_cert_file` is the value of the variable `SSL_CERT_FILE`.
pub fn system_bundle(ssl_cert_file: Option<String>) -> Option<PathBuf> {
    let bundles = ssl_cert_file.into_iter().chain(SYSTEM_BUNDLES.map(str::to_owned));
    bundles.map(PathBuf::from).find(|path| path.is_file())
}

/// Whether the PEM text has a public root, or a CA that a public root has issued. Anyone can get a certificate from
/// such a CA, so a certificate proves nothing without its host name.
pub fn has_public_ca(pem: &[u8]) -> bool {
    CertificateDer::pem_slice_iter(pem).flatten().any(|der| is_public(&der))
}

/// Verifies a server's certificate chain as Reeve's clients would, without connecting. `Ok(true)` means that it is also
/// valid for `host`. `Ok(false)` means that only the chain is valid, so clients need [`CA_ONLY_LINE`]. That is an error
/// with a public CA, because clients then always check the host name.
pub fn verifies(chain_pem: &str, ca_pem: &str, host: &str) -> Result<bool, String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect();
    // The parser's error is not passed on, because the file may also hold the private key.
    let chain = chain.map_err(|_| "the certificate file is damaged".to_owned())?;
    let (certificate, intermediates) =
        chain.split_first().ok_or("the certificate file holds no certificate")?;
    let name = ServerName::try_from(host.trim_matches(['[', ']']))
        .map_err(|_| format!("{host} is not a host name or an IP address"))?;
    let check =
        |verify| server_tls::verify_chain(certificate, intermediates, ca_pem.as_bytes(), verify, &name);
    match check(Verify::Full) {
        Ok(()) => Ok(true),
        Err(_) => check(Verify::Ca).map(|()| false).map_err(|error| error.to_string()),
    }
}

/// The last certificate of a chain as PEM, if it is its own issuer. It can then serve as the chain's CA.
pub fn self_signed_root(chain_pem: &str) -> Option<String> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain_pem.as_bytes()).collect();
    let last = chain.ok()?.pop()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&last).ok()?;
    (certificate.issuer().as_raw() == certificate.subject().as_raw()).then(|| encode(&last))
}

fn is_public(der: &[u8]) -> bool {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
        return false;
    };
    // The list of roots has each value without its DER header.
    let (key, issuer) = (certificate.public_key().raw, certificate.issuer().as_raw());
    let mut roots = webpki_roots::TLS_SERVER_ROOTS.iter();
    roots.any(|root| key.ends_with(&root.subject_public_key_info) || issuer.ends_with(&root.subject))
}

fn is_certificate(der: &[u8]) -> bool {
    RootCertStore::empty().add(CertificateDer::from(der)).is_ok()
}

fn encode(der: &[u8]) -> String {
    // 48 bytes make a line of 64 characters.
    let lines: Vec<String> = der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
    format!("{BEGIN}\n{}\n{END}\n", lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    use super::*;

    fn params(common_name: &str, is_ca: bool) -> CertificateParams {
        let mut params = CertificateParams::new(["db.example".to_owned(), "::1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        if is_ca {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params
    }

    #[test]
    fn a_chain_is_verified_without_a_connection() {
        let [root_key, middle_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let root = params("root", true).self_signed(&root_key).unwrap().pem();
        let root_issuer = Issuer::new(params("root", true), root_key);
        let middle = params("middle", true).signed_by(&middle_key, &root_issuer).unwrap().pem();
        let issuer = Issuer::new(params("middle", true), middle_key);
        let leaf = params("leaf", false).signed_by(&key, &issuer).unwrap().pem();
        let own = params("own", false).self_signed(&key).unwrap().pem();
        let mut expired = params("expired", false);
        expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let expired = expired.self_signed(&key).unwrap().pem();
        let (chain, with_key) = (format!("{leaf}{middle}"), format!("{}{own}", key.serialize_pem()));
        let (damaged, ca_only) = (own[..100].to_owned(), format!("{root}{CA_ONLY_LINE}"));

        for (case, chain, ca, host, expected) in [
            ("issued", &chain, &root, "db.example", Some(true)),
            ("address", &chain, &root, "[::1]", Some(true)),
            ("another host", &chain, &root, "10.0.0.7", Some(false)),
            ("CA with its last line", &chain, &ca_only, "db.example", Some(true)),
            ("self-signed, with its key", &with_key, &own, "db.example", Some(true)),
            ("no intermediate", &leaf, &root, "db.example", None),
            ("another CA", &chain, &own, "db.example", None),
            ("no CA", &chain, &String::new(), "db.example", None),
            ("expired", &expired, &expired, "db.example", None),
            ("no certificate", &key.serialize_pem(), &root, "db.example", None),
            ("damaged", &damaged, &own, "db.example", None),
            ("no host", &chain, &root, "a b", None),
        ] {
            assert_eq!(verifies(chain, ca, host).ok(), expected, "{case}");
        }

        assert_eq!(self_signed_root(&with_key), Some(own));
        assert_eq!(self_signed_root(&format!("{chain}{root}")), Some(root));
        for without_root in [chain, damaged, String::new()] {
            assert_eq!(self_signed_root(&without_root), None);
        }
    }

    #[test]
    fn only_the_certificates_are_extracted_from_each_file_format() {
        let made = rcgen::generate_simple_self_signed(["ca.example".to_owned()]).unwrap();
        let (pem, key) = (made.cert.pem(), made.signing_key.serialize_pem());
        let utf16 = format!("\u{feff}{pem}");
        let forms: [Vec<u8>; 7] = [
            made.cert.der().to_vec(),
            format!("\u{feff}{}", pem.replace('\n', "\r\n")).into(),
            utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            format!("subject=CN = Gốc\n{key}{pem}{key}").into(),
            pem.replace('\n', "\n    ").into(),
            pem.replace('\n', " ").into(),
            format!("{pem:?}").into(),
        ];
        for form in forms {
            assert_eq!(parse(&form).unwrap(), pem);
        }
        assert_eq!(parse(pem.trim().repeat(120).as_bytes()).unwrap(), pem.repeat(120));

        for (bad, why) in [
            (String::new(), "no certificate"),
            (key.clone(), "no certificate"),
            (key.replace("PRIVATE KEY", "CERTIFICATE"), "number 1"),
            (format!("{pem}{}", &pem[..100]), "number 2"),
            (pem.repeat(1000), "256 KiB"),
        ] {
            let error = parse(bad.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
