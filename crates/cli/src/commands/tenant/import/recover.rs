//! Recovers from an import that was killed, so that repeating its command is enough.

use reeve_client::v1;
use reeve_client::v1::operation::{Kind, State};
use reeve_import::follow::{Address, Closure, FollowError, Foreign, Former};

use super::Import;
use super::origin::{Tenants, has_label};
use crate::commands::{op, tenant};
use crate::failure::{Exit, Failure};
use crate::session::Session;
use crate::wait;

/// How many of a tenant's newest operations are searched for those of an earlier command.
const OPERATIONS_MAX: usize = 20;

pub(super) async fn find_tenant(slug: &str, session: &Session) -> Result<Option<v1::Tenant>, Failure> {
    match tenant::get(session, slug).await {
        Ok((tenant, _)) => Ok(Some(tenant)),
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Waits for the import, migration and backup of the tenant `slug`, if it came from `origin`. Returns whether there
/// was anything to wait for.
pub(super) async fn wait_for_earlier(
    slug: &str,
    label: &str,
    origin: &str,
    session: &Session,
) -> Result<bool, Failure> {
    let found = find_tenant(slug, session).await?;
    let Some(tenant) = found.filter(|tenant| has_label(tenant, label, origin)) else {
        return Ok(false);
    };
    let (mut earlier, _) = op::list(session, &tenant.id, State::Unspecified, OPERATIONS_MAX).await?;
    earlier.retain(|one| {
        !wait::has_ended(one) && matches!(one.kind(), Kind::Onboard | Kind::Migrate | Kind::Backup)
    });
    for operation in &earlier {
        session.phase("waiting for an earlier operation");
        session.print_note(&format!("waiting for the earlier operation {}", operation.id));
        wait::quietly(session, &operation.id).await?;
    }
    Ok(!earlier.is_empty())
}

/// Opens the source. A closed source is reopened first, if an undone import of the same slug closed it.
pub(super) async fn open_source(
    import: &Import,
    address: &Address,
    session: &Session,
) -> Result<Foreign, Failure> {
    let closed = match Foreign::open(address).await {
        Err(closed @ FollowError::Closed { .. }) => closed,
        opened => return Ok(opened?),
    };
    // This takes a lock, so no other command reopens the source between the check and the reopening.
    let mut source = Former::open(&import.from).await?;
    let Some(closure) = source.closure().await? else {
        return Err(closed.into());
    };
    let stays_closed = |why: String| Failure::new(Exit::Conflict, "the source is closed", why);
    let operation = match op::get(session, &closure.operation).await {
        Err(failure) if failure.exit == Exit::NotFound => return Err(closed.into()),
        found => found?,
    };
    let (id, slug) = (&operation.id, &operation.tenant_slug);
    if !is_own_and_undone(&operation, &closure, &import.create.slug) {
        let why = format!("the import of {slug} closed it");
        return Err(stays_closed(why).fix(format!("see `reeve op get {id}` and `reeve tenant get {slug}`")));
    }
    if let Some(other) = Tenants::fetch(session).await?.other_live(&address.origin(), &closure.tenant) {
        return Err(stays_closed(format!("the live tenant {} came from it", other.slug)));
    }
    if import.create.trial.dry_run {
        let why = format!("{id} closed it, and was undone");
        return Err(stays_closed(why).fix("run the command without --dry-run, which reopens it"));
    }
    source.reopen().await?;
    session.print_warning(&format!("reopened the source, because {id} was undone"));
    remove_leftovers(&import.from, session).await;
    Ok(Foreign::open(address).await?)
}

fn is_own_and_undone(operation: &v1::Operation, closure: &Closure, slug: &str) -> bool {
    operation.state() == State::Undone
        && operation.tenant_id == closure.tenant
        && operation.tenant_slug == slug
}

/// Removes what a killed import left in a source that is live again. A failure is only a warning.
pub(super) async fn remove_leftovers(url: &str, session: &Session) {
    let removed: Result<(), FollowError> = async {
        let foreign = Foreign::open(&Address::parse(url)?).await?;
        foreign.remove_leftovers(&foreign.leftovers().await?, session).await
    }
    .await;
    match removed {
        // No import can have followed a server that is too old.
        Ok(()) | Err(FollowError::SourceTooOld { .. }) => {}
        Err(error) => session.print_warning(&format!(
            "warning: the source may still have an import's publication: {error}\n  \
             fix: run `reeve tenant import --from URL --clean-up`"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_import_once_undone_reopens_a_source() {
        let closure = Closure { operation: "op_1".to_owned(), tenant: "t_1".to_owned() };
        for (state, id, slug, expected) in [
            (State::Undone, "t_1", "acme", true),
            (State::Undone, "t_2", "acme", false),
            (State::Undone, "t_1", "other", false),
            (State::Done, "t_1", "acme", false),
            (State::Running, "t_1", "acme", false),
            (State::Stuck, "t_1", "acme", false),
        ] {
            let operation = v1::Operation {
                state: state.into(),
                tenant_id: id.to_owned(),
                tenant_slug: slug.to_owned(),
                ..Default::default()
            };
            assert_eq!(is_own_and_undone(&operation, &closure, "acme"), expected, "{state:?} {id} {slug}");
        }
    }
}
