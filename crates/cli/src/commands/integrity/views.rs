//! Output for the results of integrity checks.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, Show, col, lines, plain, spare, table, time, to_the_second, wide, wrap};

#[derive(Debug, Serialize)]
pub struct Results {
    pub databases: Vec<Database>,
}

#[derive(Debug, Serialize)]
pub struct Database {
    /// Empty in the row for data that belongs to no tenant, such as the shared catalogs.
    pub tenant_id: String,
    pub slug: String,
    pub member: String,
    pub primary: bool,
    pub state: String,
    pub detail: String,
    pub check_time: String,
    pub amcheck: bool,
    pub pending: bool,
    pub damage_time: String,
}

impl From<Vec<v1::DatabaseIntegrity>> for Results {
    fn from(databases: Vec<v1::DatabaseIntegrity>) -> Results {
        let database = |one: v1::DatabaseIntegrity| Database {
            state: plain(one.state().as_str_name(), "STATE_"),
            tenant_id: one.tenant_id,
            slug: one.slug,
            member: one.member,
            primary: one.primary,
            detail: one.detail,
            check_time: time(one.check_time),
            amcheck: one.amcheck,
            pending: one.pending,
            damage_time: time(one.damage_time),
        };
        Results { databases: databases.into_iter().map(database).collect() }
    }
}

impl Database {
    fn row(&self) -> Vec<String> {
        let checks = match (self.check_time.is_empty(), self.amcheck) {
            (true, _) => "",
            (false, true) => "pages, amcheck",
            (false, false) => "pages",
        };
        let pending = if self.pending { " (checking)" } else { "" };
        vec![
            if self.slug.is_empty() { "(server)" } else { &self.slug }.to_owned(),
            self.member.clone(),
            if self.primary { "primary" } else { "standby" }.to_owned(),
            self.state.replace('_', " ") + pending,
            to_the_second(&self.check_time),
            checks.to_owned(),
            self.detail.clone(),
            self.tenant_id.clone(),
        ]
    }
}

impl Show for Results {
    fn lines(&self) -> Vec<String> {
        lines(&self.databases)
    }

    fn page(&self) -> Page {
        let head = [
            col("TENANT"),
            col("MEMBER"),
            col("ROLE"),
            col("STATE"),
            spare("CHECKED"),
            spare("CHECKS"),
            wrap("DETAIL"),
            wide("ID"),
        ];
        table(head, self.databases.iter().map(Database::row))
    }
}
