//! Holds the latest facts that an agent reported in its session. The facts about an external PostgreSQL server include
//! its CA certificate. That certificate is kept separately, because most heartbeats omit it.

use std::sync::Arc;

use reeve_convert::BadField;
use reeve_domain::group::external::ProviderCa;
use reeve_proto::v1::MemberFacts;

#[derive(Clone, Default)]
pub(super) struct SessionFacts {
    /// The facts, without the CA.
    pub facts: Option<MemberFacts>,
    /// The last CA that the agent sent.
    pub ca: Option<Arc<ProviderCa>>,
}

impl SessionFacts {
    /// Returns the facts from a `Hello` or a heartbeat. Keeps the previous CA if the new facts omit it.
    pub(super) fn updated(&self, mut facts: Option<MemberFacts>) -> Result<SessionFacts, BadField> {
        let server = facts.as_mut().and_then(|facts| facts.external.as_mut());
        let pem = server.map(|server| std::mem::take(&mut server.server_ca_pem));
        let ca = match pem.filter(|pem| !pem.is_empty()) {
            None => self.ca.clone(),
            Some(pem) => {
                let ca = ProviderCa::parse(&pem);
                Some(Arc::new(ca.map_err(|why| BadField::new("facts.external.server_ca_pem", why))?))
            }
        };
        Ok(SessionFacts { facts, ca })
    }
}
