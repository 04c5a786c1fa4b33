//! Builds the report that `reeve-agent join` and `reeve-agent check` print. It lists which features will and will not
//! work on an external server.

use std::collections::BTreeSet;

use reeve_database::roles::admin_option;
use reeve_database::server::Server;
use reeve_database::{Error, scratch_tenant, shared};
use reeve_domain::group::external::features::{self, FeatureSupport};

use super::login::{self, Login};
use super::{PG_DUMP, address, capabilities, connect, handshake, password, plain_ca_file, settings, tls};
use crate::config::{Config, ExternalSettings};

const WRITABILITY: &str = "SELECT CASE WHEN pg_is_in_recovery() THEN 'standby' \
    WHEN current_setting('transaction_read_only')::boolean THEN 'read-only' ELSE 'writable' END";

/// Checks the external server, and returns the report. Fails if the agent cannot use the server at the moment.
///
/// With `has_trial`, a scratch tenant is created, tried and removed. Without it, nothing on the server changes.
pub async fn check(config: &Config, has_trial: bool) -> Result<String, Error> {
    let (settings, server) = (settings(config)?, connect(config).await?);
    let (ca, password) = (plain_ca_file(config, settings)?, password(settings).await?);
    let writer = Login {
        host: &settings.host,
        port: settings.port,
        user: &settings.user,
        password: &password,
        ca: &ca,
        verify: settings.verify(),
    };
    require_writable(&writer).await?;
    let mut lines = vec![describe(settings, &server)];
    match settings.cluster_id.as_ref().zip(settings.group.as_ref()) {
        Some((cluster_id, group)) => check_claim(&server.shared_as(cluster_id, group).observer()).await?,
        None => lines.push(
            "not checked: whether another group uses this server; set external.cluster_id and external.group"
                .to_owned(),
        ),
    }
    if let Some((host, port)) = settings.reader() {
        lines.push(match try_reader(&Login { host, port, ..writer }).await {
            Ok(()) => format!("the reader endpoint {} accepts the account", address(host, port)),
            Err(error) => {
                format!("warning: clients get no reader endpoint until the agent can log in to it: {error}")
            }
        });
    }
    let names: BTreeSet<String> = capabilities(&server).into_iter().collect();
    if !names.contains(PG_DUMP) {
        let major = server.connector().major;
        lines.push(format!(
            "warning: pg_dump {major} was not found; install postgresql-client-{major}, or set postgres.bin_dir"
        ));
    }
    if has_trial {
        scratch_tenant::run(&server, names.contains(PG_DUMP)).await?;
    }
    lines.extend(trial_lines(has_trial, names.contains(PG_DUMP)));
    for file in handshake::refusal_files(&config.data_dir) {
        // Without the file, the agent tests again whether the server demands TLS. The file need not exist.
        let _ = std::fs::remove_file(file);
    }
    lines.push(String::new());
    lines.extend(table(&features::support(&names)));
    Ok(lines.join("\n"))
}

/// Fails if the cluster's roles on the server would keep the running agent from using it.
async fn check_claim(server: &Server) -> Result<(), Error> {
    let checked = async {
        shared::check_claim(server).await?;
        admin_option::remedy(server).await
    };
    let remedy = checked.await;
    server.close_idle_sessions();
    remedy?.map_or(Ok(()), |remedy| Err(Error::retry("ACCOUNT", remedy)))
}

/// What the trial has shown, and what it has not tried.
fn trial_lines(has_trial: bool, has_dump: bool) -> [String; 2] {
    let (tried, untried) = match (has_trial, has_dump) {
        (true, true) => {
            ("a scratch tenant was created, migrated, connected to, rotated, dumped and removed", "")
        }
        (true, false) => {
            ("a scratch tenant was created, migrated, connected to, rotated and removed", "dumps, ")
        }
        (false, _) => ("no scratch tenant was created", "tenants, migrations, rotation, dumps, "),
    };
    let rest = "restores and the other features below; the table follows from the account's privileges";
    [tried.to_owned(), format!("not checked: {untried}{rest}")]
}

async fn require_writable(writer: &Login<'_>) -> Result<(), Error> {
    let mut session = writer.open().await?;
    let found = login::text(&mut session, WRITABILITY).await?;
    login::close(session).await;
    let why = match found.as_str() {
        "writable" => return Ok(()),
        "standby" => {
            "is a standby. Give the writer endpoint, which follows the primary. A standby's address belongs in \
             external.reader_host (--reader)"
        }
        _ => {
            "is read-only. Providers make a server read-only when its disk is full; see default_transaction_read_only"
        }
    };
    let message = format!("{} {why}", address(writer.host, writer.port));
    Err(Error::retry("READ_ONLY", message))
}

async fn try_reader(reader: &Login<'_>) -> Result<(), Error> {
    tls::verify(reader.host, reader.port, reader.ca, reader.verify).await?;
    login::close(reader.open().await?).await;
    Ok(())
}

fn describe(settings: &ExternalSettings, server: &Server) -> String {
    let provider = match server.provider() {
        "" => String::new(),
        name => format!(" ({name})"),
    };
    format!(
        "PostgreSQL {}{provider} at {} accepts the account {}, which has the rights that Reeve needs",
        server.connector().major,
        address(&settings.host, settings.port),
        settings.user
    )
}

fn table(support: &[FeatureSupport]) -> Vec<String> {
    let cells = |one: &FeatureSupport| [one.feature.to_string(), one.level.to_string(), one.reason.clone()];
    let heading = ["FEATURE", "SUPPORT", "REASON"].map(str::to_owned);
    let rows: Vec<[String; 3]> = [heading].into_iter().chain(support.iter().map(cells)).collect();
    let [first, second] = [0, 1].map(|column| rows.iter().map(|row| row[column].len()).max().unwrap_or(0));
    let line = |[feature, level, reason]: &[String; 3]| {
        format!("{feature:first$}  {level:second$}  {reason}").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_that_was_not_taken_is_not_checked() {
        for (has_trial, has_dump) in [(true, true), (true, false), (false, true)] {
            let [tried, untried] = trial_lines(has_trial, has_dump);
            assert_eq!(tried.contains("dumped"), has_trial && has_dump, "{tried}");
            assert_ne!(tried.contains("dumped"), untried.contains("dumps"), "{untried}");
        }
    }
}
