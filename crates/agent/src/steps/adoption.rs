//! The steps that adopt an existing database, seal it, and give it back.

use reeve_convert::adoption::sighting_from_wire;
use reeve_database::Error;
use reeve_database::adoption::{self, Request};
use reeve_database::roles::migrator;
use reeve_database::schema::baseline;
use reeve_domain::Stamp;
use reeve_domain::machine::operation::Goal;
use reeve_domain::tenant::adoption::watch::{self, Sighting};
use reeve_host::failpoint::{self, Failpoint};
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1;
use reeve_proto::v1::step_order::Input;

use super::migrate::{channel, checksum};
use super::{Context, migration_role};

const IN_USE: &str = "OLD_LOGIN_IN_USE";

pub(super) async fn take_over(context: &Context<'_>) -> StepResult {
    let Some(Input::TakeOverDatabase(order)) = context.input else {
        return Err(without_input());
    };
    let (hosting, tenant, channel) = (context.hosting, context.tenant, channel(context)?);
    if !hosting.server().is_shared() {
        let why = "only a database on an external or taken-over server can be adopted";
        return Err(Error::permanent(adoption::REFUSED, why));
    }
    let request = Request {
        database: &order.database,
        channel: Some(&channel),
        schema_version: order.schema_version,
        settings: &tenant.database_settings,
        large_objects: tenant.large_objects,
        allowed_extensions: &context.allowed.extensions,
    };
    let warnings = Box::pin(adoption::record_adoption(hosting.server(), &tenant.id, &request)).await?;
    hosting.write_rules(tenant).await?;
    let kept = adoption::take_over(hosting.server(), tenant, &request, &channel, context.progress).await?;
    failpoint::at(Goal::TakeOverDatabase.as_str(), false, Failpoint::Midway).await;
    hosting.open_tenant(tenant).await?;
    let version = kept.versions.version();
    let result = v1::DatabaseTakenOver {
        schema_version: version,
        schema_checksum: checksum(channel.versions.get(..version as usize).unwrap_or_default()),
        later_versions: kept.versions.later(),
        locale: kept.locale,
        database_settings: kept.settings.into_iter().collect(),
    };
    let proof = Proof {
        result: Some(v1::step_report::Result::DatabaseTakenOver(result)),
        ..Proof::of(format!(
            "the tenant's roles own the database's objects, at version {}",
            channel.label(version)
        ))
    };
    Ok(Outcome::Done(proof.with_warnings(&warnings).with_warnings(&kept.warnings)))
}

/// The step `return_database`.
pub(super) async fn release(context: &Context<'_>) -> StepResult {
    adoption::check_copies(context.hosting.server(), &context.tenant.id).await?;
    // A tenant must be able to leave even if its channel cannot be read.
    let warning = match follow_history(context).await {
        Ok(()) => None,
        Err(error) if error.is_permanent() && error.code() != baseline::UNKNOWN => Some(format!(
            "if your own tool has migrated the database since the adoption, check the grants of mapped roles: {error}"
        )),
        Err(error) => return Err(error),
    };
    Ok(give_back(context).await?.with_warnings(warning.as_slice()))
}

async fn follow_history(context: &Context<'_>) -> Result<(), Error> {
    let (hosting, tenant) = (context.hosting, &context.tenant.id);
    // A tenant that is not in service may be half released already.
    if !hosting.has_rules(tenant) {
        return Ok(());
    }
    let channel = channel(context)?;
    adoption::catch_up(hosting.server(), tenant, context.progress).await?;
    let mut session = migrator::open(hosting.server(), tenant).await?;
    let result = adoption::follow_history_for_release(hosting.server(), &mut session, tenant, &channel).await;
    migration_role::close(hosting, tenant, session, result).await
}

/// The undo of `take_over_database`.
pub(super) async fn give_back(context: &Context<'_>) -> StepResult {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    context.hosting.forget_tenant(tenant).await?;
    let warnings = adoption::release(server, tenant, context.progress).await?;
    context.hosting.refresh_adopted().await?;
    Ok(Outcome::Done(Proof::of("the database has its former owners and grants").with_warnings(&warnings)))
}

pub(super) async fn seal(context: &Context<'_>) -> StepResult {
    let Some(Input::SealDatabase(order)) = context.input else {
        return Err(without_input());
    };
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    let mut in_use = context.hosting.old_logins(Some(tenant)).await?;
    let now = Stamp(jiff::Timestamp::now().as_millisecond().unsigned_abs());
    let watched: Vec<Sighting> = in_use.iter().map(sighting_from_wire).collect();
    in_use.retain(|login| sighting_from_wire(login).is_in_use(now));
    if let Some(login) = in_use.iter().find(|login| login.administrator) {
        let why = format!(
            "the old login {} was in use within the last five minutes, and sealing cannot refuse an administrator; \
             give the application the tenant's own login first",
            login.role
        );
        return Err(Error::permanent(IN_USE, why));
    }
    if let Some(why) = watch::why_maybe_in_use(&watched, now).filter(|_| !order.force) {
        return Err(Error::permanent(IN_USE, format!("{why}; wait, or add --force")));
    }
    adoption::check_copies(server, tenant).await?;
    adoption::catch_up(server, tenant, context.progress).await?;
    let copies = adoption::hand_back_copies(server, tenant, context.progress).await?;
    let logins = adoption::seal(server, tenant).await?;
    let administrators = logins.iter().filter(|login| login.is_administrator);
    let warnings: Vec<String> = administrators
        .map(|login| format!("{} is an administrator, and can still connect", login.role))
        .chain(in_use.iter().map(|login| format!("{} was still in use", login.role)))
        .chain(copies)
        .collect();
    Ok(Outcome::Done(Proof::of("the old logins are refused, and have no sessions").with_warnings(&warnings)))
}

/// Before a step that reads or changes all of a tenant's objects, takes over those that an old login has created.
/// Also refuses a move or a deletion, while it can be undone, if a copy of the database would stop its last steps.
pub(crate) async fn catch_up(goal: Goal, context: &Context<'_>) -> Result<(), Error> {
    let (server, tenant) = (context.hosting.server(), &context.tenant.id);
    if let Some(Input::ChangeSchema(order)) = context.input.filter(|_| server.is_adopted(tenant)) {
        let (channel, versions) = (channel(context)?, (order.current_version, order.target_version));
        adoption::check_files(server, tenant, &channel, versions).await?;
    }
    let is_leaving = matches!(goal, Goal::PlanMove | Goal::FreezeWrites)
        || context.may_drop_adopted && goal == Goal::RemoveHbaRules;
    if is_leaving && server.is_adopted(tenant) {
        adoption::check_copies(server, tenant).await?;
    }
    match goal {
        Goal::TakeBackup => match adoption::catch_up(server, tenant, context.progress).await {
            // The dump may still be able to read everything. If not, it fails and names the table.
            Err(error) if error.is_permanent() => {
                tracing::warn!(%tenant, %error, "cannot take over what the old logins have created");
                Ok(())
            }
            result => result,
        },
        Goal::ExportDatabase | Goal::ChangeSchema | Goal::RunCommand => {
            adoption::catch_up(server, tenant, context.progress).await
        }
        _ => Ok(()),
    }
}

fn without_input() -> Error {
    Error::permanent("BAD_ORDER", "the step was sent without its input")
}
