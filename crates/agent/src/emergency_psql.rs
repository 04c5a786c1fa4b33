//! `reeve-agent psql`: opens psql as superuser on this host's PostgreSQL.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::path::Path;

use anyhow::{Context, bail};
use reeve_domain::TenantId;
use reeve_host::installation::emergency_psql::{self as psql, Instance};
use reeve_host::installation::inherited;

use crate::config::Config;
use crate::records;

/// The databases that every instance has. An argument is treated as a database name if it is in this list or begins
/// with a tenant id, as the names of restored databases do. Any other argument is treated as a slug.
const SERVER_DATABASES: [&str; 2] = ["postgres", "template1"];

/// The command line of `reeve-agent psql`.
#[derive(clap::Args)]
pub struct Arguments {
    /// Why you need superuser access, in one line. It goes into the audit log.
    #[arg(long, value_name = "TEXT", value_parser = psql::parse_reason)]
    reason: String,
    /// A tenant's slug or id, or the name of a database.
    #[arg(default_value = "postgres")]
    tenant: String,
    /// Run this SQL and exit. Can be repeated; the first error ends the run.
    #[arg(short, long, value_name = "SQL", allow_hyphen_values = true)]
    command: Vec<String>,
    /// Further options for psql.
    #[arg(last = true, value_name = "PSQL_OPTIONS")]
    options: Vec<OsString>,
}

/// Replaces this process with psql. It returns only on an error.
pub async fn run(config: &Config, arguments: Arguments) -> anyhow::Result<()> {
    if config.external().is_some() {
        bail!(
            "this agent's server is external, and Reeve has no superuser there. \
             Connect with the provider's administrator account; the provider's log records that account's actions"
        );
    }
    let id = database_of(&arguments.tenant, || records::hosted_slugs(&config.data_dir))?;
    // A tenant's id must work even if the agent's folder cannot be read.
    let mut adopted = inherited::adopted_names(&config.data_dir.join("doors")).unwrap_or_default();
    let database =
        TenantId::parse(&id).ok().and_then(|tenant| adopted.remove(&tenant)).unwrap_or_else(|| id.clone());
    let postgres = &config.postgres;
    let instance = Instance {
        bin_dir: postgres.bin_dir.as_deref(),
        data_dir: &postgres.data_dir,
        socket_dir: &postgres.socket_dir,
        port: postgres.port,
        run_as: postgres.run_as.as_deref(),
    };
    let person = psql::person();
    let mut command = psql::prepare(&instance, &database, &person, &arguments.reason).await?;
    eprintln!(
        "Superuser in {database} on {}. Every statement is written to the audit log as os:{person}.",
        config.name
    );
    if is_unrecorded(&id, &config.data_dir) {
        eprintln!(
            "This host has no record of that tenant. If the tenant is moving here, this database is dropped at the \
             switch, with your changes. `reeve tenant get {id}` shows the tenant's group."
        );
    }
    if arguments.command.is_empty() && std::io::stdin().is_terminal() {
        eprintln!("The search path is pg_catalog, so name each table with its schema: public.patient.");
    } else {
        // Otherwise a script would go on after an error, and exit with 0.
        command.arg("--set=ON_ERROR_STOP=1");
    }
    for sql in &arguments.command {
        command.args(["--command", sql]);
    }
    Err(command.args(&arguments.options).exec()).context("cannot run psql")
}

/// Whether the database is named after a tenant that the agent's records do not place on this host.
fn is_unrecorded(database: &str, data_dir: &Path) -> bool {
    TenantId::parse(database).is_ok_and(|tenant| {
        let hosted = records::hosted_slugs(data_dir).unwrap_or_default();
        !hosted.iter().any(|(_, id)| *id == tenant)
    })
}

/// Resolves a slug, a tenant id or a database name to a tenant id or a database name. `hosted` returns the slug and
/// the id of each tenant on this host.
fn database_of(
    name: &str,
    hosted: impl FnOnce() -> std::io::Result<Vec<(String, TenantId)>>,
) -> anyhow::Result<String> {
    let name = name.trim().to_ascii_lowercase();
    let begins_with_id = name.get(..14).is_some_and(|id| TenantId::parse(id).is_ok());
    if begins_with_id || SERVER_DATABASES.contains(&name.as_str()) {
        return Ok(name);
    }
    let hosted =
        hosted().context("cannot read the agent's records; use sudo, or name the tenant by its id")?;
    let found: Vec<&str> =
        hosted.iter().filter(|(slug, _)| *slug == name).map(|(_, id)| id.as_str()).collect();
    match found[..] {
        [id] => Ok(id.to_owned()),
        [] => bail!(
            "this host has no record of a tenant {name:?}. `reeve tenant get` shows a tenant's group and id; \
             you can pass the id, which needs no record"
        ),
        _ => bail!(
            "this host has records of several tenants named {name}; use one of their ids: {}",
            found.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slug_is_looked_up_and_an_id_needs_no_records() {
        let tenant = |slug: &str, id| (slug.to_owned(), TenantId::parse(id).unwrap());
        let hosted = || {
            Ok(vec![
                tenant("hue", "t_00000000000a"),
                tenant("vinh", "t_00000000000b"),
                tenant("vinh", "t_00000000000c"),
            ])
        };
        assert_eq!(database_of("Hue", hosted).unwrap(), "t_00000000000a");
        for (name, expected) in [("vinh", "several tenants"), ("host=other", "no record")] {
            let error = database_of(name, hosted).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        for name in ["postgres", "t_00000000000f", "t_00000000000f_old"] {
            let unreadable = || Err(std::io::ErrorKind::PermissionDenied.into());
            assert_eq!(database_of(name, unreadable).unwrap(), name);
        }
    }
}
