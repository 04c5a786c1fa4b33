//! Renders PgBouncer's `auth_hba_file`. Its rules list the tenants that each PgBouncer user may connect to.
//!
//! PgBouncer logs in to PostgreSQL with the tenant's password, whoever the client is. PostgreSQL therefore cannot tell
//! the clients apart, and only these rules keep a client out of other tenants' databases.

use std::fmt::Write;

use reeve_client::v1;
use sha2::{Digest, Sha256};

/// The start of the file's first line. The rest of the line is a checksum of the rules, used to detect manual edits.
const HEADER: &str = "# Written by `reeve pgbouncer-ini`; change it with --user. ";
/// The wildcard in `--user NAME=*`. It matches every tenant in the file.
const EVERY_TENANT: &str = "*";

/// One `--user NAME=TENANT[,TENANT…]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: String,
    tenants: Vec<String>,
}

impl User {
    pub fn parse(text: &str) -> Result<User, String> {
        let shape = "write NAME=TENANT, NAME=TENANT,TENANT or 'NAME=*'";
        let (name, tenants) = text.split_once('=').ok_or(shape)?;
        let name = name.trim();
        let tenants: Vec<String> = tenants.split(',').map(|one| one.trim().to_lowercase()).collect();
        if name.is_empty() || tenants.iter().any(String::is_empty) {
            return Err(shape.to_owned());
        }
        if name.contains(|c: char| c == '"' || c.is_control()) {
            return Err("a user name cannot contain a double quote or a control character".to_owned());
        }
        let name = name.to_owned();
        Ok(User { name, tenants })
    }

    /// The tenant ids and slugs in this flag, without `*`.
    pub fn tenants(&self) -> impl Iterator<Item = &String> {
        self.tenants.iter().filter(|name| *name != EVERY_TENANT)
    }

    fn may_open(&self, tenant: &v1::Resolution) -> bool {
        let names = [EVERY_TENANT, &tenant.slug, &tenant.tenant_id];
        self.tenants.iter().any(|name| names.contains(&name.as_str()))
    }
}

/// Renders the rules. If `users` is empty, each tenant gets one allowed user, whose name is the tenant's slug.
pub fn render(users: &[User], tenants: &[&v1::Resolution]) -> String {
    // Allow every user on PgBouncer's admin database. This is safe, because PgBouncer itself restricts that database
    // to `admin_users` and `stats_users`.
    let mut rules = allow("pgbouncer", "all");
    for tenant in tenants {
        let named = users.iter().filter(|user| user.may_open(tenant));
        let default = users.is_empty().then_some(&tenant.slug);
        for user in named.map(|user| &user.name).chain(default) {
            // Quote the name, so that a name such as `all` is not read as a keyword.
            rules += &allow(&tenant.slug, &format!("\"{user}\""));
        }
    }
    format!("{HEADER}{}\n{rules}", checksum(&rules))
}

/// Whether [`render`] wrote the text, and the text has not been edited since.
pub fn is_ours(text: &str) -> bool {
    let parts = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n'));
    parts.is_some_and(|(sum, rules)| sum == checksum(rules))
}

fn allow(database: &str, user: &str) -> String {
    let mut lines = String::new();
    for (kind, address) in [("local", ""), ("host", " 0.0.0.0/0"), ("host", " ::/0")] {
        // Writing to a string cannot fail.
        let _ = writeln!(lines, "{kind} \"{database}\" {user}{address} scram-sha-256");
    }
    lines
}

fn checksum(rules: &str) -> String {
    hex::encode(&Sha256::digest(rules)[..8])
}
