//! Assigns one agent to each backup store. That agent writes the current key ring to the store, and calls the registry
//! to re-encrypt the tenants' backup keys that the store holds.

use reeve_domain::backup::{Store, wal_archive};
use reeve_domain::cluster::keys::{self, KeysCommand, Ring};
use reeve_domain::tenant::erasure::erase;
use reeve_domain::{Command, State, TenantId};
use reeve_keys::tenant_key;
use reeve_proto::{error, v1};
use tonic::Status;

use super::{blocking, current_ring, denied, with_object};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::services::backup::access::store_message;
use crate::controllers;
use crate::keys::saved;
use crate::policy::{self, Intent};

const OBJECTS_MAX: usize = 16;
const ERROR_CHARS_MAX: usize = 500;

pub(super) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::SyncStoreKeysRequest,
) -> Result<v1::SyncStoreKeysResponse, Status> {
    let reported = parse::name_or_none("store", &wire.store)?;
    let mut state = ctx.state();
    let permit = policy::decide(&state, &call.caller, call.action(), None)?;
    let agent = call.caller.agent().ok_or_else(denied)?;
    if let Some(store) = reported.filter(|_| state.keys.ring.is_some()) {
        let order = KeysCommand::ReportStore {
            agent: agent.clone(),
            store,
            generation: wire.generation,
            unreadable: wire.unreadable,
            error: wire.error.chars().filter(|c| !c.is_control()).take(ERROR_CHARS_MAX).collect(),
        };
        state = ctx.propose(call, permit, Intent::new(Command::Keys(order))).await?.state;
    }
    let is_worker = |store: &&Store| keys::store_workers(&state, store).any(|group| group.primary == agent);
    let due: Vec<&Store> = state.backup_stores.values().filter(is_worker).collect();
    let Some(ring) = state.keys.ring.as_ref().filter(|_| !due.is_empty()) else {
        return Ok(v1::SyncStoreKeysResponse::default());
    };
    let (liveness, now) = (ctx.node.liveness.read().await, controllers::now(&state));
    let mut orders = Vec::new();
    for store in due {
        let chosen =
            keys::store_workers(&state, store).find(|group| liveness.has_live_primary(&state, group, now));
        if chosen.is_some_and(|group| group.primary == agent) {
            orders.push(order(ctx, &state, ring, store)?);
        }
    }
    Ok(v1::SyncStoreKeysResponse { orders })
}

fn order(
    ctx: &HandlerContext,
    state: &State,
    ring: &Ring,
    store: &Store,
) -> Result<v1::StoreKeysOrder, Status> {
    let retired = state.keys.retired.keys();
    Ok(v1::StoreKeysOrder {
        store: Some(store_message(&ctx.node.authority, store)?),
        generation: ring.generation,
        ring_json: saved::json(ring),
        wal_keys: ring.wal_keys().collect(),
        retired_wal_keys: retired.filter_map(|id| keys::wal_key_number(&ring.first, id)).collect(),
        prefix: tenant_key::prefix(ring),
        has_backups: erase::has_backups(state, &store.name),
        has_archives: wal_archive::has_archives(state, &store.name),
    })
}

pub(super) async fn rewrap(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::RewrapBackupKeysRequest,
) -> Result<v1::RewrapBackupKeysResponse, Status> {
    let name = parse::name("store", &wire.store)?;
    if wire.objects.len() > OBJECTS_MAX {
        return Err(error::field("objects", "must be at most 16"));
    }
    let agent = call.caller.agent();
    let is_ordered = |state: &State| {
        let mut workers =
            state.backup_stores.get(&name).into_iter().flat_map(|store| keys::store_workers(state, store));
        state.keys.ring.as_ref().is_some_and(|ring| ring.generation == wire.generation)
            && workers.any(|group| Some(&group.primary) == agent.as_ref())
    };
    let state = ctx.state_with(call, is_ordered).await?;
    policy::authorize_role(&state, &call.caller, call.action())?;
    if !is_ordered(&state) {
        return Err(denied());
    }
    let own = current_ring(ctx, &state)?;
    let one = move |object: v1::TenantKeyObject| {
        let stored = &object.wrapped_key;
        let tenant = TenantId::parse(&object.tenant_id).ok();
        let done = tenant.filter(|tenant| !erase::is_erased(&state, tenant)).map_or(Ok(None), |tenant| {
            with_object(keys::first_id(&state), stored, || tenant_key::rewrap(&own, &tenant, stored))
        });
        v1::TenantKeyObject {
            tenant_id: object.tenant_id,
            error: done.as_ref().err().cloned().unwrap_or_default(),
            wrapped_key: done.ok().flatten().unwrap_or_default(),
        }
    };
    let objects = wire.objects;
    let objects: Vec<v1::TenantKeyObject> = blocking(move || objects.into_iter().map(one).collect()).await?;
    Ok(v1::RewrapBackupKeysResponse { objects })
}
