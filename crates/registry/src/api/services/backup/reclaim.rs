//! Reclaims a tenant that the registry does not know, but whose database still exists. The tenant is registered again.

use reeve_convert::{self as convert, BadField};
use reeve_domain::TenantId;
use reeve_domain::backup::Command;
use reeve_domain::backup::restore::reclaim::{self, Reclaim};
use reeve_domain::relocation::former_slugs;
use reeve_domain::tenant::{ALLOWLIST_MAX, CLAIMS_MAX};
use reeve_proto::v1;
use tonic::Status;

use super::BackupHandler;
use crate::api::generate;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::request::read_level::ReadConsistency;

pub(super) async fn start(
    handler: &BackupHandler,
    call: &AdmittedCall,
    wire: &v1::ReclaimTenantRequest,
) -> Result<v1::ReclaimTenantResponse, Status> {
    let ctx = &handler.ctx;
    let key = ctx.key(call, wire)?;
    let why =
        "must be a database's name such as t_0123456789ab, from `reeve status` or `reeve group progress`";
    let id = TenantId::parse(&wire.database).map_err(|_| BadField::new("database", why))?;
    let named = parse::name_or_none("group", &wire.group)?;
    // The slug also counts toward `CLAIMS_MAX`, so the request may list one claim fewer.
    let lists = [
        ("claims", wire.claims.len(), CLAIMS_MAX - 1),
        ("allowlist_cidrs", wire.allowlist_cidrs.len(), ALLOWLIST_MAX),
    ];
    if let Some((field, got, max)) = lists.into_iter().find(|(_, got, max)| got > max) {
        return Err(BadField::new(field, format!("has {got}; at most {max} are allowed")).into());
    }
    let mut wanted = convert::reclaimed_from_wire(wire)?;
    let permit = handler.fleet_permit(call)?;
    let state = ctx.read(call, ReadConsistency::Linearizable).await?.state;
    let located = reclaim::locate(&state, &id, named.as_ref());
    let (group, home) = located.map_err(|refusal| convert::refusal(&refusal))?;
    if !wire.rename {
        former_slugs::check_same(&state, &id, &wanted.slug).map_err(|refusal| convert::refusal(&refusal))?;
    }
    let former_slug = former_slugs::of(&state, &id).map(|slug| slug.to_string()).unwrap_or_default();
    wanted.regions.retain(|region| *region != home);
    wanted.regions.insert(0, home);
    let command = Command::Reclaim(Box::new(Reclaim {
        create: generate::tenant_with_id(&ctx.node.authority, wanted, id)?,
        group,
        accept_differences: ctx.load_accepts(call, wire.accept_differences, wire.accept_row_differences),
    }));
    let operation = handler.start(call, permit, key, command, wire.validate_only).await?;
    Ok(v1::ReclaimTenantResponse { operation, former_slug })
}
