//! Temporary tenants, which exist only during one operation. They are used to build a channel's template database, and
//! for a trial run of a schema push.

use reeve_convert::BadField;
use reeve_domain::Answer;
use reeve_domain::tenant::{Class, Create};
use reeve_domain::values::{Name, Slug};
use tonic::Status;

use crate::api::context::HandlerContext;
use crate::api::{generate, status};

/// Builds the command that creates a temporary tenant. The tenant's slug is `prefix` followed by the digits of its id.
pub(super) fn tenant(ctx: &HandlerContext, prefix: &str, channel: Name) -> Result<Create, Status> {
    let identity = generate::identity(&ctx.node.authority)?;
    let slug = Slug::parse(&identity.id.as_str().replacen("t_", prefix, 1));
    Ok(Create {
        slug: slug.map_err(|error| BadField::new("channel", error))?,
        id: identity.id,
        operation: identity.operation,
        display_name: format!("Trial of {channel}"),
        regions: Vec::new(),
        class: Class::Shared,
        claims: Vec::new(),
        channel,
        target: 0,
        allowlist: Vec::new(),
        connections_max: 1,
        settings: Default::default(),
        labels: Default::default(),
        credential_a: identity.credential_a,
        credential_b: identity.credential_b,
        audit_key: identity.audit_key,
        turn: Default::default(),
        locale: None,
        zone: None,
        encrypted: false,
        database_settings: Default::default(),
    })
}

pub(super) fn operation_id(answer: &Answer) -> Result<String, Status> {
    match answer {
        Answer::Operation { operation, .. } => Ok(operation.to_string()),
        _ => Err(status::unexpected_answer("an operation")),
    }
}
