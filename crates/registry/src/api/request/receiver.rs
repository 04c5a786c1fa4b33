//! Parses a new receiver of alerts, and separates what may be shown from what is secret. Errors never quote the URL or
//! a credential.

use lettre::message::{Mailbox, Mailboxes};
use reeve_convert::BadField;
use reeve_domain::monitoring::receiver::{MailTls, Receiver, Target};
use reeve_domain::stream::allowed_hosts::{Destination, URL_BYTES_MAX};
use reeve_domain::values::Name;
use reeve_proto::v1::CreateReceiverRequest;
use reeve_proto::v1::receiver::Kind;
use zeroize::Zeroizing;

use super::{parse, sink};
use crate::receiver_secret::Secret;

const CREDENTIAL_BYTES_MAX: usize = 8 << 10;
const RECIPIENTS_MAX: usize = 20;
/// The longest address, with its name.
const MAILBOX_BYTES_MAX: usize = 320;
const PAGERDUTY_US: &str = "https://events.pagerduty.com";
const PAGERDUTY_EU: &str = "https://events.eu.pagerduty.com";
const ALERTMANAGER_PATH: &str = "/api/v2/alerts";

/// Where a receiver is, and how to log in to it.
pub(crate) struct Endpoint {
    pub target: Target,
    pub secret: Secret,
    pub ca_pem: String,
}

/// A receiver's name, in any case. `None` if it is left out.
pub(crate) fn name(text: &str) -> Result<Option<Name>, BadField> {
    parse::name_or_none("name", &text.trim().to_ascii_lowercase())
}

pub(crate) fn endpoint(wire: &CreateReceiverRequest) -> Result<Endpoint, BadField> {
    let ca_pem = sink::ca("ca_pem", &wire.ca_pem)?;
    let mut secret = Secret {
        url: Zeroizing::default(),
        user: credential("secret_user", pasted(&wire.secret_user))?,
        password: credential("password", pasted(&wire.password))?,
        bearer_token: Zeroizing::new(sink::token("bearer_token", &wire.bearer_token)?),
        routing_key: credential("routing_key", pasted(&wire.routing_key))?,
    };
    let (kind, url) = (wire.kind(), unquoted(&wire.secret_url));
    if url.len() > URL_BYTES_MAX {
        return Err(bad_url(format!("a URL has at most {URL_BYTES_MAX} characters")));
    }
    let target = match kind {
        Kind::Unspecified => {
            let why = "must be slack, email, pagerduty, alertmanager, webhook or heartbeat";
            return Err(BadField::new("kind", why));
        }
        Kind::Email => email(wire, url, !ca_pem.is_empty(), &mut secret)?,
        Kind::Slack => Target::Slack { origin: http(url, slack_path, &mut secret)? },
        Kind::Pagerduty => {
            Target::PagerDuty { origin: http(pagerduty_url(url), pagerduty_path, &mut secret)? }
        }
        Kind::Alertmanager => Target::Alertmanager { origin: http(url, alertmanager_path, &mut secret)? },
        Kind::Webhook => Target::Webhook { origin: http(url, same_path, &mut secret)? },
        Kind::Heartbeat => Target::Heartbeat { origin: http(url, same_path, &mut secret)? },
    };
    let endpoint = Endpoint { target, secret, ca_pem };
    check_fit(wire, &endpoint).map(|()| endpoint)
}

