//! Writes this host's configuration from an invitation, gets its certificate and starts its service.
//!
//! Every step is skipped if it is already done, so a join can be repeated after a failure.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::Context;
use reeve_bootstrap::IdentityFiles;
use reeve_bootstrap::tables::merge;
use reeve_cli_core::Caller;
use reeve_cli_core::failure::{Exit, Failure};
use reeve_client::JoinToken;
use reeve_domain::consequence::Kind;
use reeve_storage::files::AtomicWrite;
use toml::{Table, Value, toml};

use crate::invitation::{FolderStore, Invitation, Role};
use crate::layout::{Layout, Service};
use crate::{checks, folder_store, process};

const CONFIG_HEADER: &str = "# Written by Reeve. You may edit it; it is never overwritten.\n";
/// A power cut can stop every node, so nothing can renew a certificate meanwhile. With this lifetime, the agents' and
/// the services' certificates always have three and a half days left, like a node's own. Every installed node gets
/// it, because any node may lead.
const CERTIFICATE_LIFETIME_MS: i64 = 10 * 86_400_000;
/// These keys must have the same values in an existing configuration and in the invitation. Otherwise the join fails.
const IDENTIFYING: [&str; 9] = [
    "cluster",
    "advertise.api",
    "advertise.peer",
    "name",
    "external.host",
    "external.port",
    "external.user",
    "external.password_file",
    "external.password_env",
];

/// Where a host keeps its files, and whether its service is started.
pub struct Options {
    /// The folder for the configuration and the data. The files then belong to the current user, and no service is
    /// started.
    pub dir: Option<PathBuf>,
    /// Where a node keeps the root key; by default next to the configuration.
    pub root_key: Option<PathBuf>,
    pub no_start: bool,
}

/// Sets up this machine from the invitation. Returns where its files are.
pub fn run(mut invitation: Invitation, options: &Options, caller: &dyn Caller) -> Result<Layout, Failure> {
    merge(&mut invitation.settings, &invitation.optional_settings);
    let service = match invitation.role {
        Role::Agent { .. } => Service::Agent,
        Role::ExternalAgent { .. } => Service::ExternalAgent,
        Role::FirstNode { .. } | Role::Node { .. } => Service::Registry,
        Role::TakeOver { .. } => {
            let failure = Failure::usage("this host was not set up", "the invitation is for a takeover");
            return Err(
                failure.fix("add --take-over, to let Reeve run the PostgreSQL server on this machine")
            );
        }
    };
    if options.dir.is_none()
        && !options.no_start
        && get(&invitation.settings, "external.password_env").is_some()
    {
        let why = "the password is in an environment variable, which a systemd service does not inherit";
        return Err(Failure::usage("this host was not set up", why).fix(
            "invite this host with --password-file; or join with --no-start and give the service an EnvironmentFile",
        ));
    }
    let absolute = |path: &PathBuf| std::path::absolute(path).map_err(anyhow::Error::from);
    let mut layout = match &options.dir {
        Some(dir) => Layout::in_folder(service, absolute(dir)?),
        None => Layout::system(service)?,
    };
    if let Some(path) = &options.root_key {
        layout.root_key = absolute(path)?;
    }
    let must_restart = install(&layout, &invitation, caller)?;
    if options.dir.is_none() && !options.no_start {
        process::enable(service, if must_restart { "restart" } else { "start" })?;
    }
    Ok(layout)
}

