//! Finds what automatic grants would open against the intent of a channel's migrations.
//!
//! A review runs only in a scratch database: the trial of a push, or the template of `rollout exec`. So it stops a new
//! version, and never changes a tenant. Only a tenant that is created at an older, pinned version is checked itself.
//!
//! In a tenant, `PUBLIC` may call no routine, so a revocation from `PUBLIC` leaves no trace in the catalogs. During a
//! review, `PUBLIC` gets the privileges that it has by default in PostgreSQL, and the catalogs then show what it lost.

use reeve_domain::consequence::some_names;
use reeve_schema::roles::TENANT;
use reeve_schema::{Grants, Migration, Setup};
use sqlx::{PgConnection, Row};

use super::{OWN_PATH, execute_each, run, unusable};
use crate::error::Error;
use crate::identifiers::{literal, tenants_own};
use crate::schema::pending::Pending;
use crate::schema::runner::Runner;
use crate::server::adopted::with_this_tenant;

const VIEWS: &str = include_str!("review_views.sql");
/// The owner's routines, and whether the application has a grant of its own on each.
const ROUTINES: &str = "(SELECT *, EXISTS (SELECT FROM aclexplode(proacl) WHERE grantee = to_regrole({this_tenant})::oid) AS is_granted
    FROM pg_proc f WHERE oid >= 16384 AND proowner = current_user::regrole AND pronamespace <> '_reeve'::regnamespace
        AND NOT EXISTS (SELECT FROM pg_depend d WHERE (d.classid, d.objid, d.deptype) = (f.tableoid, f.oid, 'e'))) AS routines";
/// Selects a row if new routines are closed to `PUBLIC`.
const CLOSED_BY_DEFAULT: &str = "SELECT '', '' FROM pg_default_acl
    WHERE defaclrole = current_user::regrole AND defaclnamespace = 0 AND defaclobjtype = 'f'
        AND 0 NOT IN (SELECT grantee FROM aclexplode(defaclacl))";

/// What a scratch database had before the migrations ran.
pub struct Review {
    /// The views that were open already, with and without their schema.
    views: Vec<(String, String)>,
    /// The OIDs of the routines that were closed to the application, as an SQL literal of an array.
    closed: String,
}

impl Review {
    /// Call it after [`super::prepare`], in a session that acts as the owner role. Returns `None` if the channel has no
    /// automatic grants.
    pub async fn begin(session: &mut PgConnection, setup: &Setup) -> Result<Option<Review>, Error> {
        if setup.grants == Some(Grants::Stated) {
            return Ok(None);
        }
        let closed =
            pairs(session, &format!("SELECT oid::text, '' FROM {ROUTINES} WHERE NOT is_granted")).await?;
        let closed: Vec<String> = closed.into_iter().map(|(oid, _)| oid).collect();
        let closed = literal(&format!("{{{}}}", closed.join(",")));
        let review = Review { views: pairs(session, VIEWS).await?, closed };
        run(session, review.change_public("GRANT", "TO")).await?;
        Ok(Some(review))
    }

    /// Applies a version that a push adds, and fails if that opens a view. A tenant can stay at any such version, so a
    /// later one cannot make up for it. `files` are the files up to and including this version.
    pub async fn apply_new_version(
        runner: &mut Runner<'_>,
        version: &Pending<'_>,
        files: &[&Migration],
    ) -> Result<(), Error> {
        super::grant(runner.session, &runner.setup).await?;
        let before = pairs(runner.session, VIEWS).await?;
        version.apply(runner).await?;
        super::grant(runner.session, &runner.setup).await?;
        let mut views = pairs(runner.session, VIEWS).await?;
        let grants = grants_to_application(files);
        views.retain(|view| {
            !before.contains(view) && !grants.iter().any(|grant| grant.contains(&words(&view.1)))
        });
        if views.is_empty() {
            return Ok(());
        }
        let place = format!("In {} or before it", version.migration.file.path);
        Err(unusable(open_views(&views, &place)))
    }

    /// Fails if a view is open in a new tenant that is pinned at an older version. The versions of a channel's first
    /// push are checked only by their end result. Call it after [`super::grant`].
    pub async fn check_pinned(
        session: &mut PgConnection,
        setup: &Setup,
        files: &[&Migration],
    ) -> Result<(), Error> {
        if setup.grants == Some(Grants::Stated) {
            return Ok(());
        }
        let mut views = pairs(session, VIEWS).await?;
        let grants = grants_to_application(files);
        views.retain(|view| !grants.iter().any(|grant| grant.contains(&words(&view.1))));
        match views.is_empty() {
            true => Ok(()),
            false => {
                Err(unusable(open_views(&views, "Choose a later version. Or, in a migration up to this one")))
            }
        }
    }

