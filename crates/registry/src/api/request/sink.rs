//! Parses the URL and credentials of a sink, the target of a change stream or webhook. Separates the parts that are
//! safe to show from the parts that may be secret. Errors never quote the URL or the credentials.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use reeve_convert::BadField;
pub(crate) use reeve_convert::sink_url::{SinkUrl, parse};
use reeve_proto::v1;
use reeve_storage::{sink_tls, webhook};
use zeroize::Zeroizing;

/// The maximum size of one credential, after it is extracted from the file that the caller sent.
const CREDENTIAL_BYTES_MAX: usize = 16 << 10;
/// The maximum size of the file that the caller sends for one credential. The file may also contain other text.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Validates and normalises credentials. Refuses a credential that cannot be used with this URL.
pub(crate) fn credentials(
    field: &str,
    wire: &v1::SinkCredentials,
    url: &SinkUrl,
) -> Result<v1::SinkCredentials, BadField> {
    let given = normalise(field, wire)?;
    // `parse` allows no @ in a path, so an @ means that the URL has a user.
    let (is_plain, has_user) = (url.whole.starts_with("http://"), url.whole.contains('@'));
    let twice = "the URL has a user already; give either the user in the URL or this credential";
    let conflicts = [
        ("ca_pem", &given.ca_pem, is_plain, "needs an https URL"),
        ("client_cert_pem", &given.client_cert_pem, is_plain, "needs an https URL"),
        (
            "bearer_token",
            &given.bearer_token,
            !url.is_http,
            "is for HTTP; NATS takes --nats-creds, or TOKEN@ in the URL",
        ),
        ("bearer_token", &given.bearer_token, has_user, twice),
        ("nats_credentials", &given.nats_credentials, url.is_http, "is for NATS, and the URL is for HTTP"),
        ("nats_credentials", &given.nats_credentials, has_user, twice),
    ];
    for (name, value, conflicts, why) in conflicts {
        if conflicts && !value.is_empty() {
            return Err(BadField::new(format!("{field}.{name}"), why));
        }
    }
    Ok(given)
}

/// Validates credentials. If a credential's file also contains other text, removes that text.
pub(crate) fn normalise(field: &str, wire: &v1::SinkCredentials) -> Result<v1::SinkCredentials, BadField> {
    let path = |name: &str| format!("{field}.{name}");
    let (cert, key) = (path("client_cert_pem"), path("client_key_pem"));
    let private_key = |pem: &str| sink_tls::private_key(pem).map(|key| key.to_string());
    let mut given = v1::SinkCredentials {
        ca_pem: ca(&path("ca_pem"), &wire.ca_pem)?,
        client_cert_pem: checked(&cert, &wire.client_cert_pem, sink_tls::certificates)?,
        client_key_pem: checked(&key, &wire.client_key_pem, private_key)?,
        bearer_token: checked(&path("bearer_token"), &wire.bearer_token, bearer_token)?,
        nats_credentials: checked(&path("nats_credentials"), &wire.nats_credentials, nats_credentials)?,
    };
    match (given.client_cert_pem.is_empty(), given.client_key_pem.is_empty()) {
        (true, true) => return Ok(given),
        (true, false) => return Err(BadField::new(key, "needs its certificate; add --client-cert")),
        (false, true) if !wire.client_cert_pem.contains("PRIVATE KEY") => {
            return Err(BadField::new(cert, "needs its private key; add --client-key"));
        }
        (false, true) => given.client_key_pem = checked(&cert, &wire.client_cert_pem, private_key)?,
        (false, false) => {}
    }
    let identity =
        sink_tls::check_identity(&[given.client_cert_pem.as_str(), &given.client_key_pem].concat());
    identity.map_err(|why| BadField::new(if wire.client_key_pem.is_empty() { cert } else { key }, why))?;
    Ok(given)
}

/// Validates and normalises the CAs to trust.
pub(crate) fn ca(field: &str, pem: &str) -> Result<String, BadField> {
    checked(field, pem, sink_tls::ca_certificates)
}

