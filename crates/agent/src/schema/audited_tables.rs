//! Marks the tables whose reads and writes pgaudit records.
//!
//! pgaudit logs each use of a table on which the role in `pgaudit.role` has the privilege for that use. That role cannot
//! log in and has no members, so its privileges are only marks. They are replicated and backed up with the table.

use reeve_schema::Setup;
use sqlx::{PgConnection, Row};

use crate::backup::roles::create_if_missing;
use crate::postgres::identifiers::{literal, tenants_own};
use crate::postgres::{Error, Instance};

pub(crate) const AUDIT_ROLE: &str = "ctl_audit";
const UNSEEN: &str = include_str!("audited_tables_unseen.sql");
/// Its comment holds, as JSON, the list that was last applied.
const LEDGER: &str = "_reeve.schema_migrations";
const NAMED_MAX: usize = 10;
const MATCHED: &str = include_str!("audited_tables.sql");

/// The role is created only where it is needed, because an agent of release 0.2 reports it as unknown.
pub(crate) async fn create_role(host: &Instance) -> Result<(), Error> {
    host.in_one_transaction("postgres", &[create_if_missing(AUDIT_ROLE, "NOLOGIN")])
        .await
}

/// Call it before [`mark_statement`] runs.
pub(crate) async fn prepare(host: &Instance, setup: &Setup) -> Result<(), Error> {
    match patterns(setup).is_empty() {
        true => Ok(()),
        false => create_role(host).await,
    }
}

/// SQL that marks the channel's tables, for a transaction whose `search_path` is the catalog.
pub(super) fn mark_statement(setup: &Setup) -> Option<String> {
    let lacking = format!(
        "SELECT DISTINCT id FROM ({}) AS m WHERE (SELECT count(DISTINCT privilege_type) FROM pg_class, aclexplode(relacl) \
         WHERE oid = id AND grantee = '{AUDIT_ROLE}'::regrole) < 4",
        matched(setup)
    );
    let grant = for_each(
        &lacking,
        &format!("GRANT SELECT, INSERT, UPDATE, DELETE ON %s TO {AUDIT_ROLE}"),
    );
    (!patterns(setup).is_empty()).then_some(grant)
}

/// Makes the marks match the channel's list, and returns warnings about what is not audited.
///
/// A table that a migration has renamed or detached keeps its mark. Marks are removed only when the list has lost a
/// name, and only at the newest version, for which the list is written.
pub(crate) async fn settle(
    host: &Instance,
    session: &mut PgConnection,
    setup: &Setup,
    is_newest: bool,
) -> Result<Settled, Error> {
    let mut settled = Settled::default();
    if setup.audited_tables.is_none() {
        return Ok(settled);
    }
    let mut script = vec!["SET LOCAL search_path = pg_catalog, pg_temp".to_owned()];
    script.extend(mark_statement(setup));
    if is_newest {
        let matched = matched(setup);
        let list = literal(&serde_json::json!({"version": 1, "audited_tables": patterns(setup)}).to_string());
        let applied =
            format!("substring(obj_description(to_regclass('{LEDGER}'), 'pg_class') FROM '^[{{].*')");
        let has_shrunk = format!(
            "coalesce(NOT {list}::jsonb @> {applied}::jsonb, {})",
            patterns(setup).is_empty()
        );
        let surplus = format!(
            "SELECT objid FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid = to_regrole('{AUDIT_ROLE}') \
             AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) \
             AND classid = 'pg_class'::regclass AND {has_shrunk} EXCEPT SELECT id FROM ({matched}) AS m"
        );
        script.push(for_each(&surplus, &format!("REVOKE ALL ON %s FROM {AUDIT_ROLE}")));
        let is_new = format!("coalesce({applied} <> {list}, {})", !patterns(setup).is_empty());
        let note = format!("BEGIN IF {is_new} THEN COMMENT ON TABLE {LEDGER} IS {list}; END IF; END");
        script.push(format!("DO {}", literal(&note)));
        script.push(format!(
            "SELECT unnest({}) EXCEPT SELECT pattern FROM ({matched}) AS m",
            array(setup)
        ));
    }
    for row in sqlx::raw_sql(tenants_own(script.join(";\n")))
        .fetch_all(&mut *session)
        .await?
    {
        settled.unmatched.push(row.try_get(0)?);
    }
    if !patterns(setup).is_empty() {
        for row in sqlx::raw_sql(UNSEEN).fetch_all(session).await? {
            settled.unseen.push(row.try_get(0)?);
        }
        let is_loaded = sqlx::query_scalar("SELECT current_setting('shared_preload_libraries') ~ 'pgaudit'");
        settled.lacks_pgaudit = !is_loaded.fetch_one(host).await.unwrap_or(true);
    }
    Ok(settled)
}

/// What is not audited, although the channel asks for it.
#[derive(Default)]
pub(crate) struct Settled {
    unmatched: Vec<String>,
    unseen: Vec<String>,
    lacks_pgaudit: bool,
}

impl Settled {
    pub(crate) fn missing_tables(&self) -> Option<String> {
        let names = self.unmatched.join(", ");
        (!names.is_empty()).then(|| {
            format!("no table matches {names} of the channel's audited tables; push with --audit-tables and the present names")
        })
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let inactive = "no read or write is audited, because this server runs without pgaudit; install it";
        let inactive = self.lacks_pgaudit.then(|| inactive.to_owned());
        let unseen = (!self.unseen.is_empty()).then(|| {
            let named = self.unseen[..self.unseen.len().min(NAMED_MAX)].join(", ");
            format!(
                "pgaudit does not record what SECURITY DEFINER functions and foreign keys do to audited tables. {} may \
                 use them: {named}",
                self.unseen.len()
            )
        });
        self.missing_tables()
            .into_iter()
            .chain(inactive)
            .chain(unseen)
            .collect()
    }
}

fn patterns(setup: &Setup) -> &[String] {
    setup.audited_tables.as_deref().unwrap_or_default()
}

fn array(setup: &Setup) -> String {
    let patterns: Vec<String> = patterns(setup).iter().map(|pattern| literal(pattern)).collect();
    format!("ARRAY[{}]::text[]", patterns.join(", "))
}

fn matched(setup: &Setup) -> String {
    MATCHED.replace("$patterns)", &format!("{})", array(setup)))
}

/// Runs `command` for each table whose OID the query returns.
fn for_each(query: &str, command: &str) -> String {
    let block = format!(
        "DECLARE one oid; BEGIN FOR one IN {query} LOOP EXECUTE format('{command}', one::regclass); END LOOP; END"
    );
    format!("DO {}", literal(&block))
}