/// A stored receiver's hidden values, by the request's fields. Empty if it lacks one.
pub(crate) fn hidden_values(receiver: &Receiver, secret: &Secret) -> [(&'static str, Zeroizing<String>); 6] {
    // A mail server's URL is stored in the target.
    let url = match &receiver.target {
        Target::Email { tls, .. } => {
            let query = match tls {
                MailTls::Implicit => "",
                MailTls::StartTls => "?tls=required",
                MailTls::None => "?tls=none",
            };
            Zeroizing::new(format!("{}{query}", receiver.target.origin()))
        }
        _ => secret.url.clone(),
    };
    [
        ("secret_url", url),
        ("secret_user", secret.user.clone()),
        ("password", secret.password.clone()),
        ("bearer_token", secret.bearer_token.clone()),
        ("routing_key", secret.routing_key.clone()),
        ("ca_pem", Zeroizing::new(receiver.ca_pem.clone())),
    ]
}

/// Like [`endpoint`], with the stored values of the request's `keep_fields`.
pub(crate) fn endpoint_keeping(
    wire: &CreateReceiverRequest,
    old: &Receiver,
    secret: &Secret,
) -> Result<Endpoint, BadField> {
    let (mut whole, stored) = (wire.clone(), hidden_values(old, secret));
    for field in &wire.keep_fields {
        let given = [
            &mut whole.secret_url,
            &mut whole.secret_user,
            &mut whole.password,
            &mut whole.bearer_token,
            &mut whole.routing_key,
            &mut whole.ca_pem,
        ];
        let mut both = stored.iter().zip(given);
        match both
            .find(|((name, value), given)| *name == field.as_str() && !value.is_empty() && given.is_empty())
        {
            Some(((_, value), given)) => given.push_str(value),
            None => {
                let why = "may name only fields that the receiver has stored, and that the request omits";
                return Err(BadField::new("keep_fields", why));
            }
        }
    }
    let new = endpoint(&whole)?;
    // Otherwise a caller could read a stored secret by sending it to a server of their own.
    let is_same_server = match (&old.target, &new.target) {
        (Target::Email { tls: was, .. }, Target::Email { tls: is, .. }) => {
            was == is && old.target.origin() == new.target.origin()
        }
        (was, is) => was == is,
    };
    if !is_same_server {
        return Err(bad_url("another kind or server needs the values of all secrets"));
    }
    Ok(new)
}

/// Refuses a field that would be ignored, and asks for one that is missing.
fn check_fit(wire: &CreateReceiverRequest, endpoint: &Endpoint) -> Result<(), BadField> {
    let Endpoint { target, secret, ca_pem } = endpoint;
    let (is_email, is_pagerduty) = (wire.kind() == Kind::Email, wire.kind() == Kind::Pagerduty);
    let (has_user, has_password) = (!secret.user.is_empty(), !secret.password.is_empty());
    let (has_token, has_key) = (!secret.bearer_token.is_empty(), !secret.routing_key.is_empty());
    let no_alerts = "a heartbeat gets no alerts, so it has no filter";
    let problems = [
        (has_password && !has_user, "password", "needs a user"),
        (is_email && has_user && !has_password, "password", "is required with a user"),
        (has_token && is_email, "bearer_token", "is for HTTP; give the mail server a user and a password"),
        (has_token && has_user, "bearer_token", "cannot be given with a user; give only one of them"),
        (is_pagerduty && !has_key, "routing_key", "is required: the key of an Events API v2 integration"),
        (has_key && !is_pagerduty, "routing_key", "is for PagerDuty"),
        (!is_email && !wire.email_from.is_empty(), "email_from", "is for email"),
        (!is_email && !wire.email_to.is_empty(), "email_to[0]", "is for email"),
        (!ca_pem.is_empty() && target.is_plain(), "ca_pem", "needs a URL with TLS"),
        (target.is_heartbeat() && !wire.labels.is_empty(), "labels", no_alerts),
    ];
    match problems.into_iter().find(|(applies, ..)| *applies) {
        Some((_, field, why)) => Err(BadField::new(field, why)),
        None => Ok(()),
    }
}

/// Puts the URL and its login into `secret`, and returns the URL's origin.
fn http(url: &str, path: fn(&Destination) -> String, secret: &mut Secret) -> Result<String, BadField> {
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    if !["https", "http"].iter().any(|known| known.eq_ignore_ascii_case(scheme)) {
        return Err(bad_url("must begin with https:// or http://"));
    }
    // A path may have an @, as those of Microsoft Teams do.
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let address = take_login(rest, authority.rfind('@'), secret)?;
    let address = address.split('#').next().unwrap_or_default();
    let mut to = Destination::parse_receiver(&format!("{scheme}://{address}")).map_err(bad_url)?;
    to.path = path(&to);
    secret.url = Zeroizing::new(to.url());
    url::Url::parse(&secret.url).map_err(|error| bad_url(format!("the URL is not valid: {error}")))?;
    Ok(to.to_string())
}

fn same_path(to: &Destination) -> String {
    to.path.clone()
}

/// Discord takes Slack's messages at its webhook's URL followed by `/slack`.
fn slack_path(to: &Destination) -> String {
    let (path, query) = split_query(&to.path);
    let is_discord = ["discord.com", "discordapp.com"].contains(&to.host.as_str());
    match is_discord && !path.ends_with("/slack") {
        true => format!("{path}/slack{query}"),
        false => to.path.clone(),
    }
}

fn pagerduty_url(url: &str) -> &str {
    match url.to_ascii_lowercase().as_str() {
        "" | "us" => PAGERDUTY_US,
        "eu" => PAGERDUTY_EU,
        _ => url,
    }
}

fn pagerduty_path(to: &Destination) -> String {
    match split_query(&to.path) {
        ("", query) => format!("/v2/enqueue{query}"),
        _ => to.path.clone(),
    }
}

fn alertmanager_path(to: &Destination) -> String {
    let (path, query) = split_query(&to.path);
    let ends = [ALERTMANAGER_PATH, "/api/v2", "/api/v1/alerts"];
    let base = ends.into_iter().find_map(|end| path.strip_suffix(end)).unwrap_or(path);
    format!("{base}{ALERTMANAGER_PATH}{query}")
}

/// The path without a final slash, and the query with its `?`.
fn split_query(text: &str) -> (&str, &str) {
    let (path, query) = text.split_at(text.find('?').unwrap_or(text.len()));
    (path.trim_end_matches('/'), query)
}

fn email(
    wire: &CreateReceiverRequest,
    url: &str,
    has_ca: bool,
    secret: &mut Secret,
) -> Result<Target, BadField> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("smtp", url));
    if rest.is_empty() || !["smtp", "smtps"].iter().any(|known| known.eq_ignore_ascii_case(scheme)) {
        return Err(bad_url(
            "must be a mail server, such as smtp://mail.example.com or smtps://mail.example.com",
        ));
    }
    // The URL has no path, so a password may have any character without percent-encoding.
    let address = take_login(rest, rest.rfind('@'), secret)?;
    let server = Destination::parse_receiver(&format!("{scheme}://{address}")).map_err(bad_url)?;
    let (authority, _) = split_query(address);
    let has_port = authority.contains(':') && !authority.ends_with(']');
    let is_implicit = server.scheme == "smtps" || server.port == 465;
    let options = server.path.to_ascii_lowercase();
    let tls = match options.trim_start_matches('/') {
        "" | "?tls=required" | "?tls=starttls" if is_implicit => MailTls::Implicit,
        // A relay on the same machine rarely has a certificate that can be verified.
        "" if server.is_loopback() && !has_ca => MailTls::None,
        "" | "?tls=required" | "?tls=starttls" => MailTls::StartTls,
        "?tls=none" if server.scheme == "smtp" => MailTls::None,
        _ => return Err(bad_url("only ?tls=required, or with smtp:// also ?tls=none, may follow the host")),
    };
    let port = if tls == MailTls::None && !has_port { 25 } else { server.port };
    let to = recipients(&wire.email_to)?;
    let from = match pasted(&wire.email_from) {
        "" => secret.user.parse::<Mailbox>().ok().or_else(|| to.first().cloned()),
        given => <[Mailbox; 1]>::try_from(mailboxes("email_from", given)?).ok().map(|[only]| only),
    };
    let from = from.ok_or_else(|| BadField::new("email_from", "must be one address"))?.to_string();
    Ok(Target::Email { host: server.host, port, tls, from, to: to.iter().map(Mailbox::to_string).collect() })
}

