//! Reads the CA file of an external PostgreSQL server. The file may be DER or PEM, and the PEM may have been
//! re-encoded or reformatted when someone saved it.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;

/// The size limit for the certificates as PEM. For comparison, Amazon's bundle for all regions is about 170 KB, and an
/// operating system's bundle is about 220 KB.
pub const PEM_BYTES_MAX: usize = 256 << 10;
/// Larger than `PEM_BYTES_MAX`, because a file may also hold comments, or be UTF-16.
const FILE_BYTES_MAX: u64 = 4 << 20;
const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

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
    use super::*;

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