/// Writes the host's files, and gets its identity. Returns whether a running service must restart.
pub(crate) fn install(
    layout: &Layout,
    invitation: &Invitation,
    caller: &dyn Caller,
) -> Result<bool, Failure> {
    let (host, is_new) = Host::new(layout, &invitation.settings)?;
    let is_member = host.is_member(&invitation.role)?;
    if !is_member {
        host.check_postgres(&invitation.role)?;
        host.check_archiving(&invitation.role, caller)?;
    }
    host.check_console(invitation, is_new, caller)?;
    host.check_stores(&invitation.folder_stores, is_member, caller)?;
    host.layout.make_state_dir()?;
    host.layout.make_config_dir()?;
    if let Role::FirstNode { root_key, .. } | Role::Node { root_key, .. } = &invitation.role {
        host.keep_root_key(root_key)?;
    }
    // An external agent checks its server during the join, so the configuration and the server's CA must be on disk
    // first. `on_trial` lists the files to remove if the join fails. If those files stayed, they would conflict with
    // a corrected invitation.
    let mut on_trial = Vec::new();
    if let Role::ExternalAgent { server_ca, .. } = &invitation.role {
        on_trial.extend(host.keep_server_ca(server_ca, is_new)?);
        on_trial.extend(is_new.then(|| host.layout.config.clone()));
        if !is_new {
            host.report_kept_settings(invitation, server_ca, caller)?;
        }
    }
    if is_new {
        host.write_config()?;
    }
    let has_new_stores = folder_store::share_with_host(&invitation.folder_stores, &host.layout)?;
    if is_member {
        caller.info("this host has already joined; the invitation's token was not used");
    } else {
        let joined = host.layout.as_owner(|| host.join(invitation));
        for file in on_trial.iter().filter(|_| joined.is_err()) {
            // If the removal fails, the next attempt reports the leftover file.
            let _ = fs::remove_file(file);
        }
        caller.info(&joined?);
    }
    // An agent that has just joined may still be running with its expired certificate.
    Ok(!is_member || has_new_stores)
}

/// Installs a cluster's first node from the folder `from`, which holds the node's certificate and data. The data
/// folder is put in place last. So if that folder exists, the installation is complete, and this function does
/// nothing.
pub(crate) fn install_node(
    layout: &Layout,
    settings: &Table,
    root_key: &str,
    from: &Path,
) -> Result<(), Failure> {
    let (host, is_new) = Host::new(layout, settings)?;
    let data_dir = host.path("data_dir")?;
    if data_dir.exists() {
        return Ok(());
    }
    layout.make_state_dir()?;
    layout.make_config_dir()?;
    host.keep_root_key(root_key)?;
    if is_new {
        host.write_config()?;
    }
    for (setting, file) in
        [("identity.cert", "node.crt"), ("identity.key", "node.key.pem"), ("identity.ca", "root.crt")]
    {
        host.copy(&from.join(file), &host.path(setting)?)?;
    }
    let part = data_dir.with_added_extension("part");
    layout.as_owner(|| {
        // If an interrupted copy cannot be removed, the next step reports that the folder exists.
        let _ = fs::remove_dir_all(&part);
        Ok(())
    })?;
    host.copy(&from.join("data"), &part)?;
    layout.as_owner(|| {
        let renamed = reeve_storage::files::rename(&part, &data_dir);
        Ok(renamed.with_context(|| format!("cannot create {}", data_dir.display()))?)
    })
}

fn existing_config(path: &Path, invited: &Table) -> Result<Option<Table>, Failure> {
    let Some(text) = read_if_exists(path)? else {
        return Ok(None);
    };
    let config: Table = toml::from_str(&text).with_context(|| format!("cannot read {}", path.display()))?;
    match IDENTIFYING.iter().find(|key| get(&config, key) != get(invited, key)) {
        Some(key) => Err(conflict(
            format!("{} exists, and its `{key}` differs from the invitation's", path.display()),
            "check that this is the right host; if the file is no longer needed, move it away",
        )),
        None => Ok(Some(config)),
    }
}

/// This machine and its configuration, which may not be written to disk yet.
struct Host {
    layout: Layout,
    program: PathBuf,
    config: Table,
}

impl Host {
    /// Reads the existing configuration, or builds a new one from `settings`. Also returns whether the configuration
    /// is new.
    fn new(layout: &Layout, settings: &Table) -> Result<(Host, bool), Failure> {
        let program = layout.program()?;
        let existing = existing_config(&layout.config, settings)?;
        let is_new = existing.is_none();
        let config = existing.unwrap_or_else(|| {
            let mut config = match layout.service {
                Service::Registry => toml! {
                    [access]
                    certificate_lifetime_ms = CERTIFICATE_LIFETIME_MS
                },
                Service::Agent | Service::ExternalAgent => Table::new(),
            };
            merge(&mut config, settings);
            merge(&mut config, &layout.paths());
            config
        });
        Ok((Host { layout: layout.clone(), program, config }, is_new))
    }

