//! Starts the rollouts of `reeve rollout exec`, in which the caller's own migration tool applies the channel's
//! migrations. Also builds the templates from which the channel's new tenants are created.

use reeve_convert::{self as convert, BadField};
use reeve_domain::Answer;
use reeve_domain::schema::File;
use reeve_domain::schema::migration::build_template::{Build, Template};
use reeve_domain::schema::migration::{MigrationCommand, rollout};
use reeve_domain::tenant::Create;
use reeve_proto::v1;
use tonic::Status;

use super::{intent, rollouts};
use crate::api::context::HandlerContext;
use crate::api::middleware::admission::AdmittedCall;
use crate::api::request::parse;
use crate::api::services::scratch;
use crate::api::status;
use crate::policy;

const JOBS_DEFAULT: u32 = 8;
const EXTENSIONS_MAX: usize = 64;
/// PostgreSQL's limit on the length of an identifier.
const EXTENSION_BYTES_MAX: usize = 63;
const VERSION_BYTES_MAX: usize = 128;

pub(super) async fn build_template(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::BuildTemplateRequest,
) -> Result<v1::BuildTemplateResponse, Status> {
    let key = ctx.key(call, &wire)?;
    let channel = parse::name("channel", &wire.channel)?;
    check_word("version", &wire.version, VERSION_BYTES_MAX)?;
    let region = parse::name_or_none("region", &wire.region)?;
    let count = wire.extensions.len();
    if count > EXTENSIONS_MAX {
        let why = format!("has {count}; at most {EXTENSIONS_MAX} are allowed");
        return Err(BadField::new("extensions", why).into());
    }
    for (at, name) in wire.extensions.iter().enumerate() {
        check_word(&format!("extensions[{at}]"), name, EXTENSION_BYTES_MAX)?;
    }
    let permit = policy::decide(&ctx.state(), &call.caller, call.action(), None)?;
    let create = Create {
        display_name: format!("Template of {channel}"),
        regions: region.into_iter().collect(),
        ..scratch::tenant(ctx, "template-", channel)?
    };
    let template = Template { version: wire.version, extensions: wire.extensions };
    let command = MigrationCommand::BuildTemplate(Box::new(Build { create, template }));
    let answered = ctx.propose_or_dry_run(call, permit, intent(command, key), wire.validate_only).await?;
    let Answer::Operation { operation, .. } = &answered.answer else {
        return Err(status::unexpected_answer("an operation"));
    };
    let found = ctx.find_operation(&answered.state, operation).await?;
    let liveness = ctx.liveness().await;
    Ok(v1::BuildTemplateResponse { operation: found.map(|operation| liveness.operation(&operation)) })
}

pub(super) async fn start(
    ctx: &HandlerContext,
    call: &AdmittedCall,
    wire: v1::ExecRolloutRequest,
) -> Result<Option<v1::Rollout>, Status> {
    let key = ctx.key(call, &wire)?;
    check_word("version", &wire.version, VERSION_BYTES_MAX)?;
    let jobs = match wire.jobs {
        0 => JOBS_DEFAULT,
        given if rollout::JOBS.contains(&given) => given,
        _ => return Err(BadField::new("jobs", "must be 1 to 64").into()),
    };
    let template = wire.template.as_ref().map(convert::template_from_wire).transpose()?;
    // A dry run happens before the template is built, so it uses a placeholder file.
    let placeholder = wire.validate_only.then(|| File {
        path: String::new(),
        checksum: String::new(),
        size_bytes: 0,
        chunks: Vec::new(),
    });
    let start = v1::StartRolloutRequest {
        channel: wire.channel,
        version: wire.version,
        regions: wire.regions,
        labels: wire.labels,
        canary_tenants: wire.canary_tenants,
        canary_count: wire.canary_count,
        waves: wire.waves,
        per_instance: wire.per_instance,
        max_failures: wire.max_failures,
        soak: wire.soak,
        max_errors: wire.max_errors,
        locks: wire.locks,
        ..Default::default()
    };
    let has_soak = start.soak.is_some();
    let start = rollouts::parse_start(ctx, call, &start).await?;
    let command = MigrationCommand::ExecRollout(Box::new(rollout::Exec {
        start,
        template: template.or(placeholder),
        jobs,
        skip_failed: wire.skip_failed,
    }));
    rollouts::propose(ctx, call, command, has_soak, key, wire.validate_only).await
}

/// Checks that the name of a version or extension needs no quoting in a shell. These names appear in the commands that
/// error messages suggest.
fn check_word(field: &str, text: &str, bytes_max: usize) -> Result<(), BadField> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-+/:@".contains(c);
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && text.len() <= bytes_max && text.chars().all(is_allowed) {
        return Ok(());
    }
    let why = format!(
        "must be 1 to {bytes_max} characters from a-z, A-Z, 0-9 and . _ - + / : @, and begin with a letter or digit"
    );
    Err(BadField::new(field, why))
}
