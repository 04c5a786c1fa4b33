//! Reads and writes a tenant's mark. The mark records whether a step has put the tenant in service ("open") or closed
//! it for a move ("frozen"). It is stored on the server, so that the next acting agent can read it.
//!
//! The mark is the comment on the tenant's migration role, and the tenant's own logins cannot change that comment.
//! (The comment on the `_ddl` role is already used for the database's settings.)

use std::collections::BTreeMap;

use reeve_database::identifiers::{Ident, RoleSuffix, literal};
use reeve_database::online::closing;
use reeve_database::{Error, Server, admission};
use reeve_domain::TenantId;

const ALL: &str = "SELECT left(rolname, 14), description FROM pg_shdescription, pg_get_userbyid(objoid) AS rolname \
    WHERE classoid = 'pg_authid'::regclass AND rolname ~ '^t_[0-9a-f]{12}_mig$' AND (objoid IN {our_roles}) IS TRUE";

/// A tenant without a mark is being created or removed, and is never admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    /// The tenant may connect whenever the registry allows it.
    Open,
    /// The tenant is moving. Its database is closed until the move ends or is undone.
    Frozen,
}

impl Mark {
    fn text(self) -> &'static str {
        match self {
            Mark::Open => admission::IN_SERVICE,
            Mark::Frozen => closing::MARK,
        }
    }

    fn parse(text: &str) -> Option<Mark> {
        [Mark::Open, Mark::Frozen].into_iter().find(|mark| mark.text() == text)
    }
}

pub(super) async fn all(server: &Server) -> Result<BTreeMap<TenantId, Mark>, Error> {
    let rows: Vec<(String, String)> = sqlx::query_as(server.fill(ALL)).fetch_all(server).await?;
    let parse = |(id, text): (String, String)| Some((TenantId::parse(&id).ok()?, Mark::parse(&text)?));
    Ok(rows.into_iter().filter_map(parse).collect())
}

pub(super) async fn of(server: &Server, tenant: &TenantId) -> Result<Option<Mark>, Error> {
    let query = sqlx::query_scalar("SELECT shobj_description(to_regrole($1)::oid, 'pg_authid')");
    let role = Ident::role(tenant, RoleSuffix::Mig);
    let text: Option<String> = query.bind(role.as_str()).fetch_one(server).await?;
    Ok(text.as_deref().and_then(Mark::parse))
}

/// Sets or removes the tenant's mark. The tenant's roles must exist.
pub(super) async fn set(server: &Server, tenant: &TenantId, mark: Option<Mark>) -> Result<(), Error> {
    let comment = mark.map_or("NULL".to_owned(), |mark| literal(mark.text()));
    let role = Ident::role(tenant, RoleSuffix::Mig).quoted();
    let statement = [format!("COMMENT ON ROLE {role} IS {comment}")];
    server.execute_ending_blockers("postgres", &statement).await
}
