//! The systemd drop-ins that let either the agent or the former unit start the server, and never both.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use reeve_cli_core::failure::Failure;
use reeve_domain::takeover::Origin;

use super::files;
use super::manager::Manager;
use super::server::Server;
use crate::join::write_readable;
use crate::process::systemctl;

pub(super) const AGENT: &str = "reeve-agent.service";
pub(super) const SHUTDOWN: &str = "reeve-postgres-shutdown.service";
const HEADER: &str =
    "# Written by Reeve for a server that it took over. `reeve host give-back` removes this file.\n";
const ENVIRONMENT_FILE: &str = "/etc/reeve/takeover.env";
/// The agent's unit hides these folders, and makes the others read-only.
const HIDDEN: [&str; 3] = ["/home", "/root", "/run/user"];
const READ_ONLY: [&str; 4] = ["/usr", "/etc", "/boot", "/efi"];
/// Variables that systemd or a shell sets, and those that would configure the agent.
const OWN_VARIABLES: &str = "HOME USER LOGNAME SHELL PATH PWD OLDPWD SHLVL _ INVOCATION_ID JOURNAL_STREAM \
    NOTIFY_SOCKET MAINPID MAINPIDFDID PIDFILE RUNTIME_DIRECTORY STATE_DIRECTORY CACHE_DIRECTORY LOGS_DIRECTORY \
    CONFIGURATION_DIRECTORY CREDENTIALS_DIRECTORY";
const OWN_PREFIXES: [&str; 7] =
    ["PG", "REEVE_", "RUST_", "SYSTEMD_", "LISTEN_", "WATCHDOG_", "MEMORY_PRESSURE_"];

/// The paths that the server uses.
#[derive(Default)]
pub(super) struct Paths {
    switch_file: PathBuf,
    data_dir: PathBuf,
    written: Vec<PathBuf>,
    read: Vec<PathBuf>,
    /// The socket folders that vanish at a reboot or with the former unit, and their mode, user id and group id.
    volatile: Vec<(PathBuf, [u32; 3])>,
}

impl Paths {
    pub(super) fn of(server: &Server, origin: &Origin, tablespaces: &[PathBuf]) -> Paths {
        let real = |path: &Path| fs::canonicalize(server.data_dir.join(path)).ok();
        let sockets: Vec<PathBuf> =
            origin.socket_dirs.iter().filter_map(|dir| real(Path::new(dir))).collect();
        let volatile = sockets.iter().filter(|dir| dir.starts_with("/run")).filter_map(|dir| {
            let found = dir.metadata().ok().filter(|found| found.uid() == server.owner.uid)?;
            Some((dir.clone(), [found.mode() & 0o7777, found.uid(), found.gid()]))
        });
        let volatile = volatile.collect();
        // A new clone replaces the data folder by a rename in its parent.
        let mut written = vec![server.data_dir.parent().unwrap_or(&server.data_dir).to_owned()];
        written.extend(real(Path::new("pg_wal")).filter(|wal| !wal.starts_with(&server.data_dir)));
        written.extend(tablespaces.iter().map(PathBuf::as_path).filter_map(real).chain(sockets));
        let mut read = vec![server.bin_dir.clone()];
        read.extend(
            origin.certificate.iter().flat_map(|kept| [kept.cert_file.clone(), kept.key_file.clone()]),
        );
        Paths {
            switch_file: server.switch_file(),
            data_dir: server.data_dir.clone(),
            written,
            read,
            volatile,
        }
    }

    /// A path that cannot be written into a unit.
    pub(super) fn unusable(&self) -> Option<&PathBuf> {
        let is_special = |c: char| c.is_control() || "\"'\\%$".contains(c);
        let mut all = [&self.data_dir].into_iter().chain(&self.written);
        all.find(|path| path.to_str().is_none_or(|text| text.contains(is_special)))
    }
}

pub(super) fn install(paths: &Paths, manager: &Manager) -> Result<(), Failure> {
    files::write(Path::new(ENVIRONMENT_FILE), environment(manager).as_bytes())?;
    for (unit, text) in drop_ins(paths, manager) {
        write_readable(&drop_in(unit), &text)?;
    }
    reload()
}

pub(super) fn uninstall(manager: &Manager) -> Result<(), Failure> {
    for file in manager.units().into_iter().chain([SHUTDOWN, AGENT]).map(drop_in) {
        files::remove(&file)?;
        // The folder stays if it has other drop-ins.
        let _ = file.parent().map(fs::remove_dir);
    }
    files::remove(Path::new(ENVIRONMENT_FILE))?;
    reload()
}

pub(super) fn reload() -> Result<(), Failure> {
    systemctl(&["daemon-reload"]).map_err(|why| Failure::error("systemd has not reloaded its units", why))
}

fn drop_in(unit: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.d/takeover.conf").into()
}