fn recipients(entries: &[String]) -> Result<Vec<Mailbox>, BadField> {
    let wrong_count = || BadField::new("email_to", format!("must have 1 to {RECIPIENTS_MAX} addresses"));
    let mut all: Vec<Mailbox> = Vec::new();
    for (i, entry) in entries.iter().enumerate() {
        for mailbox in mailboxes(&format!("email_to[{i}]"), pasted(entry))? {
            if all.iter().all(|known| known.email != mailbox.email) {
                all.push(mailbox);
            }
        }
        if all.len() > RECIPIENTS_MAX {
            return Err(wrong_count());
        }
    }
    if all.is_empty() { Err(wrong_count()) } else { Ok(all) }
}

/// Reads addresses that are separated by commas or semicolons.
fn mailboxes(field: &str, text: &str) -> Result<Vec<Mailbox>, BadField> {
    reeve_convert::line(field, text, RECIPIENTS_MAX * MAILBOX_BYTES_MAX)?;
    let list = text.trim_start_matches("mailto:").replace(';', ",");
    let parsed = list.trim_end_matches([',', ' ']).parse::<Mailboxes>();
    let all: Vec<Mailbox> = parsed.map(|parsed| parsed.into_iter().collect()).unwrap_or_default();
    match !all.is_empty() && all.iter().all(|one| one.to_string().len() <= MAILBOX_BYTES_MAX) {
        true => Ok(all),
        false => Err(BadField::new(field, "must look like ops@example.com, or Name <ops@example.com>")),
    }
}

