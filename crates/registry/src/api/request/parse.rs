//! Validates the request fields that only the API handlers use. The `reeve_convert` crate parses the other fields.

use std::time::Duration;

use reeve_convert::{self as convert, BadField, DISPLAY_NAME_BYTES_MAX, time};
use reeve_domain::TenantId;
use reeve_domain::digest::Hash;
use reeve_domain::monitoring::alert::NOTE_BYTES_MAX;
use reeve_domain::tenant::credential::{INSTANCE_BYTES_MAX, Slot};
use reeve_domain::values::Name;
use reeve_pki::{SpiffeId, ca};
use reeve_proto::error::{self, Reason};
use tonic::Status;

/// The longest reason a caller may give.
const REASON_BYTES_MAX: usize = 500;
/// The longest network name.
const NETWORK_BYTES_MAX: usize = 63;
/// The longest etag: an id and a revision.
const ETAG_BYTES_MAX: usize = 64;
/// The longest text that a program may report about itself.
const SHORT_TEXT_BYTES_MAX: usize = 64;
/// The longest `host:port`.
const ADDRESS_BYTES_MAX: usize = 260;
/// The longest certificate request.
const CSR_BYTES_MAX: usize = 8 * 1024;

/// Parses a name; errors refer to `field`.
pub(crate) fn name(field: &str, text: &str) -> Result<Name, BadField> {
    Name::parse(text).map_err(|error| BadField::new(field, error))
}

/// A name that may be left out.
pub(crate) fn name_or_none(field: &str, text: &str) -> Result<Option<Name>, BadField> {
    match text {
        "" => Ok(None),
        text => name(field, text).map(Some),
    }
}

/// A tenant's id.
pub(crate) fn tenant_id(text: &str) -> Result<TenantId, BadField> {
    TenantId::parse(text).map_err(|error| BadField::new("tenant_id", error))
}

/// Parses the name of the caller's network. An empty name means the default network.
pub(crate) fn network(text: String) -> Result<String, BadField> {
    if !visible(&text, NETWORK_BYTES_MAX) {
        return Err(BadField::new(
            "network",
            "must have at most 63 visible ASCII characters; leave it empty for the default",
        ));
    }
    Ok(match text.is_empty() {
        true => "default".to_owned(),
        false => text,
    })
}

/// An optional SHA-256.
pub(crate) fn sha256(field: &str, bytes: &[u8]) -> Result<Option<Hash>, BadField> {
    let why = "must be empty or the 32 raw bytes of a SHA-256, not hex";
    let given = (!bytes.is_empty()).then(|| Hash::try_from(bytes));
    given.transpose().map_err(|_| BadField::new(field, why))
}

/// Parses the letter (`a` or `b`) that selects one of a tenant's two logins. An empty text means the active login.
pub(crate) fn slot(text: &str) -> Result<Option<Slot>, BadField> {
    match text {
        "" => Ok(None),
        "a" => Ok(Some(Slot::A)),
        "b" => Ok(Some(Slot::B)),
        _ => Err(BadField::new("slot", "must be \"a\", \"b\" or empty for the active login")),
    }
}

/// Validates the reason that the caller gave.
pub(crate) fn reason(text: String) -> Result<String, BadField> {
    convert::line("reason", &text, REASON_BYTES_MAX)?;
    Ok(text)
}

/// Parses a duration and caps it at `max`. Returns `default` if the field is not set.
pub(crate) fn length(
    field: &str,
    wire: Option<&prost_types::Duration>,
    default: Duration,
    max: Duration,
) -> Result<Duration, BadField> {
    let Some(wire) = wire else {
        return Ok(default);
    };
    let length = time::length(wire).ok_or_else(|| BadField::new(field, "is not a valid duration"))?;
    Ok(length.min(max))
}

/// A certificate request, as PEM.
pub(crate) fn csr(field: &str, pem: &str) -> Result<(), BadField> {
    if pem.len() > CSR_BYTES_MAX {
        return Err(BadField::new(field, "must be a PEM certificate request of at most 8 KiB"));
    }
    // Reject an invalid certificate request early. Signing would reject it too, but only after the caller's
    // single-use join token has been spent.
    ca::check_request(pem).map_err(|error| BadField::new(field, error))
}

/// Where a node can be reached: `host:port`.
pub(crate) fn address(field: &str, text: String) -> Result<String, BadField> {
    let parts = text.rsplit_once(':');
    let good = parts.is_some_and(|(host, port)| {
        let port = port.parse::<u16>().is_ok_and(|port| port != 0);
        port && !host.is_empty() && host.bytes().all(|b| b.is_ascii_graphic() && b != b'/')
    });
    let is_named = parts.is_some_and(|(host, _)| ca::check_host(host.trim_matches(['[', ']'])).is_ok());
    if !good || !is_named || text.len() > ADDRESS_BYTES_MAX {
        return Err(BadField::new(field, "must be host:port"));
    }
    Ok(text)
}