    /// Copies a file or a folder, and syncs the copy to disk. The source is read as the current user, and the copy is
    /// written as the service's user.
    fn copy(&self, from: &Path, to: &Path) -> Result<(), Failure> {
        let failed = || format!("cannot copy {} to {}", from.display(), to.display());
        if !from.is_dir() {
            let mut source = File::open(from).with_context(failed)?;
            return self.layout.as_owner(|| {
                let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(to);
                let mut copy = opened.with_context(failed)?;
                Ok(io::copy(&mut source, &mut copy).and_then(|_| copy.sync_all()).with_context(failed)?)
            });
        }
        self.layout.as_owner(|| Ok(DirBuilder::new().mode(0o700).create(to).with_context(failed)?))?;
        for entry in fs::read_dir(from).with_context(failed)? {
            let name = entry.with_context(failed)?.file_name();
            self.copy(&from.join(&name), &to.join(&name))?;
        }
        Ok(File::open(to).and_then(|folder| folder.sync_all()).with_context(failed)?)
    }

    /// Whether this host has already joined, and its service can start with the existing identity.
    fn is_member(&self, role: &Role) -> Result<bool, Failure> {
        let data_dir = self.path("data_dir")?;
        let (Role::Agent { token, .. } | Role::ExternalAgent { token, .. } | Role::TakeOver { token, .. }) =
            role
        else {
            let has = |name: &str| data_dir.join(name).exists();
            // A node that joined has the file `node_id`. A node that `cluster init` created has `owner.json` instead.
            // An interrupted join can also leave `owner.json`, and is recognised by its leftover `join.key`.
            return Ok(has("node_id") || has("owner.json") && !has("join.key"));
        };
        let [cert, key, ca] =
            ["agent.crt", "agent.key", "root.crt"].map(|name| data_dir.join("identity").join(name));
        let token = JoinToken::parse(token).context("reading the invitation's token")?;
        if read_if_exists(&ca)?.is_some_and(|root| !reeve_pki::bundle::has_pin(&root, &token.pin())) {
            return Err(conflict(
                format!("the agent in {} belongs to another cluster", data_dir.display()),
                "check that this is the right host and the right context",
            ));
        }
        let identity = IdentityFiles { cert, key, ca };
        Ok(identity.load().is_ok() && !identity.has_expired())
    }

    /// If the data directory has no PostgreSQL instance, checks that the agent may create one there. The check fails
    /// if the agent is already its group's primary, because a primary must not rejoin without its data. It also fails
    /// if the address or port is unavailable. It runs before the join uses up the token.
    fn check_postgres(&self, role: &Role) -> Result<(), Failure> {
        let Role::Agent { is_primary, .. } = role else {
            return Ok(());
        };
        let data_dir = self.path("postgres.data_dir")?;
        if data_dir.join("PG_VERSION").exists() {
            return Ok(());
        }
        if *is_primary {
            return Err(conflict(
                format!("this agent is its group's primary, but {} holds no data", data_dir.display()),
                "mount the data disk; or wait for a standby to take over (`reeve group get`), and invite this host again",
            ));
        }
        let port = get(&self.config, "postgres.port").and_then(Value::as_integer);
        let port = port.and_then(|port| u16::try_from(port).ok()).unwrap_or(5432);
        let listen = get(&self.config, "postgres.listen").and_then(Value::as_str);
        let listen = listen.filter(|listen| *listen != "*").unwrap_or("0.0.0.0");
        match TcpListener::bind((listen, port)).map_err(|error| error.kind()) {
            Err(ErrorKind::AddrInUse) => Err(conflict(
                format!("another program listens on port {port}"),
                "stop it (`pg_lsclusters` lists Debian's PostgreSQL servers), or invite this host with another --port",
            )),
            Err(ErrorKind::AddrNotAvailable) => Err(conflict(
                format!("{listen} is not an address of this machine"),
                "check that this is the right host; if it is behind NAT, invite it with --bind 0.0.0.0",
            )),
            _ => Ok(()),
        }
    }

    /// Checks that a new server could archive its WAL. A server that already exists must be able to rejoin either way.
    fn check_archiving(&self, role: &Role, caller: &dyn Caller) -> Result<(), Failure> {
        if !matches!(role, Role::Agent { .. }) || self.path("postgres.data_dir")?.join("PG_VERSION").exists()
        {
            return Ok(());
        }
        let Some(why) = checks::agent_objection(&self.layout, self.config.clone(), None, &[])? else {
            return Ok(());
        };
        let found =
            Kind::NoPitr.because(format!("this host could not archive WAL for restores by time: {why}"));
        caller.confirm(&[found]).map_err(|failure| {
            failure
                .doing("this host was not set up")
                .fix("install what is missing and repeat the command, or add --allow-no-pitr")
        })
    }

