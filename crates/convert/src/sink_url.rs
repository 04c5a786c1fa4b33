//! Parses the URL of a change stream's sink. Errors never quote the URL.

use reeve_domain::stream::allowed_hosts::{Destination, URL_BYTES_MAX};

use crate::BadField;

/// A validated sink URL. It does not implement `Debug`, because the field `whole` may contain credentials.
pub struct SinkUrl {
    pub whole: String,
    /// The URL without its user, password, query and HTTP path, because any of these parts may contain a secret token.
    pub shown: String,
    /// The host of the first server.
    pub host: String,
    pub is_http: bool,
}

pub fn parse(text: &str) -> Result<SinkUrl, BadField> {
    let bad = |why: &str| BadField::new("sink_url", why);
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let (credentials, rest) = rest.split_at(rest.rfind('@').map_or(0, |at| at + 1));
    let is_list = |(_, after): (&str, &str)| after.contains(',');
    if !scheme.to_ascii_lowercase().starts_with("http") && credentials.split_once('@').is_some_and(is_list) {
        return Err(bad("give the user once, as in tls://USER:PASSWORD@a:4222,b:4222/subject"));
    }
    // A URL parser would end the host at a "/" or "?" in the password, and mistake part of the password for the host.
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"/?#\\".contains(&byte);
    if !credentials.bytes().all(is_plain) {
        return Err(bad("percent-encode /, ?, # and spaces in a password, and @ in a path"));
    }
    if text.len() > URL_BYTES_MAX {
        return Err(bad(&format!("a URL has at most {URL_BYTES_MAX} characters")));
    }
    let servers = Destination::parse_all(&format!("{scheme}://{rest}")).map_err(|why| bad(&why))?;
    let to = &servers[0];
    if !to.is_http() && !is_subject(&to.path) {
        return Err(bad("must end in a NATS subject without wildcards, such as /ehr.changes"));
    }
    let origins: Vec<String> = servers.iter().map(Destination::to_string).collect();
    let origins = origins.join(",").replace(&format!(",{}://", to.scheme), ",");
    let url = format!("{origins}{}", to.path);
    Ok(SinkUrl {
        whole: url.replacen("://", &format!("://{credentials}"), 1),
        shown: if to.is_http() { origins } else { url },
        is_http: to.is_http(),
        host: to.host.clone(),
    })
}

fn is_subject(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let subject = path.strip_prefix('/').unwrap_or_default();
    let mut tokens = subject.split('.');
    subject.len() <= 200 && tokens.all(|token| !token.is_empty() && token.bytes().all(is_plain))
}
