//! Answers the registry's question which replication slots other programs have in the tenants' databases.

use reeve_database::{Capability, foreign_slots};
use reeve_proto::v1::{ForeignSlot, ForeignSlots, MemberActivity};

use crate::hosting::Hosting;

pub(super) async fn answer(hosting: Hosting) -> MemberActivity {
    let server = hosting.server();
    let all = match foreign_slots::all(server).await {
        Ok(all) => all,
        Err(error) => return MemberActivity { error: error.to_string(), ..Default::default() },
    };
    let of_tenant = |(database, name): (String, String)| {
        Some(ForeignSlot { tenant_id: server.tenant_served_from(&database)?.to_string(), name })
    };
    let slots = ForeignSlots {
        slots: all.into_iter().filter_map(of_tenant).collect(),
        lacks_privilege: !server.capabilities().has(Capability::Replication),
    };
    MemberActivity { foreign_slots: Some(slots), ..Default::default() }
}
