//! Finds the tenants that came from a source database.

use reeve_client::v1::{self, tenant::State};
pub(super) use reeve_domain::tenant::sources::{IMPORTED_FROM, REHEARSAL_OF, SOURCE_ID};
use reeve_proto::paging;

use crate::failure::Failure;
use crate::session::Session;

pub(super) fn has_label(tenant: &v1::Tenant, label: &str, origin: &str) -> bool {
    tenant.labels.get(label).is_some_and(|value| value == origin)
}

/// The tenants and copies that the caller may see.
pub(super) struct Tenants {
    pub(super) all: Vec<v1::Tenant>,
    pub(super) copies: Vec<v1::TenantCopy>,
}

impl Tenants {
    pub(super) async fn fetch(session: &Session) -> Result<Tenants, Failure> {
        let api = session.api()?;
        let tenants = paging::all(|page_token| async move {
            let request = v1::ListTenantsRequest { page_size: 1000, page_token, ..Default::default() };
            api.tenants().list_tenants(session.ask(request)).await
        });
        let all = tenants.await?.tenants;
        let copies = paging::all(|page_token| async move {
            let request = v1::ListCopiesRequest { page_size: 1000, page_token, read: None };
            api.masks().list_copies(session.ask(request)).await
        });
        Ok(Tenants { all, copies: copies.await?.copies })
    }

    pub(super) fn copy(&self, id: &str) -> Option<&v1::TenantCopy> {
        self.copies.iter().find(|copy| copy.tenant_id == id)
    }

    /// A tenant other than `except` that came from `origin`, and is in use or about to be. A copy counts only once it
    /// has gone live. `origin` is the source's address or its id.
    pub(super) fn other_live(&self, origin: &str, except: &str) -> Option<&v1::Tenant> {
        self.all.iter().find(|tenant| {
            tenant.id != except
                && matches!(tenant.state(), State::Active | State::Provisioning)
                && self.copy(&tenant.id).is_none_or(|copy| copy.live)
                && self.came_from(&tenant.id, origin, except)
        })
    }

    /// Follows a copy back to its originals, because a copy may lack their labels.
    fn came_from(&self, id: &str, origin: &str, imported: &str) -> bool {
        let line = std::iter::successors(Some(id), |id| self.copy(id).map(|copy| copy.original_id.as_str()));
        let is_labelled = |tenant: &v1::Tenant| {
            [IMPORTED_FROM, REHEARSAL_OF, SOURCE_ID].into_iter().any(|label| has_label(tenant, label, origin))
        };
        line.take(self.copies.len() + 1)
            .any(|id| id == imported || self.all.iter().any(|tenant| tenant.id == id && is_labelled(tenant)))
    }
}