    /// Checks that a new node can listen on the console's port. Otherwise the node would join, and then fail to start.
    fn check_console(
        &self,
        invitation: &Invitation,
        is_new: bool,
        caller: &dyn Caller,
    ) -> Result<(), Failure> {
        let listen = get(&invitation.settings, "web.listen").and_then(Value::as_str);
        let Some(listen) = listen.and_then(|listen| listen.parse::<SocketAddr>().ok()) else {
            return Ok(());
        };
        if is_new {
            return checks::port(listen, "`reeve host invite node --console-port`");
        }
        if get(&self.config, "web.listen").is_none() {
            let config = self.layout.config.display();
            caller
                .info(&format!("{config} is kept; to serve the console, set `web.listen` to {listen} in it"));
        }
        Ok(())
    }

    /// Checks that the service could write to each folder store. A host that has already joined must be able to start
    /// either way.
    fn check_stores(
        &self,
        stores: &[FolderStore],
        is_member: bool,
        caller: &dyn Caller,
    ) -> Result<(), Failure> {
        let mut found = Vec::new();
        for store in stores {
            let Err(why) = folder_store::check_for_host(store, &self.layout) else {
                continue;
            };
            let problem = format!("this host could not write to the store {}: {why}", store.path.display());
            match is_member {
                true => caller.warn(&format!("warning: {problem}")),
                false => found.push(Kind::UnusableStore.because(problem)),
            }
        }
        if found.is_empty() {
            return Ok(());
        }
        caller.confirm(&found).map_err(|failure| {
            failure
                .doing("this host was not set up")
                .fix("correct that and repeat the command, or add --allow-unusable-store")
        })
    }

    fn keep_root_key(&self, key: &str) -> Result<(), Failure> {
        if key.is_empty() {
            return Ok(());
        }
        let path = self.path("keys.path")?;
        match read_if_exists(&path)? {
            Some(kept) if kept.trim() == key.trim() => Ok(()),
            Some(_) => Err(conflict(
                format!("{} holds another key", path.display()),
                "check that this is the right host; if the key is no longer needed, move it away",
            )),
            None => {
                // Keep the key out of git, because some hosts keep /etc in a git repository.
                path.parent().map(reeve_bootstrap::files::ignore_keys).transpose()?;
                write(&path, key, self.layout.owner)
            }
        }
    }

    /// Writes the external server's CA file if the file is missing. Returns the path only if this call wrote the file.
    fn keep_server_ca(&self, pem: &str, is_config_new: bool) -> Result<Option<PathBuf>, Failure> {
        let path = self.path("external.ca_file")?;
        if !path.exists() {
            write_readable(&path, pem)?;
            return Ok(Some(path));
        }
        match is_config_new && !holds_ca(&path, pem) {
            true => Err(conflict(
                format!("{} exists, and differs from the invitation's CA", path.display()),
                "check that this is the right host; if the file is no longer needed, move it away",
            )),
            false => Ok(None),
        }
    }

    /// Reports each setting of the invitation that is ignored because the existing configuration differs.
    fn report_kept_settings(
        &self,
        invitation: &Invitation,
        pem: &str,
        caller: &dyn Caller,
    ) -> Result<(), Failure> {
        let (config, ca_file) = (self.layout.config.display(), self.path("external.ca_file")?);
        let invited = invitation.settings.get("external").and_then(Value::as_table);
        for (key, value) in invited.into_iter().flatten() {
            if get(&self.config, &format!("external.{key}")) != Some(value) {
                caller.info(&format!(
                    "{config} is kept, though its `external.{key}` differs from the invitation's"
                ));
            }
        }
        if !holds_ca(&ca_file, pem) {
            caller
                .info(&format!("{} is kept, though it differs from the invitation's CA", ca_file.display()));
        }
        Ok(())
    }

    fn write_config(&self) -> Result<(), Failure> {
        let text = toml::to_string_pretty(&self.config).context("serializing the invitation's settings")?;
        let (path, text) = (&self.layout.config, format!("{CONFIG_HEADER}{text}"));
        // A node's file may get a secret URL, `alerts.webhook`. An agent's file only names the files with its secrets.
        match (self.layout.service, self.layout.owner) {
            (Service::Registry, Some((_, gid))) => write_with_mode(path, &text, Some((0, gid)), 0o640),
            (Service::Registry, None) => write(path, &text, None),
            (Service::Agent | Service::ExternalAgent, _) => write_readable(path, &text),
        }
    }

