//! Reads a request's tenant selectors, resolves them, and rejects the request unless they all name the same tenant.

use futures::future::join_all;
use http::{Extensions, HeaderMap, Uri};

use super::peer;
use crate::{
    Error, Fleet, Refused, Resolution, TenantDb,
    select::{Head, Kind, Mismatch, Select, SelectorCandidate, agree, is_known},
    trace::{debug, warn},
};

/// The maximum number of concurrent lookups for a token that names several tenants.
const LOOKUPS_AT_ONCE: usize = 16;

/// The state of a layer or an interceptor: the rules that select a tenant, and the `Fleet` that resolves it.
pub(crate) struct Admission {
    fleet: Fleet,
    select: Select,
}

impl Admission {
    pub(crate) fn new(fleet: Fleet, select: Select) -> Admission {
        Admission { fleet, select }
    }

    /// Whether the selection rules use the request's host.
    pub(crate) fn reads_host(&self) -> bool {
        self.select.reads_host()
    }

    pub(crate) fn read(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        extensions: &Extensions,
    ) -> Result<Vec<SelectorCandidate>, Refused> {
        self.select.read(&Head { uri, headers, peer: peer::of(extensions) })
    }

    /// Returns the tenant that all selectors resolve to. If an enclosing layer has already selected a tenant
    /// (`outer`), the two tenants must be the same.
    pub(crate) async fn admit(
        &self,
        wishes: Result<Vec<SelectorCandidate>, Refused>,
        outer: Option<&TenantDb>,
    ) -> Result<(TenantDb, Vec<SelectorCandidate>), Refused> {
        let admitted = match wishes {
            Ok(mut wishes) => self
                .find(&mut wishes)
                .await
                .and_then(|tenant| beside(outer, tenant, &wishes))
                .map(|tenant| (tenant, wishes)),
            Err(refused) => Err(refused),
        };
        admitted.inspect_err(|refused| self.note(refused))
    }

    async fn find(&self, wishes: &mut [SelectorCandidate]) -> Result<TenantDb, Refused> {
        let lookups = wishes
            .iter()
            .filter(|wish| wish.alternatives.is_empty())
            .map(async |wish| (wish.kind, self.fleet.resolve(&wish.selector).await));
        let resolution = agree(join_all(lookups).await)?;
        let selecting = wishes.iter().find(|wish| wish.alternatives.is_empty());
        let selected_by = selecting.ok_or(Refused::Unnamed)?.kind;
        for wish in wishes {
            if !wish.alternatives.is_empty() && !self.narrow(wish, &resolution).await? {
                return Err(Refused::Mismatch(Mismatch {
                    one: (selected_by, resolution.tenant.clone()),
                    other: (wish.kind, None),
                }));
            }
        }
        Ok(TenantDb::new(self.fleet.clone(), resolution))
    }

    /// Checks a token (`wish`) that names several tenants. `selected` is the tenant that the request's other selectors
    /// chose. If the token names `selected`, this function removes the other names from `wish` and returns true.
    async fn narrow(&self, wish: &mut SelectorCandidate, selected: &Resolution) -> Result<bool, Refused> {
        let mut names = vec![wish.selector.clone()];
        names.append(&mut wish.alternatives);
        let mut failure = None;
        for batch in names.chunks(LOOKUPS_AT_ONCE) {
            let answers = join_all(batch.iter().map(async |name| self.fleet.resolve(name).await)).await;
            for (name, answer) in batch.iter().zip(answers) {
                match answer {
                    Ok(found) if found.tenant == selected.tenant => {
                        wish.selector = name.clone();
                        if let Some(token) = &mut wish.token {
                            token.tenant = name.clone();
                        }
                        return Ok(true);
                    }
                    Err(error) if !is_known(&error) => failure = Some(error),
                    _ => {}
                }
            }
        }
        // If a lookup failed, report that failure rather than a mismatch. The name that could not be resolved may
        // belong to the selected tenant.
        failure.map_or(Ok(false), |error| Err(Refused::Failed(error)))
    }

    /// Counts and logs a rejection. The log has tenant ids and selector kinds, but never values from the request.
    fn note(&self, refused: &Refused) {
        match refused {
            Refused::Mismatch(Mismatch { one, other }) => {
                self.fleet.count_mismatch();
                let (first, tenant) = one;
                let (second, elsewhere) = other;
                warn!(
                    %first, %tenant, %second,
                    elsewhere = elsewhere.as_ref().map(tracing::field::display),
                    "rejected a request that names two different tenants"
                );
            }
            // These errors contain the request's selector, which must not be logged. Log only the reason.
            Refused::Failed(Error::Unknown(_) | Error::NotServing { .. }) => {
                debug!(reason = refused.reason(), "rejected a request whose tenant is unavailable");
            }
            Refused::Failed(error) => {
                warn!(%error, reason = refused.reason(), "could not resolve a request's tenant");
            }
            _ => debug!(%refused, reason = refused.reason(), "rejected a request"),
        }
    }
}

/// Rejects the request if an enclosing layer has selected a different tenant.
fn beside(
    outer: Option<&TenantDb>,
    found: TenantDb,
    wishes: &[SelectorCandidate],
) -> Result<TenantDb, Refused> {
    let (one, other) = (outer.map(|outer| &outer.tenant().tenant), &found.tenant().tenant);
    match (one, wishes.first()) {
        (Some(one), Some(wish)) if one != other => Err(Refused::Mismatch(Mismatch {
            one: (Kind::Layer, one.clone()),
            other: (wish.kind, Some(other.clone())),
        })),
        _ => Ok(found),
    }
}
