//! Sends a primary's agent the location of its WAL archive, and records the agent's reports. Also gives an agent
//! access to an archive for a restore.

use reeve_convert::wal_archive as convert;
use reeve_domain::backup::wal_archive::{self, ArchiveRef, Report};
use reeve_domain::backup::{self, store};
use reeve_domain::group::reverted::{self, Choice};
use reeve_domain::tenant::erasure::erase;
use reeve_domain::values::Name;
use reeve_domain::{Command, Refusal, State};
use reeve_proto::error::{self, Reason};
use reeve_proto::v1;
use tonic::Status;

use super::access::{copy_message, store_message};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::read_level::ReadConsistency;
use crate::authority::Authority;
use crate::controllers;
use crate::policy::{self, Intent};

pub(crate) async fn sync(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::SyncWalArchiveRequest,
) -> Result<v1::SyncWalArchiveResponse, Status> {
    let agent = call.caller.agent().ok_or_else(|| denied("only an agent makes this call"))?;
    let bodies = convert::report_bodies_from_wire(wire)?;
    // Read linearizably. A stale State may lack the backup store. The response would then name no archive, and the
    // agent would discard WAL.
    let mut state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    policy::authorize_role(&state, &call.caller, call.action())?;
    let group = state.group_of_agent(&agent).filter(|group| state.is_primary(group, &agent));
    let not_primary = || reeve_convert::refusal(&Refusal::Fenced(format!("agent {agent} is not a primary")));
    let group = group.ok_or_else(not_primary)?.clone();
    for (archive, body) in bodies {
        let agent = agent.clone();
        let report = Report { agent, archive, body };
        if wal_archive::is_news(&state, &report, controllers::now(&state)) {
            let permit = policy::decide(&state, &call.caller, call.action(), None)?;
            let intent = Intent::new(Command::Backup(backup::Command::ReportWalArchive(report)));
            state = ctx.propose(call, permit, intent).await?.state;
        }
    }
    let open = |archive: &ArchiveRef| repository(&ctx.node.authority, &state, archive);
    let wanted = wal_archive::wanted(&state, &group, wire.system_identifier);
    let expired = wal_archive::expired(&state, &group, controllers::now(&state));
    let expired = expired.map(|archive| &archive.at).filter(|at| Some(*at) != wanted.as_ref());
    Ok(v1::SyncWalArchiveResponse {
        repository: wanted.as_ref().map(open).transpose()?,
        expired: expired.map(open).transpose()?,
    })
}

pub(crate) async fn get(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::GetWalRepositoryRequest,
) -> Result<v1::GetWalRepositoryResponse, Status> {
    let wanted = convert::archive_ref_from_wire("archive", wire.archive.as_ref())?;
    let agent = call.caller.agent();
    let must_replay = |state: &State, agent: &Name| {
        state.groups.get(&wanted.group).is_some_and(|group| state.is_primary(group, agent))
            && matches!(reverted::choice(state, &wanted.group), Some(Choice::Replay(archive)) if *archive == wanted)
    };
    let has_step = |state: &State| {
        agent.iter().any(|agent| must_replay(state, agent) || wal_archive::is_read_by(state, &wanted, agent))
    };
    let state = ctx.state_with(call, has_step).await?;
    policy::authorize_role(&state, &call.caller, call.action())?;
    if !has_step(&state) {
        return Err(denied(
            "this agent has no unfinished step that needs the archive; the operation may have ended",
        ));
    }
    Ok(v1::GetWalRepositoryResponse { repository: Some(repository(&ctx.node.authority, &state, &wanted)?) })
}

/// An archive's store and passphrase. The passphrase is derived from the key ring, and is never stored.
pub(super) fn repository(
    authority: &Authority,
    state: &State,
    archive: &ArchiveRef,
) -> Result<v1::WalRepository, Status> {
    let store = store::get(state, &archive.store).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    let folder = archive.folder();
    let password = authority.ring().wal_passphrase(archive.wal_key, &folder, None);
    let password = password.map_err(|error| crate::api::status::internal("deriving a passphrase", &error))?;
    let known = wal_archive::find(state, archive);
    let holds_expiry =
        known.is_some_and(|known| known.bases.holds_expiry(store.pitr_days, controllers::now(state)));
    let orders = known.map(|known| reeve_convert::base_backups::orders(&known.bases));
    Ok(v1::WalRepository {
        archive: Some(convert::archive_ref(archive)),
        store: Some(store_message(authority, store)?),
        password: password.as_str().to_owned(),
        folder,
        keep_days: store.pitr_days,
        bases: Some(orders.unwrap_or_default()),
        keep_all: holds_expiry
            || state
                .groups
                .get(&archive.group)
                .is_some_and(|group| reeve_domain::group::integrity::guard::is_primary_damaged(state, group)),
        copy: copy_message(authority, state, store)?,
        exists: known.is_some_and(|known| known.contents.is_some()),
        store_has_backups: erase::has_backups(state, &store.name),
        store_has_archives: wal_archive::has_archives(state, &store.name),
    })
}

fn denied(message: &str) -> Status {
    error::status(Reason::PermissionDenied, message, &[])
}
