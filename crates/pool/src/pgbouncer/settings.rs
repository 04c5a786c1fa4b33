//! Renders the pool's `pgbouncer.ini` and its list of users.

use std::collections::BTreeMap;
use std::path::Path;

use reeve_cli_core::failure::Failure;

use super::{Mode, Options, admin};

pub(super) const TENANTS_FILE: &str = "tenants.ini";
/// The CA certificates of the cluster's own servers. `ConfigWriter` writes this file.
pub(super) const ROOTS_FILE: &str = "tenants.ini.crt";
pub(super) const USERS_FILE: &str = "users.txt";

/// PgBouncer's major and minor version.
pub(super) type Version = (u32, u32);
/// From this version on, prepared statements work with transaction pooling.
const PREPARED_STATEMENTS_SINCE: Version = (1, 21);

/// The default settings, which `--set` can override.
const DEFAULTS: &[(&str, &str)] = &[
    ("max_client_conn", "10000"),
    ("server_idle_timeout", "30"),
    // How long a query waits for a new primary.
    ("query_wait_timeout", "30"),
    // After a failed login, PgBouncer refuses the tenant's queries for this long.
    ("server_login_retry", "1"),
    ("log_connections", "0"),
    ("log_disconnections", "0"),
    ("log_stats", "0"),
];

/// Settings with these prefixes control authentication, addresses and the pool mode, so `--set` cannot change them.
const RESERVED: &[&str] = &[
    "admin_users",
    "auth_",
    "conffile",
    "listen_addr",
    "listen_port",
    "pool_mode",
    "server_tls_ca_file",
    "server_tls_sslmode",
    "so_reuseport",
    "unix_socket_",
    "user",
];

/// Parses the value of one `--set` flag.
pub fn parse(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    let name = name.trim().to_lowercase();
    if name.is_empty()
        || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        || value.contains(char::is_control)
    {
        return Err("write NAME=VALUE on one line".to_owned());
    }
    if RESERVED.iter().any(|start| name.starts_with(start)) {
        return Err(format!(
            "the pool sets {name} itself; see --listen, --mode and --user, or use `reeve pgbouncer-ini`"
        ));
    }
    Ok((name, value.trim().to_owned()))
}

pub(super) fn supports_prepared_statements(mode: Mode, version: Version) -> bool {
    mode == Mode::Session || version >= PREPARED_STATEMENTS_SINCE
}

pub(super) fn ini(options: &Options, version: Version, folder: &Path) -> String {
    let path = |name: &str| folder.join(name).display().to_string();
    let mut all: BTreeMap<&str, String> =
        DEFAULTS.iter().map(|&(name, value)| (name, value.into())).collect();
    if !supports_prepared_statements(options.mode, version) {
        // Reset the server connection after each transaction.
        // Otherwise a client could run another client's prepared statement of the same name.
        all.insert("server_reset_query_always", "1".into());
    } else if options.mode == Mode::Transaction {
        all.insert("max_prepared_statements", "200".into());
    }
    all.extend(options.settings.iter().map(|(name, value)| (name.as_str(), value.clone())));
    // JDBC sends the startup parameter `extra_float_digits`. PgBouncer can safely ignore it, because PostgreSQL 12
    // and later print floats exactly by default.
    let ignored = all.entry("ignore_startup_parameters").or_default();
    *ignored = format!("extra_float_digits,{ignored}").trim_end_matches(',').to_owned();
    let (mode, size) = match options.mode {
        Mode::Transaction => ("transaction", "8"),
        // The pool size is high, because the application's own pool already limits the number of connections.
        Mode::Session => ("session", "100"),
    };
    all.entry("default_pool_size").or_insert_with(|| size.into());
    all.extend([
        ("admin_users", admin::USER.into()),
        ("auth_file", path(USERS_FILE)),
        ("auth_type", "scram-sha-256".into()),
        ("listen_addr", options.listen.ip().to_string()),
        ("listen_port", options.listen.port().to_string()),
        ("pool_mode", mode.into()),
        ("server_tls_ca_file", path(ROOTS_FILE)),
        ("server_tls_sslmode", "verify-full".into()),
        ("unix_socket_dir", String::new()),
    ]);
    let lines: Vec<String> = all.iter().map(|(name, value)| format!("{name} = {value}")).collect();
    format!("[pgbouncer]\n{}\n%include {}\n", lines.join("\n"), path(TENANTS_FILE))
}

pub(super) fn users(user: &str, password: &str, admin_password: &str) -> Result<String, Failure> {
    let is_line =
        |text: &str, bytes_max| (1..=bytes_max).contains(&text.len()) && !text.contains(char::is_control);
    if !is_line(user, 63) || [admin::USER, "pgbouncer"].contains(&user) {
        let why = format!("it must have 1 to 63 bytes, and cannot be pgbouncer or {}", admin::USER);
        return Err(Failure::usage("--user is not valid", why));
    }
    if !is_line(password, 256) {
        return Err(Failure::usage("the password is not valid", "it must be one line of at most 256 bytes"));
    }
    let line = |fields: [&str; 2]| fields.map(|text| format!("\"{}\"", text.replace('"', "\"\""))).join(" ");
    Ok(format!("{}\n{}\n", line([user, password]), line([admin::USER, admin_password])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_cannot_add_a_line_or_weaken_authentication() {
        assert_eq!(parse(" Default_Pool_Size = 20"), Ok(("default_pool_size".into(), "20".into())));
        for refused in [
            "verbose",
            "=1",
            "verbose=1\nauth_type=any",
            "AUTH_TYPE=any",
            "%include a=b",
            "server_tls_sslmode=disable",
        ] {
            assert!(parse(refused).is_err(), "{refused}");
        }
    }
}
