//! A channel's role map. It maps each role name in the channel's files to one of a tenant's own roles.

use std::collections::BTreeMap;
use std::sync::Arc;

/// The placeholder for the tenant's id in mapped role names. The agent replaces the placeholder with the real id.
pub const TENANT: &str = "_reeve_tenant_";

/// The roles of Supabase's platform, in addition to those whose names begin with `supabase_`.
const OF_SUPABASE: [&str; 6] =
    ["postgres", "anon", "authenticated", "authenticator", "service_role", "dashboard_user"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Application,
    /// The role of read-only logins.
    Reader,
    /// The role that runs the migrations and owns the objects.
    Owner,
    /// For a role name that the tenant does not need. A grant to that name gives no client any privilege.
    None,
}

impl Role {
    pub fn parse(text: &str) -> Option<Role> {
        match text {
            "application" => Some(Role::Application),
            "reader" => Some(Role::Reader),
            "owner" => Some(Role::Owner),
            "none" => Some(Role::None),
            _ => None,
        }
    }

    /// The role's name in PostgreSQL, with [`TENANT`] in place of the tenant's id.
    pub(crate) fn sql(self) -> String {
        let suffix = match self {
            Role::Application => "",
            Role::Reader => "_read",
            Role::Owner => "_ddl",
            // `None` maps to the migration login. That login has no members and already has the owner's privileges,
            // so grants to the login change nothing.
            Role::None => "_mig",
        };
        format!("{TENANT}{suffix}")
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoleMap {
    names: Arc<BTreeMap<String, Role>>,
    /// Gives Supabase's platform roles a default mapping, so that the user need not map them all.
    pub(crate) knows_supabase: bool,
}

impl RoleMap {
    /// Builds a map from pairs of strings. Each pair has a role name from the channel's files, and the [`Role`] to map
    /// that name to. If this release does not know the `Role`, the name stays unmapped.
    pub fn new<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> RoleMap {
        let known = pairs.into_iter().filter_map(|(name, role)| Some((name.clone(), Role::parse(role)?)));
        RoleMap { names: Arc::new(known.collect()), knows_supabase: false }
    }

    /// Maps a name, unless it is mapped already.
    pub fn add(&mut self, name: &str, role: Role) {
        Arc::make_mut(&mut self.names).entry(name.to_owned()).or_insert(role);
    }

    /// This map, with a name mapped to `role` even if it is mapped already.
    pub fn with(mut self, name: &str, role: Role) -> RoleMap {
        Arc::make_mut(&mut self.names).insert(name.to_owned(), role);
        self
    }

    pub fn get(&self, name: &str) -> Option<Role> {
        let of_supabase = match name {
            "postgres" | "supabase_admin" => Some(Role::Owner),
            _ => is_of_supabase(name).then_some(Role::None),
        };
        self.names.get(name).copied().or(of_supabase.filter(|_| self.knows_supabase))
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(String::as_str)
    }

    /// The names that are mapped to `role`.
    pub fn names_of(&self, role: Role) -> Vec<&str> {
        self.names.iter().filter(|(_, one)| **one == role).map(|(name, _)| name.as_str()).collect()
    }
}

/// The flag that maps `name` to `role`, for pasting into a shell. Like SQL, the flag folds a name to lower case unless
/// the name is in double quotes.
pub fn flag(name: &str, role: &str) -> String {
    if name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-.".contains(c)) {
        return format!("--role {name}={role}");
    }
    let name = name.replace(char::is_control, "?").replace('\'', r"'\''");
    format!(r#"--role '"{name}"={role}'"#)
}

pub(crate) fn is_of_supabase(name: &str) -> bool {
    OF_SUPABASE.contains(&name) || name.starts_with("supabase_")
}
