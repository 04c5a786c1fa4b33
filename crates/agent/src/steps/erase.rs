//! The step `erase_tenant`: removes a deleted tenant from this server and from the given backup stores. It then
//! verifies that nothing is left.

use reeve_database::tenant::TenantSpec;
use reeve_database::usage::dropped_statements;
use reeve_database::{Error, provision};
use reeve_domain::TenantId;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::step_order::Input;
use reeve_proto::v1::{StatementsCleared, step_report};

use super::{Context, absence, backup, database, hba, roles};

const DATABASES: &str = "SELECT datname::text FROM pg_database WHERE starts_with(datname, $1) ORDER BY 1";

pub(super) async fn erase(context: &Context<'_>) -> StepResult {
    let (Some(Input::EraseTenant(order)), Some(services)) = (context.input, context.backups) else {
        return Err(Error::permanent("BAD_ORDER", "the step was sent without its input"));
    };
    let ids: Result<Vec<TenantId>, _> = order.tenant_ids.iter().map(|id| TenantId::parse(id)).collect();
    let ids = ids.map_err(|error| Error::permanent("BAD_ORDER", error))?;
    // Collect the results, so that an error in one store does not stop the erasure in the other stores.
    let mut results = Vec::new();
    for store in &order.stores {
        let erased = backup::erase::from_store(services, store, &ids, context.progress).await;
        results.push(erased.map_err(|error| error.of(format!("in store {}", store.name))));
    }
    for id in ids {
        results.push(from_server(context, id).await);
        context.progress.keep_alive();
    }
    let lines = results.into_iter().collect::<Result<_, _>>()?;
    let is_cleared = dropped_statements::clear_on_primary(context.hosting.server()).await?;
    let result = (is_cleared && order.reports_statements)
        .then_some(step_report::Result::StatementsCleared(StatementsCleared {}));
    Ok(Outcome::Done(Proof { lines, schema: None, result }))
}

/// Drops the tenant's databases and roles. Normally the tenant's deletion has already dropped them. They remain only
/// if the tenant was deleted while its group was lost, and the group has since come back.
async fn from_server(context: &Context<'_>, id: TenantId) -> Result<String, Error> {
    let tenant = TenantSpec { id, ..context.tenant.clone() };
    let context = Context { tenant: &tenant, pushed: None, may_drop_adopted: false, ..*context };
    // An adopted database that is still here was not dropped by a deletion. It may be in use, so do not even close it.
    provision::refuse_adopted(context.hosting.server(), &tenant.id).await?;
    let before = databases(&context).await?;
    if context.hosting.server().is_adopted(&tenant.id) {
        context.hosting.forget_tenant(&tenant.id).await?;
    } else if context.hosting.has_rules(&tenant.id) {
        hba::close(&context).await?;
    }
    database::drop(&context).await?;
    roles::drop(&context).await?;
    absence::prove(&context).await?;
    if let Some(name) = databases(&context).await?.first() {
        let why = format!(
            "database {name} is named after the tenant, but Reeve did not create it; drop or rename it"
        );
        return Err(Error::permanent("LEFTOVER", why));
    }
    Ok(format!("{}: {} databases dropped; no database or role is left", tenant.id, before.len()))
}

async fn databases(context: &Context<'_>) -> Result<Vec<String>, Error> {
    let names = sqlx::query_scalar(DATABASES).bind(context.tenant.id.as_str());
    Ok(names.fetch_all(context.hosting.server()).await?)
}