/// Validates and normalises a bearer token.
pub(crate) fn token(field: &str, text: &str) -> Result<String, BadField> {
    checked(field, text, bearer_token)
}

/// The key of a signing secret that the caller chose. `None` if `text` is empty.
pub(crate) fn signing_key(text: &str, is_rotated: bool) -> Result<Option<Zeroizing<Vec<u8>>>, BadField> {
    let why = match webhook::chosen_key(text) {
        _ if text.is_empty() => return Ok(None),
        Ok(_) if is_rotated => "cannot be given with rotate_secret",
        Ok(key) => return Ok(Some(key)),
        Err(why) => why,
    };
    Err(BadField::new("signing_secret", why))
}

fn checked(
    field: &str,
    text: &str,
    parse: impl Fn(&str) -> Result<String, String>,
) -> Result<String, BadField> {
    let too_long = || BadField::new(field, format!("at most {CREDENTIAL_BYTES_MAX} bytes are allowed"));
    if text.is_empty() {
        return Ok(String::new());
    }
    if text.len() > FILE_BYTES_MAX {
        return Err(too_long());
    }
    let value = parse(text.trim_start_matches('\u{feff}').trim()).map_err(|why| BadField::new(field, why))?;
    Some(value).filter(|value| value.len() <= CREDENTIAL_BYTES_MAX).ok_or_else(too_long)
}

fn bearer_token(text: &str) -> Result<String, String> {
    let token = match text.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim_start(),
        _ => text,
    };
    match !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => Ok(token.to_owned()),
        false => Err("a token is one line of ASCII characters without spaces".to_owned()),
    }
}

