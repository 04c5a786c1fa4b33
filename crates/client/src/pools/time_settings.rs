//! Gives a pool's sessions the time zone and the order of dates that psql gets with the same login.
//!
//! sqlx sends `TimeZone = UTC` and `DateStyle = 'ISO, MDY'` at every login, which overrides all other values. A session
//! can read those of its database and its role from the catalog, and the registry sends the server's. A second login
//! could read them all, but it would exceed the connection budget.

use std::sync::Arc;

use parking_lot::Mutex;
use reeve_proto::v1::GetCredentialResponse;
use sqlx::{AssertSqlSafe, Executor, PgConnection};

use crate::trace::warn;

const INVALID_VALUE: &str = "22023";

/// The values of one pool.
pub(super) struct TimeSettings {
    server_zone: String,
    server_style: String,
    /// The statements that the newest session got. Empty if sqlx's values are the right ones.
    statements: Mutex<Arc<str>>,
}

impl TimeSettings {
    pub(super) fn new(credential: &GetCredentialResponse) -> TimeSettings {
        TimeSettings {
            server_zone: credential.server_time_zone.clone(),
            server_style: credential.server_date_style.clone(),
            statements: Mutex::new(Arc::from("")),
        }
    }

    /// Sets up a new session. `overrides` lists the `NAME=VALUE` settings of its role and its database, the strongest
    /// first.
    pub(super) async fn apply(&self, session: &mut PgConnection, overrides: &[String]) -> sqlx::Result<()> {
        let mut statements = self.statements_for(overrides);
        if !statements.is_empty() {
            match session.execute(AssertSqlSafe(statements.clone())).await {
                Ok(_) => {}
                // PostgreSQL ignores such a value at a login too.
                Err(sqlx::Error::Database(error)) if error.code().as_deref() == Some(INVALID_VALUE) => {
                    warn!(%error, "the server rejects the tenant's time zone or date style");
                    statements.clear();
                }
                Err(error) => return Err(error),
            }
        }
        *self.statements.lock() = statements.into();
        Ok(())
    }

    /// The statements to run after `RESET ALL`.
    pub(super) fn statements(&self) -> Arc<str> {
        self.statements.lock().clone()
    }

    fn statements_for(&self, overrides: &[String]) -> String {
        let own = |name: &str| {
            let mut all = overrides.iter().filter_map(|one| one.split_once('='));
            all.find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, value)| value)
        };
        let mut sql = String::new();
        let zone = own("TimeZone").unwrap_or(&self.server_zone);
        if !["", "UTC"].contains(&zone) {
            sql += &set("TimeZone", zone);
        }
        // A value may name only the style or only the order, and then keeps the other part of the server's value.
        let styles = [self.server_style.as_str(), own("DateStyle").unwrap_or_default()];
        if styles.iter().any(|style| !["", "ISO, MDY"].contains(style)) {
            sql.extend(
                styles.into_iter().filter(|style| !style.is_empty()).map(|style| set("DateStyle", style)),
            );
            // sqlx can parse only this style.
            sql += &set("DateStyle", "ISO");
        }
        sql
    }
}

fn set(name: &str, value: &str) -> String {
    format!("SET {name} = E'{}';", value.replace('\\', r"\\").replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_strongest_value_is_set_unless_sqlx_has_set_it() {
        let iso_dmy = "SET DateStyle = E'iso, dmy';SET DateStyle = E'SQL';SET DateStyle = E'ISO';";
        for (zone, style, overrides, expected) in [
            ("", "", vec![], ""),
            ("UTC", "ISO, MDY", vec!["work_mem=8MB"], ""),
            ("Asia/Tokyo", "", vec![], "SET TimeZone = E'Asia/Tokyo';"),
            ("Asia/Tokyo", "", vec!["TimeZone=UTC", "TimeZone=America/Lima"], ""),
            ("", "", vec![r"timezone=a'\"], r"SET TimeZone = E'a''\\';"),
            ("", "iso, dmy", vec!["DateStyle=SQL"], iso_dmy),
        ] {
            let settings = TimeSettings::new(&GetCredentialResponse {
                server_time_zone: zone.to_owned(),
                server_date_style: style.to_owned(),
                ..Default::default()
            });
            let overrides: Vec<String> = overrides.into_iter().map(str::to_owned).collect();
            assert_eq!(settings.statements_for(&overrides), expected);
        }
    }
}
