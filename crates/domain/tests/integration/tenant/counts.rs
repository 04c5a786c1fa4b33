//! Tests that counting tenants incrementally gives the same result as a full scan.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use reeve_domain::tenant::Status;
use reeve_domain::tenant::counts::TenantCounts;
use reeve_domain::tenant::readiness::{Cause, Unready};
use reeve_domain::{Stamp, TenantId};

use crate::fixture::{TestCluster, name};

/// A tenant's number and its new values: the status, the home region, and the time when its credential was published.
/// `None` deletes the tenant.
type Edit = (u64, Option<(Status, &'static str, u64)>);

fn edit() -> impl Strategy<Value = Edit> {
    let status = prop::sample::select(vec![Status::Active, Status::Active, Status::Suspended]);
    let is = (status, prop::sample::select(vec!["vn", "eu"]), 0..60_u64);
    (0..300_u64, prop::option::weighted(0.7, is))
}

fn unready() -> Unready {
    Unready { since: Stamp(1), cause: Cause::Full, detail: String::new() }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn incremental_counts_match_a_full_scan(looks in prop::collection::vec(prop::collection::vec(edit(), 0..60), 1..30)) {
        let mut state = TestCluster::hospital().state;
        let model = state.tenants.values().next().unwrap().clone();
        let mut tenant_counts = TenantCounts::default();
        for edits in looks {
            for (number, is) in edits {
                let id = TenantId::from_random(number);
                let Some((status, home, published)) = is else {
                    state.tenants.remove(&id);
                    continue;
                };
                let mut tenant = (*model).clone();
                (tenant.status, tenant.regions) = (status, vec![name(home)]);
                tenant.credential.rotated = Some(Stamp(published));
                tenant.id = id.clone();
                tenant.unready = (published % 3 == 0).then(|| Box::new(unready()));
                state.tenants.insert(id, Arc::new(tenant));
            }
            tenant_counts.take(&state);

            let mut counts = BTreeMap::new();
            for tenant in state.tenants.values() {
                *counts.entry((tenant.status, tenant.regions.first())).or_insert(0) += 1;
            }
            prop_assert!(tenant_counts.counts().map(|(status, home, count)| ((status, home), count)).eq(counts));
            let active = || state.tenants.values().filter(|tenant| tenant.status == Status::Active);
            let unready = active().filter(|tenant| tenant.unready.is_some());
            prop_assert!(tenant_counts.unready().eq(unready.map(AsRef::as_ref)));
            prop_assert_eq!(tenant_counts.oldest_credential(), active().map(|tenant| tenant.credential_published()).min());
        }
    }
}
