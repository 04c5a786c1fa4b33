//! The two servers that Reeve does not run: the external server, and the twins' server, which Reeve never touches.

use std::io::Write;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, ensure};
use reeve_local::Provider;
use reeve_local::provider::{ACCOUNT, Options, SUPERUSER};

use super::schema::{
    self, APPLICATION, AUDITOR, BY_HAND, Change, OWNER, PASSWORD, POOLER, READER, RESTRICTED,
};
use super::sequence::{Account, Origin};

/// Both servers have these in `postgresql.conf`, and no group has the same values.
const SERVER_SETTINGS: [&str; 3] = [
    "timezone = 'Europe/Berlin'",
    "datestyle = 'ISO, DMY'",
    "default_text_search_config = 'pg_catalog.english'",
];

pub struct Server {
    pub provider: Provider,
    account: Account,
}

impl Server {
    pub fn external(account: Account) -> Result<Server> {
        let superuser = account == Account::Superuser;
        let options = Options {
            superuser,
            replication: true,
            replication_role: true,
            plain_text: true,
            ..Options::default()
        };
        Server::start(options, account)
    }

    /// The twins have the same logins as the databases of an external server with this account.
    pub fn twins(account: Account) -> Result<Server> {
        Server::start(Options { trust: true, without_tls: true, ..Options::default() }, account)
    }

    fn start(mut options: Options, account: Account) -> Result<Server> {
        options.settings = SERVER_SETTINGS.map(str::to_owned).into();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let server = Server { provider: runtime.block_on(Provider::start(options))?, account };
        let roles = [OWNER, APPLICATION, READER, RESTRICTED, AUDITOR, POOLER]
            .map(|role| format!("CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}';"));
        // As on a managed service, the account has created the roles. An adoption needs it to be a member of the owner,
        // and of a role with settings. An import that follows needs an owner that may replicate and end sessions.
        let script = format!(
            "SET ROLE {ACCOUNT}; {} RESET ROLE;
            SELECT CASE WHEN :SERVER_VERSION_NUM < 160000 THEN '' ELSE 'WITH INHERIT TRUE, SET TRUE' END AS options \\gset
            GRANT {OWNER}, {RESTRICTED} TO {ACCOUNT} :options;
            GRANT pg_read_all_data TO {AUDITOR};
            ALTER ROLE {OWNER} REPLICATION; GRANT pg_signal_backend TO {OWNER};",
            roles.concat()
        );
        server.administer("postgres", &script)?;
        Ok(server)
    }

    /// The logins of a database from before Reeve. Only a superuser can give a restored database the pooler's grant.
    pub fn old_logins(&self) -> Vec<&'static str> {
        let pooler = (self.account == Account::Superuser).then_some(POOLER);
        [APPLICATION, OWNER, RESTRICTED, AUDITOR].into_iter().chain(pooler).collect()
    }

    pub fn url(&self, login: &str, database: &str) -> String {
        let port = self.provider.postgres().port();
        format!("postgresql://{login}:{PASSWORD}@127.0.0.1:{port}/{database}?sslmode=disable")
    }

    /// Creates a database with these settings, and applies the first migration.
    pub fn create(&self, database: &str, origin: Origin, settings: &[&str]) -> Result<()> {
        let locale = match origin {
            Origin::New | Origin::Icu => "LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'vi-VN'",
            Origin::IcuNumeric => "LOCALE 'C.UTF-8' LOCALE_PROVIDER icu ICU_LOCALE 'vi-VN-u-kn'",
            Origin::LibcC => "LOCALE 'C'",
        };
        let mut script =
            format!("CREATE DATABASE {database} OWNER {OWNER} TEMPLATE template0 ENCODING 'UTF8' {locale};");
        script.extend(settings.iter().map(|setting| alter(database, setting)));
        if origin != Origin::New {
            // An import could not keep a role's setting that changes what SQL means, and would ask.
            script += &format!("ALTER ROLE {RESTRICTED} IN DATABASE {database} SET work_mem = '2MB';");
        }
        script += &format!("\n\\connect {database}\n");
        if origin != Origin::New && self.old_logins().contains(&POOLER) {
            script += &format!("GRANT SELECT ON pg_authid TO {POOLER};");
        }
        self.administer("postgres", &(script + &replay(origin, &[Change::File(1)])))
    }

    pub fn set(&self, database: &str, setting: &str) -> Result<()> {
        self.administer("postgres", &alter(database, setting))
    }

    pub fn reset(&self, database: &str, name: &str) -> Result<()> {
        self.administer("postgres", &format!("ALTER DATABASE {database} RESET {name};"))
    }

    /// Gives a twin the contents that these changes lead to.
    pub fn rebuild(&self, database: &str, origin: Origin, changes: &[Change]) -> Result<()> {
        self.administer(database, &format!("DROP OWNED BY {OWNER};\n{}", replay(origin, changes)))
    }

    fn administer(&self, database: &str, script: &str) -> Result<()> {
        let postgres = self.provider.postgres();
        let (socket, port) = (postgres.socket_dir().display(), postgres.port());
        execute(&format!("host='{socket}' port={port} user={SUPERUSER} dbname={database}"), script)
    }
}

/// `setting` is `NAME=VALUE`.
fn alter(database: &str, setting: &str) -> String {
    format!("ALTER DATABASE {database} SET {}';", setting.replacen('=', " = '", 1))
}

fn replay(origin: Origin, changes: &[Change]) -> String {
    let script = |change: &Change| match *change {
        Change::Rows(number) => format!("SET ROLE {APPLICATION}; {}", schema::write(number)),
        Change::File(number) => {
            let by_hand = if number == 1 && origin != Origin::New { BY_HAND } else { "" };
            format!("SET ROLE {OWNER}; {}{by_hand}", schema::deploy(number))
        }
    };
    changes.iter().map(script).collect()
}

/// Runs a script in which every statement must succeed.
pub fn execute(connection: &str, script: &str) -> Result<()> {
    let output = psql(connection, &format!("\\set ON_ERROR_STOP on\n{script}"))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Runs a script in one session. The script and its output must fit into the buffers of pipes.
pub fn psql(connection: &str, script: &str) -> Result<Output> {
    let mut command = Command::new("psql");
    command.args(["-XAtqw", "--dbname", connection]).env("PGCLIENTENCODING", "UTF8");
    // These would replace the settings that the test compares.
    command.env_remove("PGTZ").env_remove("PGDATESTYLE").env_remove("PGOPTIONS");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // psql reads nothing if it cannot connect, which its exit code shows.
    let _ = child.stdin.take().context("no standard input")?.write_all(script.as_bytes());
    Ok(child.wait_with_output()?)
}
