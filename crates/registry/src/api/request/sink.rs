//! Parses a stream's sink, and separates what may be shown from what may be secret. No error quotes the URL.

use reeve_domain::allowed_hosts::{Destination, URL_BYTES_MAX};
use reeve_proto::convert::BadField;

/// A valid sink. It has no `Debug`, since `whole` may hold credentials.
pub(crate) struct SinkUrl {
    pub whole: String,
    /// Without user, password and query, and without an HTTP path: services put tokens in all of them.
    pub shown: String,
    pub host: String,
    pub is_http: bool,
}

pub(crate) fn parse(text: &str) -> Result<SinkUrl, BadField> {
    let bad = |why: &str| BadField::new("sink_url", why);
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let (credentials, rest) = rest.split_at(rest.rfind('@').map_or(0, |at| at + 1));
    // Parsers would end the host at a "/" or "?" in a password, and take a part of the password for it.
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"/?#\\".contains(&byte);
    if !credentials.bytes().all(is_plain) {
        return Err(bad(
            "percent-encode /, ?, # and spaces in a password, and @ in a path",
        ));
    }
    if text.len() > URL_BYTES_MAX {
        return Err(bad(&format!("a URL has at most {URL_BYTES_MAX} characters")));
    }
    let to = Destination::parse(&format!("{scheme}://{rest}")).map_err(|why| bad(&why))?;
    if !to.is_http() && !is_subject(&to.path) {
        return Err(bad(
            "must end in a NATS subject without wildcards, such as /ehr.changes",
        ));
    }
    Ok(SinkUrl {
        whole: to.url().replacen("://", &format!("://{credentials}"), 1),
        shown: if to.is_http() { to.to_string() } else { to.url() },
        is_http: to.is_http(),
        host: to.host,
    })
}

fn is_subject(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let subject = path.strip_prefix('/').unwrap_or_default();
    let mut tokens = subject.split('.');
    subject.len() <= 200 && tokens.all(|token| !token.is_empty() && token.bytes().all(is_plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_may_be_secret_is_shown() {
        for (url, shown) in [
            ("https://billing.example/s3cr3t", "https://billing.example"),
            ("http://u:s3cr3t@[::1]:81/s3cr3t?key=s3cr3t", "http://[::1]:81"),
            (
                "nats://s3cr3t@bus.example:7/ehr.rows",
                "nats://bus.example:7/ehr.rows",
            ),
            ("tls://u:s3@cr3t@bus.example/ehr", "tls://bus.example/ehr"),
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
            &long,
        ] {
            let refused = format!("{:?}", parse(url).err().expect(url));
            assert!(!refused.contains("s3cr3t"), "{refused}");
        }
    }
}
