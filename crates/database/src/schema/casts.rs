//! Describes the types in a change of a column's type, and knows the casts that lose no value.

use sqlx::Row;
use sqlx::postgres::PgRow;

const INTEGERS: [&str; 3] = ["int2", "int4", "int8"];
/// Without numbers in parentheses, these types can still be limited: `char` is `char(1)`, and `interval` has fields.
const LIMITED: [&str; 3] = ["bit", "bpchar", "interval"];

pub(super) struct Type {
    /// As it is written in SQL, with its modifiers.
    pub sql: String,
    /// The name in `pg_type`, or `anyenum`. Empty for any other type that is not built in.
    name: String,
    /// The numbers in parentheses.
    modifiers: Vec<i32>,
}

impl Type {
    /// The query for [`Type::read`].
    pub fn query(oid: i64) -> String {
        format!(
            "SELECT CASE WHEN oid < 16384 THEN typname::text WHEN typtype = 'e' THEN 'anyenum' ELSE '' END \
             FROM pg_type WHERE oid = '{oid}'"
        )
    }

    pub fn read(sql: &str, rows: &[PgRow]) -> sqlx::Result<Type> {
        let inner = sql.split(['(', ')']).nth(1).unwrap_or_default();
        Ok(Type {
            sql: sql.to_owned(),
            name: rows.first().ok_or(sqlx::Error::RowNotFound)?.try_get(0)?,
            modifiers: inner.split(',').filter_map(|number| number.trim().parse().ok()).collect(),
        })
    }

    /// A cast between built-in types runs no code of a tenant's.
    pub fn is_built_in(&self) -> bool {
        !["", "anyenum"].contains(&self.name.as_str())
    }

    /// Whether a cast to `new` keeps every value for which it does not fail.
    pub fn always_fits(&self, new: &Type) -> bool {
        let (from, to) = (self.name.as_str(), new.name.as_str());
        let (old_size, new_size) = (self.modifiers.first(), new.modifiers.first());
        let scale = |of: &Type| of.modifiers.get(1).copied().unwrap_or(0);
        match (from, to) {
            _ if self.sql == new.sql => true,
            (_, "text" | "varchar") if new_size.is_none() => true,
            ("varchar", "varchar") => old_size.is_some() && old_size <= new_size,
            ("text" | "varchar" | "anyenum", "anyenum") | ("json", "jsonb") => true,
            ("int2" | "int4" | "float4", "float8") | ("date", "timestamp" | "timestamptz") => true,
            ("timestamp", "timestamp" | "timestamptz") | ("timestamptz", "timestamptz") => {
                old_size.unwrap_or(&6) <= new_size.unwrap_or(&6)
            }
            ("numeric", "numeric") => new_size.is_none() || (old_size.is_some() && scale(self) <= scale(new)),
            _ if INTEGERS.contains(&from) => INTEGERS.contains(&to) || (to == "numeric" && scale(new) >= 0),
            _ => {
                self.is_built_in()
                    && from == to
                    && new_size.is_none()
                    && !LIMITED.contains(&to.trim_start_matches('_'))
            }
        }
    }

    /// The condition that `column`, which has this type, differs after its casts to `types` and back.
    pub fn changes(&self, column: &str, types: &[Type]) -> String {
        let back = cast(&cast(column, types), types.iter().rev().skip(1).chain([self]));
        // Many types have no equality. But as text, 20.00 would differ from 20.
        match self.name.as_str() {
            "numeric" | "_numeric" => format!("{column} OPERATOR(pg_catalog.<>) {back}"),
            _ => format!(
                "{column}::pg_catalog.text OPERATOR(pg_catalog.<>) {back}::pg_catalog.text COLLATE pg_catalog.\"C\""
            ),
        }
    }
}

/// Casts a value to each type in turn.
pub(super) fn cast<'a>(value: &str, types: impl IntoIterator<Item = &'a Type>) -> String {
    types.into_iter().fold(value.to_owned(), |value, to| format!("CAST({value} AS {})", to.sql))
}
