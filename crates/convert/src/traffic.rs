//! Converts the figures about tenants' traffic and transactions.

use std::collections::BTreeMap;

use reeve_domain::TenantId;
use reeve_domain::tenant::traffic::{Interval, Traffic};
use reeve_proto::v1;

use crate::audit_event::stamp;
use crate::time;

pub fn tenants(from: &BTreeMap<TenantId, Traffic>) -> v1::MemberTraffic {
    let wire = |one: &Traffic| v1::TenantTraffic { idle_ms: one.idle_ms, transactions: one.transactions };
    v1::MemberTraffic { tenants: from.iter().map(|(id, one)| (id.to_string(), wire(one))).collect() }
}

pub fn tenant_from_wire(wire: &v1::MemberTraffic, tenant: &TenantId) -> Option<Traffic> {
    let one = wire.tenants.get(tenant.as_str())?;
    Some(Traffic { idle_ms: one.idle_ms, transactions: one.transactions })
}

pub fn interval(from: &Interval) -> v1::TransactionInterval {
    v1::TransactionInterval {
        end_time: Some(time::timestamp(from.end)),
        commits: from.commits,
        rollbacks: from.rollbacks,
        active_count: from.active,
        unreported_count: from.unreported,
    }
}

pub fn interval_from_wire(wire: &v1::TransactionInterval) -> Interval {
    Interval {
        end: stamp(wire.end_time),
        commits: wire.commits,
        rollbacks: wire.rollbacks,
        active: wire.active_count,
        unreported: wire.unreported_count,
    }
}
