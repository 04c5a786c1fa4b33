//! Decides in which phase each entry of a dump is restored, and how messages name the entry's object.

use reeve_domain::TenantId;

use crate::backup::archive::Entry;

/// The phases of a restore, in execution order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Schemas and extensions. Some of them exist already, and only a superuser can create certain extensions.
    Extensions,
    Definitions,
    Rows,
    Indexes,
    /// Sequences' values, triggers, rules and the like.
    AfterRows,
    ForeignKeys,
    /// Policies come late, because they would hide rows from constraint validation.
    Policies,
    /// Grants, revokes and default privileges.
    Privileges,
    /// Refreshes of materialized views. They follow the policies, because a refresh must see only the rows that the
    /// policies allow.
    Refresh,
    Comments,
    /// Only an uploaded dump has these entries.
    Publications,
    /// Not restored: the dump's own settings, and objects that are specific to the source server.
    Never,
}

pub(super) fn phase(entry: &Entry) -> Phase {
    let is_on = |kinds: &[&str]| kinds.iter().any(|kind| entry.name.starts_with(kind));
    match entry.kind.as_str() {
        "ENCODING"
        | "STDSTRINGS"
        | "SEARCHPATH"
        | "DATABASE"
        | "DATABASE PROPERTIES"
        | "SECURITY LABEL"
        | "STATISTICS DATA" => Phase::Never,
        kind if kind.starts_with("PUBLICATION") => Phase::Publications,
        "COMMENT" if is_on(&["PUBLICATION "]) => Phase::Publications,
        kind if kind.starts_with("SUBSCRIPTION") => Phase::Never,
        "COMMENT" if is_on(&["DATABASE ", "EXTENSION ", "SUBSCRIPTION "]) => Phase::Never,
        "ACL" if is_on(&["DATABASE ", "LARGE OBJECT"]) => Phase::Never,
        // An uploaded dump has the agent's triggers if the tenant's writes were frozen, or blocked by a quota, when
        // the dump was made.
        _ if entry.is_agent_trigger() => Phase::Never,
        "SCHEMA" | "EXTENSION" => Phase::Extensions,
        "TABLE DATA" | "BLOB" | "BLOB METADATA" | "BLOBS" => Phase::Rows,
        "INDEX" | "CONSTRAINT" => Phase::Indexes,
        "FK CONSTRAINT" => Phase::ForeignKeys,
        "POLICY" | "ROW SECURITY" => Phase::Policies,
        "ACL" | "DEFAULT ACL" => Phase::Privileges,
        "MATERIALIZED VIEW DATA" => Phase::Refresh,
        "COMMENT" => Phase::Comments,
        kind if entry.is_after_rows || kind == "SEQUENCE SET" => Phase::AfterRows,
        _ => Phase::Definitions,
    }
}

/// The name of the entry's object in messages. After the restore, the definitions are compared with the backup's. That
/// comparison must use the same name, or else an object that failed to restore would be reported twice.
pub(super) fn object(entry: &Entry) -> String {
    let (kind, schema, name) = (entry.kind.to_lowercase(), &entry.schema, &entry.name);
    let prefix = if schema.is_empty() { String::new() } else { format!("{schema}.") };
    match (kind.as_str(), name.split_once(' ')) {
        ("constraint" | "fk constraint" | "check constraint", Some((table, name))) => {
            format!("constraint {name} on {prefix}{table}")
        }
        ("trigger" | "policy" | "rule", Some((table, name))) => format!("{kind} {name} on {prefix}{table}"),
        ("comment" | "acl", _) => format!("{kind} on {name}"),
        ("table data", _) => format!("table {prefix}{name}"),
        ("materialized view data", _) => format!("materialized view {prefix}{name}"),
        _ => format!("{kind} {prefix}{name}"),
    }
}

/// Whether SQL from a dump may need the `search_path` to find an operator. The syntax forms listed here use an
/// operator implicitly, so the dump cannot qualify that operator with its schema.
pub(super) fn has_implicit_operator(sql: &str) -> bool {
    ["IS DISTINCT FROM", "NULLIF(", "USING (", "CASE ", " IN (", "ROW("].iter().any(|form| sql.contains(form))
}

/// Replaces each tenant role name in `sql` with the name of the corresponding role of `tenant`.
pub(super) fn with_roles_of(tenant: &TenantId, sql: &str) -> String {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_';
    let replace = |piece: &str| {
        let word = piece.trim_end_matches(is_separator);
        match word.split_at_checked(tenant.as_str().len()) {
            Some((id, "" | "_a" | "_b" | "_ddl" | "_mig" | "_read" | "_login" | "_former"))
                if TenantId::parse(id).is_ok() =>
            {
                format!("{tenant}{}", &piece[id.len()..])
            }
            _ => piece.to_owned(),
        }
    };
    sql.split_inclusive(is_separator).map(replace).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_have_a_phase_and_the_name_that_the_comparison_uses() {
        for (kind, name, expected, label) in [
            ("FK CONSTRAINT", "bed fk", Phase::ForeignKeys, "constraint fk on app.bed"),
            ("POLICY", "bed see", Phase::Policies, "policy see on app.bed"),
            ("TABLE DATA", "bed", Phase::Rows, "table app.bed"),
            ("SEQUENCE SET", "id", Phase::AfterRows, "sequence set app.id"),
            ("MATERIALIZED VIEW DATA", "m", Phase::Refresh, "materialized view app.m"),
            ("COMMENT", "TABLE bed", Phase::Comments, "comment on TABLE bed"),
            ("COMMENT", "EXTENSION citext", Phase::Never, "comment on EXTENSION citext"),
            ("ACL", "DATABASE app", Phase::Never, "acl on DATABASE app"),
            ("PUBLICATION TABLE", "p", Phase::Publications, "publication table app.p"),
            ("SUBSCRIPTION", "s", Phase::Never, "subscription app.s"),
        ] {
            let entry = Entry {
                kind: kind.to_owned(),
                schema: "app".to_owned(),
                name: name.to_owned(),
                ..Entry::default()
            };
            assert_eq!((phase(&entry), object(&entry).as_str()), (expected, label));
        }
    }

    #[test]
    fn only_complete_tenant_role_names_are_replaced() {
        let sql = "GRANT ALL ON t_0123456789ab_notes, at_0123456789ab, bệnh_nhân_mới TO t_0123456789ab, t_0123456789ab_ddl";
        assert_eq!(
            with_roles_of(&TenantId::from_random(1), sql),
            "GRANT ALL ON t_0123456789ab_notes, at_0123456789ab, bệnh_nhân_mới TO t_000000000001, t_000000000001_ddl"
        );
    }
}
