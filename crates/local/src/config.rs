//! Writes configuration files in the same form as for a real cluster.

use std::path::PathBuf;

use anyhow::Result;
use reeve_bootstrap::tables::{merge, table, text};
use toml::{Table, Value};

use crate::provider::ExternalAddress;
use crate::system::os;

/// An agent's configuration.
#[derive(Clone, Debug)]
pub(crate) struct AgentConfig {
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) nodes: Vec<String>,
    pub(crate) port: u16,
    pub(crate) advertise_port: u16,
    /// The port at which the other members of the group reach this PostgreSQL, if that differs from the clients' port.
    pub(crate) replication_port: Option<u16>,
    pub(crate) run_as: Option<String>,
    pub(crate) http: String,
    /// The server of an external group.
    pub(crate) external: Option<ExternalAddress>,
    pub(crate) settings: Table,
}

impl AgentConfig {
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.join("agent")
    }

    pub(crate) fn postgres_dir(&self) -> PathBuf {
        self.dir.join("pg")
    }

    pub(crate) fn socket_dir(&self) -> PathBuf {
        self.dir.join("sock")
    }

    /// Writes the file and returns its path.
    pub(crate) fn write(&self) -> Result<PathBuf> {
        let mut top = Table::new();
        top.insert("name".into(), self.name.clone().into());
        top.insert("data_dir".into(), text(&self.data_dir()));
        top.insert("registry".into(), table([("nodes".to_owned(), self.nodes.clone().into())]));
        let mut postgres = match &self.external {
            Some(address) => {
                top.insert("external".into(), section(external(address)));
                vec![("mode", "external".into()), ("network", "default".into())]
            }
            None => self.managed(),
        };
        if let Some(user) = &self.run_as {
            postgres.push(("run_as", user.clone().into()));
        }
        top.insert("postgres".into(), section(postgres));
        top.insert("http".into(), table([("listen".to_owned(), self.http.clone().into())]));
        merge(&mut top, &self.settings);
        let path = self.dir.join("agent.toml");
        os::write(&path, &toml::to_string_pretty(&top)?)?;
        Ok(path)
    }

    fn managed(&self) -> Vec<(&'static str, Value)> {
        let mut postgres = vec![
            ("mode", "managed".into()),
            ("data_dir", text(&self.postgres_dir())),
            ("listen", "127.0.0.1".into()),
            ("port", Value::from(i64::from(self.port))),
            ("socket_dir", text(&self.socket_dir())),
            // Use little memory, because many PostgreSQL instances share this machine.
            ("memory_mb", 256.into()),
            ("network", "default".into()),
            ("advertise_host", "127.0.0.1".into()),
            ("advertise_port", Value::from(i64::from(self.advertise_port))),
        ];
        if let Some(port) = self.replication_port {
            let address =
                table([("host".to_owned(), "127.0.0.1".into()), ("port".to_owned(), i64::from(port).into())]);
            postgres.push(("networks", table([("replication".to_owned(), address)])));
        }
        postgres
    }
}

fn external(address: &ExternalAddress) -> Vec<(&'static str, Value)> {
    let mut keys = vec![
        ("host", address.host.clone().into()),
        ("port", i64::from(address.port).into()),
        ("user", address.user.clone().into()),
        ("ca_file", text(&address.ca_file)),
        ("password_file", text(&address.password_file)),
    ];
    if let Some((host, port)) = &address.reader {
        keys.push(("reader_host", host.clone().into()));
        keys.push(("reader_port", i64::from(*port).into()));
    }
    keys
}

fn section(keys: Vec<(&'static str, Value)>) -> Value {
    table(keys.into_iter().map(|(key, value)| (key.to_owned(), value)))
}

/// Adds a default to an agent's `settings`, so that the agent reports low disk space only when the disk is full. Use
/// this if other programs share the disk.
pub(crate) fn on_a_shared_disk(settings: &Table) -> Table {
    let health = table([("min_free_disk_mb".to_owned(), Value::from(1))]);
    let mut merged = Table::from_iter([("health".to_owned(), health)]);
    merge(&mut merged, settings);
    merged
}

/// Adds defaults to a node's `settings`, so that the node reserves little disk space on a developer's machine.
pub(crate) fn for_development(settings: &Table) -> Table {
    let disk = [("reserve_mb", 32), ("ballast_mb", 0)].map(|(key, mb)| (key.to_owned(), Value::from(mb)));
    let mut merged = Table::from_iter([("disk".to_owned(), table(disk))]);
    merge(&mut merged, settings);
    merged
}