    /// Call it after [`super::grant`]. `files` is `None` if a migration tool has run instead of files.
    pub async fn finish(
        self,
        session: &mut PgConnection,
        files: Option<Vec<&Migration>>,
    ) -> Result<(), Error> {
        let revoked = format!(
            "SELECT oid::regprocedure::text, proname::text FROM {ROUTINES} WHERE prosecdef AND is_granted \
             AND prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype) \
             AND NOT has_function_privilege('public', oid, 'EXECUTE') AND oid <> ALL ({}::oid[]) ORDER BY 1",
            self.closed
        );
        let mut routines = pairs(session, &revoked).await?;
        // A template does not keep default privileges, so the review of a later version would not see this.
        let loses_default = files.is_none() && !pairs(session, CLOSED_BY_DEFAULT).await?.is_empty();
        run(session, self.change_public("REVOKE", "FROM")).await?;
        let mut views = pairs(session, VIEWS).await?;

        let grants = grants_to_application(files.as_deref().unwrap_or_default());
        let is_named = |name: &str| grants.iter().any(|grant| grant.contains(&words(name)));
        views.retain(|view| !self.views.contains(view) && !is_named(&view.1));
        let grants_all = ["functions", "procedures", "routines"].into_iter().any(is_named);
        routines.retain(|routine| !grants_all && !is_named(&routine.1));

        let mut problems = Vec::new();
        if !views.is_empty() {
            problems.push(open_views(&views, "In a migration"));
        }
        if !routines.is_empty() {
            problems.push(format!(
                "the SECURITY DEFINER routine {} is revoked from PUBLIC, but the application would keep its automatic \
                 grant. To close it, add REVOKE ALL ON ROUTINE ... FROM CURRENT_USER. If the application calls it, \
                 remove the revocation, or grant it to the application's role in a file",
                some_names(routines.iter().map(|routine| &routine.0))
            ));
        }
        if loses_default {
            problems.push(
                "ALTER DEFAULT PRIVILEGES ... FROM PUBLIC would not keep the application from calling new routines. \
                 Remove it, and close each such routine with REVOKE ALL ON ROUTINE ... FROM CURRENT_USER"
                    .to_owned(),
            );
        }
        if problems.is_empty() { Ok(()) } else { Err(unusable(problems.join("; also, "))) }
    }

    /// SQL that grants or revokes the privileges that `PUBLIC` has during the review.
    fn change_public(&self, verb: &str, direction: &str) -> String {
        let each = execute_each(&format!(
            "SELECT format('{verb} EXECUTE ON ROUTINE %s {direction} PUBLIC', oid::regprocedure) FROM {ROUTINES} \
             WHERE oid <> ALL ({}::oid[])",
            self.closed
        ));
        with_this_tenant(&format!(
            "{OWN_PATH}; ALTER DEFAULT PRIVILEGES {verb} EXECUTE ON FUNCTIONS {direction} PUBLIC; {each}"
        ))
    }
}

/// Describes views that bypass row security. `place` says where to correct them.
fn open_views(views: &[(String, String)], place: &str) -> String {
    format!(
        "automatic grants would let the application bypass row-level security through {}. {place}, apply the \
         policies with ALTER VIEW ... SET (security_invoker = true), which a materialized view cannot do; or show \
         all rows with GRANT SELECT ON ... TO PUBLIC; or grant or revoke the view for the application's role",
        some_names(views.iter().map(|view| &view.0))
    )
}

/// Runs a query for two columns of text.
async fn pairs(session: &mut PgConnection, query: &str) -> Result<Vec<(String, String)>, Error> {
    let sql = tenants_own(with_this_tenant(&format!("{OWN_PATH}; {query}")));
    let mut found: Vec<(String, String)> = Vec::new();
    for row in sqlx::raw_sql(sql).fetch_all(session).await? {
        found.push((row.try_get(0)?, row.try_get(1)?));
    }
    Ok(found)
}

/// The [`words`] of each grant to the application's role, also in a `DO` block. The catalogs cannot tell such a grant
/// from the automatic one.
fn grants_to_application(files: &[&Migration]) -> Vec<String> {
    let statements = files.iter().flat_map(|file| &file.up.statements);
    let parts =
        statements.filter(|one| one.sql.contains(TENANT)).flat_map(|one| one.sql.split(';')).map(words);
    let grants = parts.filter(|part| !part.contains(" revoke ") && part.contains(&words(TENANT)));
    grants.filter_map(|part| Some(part[part.find(" grant ")?..].to_owned())).collect()
}

/// The words of the text in lower case, each between spaces.
fn words(text: &str) -> String {
    let all = text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    format!(" {} ", all.collect::<Vec<_>>().join(" ").to_lowercase())
}
