//! Tells agents which backup stores to test or copy, and records the agents' reports. Also returns a test's results to
//! clients. The API calls a test of a store a "check".

use reeve_convert::{self as convert, BadField, backup_store};
use reeve_domain::backup::store::check::Check;
use reeve_domain::backup::{self, store};
use reeve_domain::{Command, Refusal, Stamp, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tonic::Status;

use super::access::store_message;
use super::wal_archive::repository;
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;
use crate::authority::Authority;
use crate::controllers;
use crate::policy::{self, Intent};

pub(super) async fn get_check(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetStoreCheckRequest,
) -> Result<v1::GetStoreCheckResponse, Status> {
    let name = parse::name("store", &wire.store)?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    policy::authorize_role(&state, &call.caller, call.action())?;
    let missing = || {
        convert::refusal(&Refusal::StoreNotFound(format!(
            "store {name} is not being tested; run `reeve backup store add` to test it"
        )))
    };
    let check = state.store_checks.get(&name).ok_or_else(missing)?;
    let seen = ctx.liveness().await;
    let verdicts = check.verdicts(&state, &seen.liveness, seen.now).into_iter();
    Ok(v1::GetStoreCheckResponse {
        check_id: check.id.clone(),
        members: verdicts.map(|(member, verdict)| backup_store::verdict(member, verdict)).collect(),
    })
}

pub(crate) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::SyncStoresRequest,
) -> Result<v1::SyncStoresResponse, Status> {
    let denied = || error::status(Reason::PermissionDenied, "only an agent makes this call", &[]);
    let agent = call.caller.agent().ok_or_else(denied)?;
    for (field, count) in [("checks", wire.checks.len()), ("copies", wire.copies.len())] {
        if count > store::STORES_MAX {
            return Err(BadField::new(field, format!("has more than {} items", store::STORES_MAX)).into());
        }
    }
    let checks = wire.checks.iter().map(|report| backup_store::check_report_from_wire(&agent, report));
    let checks = checks.collect::<Result<Vec<_>, _>>()?;
    let copies = wire.copies.iter().map(|report| backup_store::copy_report_from_wire(&agent, report));
    let copies = copies.collect::<Result<Vec<_>, _>>()?;
    // Read linearizably. Each member's agent writes a marker object to the store under test. The agent removes its
    // marker once this call's response no longer lists the check. A stale State might lack the check, and the agent
    // would then remove the marker before the other members have read it.
    let mut state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    policy::authorize_role(&state, &call.caller, call.action())?;
    let checks = checks.into_iter().filter(|r| state.store_checks.values().any(|c| c.id == r.check));
    let copies = copies.into_iter().filter(|report| store::copy::is_news(&state, report));
    let mut commands: Vec<_> = checks.map(backup::Command::ReportStoreCheck).collect();
    commands.extend(copies.map(backup::Command::ReportStoreCopy));
    for command in commands {
        let permit = policy::decide(&state, &call.caller, call.action(), None)?;
        state = ctx.propose(call, permit, Intent::new(Command::Backup(command))).await?.state;
    }

    let (authority, now) = (&ctx.node.authority, controllers::now(&state));
    let mut response = v1::SyncStoresResponse::default();
    for check in store::check::open_to(&state, &agent, now) {
        response.checks.push(check_order(authority, &state, check, now)?);
    }
    if wire.wants_copy_orders {
        for order in store::copy::orders(&state, &agent, now) {
            response.copies.push(copy_order(authority, &state, &order, now)?);
        }
    }
    Ok(response)
}

fn check_order(
    authority: &Authority,
    state: &State,
    check: &Check,
    now: Stamp,
) -> Result<v1::StoreCheckOrder, Status> {
    let original = check.copy_of.as_ref().and_then(|name| state.backup_stores.get(name));
    Ok(v1::StoreCheckOrder {
        check_id: check.id.clone(),
        store: Some(store_message(authority, &check.store)?),
        pitr_days: check.store.pitr_days,
        has_backups: convert::backup::store(state, &check.store, now).backups > 0,
        original: original.map(|store| store_message(authority, store)).transpose()?,
    })
}

fn copy_order(
    authority: &Authority,
    state: &State,
    order: &store::copy::CopyOrder<'_>,
    now: Stamp,
) -> Result<v1::StoreCopyOrder, Status> {
    let archives = order.archives.iter().map(|archive| repository(authority, state, &archive.at));
    Ok(v1::StoreCopyOrder {
        original: Some(store_message(authority, order.original)?),
        copy: Some(store_message(authority, order.copy)?),
        started: order.is_started,
        backups: backup_store::backup_refs(&order.backups),
        samples: backup_store::backup_refs(&order.samples),
        archives: archives.collect::<Result<_, _>>()?,
        order_time: Some(convert::time::timestamp(now)),
    })
}