/// Moves the user and the password before the `@` at position `at` into `secret`, and returns the text after it.
fn take_login<'a>(text: &'a str, at: Option<usize>, secret: &mut Secret) -> Result<&'a str, BadField> {
    let Some(at) = at else {
        return Ok(text);
    };
    let login = &text[..at];
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    for (field, given, stored) in
        [("secret_user", user, &mut secret.user), ("password", password, &mut secret.password)]
    {
        if given.is_empty() {
            continue;
        }
        if !stored.is_empty() {
            return Err(BadField::new(field, "is in the URL too; give it only once"));
        }
        *stored = credential("secret_url", &percent_decoded(given))?;
    }
    Ok(&text[at + 1..])
}

fn percent_decoded(text: &str) -> Zeroizing<String> {
    // The decoder is made for forms, where these three characters have a meaning.
    let escaped = Zeroizing::new(text.replace('+', "%2B").replace('&', "%26").replace('=', "%3D"));
    Zeroizing::new(url::form_urlencoded::parse(escaped.as_bytes()).map(|(name, _)| name).collect())
}

fn credential(field: &str, text: &str) -> Result<Zeroizing<String>, BadField> {
    match text.len() <= CREDENTIAL_BYTES_MAX && !text.contains(char::is_control) {
        true => Ok(Zeroizing::new(text.to_owned())),
        false => {
            let why = format!("a credential is one line of at most {CREDENTIAL_BYTES_MAX} bytes");
            Err(BadField::new(field, why))
        }
    }
}

