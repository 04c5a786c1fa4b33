//! PostgreSQL as it is installed on this machine: its programs, its OS user, and its folders and files.

pub(crate) mod auto_conf;
pub(crate) mod binaries;
pub(crate) mod control_file;
pub(crate) mod data_dir;
pub mod emergency_psql;
pub mod inherited;
pub(crate) mod kept_certificate;
pub(crate) mod leftovers;
pub mod listen;
pub(crate) mod logs;
mod os_user;
pub mod settings;
pub(crate) mod tablespaces;
pub(crate) mod tenants;
pub(crate) mod unlogged;
pub(crate) mod work_folder;

use std::path::{Path, PathBuf};
use std::{fs, io};

use reeve_database::Error;
use reeve_database::marks::SUPERUSER;
use reeve_database::server::connector::{Connector, Programs, Transport};
use tokio::process::Command;

use self::inherited::{Claim, TakenOver};
use self::os_user::OsUser;
use self::settings::HostSettings;

/// The programs, the OS user and the folders of one instance.
pub struct Installation {
    pub(crate) settings: HostSettings,
    pub(crate) owner: OsUser,
    pub(crate) bin_dir: PathBuf,
    pub(crate) taken_over: Option<TakenOver>,
}

impl Installation {
    /// Checks the data directory, and finds the PostgreSQL programs of the matching version. `claim` is set if the
    /// group's server was taken over.
    pub(crate) async fn open(
        settings: HostSettings,
        may_be_standby: bool,
        claim: Option<Claim>,
    ) -> Result<Installation, Error> {
        let owner = OsUser::find(settings.run_as.as_deref())?;
        leftovers::undo_interrupted_initdb(&settings)?;
        let version = data_dir::inspect(&settings.data_dir, may_be_standby)?;
        let taken_over = TakenOver::open(&settings.data_dir, claim)?;
        let bin_dir = binaries::find(settings.bin_dir.as_deref(), version.as_deref()).await?;
        let installation = Installation { settings, owner, bin_dir, taken_over };
        // A standby may have no layer until its clone is complete. `configure` reports any other failure.
        let _ = installation.read_layer();
        Ok(installation)
    }

    pub fn settings(&self) -> &HostSettings {
        &self.settings
    }

    /// How the agent reaches the instance: over its socket, as the superuser.
    pub(crate) async fn connector(&self) -> Connector {
        let major = match self.data_version() {
            // There is no data yet. The data that initdb or a clone creates later will have the same version as the
            // installed programs.
            0 => self.major_version().await.unwrap_or_default().parse().unwrap_or(0),
            major => major,
        };
        Connector {
            transport: Transport::Socket(self.settings.socket_dir.clone()),
            port: self.settings.port,
            account: SUPERUSER.to_owned(),
            major,
            programs: self.programs(),
        }
    }

    /// A command that runs as PostgreSQL's user. A relative `program` is looked up in PostgreSQL's bin directory.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = self.programs().command(program);
        // PostgreSQL passes its environment on to pgBackRest, where these variables override the configuration file.
        let names = std::env::vars_os().map(|(name, _)| name);
        for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"PGBACKREST_")) {
            command.env_remove(name);
        }
        command
    }

    fn programs(&self) -> Programs {
        Programs { bin_dir: self.bin_dir.clone(), run_as: self.owner.ids }
    }

    /// The major version of the data directory, or 0 if there is no instance yet.
    pub fn data_version(&self) -> u32 {
        let text = fs::read_to_string(self.settings.data_dir.join("PG_VERSION"));
        text.unwrap_or_default().trim().parse().unwrap_or(0)
    }

    /// Whether the data directory holds an instance. The agent must not write to the directory before the instance
    /// exists.
    pub fn has_data(&self) -> bool {
        self.settings.data_dir.join("PG_VERSION").exists()
    }

    /// Writes a file that PostgreSQL's user owns.
    pub(crate) fn write_owned(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.owner.file(path, bytes)
    }

    /// Creates a folder that PostgreSQL's user owns.
    pub(crate) fn make_owned_folder(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.owner.folder(path, mode)
    }

    /// Creates the socket directory if it is missing. An existing directory keeps its mode and owner.
    pub(crate) async fn prepare_socket_dir(&self) -> Result<(), Error> {
        let (folder, owner) = (&self.settings.socket_dir, &self.owner);
        let refused = |why: String| {
            let message = format!("postgres.socket_dir: {}: {why}", folder.display());
            Error::permanent("SOCKET_DIR", message)
        };
        if !folder.exists() {
            owner.folder(folder, 0o755).map_err(|error| refused(error.to_string()))?;
        }
        // Check for write access by running `test -w` as PostgreSQL's user. This also takes ACLs and the parent
        // directories' permissions into account.
        let mut writable = self.command("/bin/sh");
        writable.args(["-c", r#"test -d "$0" && test -w "$0""#]).arg(folder);
        match writable.status().await {
            Ok(status) if !status.success() => Err(refused(format!(
                "the user {} cannot write to this directory, and the agent does not change its permissions. \
                 Grant that user access, or name a new directory",
                owner.name
            ))),
            _ => Ok(()),
        }
    }

    fn standby_signal(&self) -> PathBuf {
        self.settings.data_dir.join("standby.signal")
    }

    /// Whether `standby.signal` exists. A promotion removes it.
    pub(crate) fn has_standby_signal(&self) -> bool {
        self.standby_signal().exists()
    }

    pub(crate) fn write_standby_signal(&self) -> std::io::Result<()> {
        match self.has_standby_signal() {
            true => Ok(()),
            false => self.owner.file(&self.standby_signal(), b""),
        }
    }
}

/// Whether a library is installed. Some libraries are packaged separately, and PostgreSQL does not start if a
/// preloaded library is missing.
pub(crate) fn has_library(bin_dir: &Path, name: &str) -> bool {
    let is_in = |folder: &&str| bin_dir.join(folder).join(format!("{name}.so")).exists();
    ["../lib", "../lib/postgresql"].iter().any(is_in)
}

pub(crate) fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    let unreadable = |error| Error::permanent("TLS", format!("cannot read {}: {error}", path.display()));
    std::fs::read(path).map_err(unreadable)
}

/// Quotes a value. Unlike in SQL, a backslash in a configuration file is always an escape.
pub(crate) fn quote_setting(value: &str) -> String {
    let escaped = value.replace('\\', r"\\").replace('\'', "''").replace('\n', r"\n");
    format!("'{escaped}'")
}