/// Each unit, and the text of its drop-in.
fn drop_ins<'a>(paths: &Paths, manager: &'a Manager) -> Vec<(&'a str, String)> {
    let is_below = |path: &Path, folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
    let (switch, data_dir) = (paths.switch_file.display(), paths.data_dir.display());
    // Without the mount, the switch file would seem to be missing.
    let only_if = |not: &str| {
        format!(
            "{HEADER}[Unit]\nRequiresMountsFor=\"{switch}\" \"{data_dir}\"\nConditionPathExists={not}{switch}\n"
        )
    };
    let is_hidden = [&paths.data_dir]
        .into_iter()
        .chain(&paths.written)
        .chain(&paths.read)
        .any(|path| is_below(path, &HIDDEN));
    let service = if is_hidden { "\n[Service]\nProtectHome=no\n" } else { "\n[Service]\n" };

    let mut agent = only_if("");
    for path in paths.written.iter().filter(|path| !path.starts_with("/run")) {
        agent += &format!("RequiresMountsFor=\"{}\"\n", path.display());
    }
    // Services that start after PostgreSQL, such as a pooler, still do.
    agent +=
        &format!("Before={}\n{service}", [vec!["postgresql.service"], manager.units()].concat().join(" "));
    agent += &format!("EnvironmentFile=-{ENVIRONMENT_FILE}\n");
    for path in paths.written.iter().filter(|path| is_below(path, &READ_ONLY)) {
        agent += &format!("ReadWritePaths=\"-{}\"\n", path.display());
    }
    for (folder, [mode, uid, gid]) in &paths.volatile {
        let folder = folder.display();
        agent += &format!("ExecStartPre=-+/bin/mkdir -p -m {mode:o} \"{folder}\"\n");
        agent += &format!("ExecStartPre=-+/bin/chown -h {uid}:{gid} \"{folder}\"\n");
    }
    let former = manager.units().into_iter().map(|unit| (unit, only_if("!")));
    former.chain([(SHUTDOWN, only_if("") + service), (AGENT, agent)]).collect()
}

/// The variables that the former unit gave the server, such as those in Debian's file `environment`. A server that was
/// started by hand has a person's whole environment, of which only the library path is kept.
fn environment(manager: &Manager) -> String {
    let is_kept = |name: &str| match manager.units().is_empty() {
        true => name == "LD_LIBRARY_PATH",
        false => {
            name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
                && !OWN_VARIABLES.split_whitespace().any(|own| own == name)
                && !OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        }
    };
    let mut text = HEADER.to_owned();
    for (name, value) in manager.environment.iter().filter(|(name, _)| is_kept(name)) {
        let escape = |value: String, special: char| value.replace(special, &format!("\\{special}"));
        text += &format!("{name}=\"{}\"\n", ['\\', '"', '$', '`'].into_iter().fold(value.clone(), escape));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(data_dir: &str, written: &str) -> Paths {
        Paths {
            switch_file: format!("{data_dir}.reeve/former/active").into(),
            data_dir: data_dir.into(),
            written: vec![written.into()],
            ..Paths::default()
        }
    }

    #[test]
    fn the_switch_file_lets_only_one_side_start() {
        let manager = Manager { unit: Some("db.service".into()), ..Manager::default() };
        let found = drop_ins(&paths("/srv/my db", "/srv"), &manager);
        let conditions: Vec<(&str, &str)> = found
            .iter()
            .map(|(unit, text)| {
                (*unit, text.lines().find_map(|line| line.strip_prefix("ConditionPathExists=")).unwrap())
            })
            .collect();
        let switch = "/srv/my db.reeve/former/active";
        assert_eq!(conditions, [("db.service", &*format!("!{switch}")), (SHUTDOWN, switch), (AGENT, switch)]);
    }

    #[test]
    fn the_agents_sandbox_is_opened_only_where_a_path_needs_it() {
        let socket = Paths {
            volatile: vec![("/run/postgresql".into(), [0o2775, 101, 104])],
            ..paths("/srv/main", "/run/postgresql")
        };
        for (paths, opened) in [
            (paths("/srv/main", "/srv"), vec![]),
            (
                paths("/usr/local/pgsql/data", "/usr/local/pgsql"),
                vec!["ReadWritePaths=\"-/usr/local/pgsql\""],
            ),
            (paths("/srv/main", "/home/space"), vec!["ProtectHome=no"]),
            (
                socket,
                vec![
                    "ExecStartPre=-+/bin/mkdir -p -m 2775 \"/run/postgresql\"",
                    "ExecStartPre=-+/bin/chown -h 101:104 \"/run/postgresql\"",
                ],
            ),
        ] {
            let (_, agent) = drop_ins(&paths, &Manager::default()).pop().unwrap();
            let service = agent.split_once("[Service]\n").unwrap().1.lines();
            assert_eq!(
                service.filter(|line| !line.starts_with("EnvironmentFile")).collect::<Vec<_>>(),
                opened
            );
        }
    }

    #[test]
    fn a_path_that_systemd_would_expand_is_refused() {
        for (data_dir, is_usable) in [("/srv/my db", true), ("/srv/100%", false), ("/srv/a\nb", false)] {
            assert_eq!(paths(data_dir, "/srv").unusable().is_none(), is_usable, "{data_dir}");
        }
    }

    #[test]
    fn the_server_keeps_the_variables_that_its_unit_gave_it() {
        let variables = [
            ("PGDATA", "/srv"),
            ("INVOCATION_ID", "1"),
            ("a b", "1"),
            ("LD_LIBRARY_PATH", "/opt"),
            ("KEY", r#"a"$\"#),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let by_hand = Manager { environment: variables, ..Manager::default() };
        let library = format!("{HEADER}LD_LIBRARY_PATH=\"/opt\"\n");
        assert_eq!(environment(&by_hand), library);
        let by_unit = Manager { unit: Some("db.service".into()), ..by_hand };
        assert_eq!(environment(&by_unit), library + r#"KEY="a\"\$\\""# + "\n");
    }
}