    /// Gets this host's identity, from the invitation or from the registry. Returns a message for the user.
    fn join(&self, invitation: &Invitation) -> Result<String, Failure> {
        let data_dir = self.path("data_dir")?;
        fs::create_dir_all(&data_dir).with_context(|| format!("cannot create {}", data_dir.display()))?;
        let (token, nodes_key) = match &invitation.role {
            Role::FirstNode { cert, key, ca, bootstrap, .. } => {
                for (setting, text) in [("identity.cert", cert), ("identity.key", key), ("identity.ca", ca)] {
                    write(&self.path(setting)?, text, None)?;
                }
                write(&data_dir.join("bootstrap.json"), bootstrap, None)?;
                write(&data_dir.join("node_id"), "1", None)?;
                return Ok("this is node 1; it creates the cluster when it starts".to_owned());
            }
            Role::Node { token, .. } => (token, "seeds.api"),
            Role::Agent { token, .. } | Role::ExternalAgent { token, .. } | Role::TakeOver { token, .. } => {
                (token, "registry.nodes")
            }
        };
        // Use the invitation's nodes. An existing configuration may list nodes that are gone, or no nodes at all.
        let nodes = get(&invitation.settings, nodes_key).context("the invitation names no node")?;
        // An existing configuration may also name another group, or none.
        let group_settings = ["external.cluster_id", "external.group"].map(|key| {
            get(&invitation.settings, key).map(|value| ["--set".to_owned(), format!("{key}={value}")])
        });
        let run = || {
            let mut child = Command::new(&self.program)
                .arg("--config")
                .arg(&self.layout.config)
                .args(["--set", &format!("{nodes_key}={nodes}")])
                .args(group_settings.iter().flatten().flatten())
                .args(["join", "--token-file", "/dev/stdin"])
                .current_dir("/")
                .env_remove("RUST_BACKTRACE")
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()?;
            // If the child exits before it has read the token, show its error instead of the write error.
            let _ = child.stdin.take().map(|mut stdin| stdin.write_all(token.as_bytes()));
            child.wait_with_output()
        };
        let output = run().with_context(|| format!("cannot run {}", self.program.display()))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
        }
        let why = String::from_utf8_lossy(&output.stderr);
        let failure = Failure::error("this host has not joined", why.trim().trim_start_matches("Error: "));
        Err(failure.fix("run the command again; get a new invitation if this one is used up or has expired"))
    }

    fn path(&self, key: &str) -> Result<PathBuf, Failure> {
        let path = get(&self.config, key).and_then(Value::as_str).map(PathBuf::from);
        Ok(path.with_context(|| format!("{} does not set {key}", self.layout.config.display()))?)
    }
}

fn conflict(why: String, fix: &str) -> Failure {
    Failure::new(Exit::Conflict, "this host was not set up", why).fix(fix)
}

pub(crate) fn get<'a>(table: &'a Table, key: &str) -> Option<&'a Value> {
    match key.split_once('.') {
        Some((section, key)) => table.get(section)?.get(key),
        None => table.get(key),
    }
}

pub(crate) fn read_if_exists(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn holds_ca(path: &Path, pem: &str) -> bool {
    reeve_pki::server_ca::read(path).is_ok_and(|kept| kept == pem)
}

/// Writes a file that the service's user can read, regardless of the umask.
pub(crate) fn write_readable(path: &Path, text: &str) -> Result<(), Failure> {
    write_with_mode(path, text, None, 0o644)
}

/// Writes a file with exactly this mode, regardless of the umask.
fn write_with_mode(path: &Path, text: &str, owner: Option<(u32, u32)>, mode: u32) -> Result<(), Failure> {
    write(path, text, owner)?;
    let readable = fs::set_permissions(path, Permissions::from_mode(mode));
    Ok(readable.with_context(|| format!("cannot write {}", path.display()))?)
}

fn write(path: &Path, text: &str, owner: Option<(u32, u32)>) -> Result<(), Failure> {
    let written = AtomicWrite::new(path).owner(owner).create_folder().write(text.as_bytes());
    Ok(written.with_context(|| format!("cannot write {}", path.display()))?)
}
