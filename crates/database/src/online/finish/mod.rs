//! Removes a move's temporary objects from a complete copy, so that the copy can become the tenant's database.
//!
//! Everything that can run the tenant's code runs as the move's temporary login role (see [`login`]). The last
//! transaction disables that role and puts a comment on it. If [`prepare`] runs again, the comment shows that the copy
//! is already finished. The comment can be trusted after a failover too: it is written after the copy's rows, so a
//! standby that has the comment also has the rows.

mod views;

use reeve_proto::v1::ReplicaIdentity;
use sqlx::Connection;

use super::login::{self, run};
use super::position::{self, INCOMPLETE, SCHEMA};
use crate::backup::restore::computed::CatalogEdits;
use crate::backup::side::SideDatabase;
use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::progress::Progress;
use crate::roles;

/// The comment that is put on the temporary login role once the copy is finished.
const FINISHED: &str = "reeve: its copy is complete";
const MARK: &str = "SELECT coalesce(shobj_description(oid, 'pg_authid'), '') FROM pg_roles \
    WHERE rolname = $1 AND oid IN {our_roles} AND rolname IN (SELECT datname FROM pg_database)";

/// Prepares the copy to become the tenant's database, and returns warnings. Fails if the copy is not complete. The
/// call is safe to repeat until the copy replaces the tenant's database. After that, call [`login::remove`].
///
/// Filling materialized views with the source's rows requires `edits`. If `edits` is `None`, the views are recomputed
/// instead.
pub async fn prepare(
    side: &SideDatabase<'_>,
    edits: Option<&CatalogEdits>,
    progress: &Progress,
) -> Result<Vec<String>, Error> {
    let (server, name) = (side.server, quoted(side.name()));
    let incomplete = || {
        let why =
            format!("database {} on the target is gone, or lacks the source's last changes", side.name());
        Error::permanent(INCOMPLETE, why)
    };
    let mark = sqlx::query_scalar::<_, String>(server.fill(MARK)).bind(side.name());
    if mark.fetch_optional(server).await?.ok_or_else(incomplete)? == FINISHED {
        return Ok(Vec::new());
    }
    let mut session = login::take_over(side).await?;
    let identities = position::close(&mut session).await?.ok_or_else(incomplete)?;
    let warnings = views::fill(side, edits, &mut session, progress).await?;
    if !identities.is_empty() {
        run(&mut session, identities.iter().map(put_back).collect()).await?;
    }
    let _ = session.close().await;
    login::end_sessions(side).await?;

    let mut statements = vec![format!("DROP SCHEMA {SCHEMA} CASCADE")];
    let owner = side.owner().quoted();
    statements.extend(roles::disown(server, &[side.name().to_owned()], &owner));
    statements.push(format!("ALTER ROLE {name} NOLOGIN PASSWORD NULL"));
    statements.push(format!("COMMENT ON ROLE {name} IS {}", literal(FINISHED)));
    server.execute_ending_blockers(side.name(), &statements).await?;
    progress.advance(1);
    Ok(warnings)
}

pub(super) fn put_back(identity: &ReplicaIdentity) -> String {
    let former = match (identity.former_index.as_str(), identity.former.as_str()) {
        ("", "nothing") => "NOTHING".to_owned(),
        ("", _) => "DEFAULT".to_owned(),
        (index, _) => format!("USING INDEX {}", quoted(index)),
    };
    format!(
        "ALTER TABLE ONLY {}.{} REPLICA IDENTITY {former};",
        quoted(&identity.schema),
        quoted(&identity.table)
    )
}
