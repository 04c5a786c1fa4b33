//! Converts the facts that an agent reports about an external server.

use reeve_domain::group::external::ExternalServer;
use reeve_domain::tenant::profile::semantics::COMPARED;

use super::agent::endpoints_from_wire;
use super::text::plain;
use super::{BadField, endpoint};
use reeve_proto::v1;

const CAPABILITIES_MAX: usize = 64;
const NAME_CHARS_MAX: usize = 128;
const PROBLEM_CHARS_MAX: usize = 300;

pub(super) fn to_wire(from: &ExternalServer) -> v1::ExternalServer {
    v1::ExternalServer {
        server_ca_pem: from.server_ca_pem.clone(),
        readers: from.readers.iter().map(endpoint).collect(),
        capabilities: from.capabilities.iter().cloned().collect(),
        account: from.account.clone(),
        provider: from.provider.clone(),
        incarnation: from.incarnation.clone(),
        problem: from.problem.clone(),
        settings: from.settings.clone().into_iter().collect(),
    }
}

/// Reads the facts, and truncates long texts. Leaves `server_ca_pem` empty, because the registry reads that field
/// separately and remembers it from one heartbeat to the next.
pub(super) fn from_wire(wire: &v1::ExternalServer) -> Result<ExternalServer, BadField> {
    let cut = |text: &str, chars_max: usize| plain(&text.chars().take(chars_max).collect::<String>());
    let capabilities = wire.capabilities.iter().take(CAPABILITIES_MAX);
    let settings = COMPARED
        .into_iter()
        .filter_map(|(name, _)| Some((name.to_owned(), cut(wire.settings.get(name)?, NAME_CHARS_MAX))));
    Ok(ExternalServer {
        server_ca_pem: String::new(),
        readers: endpoints_from_wire("facts.external.readers", &wire.readers)?,
        capabilities: capabilities.map(|name| cut(name, NAME_CHARS_MAX)).collect(),
        account: cut(&wire.account, NAME_CHARS_MAX),
        provider: cut(&wire.provider, NAME_CHARS_MAX),
        incarnation: cut(&wire.incarnation, NAME_CHARS_MAX),
        problem: cut(&wire.problem, PROBLEM_CHARS_MAX),
        settings: settings.collect(),
    })
}
