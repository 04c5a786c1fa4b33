//! Converts the server that an agent takes over.

use std::sync::Arc;

use reeve_domain::State;
use reeve_domain::group::external::ProviderCa;
use reeve_domain::group::taken_over::{CA_BYTES_MAX, Server};
use reeve_domain::values::Name;
use reeve_proto::v1;

use crate::BadField;

/// `None` if the group was not taken over.
pub(super) fn to_wire(state: &State, group: &Name) -> Option<v1::TakenOverServer> {
    let record = state.taken_over.get(group)?;
    Some(v1::TakenOverServer {
        system_identifier: record.system_identifier.clone(),
        server_ca_pem: state.kept_ca(group).map(|ca| ca.pem.clone()).unwrap_or_default(),
        agent: record.agent.to_string(),
    })
}

/// Reads the field `take_over` of an agent's request to join.
pub fn from_wire(wire: &v1::TakenOverServer) -> Result<Server, BadField> {
    // SQL shows the identifier as a signed number, and pg_controldata as an unsigned one.
    let identifier = &wire.system_identifier;
    if identifier.parse::<u64>().is_err() && identifier.parse::<i64>().is_err() {
        return Err(BadField::new("take_over.system_identifier", "must be a decimal number of 64 bits"));
    }
    let bad_ca = |why: String| BadField::new("take_over.server_ca_pem", why);
    let ca = match wire.server_ca_pem.len() {
        0 => None,
        1..=CA_BYTES_MAX => Some(Arc::new(ProviderCa::parse(&wire.server_ca_pem).map_err(bad_ca)?)),
        bytes => {
            return Err(bad_ca(format!(
                "has {bytes} bytes, and at most {CA_BYTES_MAX} are allowed; use a file with only the roots of the \
                 server's certificate"
            )));
        }
    };
    Ok(Server { system_identifier: identifier.clone(), ca })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_needs_an_identifier_and_at_most_a_small_valid_ca() {
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let (with_key, large) = (format!("a private key\n{pem}"), pem.repeat(CA_BYTES_MAX / 32));
        for (identifier, ca, expected) in [
            ("7301", "", Some(None)),
            ("-7301", with_key.as_str(), Some(Some(pem))),
            ("", "", None),
            ("7301; x", "", None),
            ("7301", "a password", None),
            ("7301", large.as_str(), None),
        ] {
            let wire = v1::TakenOverServer {
                system_identifier: identifier.to_owned(),
                server_ca_pem: ca.to_owned(),
                agent: String::new(),
            };
            let server = from_wire(&wire).ok();
            let read = server.as_ref().map(|server| server.ca.as_ref().map(|ca| ca.pem.as_str()));
            assert_eq!(read, expected, "{identifier}");
        }
    }
}