/// Removes what an editor or a clipboard puts around a value.
fn pasted(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// Like [`pasted`], and removes the quotes or angle brackets around a URL.
fn unquoted(url: &str) -> &str {
    pasted(url).trim_matches(['"', '\'', '<', '>'])
}

fn bad_url(why: impl ToString) -> BadField {
    BadField::new("secret_url", why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(kind: Kind, url: &str) -> CreateReceiverRequest {
        CreateReceiverRequest {
            kind: kind.into(),
            secret_url: url.to_owned(),
            routing_key: if kind == Kind::Pagerduty { "s3cr3t\n" } else { "" }.to_owned(),
            email_to: Vec::from_iter((kind == Kind::Email).then(|| "ops@example.com".to_owned())),
            ..Default::default()
        }
    }

    #[test]
    fn pasted_urls_are_normalised() {
        let alerts = "http://am.example:9093/api/v2/alerts";
        for (kind, given, url) in [
            (Kind::Slack, "\u{feff} <HTTPS://Chat.Example/hooks/A1>\r\n", "https://chat.example/hooks/A1"),
            (
                Kind::Slack,
                "https://discord.com/api/webhooks/1/x/",
                "https://discord.com/api/webhooks/1/x/slack",
            ),
            (Kind::Slack, "https://discord.com/x/slack?wait=true", "https://discord.com/x/slack?wait=true"),
            (Kind::Webhook, "https://a.example/one@two/?key=3", "https://a.example/one@two/?key=3"),
            (Kind::Heartbeat, "'https://ping.example/A1'", "https://ping.example/A1"),
            (Kind::Pagerduty, "", "https://events.pagerduty.com/v2/enqueue"),
            (Kind::Pagerduty, "EU", "https://events.eu.pagerduty.com/v2/enqueue"),
            (
                Kind::Pagerduty,
                "https://events.eu.pagerduty.com/",
                "https://events.eu.pagerduty.com/v2/enqueue",
            ),
            (Kind::Pagerduty, "https://pager.example/in", "https://pager.example/in"),
            (Kind::Alertmanager, "http://am.example:9093", alerts),
            (Kind::Alertmanager, "http://am.example:9093/#/alerts", alerts),
            (Kind::Alertmanager, "http://am.example:9093/api/v2/alerts/", alerts),
            (
                Kind::Alertmanager,
                "https://a.example/am/api/v2?org=1",
                "https://a.example/am/api/v2/alerts?org=1",
            ),
        ] {
            let parsed = endpoint(&request(kind, given)).expect(given);
            assert_eq!(parsed.secret.url.as_str(), url);
            let origin: Vec<&str> = url.split('/').take(3).collect();
            assert_eq!(parsed.target.origin(), origin.join("/"));
        }
    }

    #[test]
    fn a_login_is_taken_out_of_the_url() {
        for (kind, given, user, password) in [
            (Kind::Alertmanager, "https://me:p%40ss%2F+1@a.example/", "me", "p@ss/+1"),
            (Kind::Email, "smtp://me%40example.com:a%20b@a.example", "me@example.com", "a b"),
            (Kind::Email, "smtps://me@example.com:B/x+?#=&%@a.example:465", "me@example.com", "B/x+?#=&%"),
        ] {
            let Endpoint { target, secret, .. } = endpoint(&request(kind, given)).expect(given);
            assert_eq!((secret.user.as_str(), secret.password.as_str()), (user, password));
            assert!(!secret.url.contains('@') && target.origin().contains("://a.example"), "{given}");
            assert_eq!(format!("{secret:?}"), "Secret(***)");
        }
    }

    #[test]
    fn a_mail_server_needs_tls_unless_it_is_local_or_the_url_says_otherwise() {
        for (given, expected, is_unprotected) in [
            ("SMTP://Mail.Example/", (587, MailTls::StartTls), false),
            ("mail.example:25", (25, MailTls::StartTls), false),
            ("smtps://mail.example", (465, MailTls::Implicit), false),
            ("smtp://mail.example:465", (465, MailTls::Implicit), false),
            ("smtp://mail.example?tls=none", (25, MailTls::None), true),
            ("smtp://mail.example:2525/?TLS=none", (2525, MailTls::None), true),
            ("smtp://localhost", (25, MailTls::None), false),
            ("smtp://[::1]", (25, MailTls::None), false),
            ("smtp://localhost?tls=required", (587, MailTls::StartTls), false),
        ] {
            let target = endpoint(&request(Kind::Email, given)).expect(given).target;
            assert!(
                matches!(&target, Target::Email { port, tls, .. } if (*port, *tls) == expected),
                "{target:?}"
            );
            assert_eq!(target.is_unprotected(), is_unprotected, "{given}");
        }
    }

    #[test]
    fn addresses_are_read_as_people_write_them() {
        let addresses = |url: &str, from: &str, to: &[&str]| {
            let email_to = to.iter().map(ToString::to_string).collect();
            let wire =
                CreateReceiverRequest { email_from: from.to_owned(), email_to, ..request(Kind::Email, url) };
            match endpoint(&wire).map_err(|bad| bad.field)?.target {
                Target::Email { from, to, .. } => Ok(format!("{from} to {}", to.join(" and "))),
                other => Err(format!("{other:?}")),
            }
        };
        let relay = "smtp://mail.example";
        assert_eq!(
            addresses(
                relay,
                "Reeve <r@x.example>\n",
                &[" On Call <a@x.example>; b@x.example,", "mailto:a@x.example"]
            ),
            Ok("Reeve <r@x.example> to On Call <a@x.example> and b@x.example".to_owned())
        );
        assert_eq!(addresses(relay, "", &["a@x.example"]), Ok("a@x.example to a@x.example".to_owned()));
        let login = "smtp://me@x.example:pw@mail.example";
        assert_eq!(addresses(login, "", &["a@x.example"]), Ok("me@x.example to a@x.example".to_owned()));
        let many: Vec<String> = (0..=RECIPIENTS_MAX).map(|number| format!("a{number}@x.example")).collect();
        let many = many.join(",");
        for (from, to, field) in [
            ("", vec![], "email_to"),
            ("", vec![many.as_str()], "email_to"),
            ("", vec!["a@x.example", "ops"], "email_to[1]"),
            ("", vec!["a@x.example\r\nBcc: b@x.example"], "email_to[0]"),
            ("a@x.example, b@x.example", vec!["a@x.example"], "email_from"),
        ] {
            assert_eq!(addresses(relay, from, &to), Err(field.to_owned()));
        }
    }

    #[test]
    fn a_refusal_names_its_field_and_quotes_no_secret() {
        let (hook, secret) = ("https://a.example/s3cr3t", || "s3cr3t".to_owned());
        let ca_pem = rcgen::generate_simple_self_signed(["ca".to_owned()]).unwrap().cert.pem();
        let labels = [("env".to_owned(), "prod".to_owned())].into();
        let with_login = || request(Kind::Webhook, "https://u:s3cr3t@a.example");
        for (wire, field) in [
            (request(Kind::Unspecified, hook), "kind"),
            (request(Kind::Slack, "s3cr3t"), "secret_url"),
            (request(Kind::Slack, "smtp://u:s3cr3t@a.example"), "secret_url"),
            (request(Kind::Slack, "https://u:s3cr3t/x@a.example"), "secret_url"),
            (request(Kind::Slack, "https://u:s3cr3t%00@a.example"), "secret_url"),
            (request(Kind::Slack, &hook.repeat(100)), "secret_url"),
            (request(Kind::Email, hook), "secret_url"),
            (request(Kind::Email, ""), "secret_url"),
            (request(Kind::Email, "smtp://a.example/s3cr3t"), "secret_url"),
            (request(Kind::Email, "smtps://a.example?tls=none"), "secret_url"),
            (request(Kind::Email, "smtp://s3cr3t@a.example"), "password"),
            (CreateReceiverRequest { password: secret(), ..request(Kind::Slack, hook) }, "password"),
            (CreateReceiverRequest { password: secret(), ..with_login() }, "password"),
            (CreateReceiverRequest { bearer_token: secret(), ..with_login() }, "bearer_token"),
            (
                CreateReceiverRequest { bearer_token: secret(), ..request(Kind::Email, "a.example") },
                "bearer_token",
            ),
            (CreateReceiverRequest { routing_key: secret(), ..request(Kind::Slack, hook) }, "routing_key"),
            (
                CreateReceiverRequest { routing_key: String::new(), ..request(Kind::Pagerduty, "") },
                "routing_key",
            ),
            (CreateReceiverRequest { ca_pem, ..request(Kind::Slack, "http://a.example") }, "ca_pem"),
            (CreateReceiverRequest { labels, ..request(Kind::Heartbeat, hook) }, "labels"),
        ] {
            let refused = endpoint(&wire).err().expect(field);
            assert_eq!(refused.field, field);
            assert!(!format!("{refused:?}").contains("s3cr3t"), "{refused:?}");
        }
    }
}