fn nats_credentials(text: &str) -> Result<String, String> {
    let word = |prefix: &str| text.split_whitespace().find(|word| word.starts_with(prefix));
    let claims = |jwt: &str| {
        let is_plain = jwt.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let claims = URL_SAFE_NO_PAD.decode(jwt.split('.').nth(1).filter(|_| is_plain)?).ok()?;
        serde_json::from_slice::<serde_json::Value>(&claims).ok()
    };
    let jwt = word("eyJ").and_then(|jwt| Some((jwt, claims(jwt)?)));
    let (jwt, claims) = jwt.ok_or("it contains no user JWT; create the file with `nsc generate creds`")?;
    let seed = word("SU").and_then(|seed| Some((seed, nkeys::KeyPair::from_seed(seed).ok()?)));
    let (seed, key) = seed.ok_or("it contains no valid NKey seed of a user")?;
    if claims["sub"] != key.public_key() {
        return Err("its NKey seed does not match its JWT".to_owned());
    }
    Ok(format!(
        "-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_a_url_are_never_shown() {
        for (url, shown) in [
            ("https://billing.example/s3cr3t", "https://billing.example"),
            ("http://u:s3cr3t@[::1]:81/s3cr3t?key=s3cr3t", "http://[::1]:81"),
            ("nats://s3cr3t@bus.example:7/ehr.rows", "nats://bus.example:7/ehr.rows"),
            ("tls://u:s3@cr3t@bus.example/ehr", "tls://bus.example/ehr"),
            ("tls://u:s3,cr3t@a.example,b.example:7/ehr", "tls://a.example,b.example:7/ehr"),
        ] {
            let sink = parse(url).expect(url);
            assert_eq!((sink.whole.as_str(), sink.shown.as_str()), (url, shown));
        }
        let long = format!("https://{}@a.example/", "s3cr3t".repeat(400));
        for url in [
            "s3cr3t",
            "kafka://u:s3cr3t@a.example/t",
            "https://u:12/s3cr3t@a.example/",
            "https://u:12?s3cr3t@a.example/",
            "https://u:12#s3cr3t@a.example/",
            "https://u:s3cr3t/",
            "http://u:s3cr3t@a.example/",
            "nats://s3cr3t@a.example",
            "nats://s3cr3t@a.example/a.*",
            "nats://a.example/a?token=s3cr3t",
            "nats://u:s3cr3t@a.example,u:s3cr3t@b.example/a",
            "nats://u:s3cr3t@a.example,nats://u:s3cr3t@b.example/a",
            &long,
        ] {
            let refused = format!("{:?}", parse(url).err().expect(url));
            assert!(!refused.contains("s3cr3t"), "{refused}");
        }
    }

    fn creds_file(user: &nkeys::KeyPair, seed: &nkeys::KeyPair) -> String {
        let claims = URL_SAFE_NO_PAD.encode(format!(r#"{{"sub":"{}"}}"#, user.public_key()));
        format!(
            "-----BEGIN NATS USER JWT-----\neyJ0.{claims}.c2ln\n------END NATS USER JWT------\n\n\
             -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
            seed.seed().unwrap()
        )
    }

    /// Validates `fields`: a CA, a certificate, a key, a token and a credentials file.
    fn check(url: &str, fields: [&str; 5]) -> Result<[String; 5], String> {
        let [ca_pem, client_cert_pem, client_key_pem, bearer_token, nats_credentials] =
            fields.map(str::to_owned);
        let wire =
            v1::SinkCredentials { ca_pem, client_cert_pem, client_key_pem, bearer_token, nats_credentials };
        let given =
            credentials("credentials", &wire, &parse(url).unwrap()).map_err(|bad| format!("{bad:?}"))?;
        Ok([
            given.ca_pem,
            given.client_cert_pem,
            given.client_key_pem,
            given.bearer_token,
            given.nats_credentials,
        ])
    }

    #[test]
    fn credentials_are_normalised_or_refused_with_the_reason() {
        let issue = || rcgen::generate_simple_self_signed(["reeve".to_owned()]).unwrap();
        let (own, other_key) = (issue(), issue().signing_key.serialize_pem());
        let (cert, key) = (&own.cert.pem(), &own.signing_key.serialize_pem());
        let user = nkeys::KeyPair::new_user();
        let (creds, mixed) = (&creds_file(&user, &user), &creds_file(&user, &nkeys::KeyPair::new_user()));
        let windows = |text: &str| format!("\u{feff}{}", text.trim().replace('\n', "\r\n"));
        let (https, nats) = ("https://a.example/", "tls://a.example/ehr");

        let both = windows(key) + &windows(cert);
        let given = check(https, [&windows(cert), &both, "", "\u{feff}Bearer s3cr3t\r\n", ""]);
        assert_eq!(given.unwrap(), [cert.as_str(), cert, key, "s3cr3t", ""]);
        assert_eq!(&check(nats, ["", "", "", "", &windows(creds)]).unwrap()[4], creds);

        let encrypted = &key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        let refusals: [(&str, [&str; 5], &str); 16] = [
            (https, [&both, "", "", "", ""], "contains a private key"),
            (https, ["s3cr3t", "", "", "", ""], "no certificate"),
            (https, [&format!("{cert}{}", &cert[..100]), "", "", "", ""], "cut off"),
            (https, [&cert.repeat(60), "", "", "", ""], "at most 16384"),
            (https, ["", cert, "", "", ""], "add --client-key"),
            (https, ["", "", key, "", ""], "add --client-cert"),
            (https, ["", cert, &other_key, "", ""], "does not match"),
            (https, ["", cert, encrypted, "", ""], "is encrypted"),
            (https, ["", "", "", "s3cr3t\nX-Other: 1", ""], "one line"),
            (https, ["", "", "", "", creds], "is for NATS"),
            ("https://u:p@a.example/", ["", "", "", "s3cr3t", ""], "has a user"),
            ("http://localhost/", ["", cert, key, "", ""], "needs an https URL"),
            (nats, ["", "", "", "s3cr3t", ""], "is for HTTP"),
            (nats, ["", "", "", "", &user.seed().unwrap()], "no user JWT"),
            (nats, ["", "", "", "", &creds.replace("\nSU", "\nSUA")], "no valid NKey seed"),
            (nats, ["", "", "", "", mixed], "does not match"),
        ];
        for (url, fields, why) in refusals {
            let refused = check(url, fields).unwrap_err();
            assert!(refused.contains(why) && !refused.contains("s3cr3t"), "{why}: {refused}");
        }
    }
}
