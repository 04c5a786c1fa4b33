//! Writes copies of one tenant into a stopped node's folder. This is faster than creating tenants through the API.
//!
//! ```text
//! stop the only node ─► read its State ─► add copies ─► write it back ─► start ─► two more nodes join by snapshot
//! ```
//! A copy has everything that a node holds in memory for a tenant: its own id, slug, domain, encrypted secrets,
//! placement and the head of its audit chain. A copy has no history, so the node's on-disk archive stays small.

use std::fs;
use std::sync::Arc;

use anyhow::{Context, Result};
use reeve_consensus::plant;
use reeve_consensus::read_survivor;
use reeve_domain::machine::request::{Key, SavedResult};
use reeve_domain::tenant::credential::Slot;
use reeve_domain::values::{Claim, Domain, Name, Slug};
use reeve_domain::{Answer, NodeId, OperationId, RequestId, State, Tenant, TenantId, digest};
use reeve_local::Fleet;
use reeve_registry::authority::credential;
use reeve_registry::keys::{KeyProvider, RootKey, open_or_make};

/// The number of requests to make as one principal (client identity). The registry saves the id of each request, and
/// limits the number of saved ids per principal. This number is somewhat below that limit.
pub const PER_PRINCIPAL: usize = 90_000;
/// At most this many copies also get a saved request id. They simulate tenants that were created today, because the
/// registry keeps the id of a create request for one day.
const REMEMBERED_MAX: usize = 100_000;
/// A dummy password that is as long as a real one.
const PASSWORD: [u8; 43] = [b'p'; 43];
/// The files in the node's folder that are removed before the new state is written.
const REPLACED: [&str; 3] = ["snapshots", "wal", "durable.json"];

pub fn slug(number: usize) -> String {
    format!("clinic-{number}")
}

pub fn domain(number: usize) -> String {
    format!("{}.example", slug(number))
}

/// Stops the only node of the `Fleet`, adds the tenants numbered `from..to`, and starts the node again.
pub async fn add(fleet: &Fleet, from: usize, to: usize) -> Result<()> {
    let node = fleet.nodes().first().context("no node")?;
    node.stop().await?;
    let (folder, cluster) = (node.data_dir(), fleet.cluster());
    let root = RootKey::read(&fleet.dir().join("root.key"))?;
    let sealer = open_or_make(folder, cluster, &root)?;
    let (mut state, _) = read_survivor(folder, cluster, sealer.clone(), |_| Ok(()))?;
    let model = Tenant::clone(state.find_tenant(&slug(0))?);
    let groups: Vec<Name> = state.groups.keys().cloned().collect();
    for (number, group) in (from..to).zip(groups.iter().cycle()) {
        let tenant = copy(&model, number, group, &root)?;
        if to - number <= REMEMBERED_MAX {
            remember(&mut state, number, &tenant.id)?;
        }
        enter(&mut state, &model.id, tenant)?;
    }
    for old in REPLACED.map(|name| folder.join(name)) {
        fs::remove_dir_all(&old).or_else(|_| fs::remove_file(&old))?;
    }
    let own = state.nodes.get(&NodeId(node.id())).context("the node is not a member of its own cluster")?;
    plant(folder, cluster, node.id(), &own.peer, sealer, &state).await?;
    node.start()
}

fn copy(model: &Tenant, number: usize, group: &Name, root: &RootKey) -> Result<Tenant> {
    let mut tenant = model.clone();
    // Multiplying by an odd number gives distinct ids that are scattered like random ones.
    let id = TenantId::from_random((number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    tenant.display_name = slug(number);
    tenant.slug = Slug::parse(&tenant.display_name)?;
    let claim = |of_model: &Claim| match of_model {
        Claim::Slug(_) => Ok(Claim::Slug(tenant.slug.clone())),
        _ => Domain::parse(&domain(number)).map(Claim::Domain),
    };
    tenant.claims = model.claims.iter().map(claim).collect::<Result<_, _>>()?;
    tenant.placement.group = group.clone();
    let password = |slot| root.seal(&credential::aad(&id, slot, model.credential.version), &PASSWORD);
    (tenant.credential.a, tenant.credential.b) = (password(Slot::A)?, password(Slot::B)?);
    tenant.audit_key = root.seal(&format!("audit_key/{id}"), &digest::of(&number))?;
    tenant.id = id;
    Ok(tenant)
}

fn enter(state: &mut State, model: &TenantId, tenant: Tenant) -> Result<()> {
    let id = tenant.id.clone();
    let head = *state.heads.get(model.as_str()).context("no audit chain")?;
    state.heads.insert(id.as_str().into(), head);
    for claim in tenant.claims.iter() {
        state.claims.insert(claim.clone(), id.clone());
    }
    let placed = state.placed.entry(tenant.placement.group.clone());
    placed.or_default().insert(id.clone());
    state.tenants.insert(id, Arc::new(tenant));
    Ok(())
}

fn remember(state: &mut State, number: usize, tenant: &TenantId) -> Result<()> {
    let key = Key { id: RequestId::parse(&reeve_client::request_id())?, hash: digest::of(&number) };
    let answer =
        Answer::Operation { operation: OperationId::from_random(number as u64), tenant: tenant.clone() };
    let remembered = SavedResult { hash: key.hash, outcome: Ok(answer), revision: state.revision };
    let who = format!("spiffe://{}/person/copier-{}", state.cluster.name, number / PER_PRINCIPAL);
    state.requests.remember(state.clock, &who, &key, remembered);
    Ok(())
}