pub(crate) fn display_name(text: &str) -> Result<String, BadField> {
    const FIELD: &str = "tenant.display_name";
    if text.is_empty() {
        return Err(BadField::new(FIELD, "is required when update_mask names it"));
    }
    convert::line(FIELD, text, DISPLAY_NAME_BYTES_MAX)?;
    Ok(text.to_owned())
}

/// Validates the etag that the tenant had when the caller read it. An empty etag matches any version of the tenant.
pub(crate) fn etag(field: &str, text: String) -> Result<String, BadField> {
    match visible(&text, ETAG_BYTES_MAX) {
        true => Ok(text),
        false => Err(BadField::new(field, "must be empty or the value returned with the tenant")),
    }
}

/// Checks that the request's `confirm` field repeats the name of the action's target. Actions that are irreversible or
/// affect many tenants require this confirmation. A dry run may leave the field empty.
pub(crate) fn confirmed(given: &str, wanted: &str, what: &str, is_dry_run: bool) -> Result<(), Status> {
    match given == wanted || (is_dry_run && given.is_empty()) {
        true => Ok(()),
        false => {
            let message = format!("confirm must repeat {wanted}, {what}");
            Err(error::status(Reason::ConfirmationMissing, message, &[]))
        }
    }
}

/// A principal's id.
pub(crate) fn principal(field: &str, text: &str) -> Result<SpiffeId, BadField> {
    let read = SpiffeId::parse(text);
    read.map_err(|error| BadField::new(field, format!("must be spiffe://<cluster>/<kind>/<name>: {error}")))
}

/// Validates `instance`, which identifies the calling process. If it is empty, all of the caller's processes count as
/// one process.
pub(crate) fn instance(text: String) -> Result<String, BadField> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
    match text.len() <= INSTANCE_BYTES_MAX && text.bytes().all(is_plain) {
        true => Ok(text),
        false => Err(BadField::new(
            "instance",
            format!("must be at most {INSTANCE_BYTES_MAX} letters, digits, '-', '_' and '.'"),
        )),
    }
}

/// A user's note on an alert.
pub(crate) fn note(text: String) -> Result<String, BadField> {
    convert::line("note", &text, NOTE_BYTES_MAX)?;
    Ok(text)
}

/// Validates a short text that a program reports about itself, such as its version. The text is written to the log.
pub(crate) fn short_text(field: &str, text: &str) -> Result<(), BadField> {
    match visible(text, SHORT_TEXT_BYTES_MAX) {
        true => Ok(()),
        false => Err(BadField::new(
            field,
            format!("must have at most {SHORT_TEXT_BYTES_MAX} visible ASCII characters"),
        )),
    }
}

fn visible(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && text.bytes().all(|b| b.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_invalid_field() {
        assert_eq!(name("group", "Nope!").unwrap_err().field, "group");
        assert_eq!(name_or_none("region", ""), Ok(None));
        assert_eq!(tenant_id("t_1").unwrap_err().field, "tenant_id");
        assert_eq!(slot("c").unwrap_err().field, "slot");
        assert_eq!(network("a b".into()).unwrap_err().field, "network");
        assert_eq!(network(String::new()), Ok("default".into()));
        assert_eq!(reason("two\nlines".into()).unwrap_err().field, "reason");
        assert_eq!(csr("csr_pem", "x").unwrap_err().field, "csr_pem");
        assert_eq!(display_name("").unwrap_err().field, "tenant.display_name");
        for odd in ["", "host", "host:", ":7400", "host:0", "host:99999", "a/b:1"] {
            assert_eq!(address("api_address", odd.into()).unwrap_err().field, "api_address");
        }
        assert!(address("api_address", "[::1]:7400".into()).is_ok());
    }

    #[test]
    fn durations_are_bounded() {
        let second = Duration::from_secs(1);
        let ask = |wire: Option<prost_types::Duration>| length("ttl", wire.as_ref(), second, 10 * second);
        let wire = |seconds| prost_types::Duration { seconds, nanos: 0 };
        assert_eq!(ask(None), Ok(second));
        assert_eq!(ask(Some(wire(3))), Ok(3 * second));
        assert_eq!(ask(Some(wire(60))), Ok(10 * second));
        assert_eq!(ask(Some(wire(-1))).unwrap_err().field, "ttl");
    }
}
