//! Lists the groups' base backups, and asks a group's primary to take or verify base backups.

use reeve_convert::base_backups as convert;
use reeve_domain::backup::Command;
use reeve_domain::backup::wal_archive::{self, bases};
use reeve_domain::machine::request::Key;
use reeve_proto::v1;
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::policy;

pub(super) async fn list(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: &v1::ListBaseBackupsRequest,
) -> Result<v1::ListBaseBackupsResponse, Status> {
    let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
    let group = parse::name_or_none("group", &wire.group)?;
    let reading = ctx.read(call, level).await?;
    let state = &reading.state;
    let grant = policy::authorize_role(state, &call.caller, call.action())?;
    if let Some(group) = &group {
        state.group(group).map_err(|refusal| reeve_convert::refusal(&refusal))?;
    }
    let chosen = state.wal_archives.iter().filter(|(name, _)| group.as_ref().is_none_or(|one| one == *name));
    let archives = chosen.flat_map(|(_, archives)| archives.iter().rev());
    let archives = archives.map(|one| convert::archive(state, one, &|id| grant.can_see_id(id))).collect();
    Ok(v1::ListBaseBackupsResponse { archives, freshness: Some(reading.freshness) })
}

/// Records a request to take or verify base backups, which the group's primary will carry out. Returns the group's
/// newest WAL archive.
pub(super) async fn request(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    key: Key,
    command: bases::Request,
    validate_only: bool,
) -> Result<Option<v1::WalArchive>, Status> {
    let group = command.group.clone();
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let intent = super::intent(Command::RequestBaseJob(command), key);
    let state = ctx.propose_or_dry_run(call, permit, intent, validate_only).await?.state;
    let grant = policy::authorize_role(&state, &call.caller, call.action())?;
    let newest = wal_archive::of(&state, &group).last();
    let archive = newest.map(|archive| convert::archive(&state, archive, &|id| grant.can_see_id(id)));
    Ok(archive)
}
