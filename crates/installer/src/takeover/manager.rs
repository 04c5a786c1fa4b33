//! The server's former manager: a systemd unit, or the command that started it. Finds it, and stops and starts the
//! server through it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use reeve_cli_core::failure::Failure;
use serde::{Deserialize, Serialize};

use super::POLL;
use super::server::Server;
use crate::checks;
use crate::process::{systemctl, unit_property};

/// How long a unit has to stop the server in its own way. A unit that sends SIGTERM would wait for every client.
const UNIT_STOP_GRACE: Duration = Duration::from_millis(500);
/// How long the postmaster may take to appear after its unit has started.
const APPEAR_TIMEOUT: Duration = Duration::from_secs(10);
/// Programs that start, stop or promote a server by themselves: a word in the name of a process, a unit or a library,
/// and the program's name.
const MANAGERS: [(&str, &str); 11] = [
    ("patroni", "Patroni"),
    ("repmgr", "repmgr"),
    ("pg_autoctl", "pg_auto_failover"),
    ("pgautofailover", "pg_auto_failover"),
    ("pacemaker", "Pacemaker"),
    ("stolon", "Stolon"),
    ("containerd-shim", "a container runtime"),
    ("conmon", "a container runtime"),
    ("supervisord", "Supervisor"),
    ("runsv", "runit"),
    ("s6-supervise", "s6"),
];
/// A unit that has one of these relations to the server's unit stops with it.
const DEPENDENTS: [&str; 4] = ["RequiredBy", "RequisiteOf", "BoundBy", "ConsistsOf"];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manager {
    /// The unit whose main process is the postmaster.
    pub unit: Option<String>,
    /// Set for Debian's layout.
    pub debian: Option<DebianCluster>,
    /// The postmaster's arguments, without the program.
    pub arguments: Vec<String>,
    pub environment: Vec<(String, String)>,
    /// The file to which the postmaster wrote its own output.
    pub output: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DebianCluster {
    /// The unit that would start the server at boot, even if it does not run the server now.
    pub unit: String,
    pub start_conf: PathBuf,
    /// `None` if the file did not exist.
    pub start_conf_text: Option<String>,
}

/// What the process table and systemd show about a running server.
pub(super) struct Found {
    pub manager: Manager,
    /// A manager that Reeve cannot take the server from.
    pub other: Option<String>,
    pub dependent_units: Vec<String>,
}

/// Looks at the postmaster. Without `may_use_units`, a unit is a manager that Reeve cannot replace.
pub(super) fn find(server: &Server, may_use_units: bool) -> Result<Found, Failure> {
    let pid = server.postmaster().context("the server has stopped")?;
    let read = |name: &str| server.owner.inspect(|| fs::read(format!("/proc/{pid}/{name}")));
    let arguments = words(&read("cmdline").context("cannot read the postmaster's arguments")?);
    let variables = words(&read("environ").unwrap_or_default());
    let pairs = variables.iter().filter_map(|variable| variable.split_once('='));
    let output = server.owner.inspect(|| fs::read_link(format!("/proc/{pid}/fd/2")));

    let enclosing = unit_of(&String::from_utf8_lossy(&read("cgroup").unwrap_or_default()));
    let is_main =
        |unit: &String| checks::systemd().is_ok() && unit_property(unit, "MainPID") == pid.to_string();
    let unit = enclosing.clone().filter(is_main);
    let by_file = server.data_dir.join("patroni.dynamic.json").exists().then(|| "Patroni".to_owned());
    let other = by_file
        .or_else(|| ancestors(pid).into_iter().find_map(manager_of_process))
        .or_else(|| other_unit(enclosing.as_deref()?, unit.is_some(), may_use_units));
    let manager = Manager {
        unit: unit.filter(|_| may_use_units),
        debian: None,
        arguments: arguments.into_iter().skip(1).collect(),
        environment: pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        output: output.filter(|file| file.is_absolute() && file.is_file()),
    };
    let dependent_units = manager.unit.as_deref().map(active_dependents).unwrap_or_default();
    Ok(Found { manager, other, dependent_units })
}

impl Manager {
    /// The units that could start the server.
    pub(super) fn units(&self) -> Vec<&str> {
        let debian = self.debian.as_ref().map(|cluster| cluster.unit.as_str());
        let mut units: Vec<&str> = self.unit.as_deref().into_iter().chain(debian).collect();
        units.dedup();
        units
    }

    pub(super) fn stop(&self, server: &Server) -> Result<(), Failure> {
        let Some(unit) = self.unit.as_deref() else {
            return server.stop();
        };
        let failed = |why: String| Failure::error(format!("{unit} cannot be stopped"), why);
        systemctl(&["stop", "--no-block", unit]).map_err(failed)?;
        let began = Instant::now();
        while server.postmaster().is_some() && began.elapsed() < UNIT_STOP_GRACE {
            std::thread::sleep(POLL);
        }
        server.stop()?;
        // Wait for the unit's own stop command, which would otherwise stop the next postmaster.
        systemctl(&["stop", unit]).map_err(failed)
    }

    /// Starts the server unless it runs, and waits until it accepts connections.
    pub(super) fn start(&self, server: &Server) -> Result<(), Failure> {
        let failed = |why: String| {
            let log = match &self.unit {
                Some(unit) => format!("`journalctl -u {unit}` and the server's log"),
                None => self.output_file(server).display().to_string(),
            };
            Failure::error("the server does not start with its former configuration", why)
                .fix(format!("read {log}, correct the cause, and run the command again"))
        };
        let mut child = None;
        if server.postmaster().is_none() {
            match self.unit.as_deref() {
                // A unit can count as active although its postmaster is gone.
                Some(unit) => systemctl(&["restart", unit]).map_err(failed)?,
                None => child = Some(self.spawn(server)?),
            }
        }
        let began = Instant::now();
        while !server.is_ready() {
            let has_exited = match &mut child {
                Some(child) => !matches!(child.try_wait(), Ok(None)),
                None => began.elapsed() > APPEAR_TIMEOUT && server.postmaster().is_none(),
            };
            if has_exited {
                return Err(failed("the postmaster has exited".to_owned()));
            }
            std::thread::sleep(POLL);
        }
        if let Some(mut child) = child {
            std::thread::spawn(move || child.wait());
        }
        Ok(())
    }

    fn output_file(&self, server: &Server) -> PathBuf {
        self.output.clone().unwrap_or_else(|| server.former_dir().join("postmaster.log"))
    }

    /// Repeats the command that started the server. The process outlives this command.
    fn spawn(&self, server: &Server) -> Result<Child, Failure> {
        let (program, output) = (server.bin_dir.join("postgres"), self.output_file(server));
        // A relative path among the arguments refers to the folder in which the command was typed.
        let typed_in = self.environment.iter().find(|(name, _)| name == "PWD").map(|(_, dir)| Path::new(dir));
        server.owner.run(|| {
            let open = |path: &Path| File::options().append(true).create(true).open(path);
            // The file may be another user's, who passed it to the postmaster.
            let log = open(&output).or_else(|_| open(Path::new("/dev/null")))?;
            let mut command = Command::new(&program);
            command.args(&self.arguments).env_clear().env("PGDATA", &server.data_dir);
            command.envs(self.environment.iter().map(|(name, value)| (name, value)));
            command.current_dir(typed_in.filter(|dir| dir.join(".").is_dir()).unwrap_or(Path::new("/")));
            // Ctrl-C in the terminal must not reach the process.
            command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
            command.spawn().with_context(|| format!("cannot run {}", program.display()))
        })
    }
}

impl DebianCluster {
    /// Recognises `/etc/postgresql/VERSION/NAME/postgresql.conf`. The text of `start.conf` is not read.
    pub(super) fn of(config_file: &Path) -> Option<DebianCluster> {
        let below = config_file.to_str()?.strip_prefix("/etc/postgresql/")?;
        let (version, name) = below.strip_suffix("/postgresql.conf")?.split_once('/')?;
        (!name.contains('/')).then(|| DebianCluster {
            unit: format!("postgresql@{version}-{name}.service"),
            start_conf: config_file.with_file_name("start.conf"),
            start_conf_text: None,
        })
    }
}

/// The manager that a process, a unit or a preloaded library with this name belongs to.
pub(super) fn manager_named(name: &str) -> Option<String> {
    MANAGERS.iter().find(|(word, _)| name.contains(word)).map(|(_, manager)| (*manager).to_owned())
}

/// The service in a process's `/proc/PID/cgroup`.
fn unit_of(cgroup: &str) -> Option<String> {
    // A machine may have both versions of cgroups, of which systemd uses one.
    let lines = cgroup.lines().filter(|line| line.starts_with("0::") || line.contains(":name=systemd:"));
    lines.flat_map(|line| line.rsplit('/')).find(|part| part.ends_with(".service")).map(str::to_owned)
}

/// Whether the unit around the postmaster is a manager that Reeve cannot replace. Many units are no manager at all:
/// a server that was started over SSH or by cron stays in that unit.
fn other_unit(unit: &str, is_main: bool, may_use_units: bool) -> Option<String> {
    let is_other = match is_main {
        true => !may_use_units,
        false => unit.contains("postgres") || unit.contains("pgsql"),
    };
    manager_named(unit).or_else(|| is_other.then(|| format!("the systemd unit {unit}")))
}

fn active_dependents(unit: &str) -> Vec<String> {
    let lists = DEPENDENTS.map(|relation| unit_property(unit, relation));
    let mut units: Vec<&str> = lists.iter().flat_map(|list| list.split_whitespace()).collect();
    units.sort_unstable();
    units.dedup();
    units.into_iter().filter(|one| unit_property(one, "ActiveState") == "active").map(str::to_owned).collect()
}

/// The processes above `pid` that are not also above this command, as the first process of a shared container is.
fn ancestors(pid: i32) -> Vec<i32> {
    let parent = |pid: &i32| -> Option<i32> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        parent.trim().parse().ok().filter(|parent| *parent > 1)
    };
    let own: Vec<i32> = std::iter::successors(i32::try_from(std::process::id()).ok(), parent).collect();
    std::iter::successors(parent(&pid), parent).filter(|pid| !own.contains(pid)).collect()
}

fn manager_of_process(pid: i32) -> Option<String> {
    // The second word is the script, if the first is its interpreter.
    let arguments = words(&fs::read(format!("/proc/{pid}/cmdline")).ok()?);
    arguments.iter().take(2).find_map(|word| manager_named(word.rsplit('/').next()?))
}

/// Splits the content of `cmdline` or `environ`, in which a zero byte ends each word.
fn words(bytes: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(bytes).split_terminator('\0').map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_is_read_from_either_version_of_cgroups() {
        for (cgroup, unit) in [
            (
                "0::/system.slice/system-postgresql.slice/postgresql@15-main.service\n",
                Some("postgresql@15-main.service"),
            ),
            ("2:cpu:/other.service\n1:name=systemd:/system.slice/pg.service\n0::/\n", Some("pg.service")),
            ("0::/user.slice/user@1000.service/app.slice/pg.service/main\n", Some("pg.service")),
            ("0::/user.slice/user-0.slice/session-4.scope\n", None),
            ("9:name=systemd:/\n0::/system.slice/pg.service\n", Some("pg.service")),
            ("", None),
        ] {
            assert_eq!(unit_of(cgroup).as_deref(), unit, "{cgroup}");
        }
    }

    #[test]
    fn a_unit_is_another_manager_only_if_it_could_restart_the_server_and_reeve_cannot_replace_it() {
        for (unit, is_main, may_use_units, other) in [
            ("postgresql@15-main.service", true, true, None),
            ("db.service", true, false, Some("the systemd unit db.service")),
            ("patroni.service", false, true, Some("Patroni")),
            ("postgres-wrapper.service", false, true, Some("the systemd unit postgres-wrapper.service")),
            ("pgsql.service", false, false, Some("the systemd unit pgsql.service")),
            ("ssh.service", false, true, None),
        ] {
            assert_eq!(other_unit(unit, is_main, may_use_units).as_deref(), other, "{unit}");
        }
    }

    #[test]
    fn debians_unit_is_guarded_even_if_it_does_not_run_the_server() {
        let of = |file: &str| DebianCluster::of(Path::new(file));
        for other in [
            "/srv/postgresql.conf",
            "/etc/postgresql/postgresql.conf",
            "/etc/postgresql/1/a/b/postgresql.conf",
        ] {
            assert_eq!(of(other), None, "{other}");
        }
        let (debian, main) = (of("/etc/postgresql/15/main/postgresql.conf"), "postgresql@15-main.service");
        assert_eq!(debian.as_ref().unwrap().start_conf, Path::new("/etc/postgresql/15/main/start.conf"));
        for (unit, units) in
            [(None, vec![main]), (Some(main), vec![main]), (Some("db.service"), vec!["db.service", main])]
        {
            let manager =
                Manager { unit: unit.map(str::to_owned), debian: debian.clone(), ..Manager::default() };
            assert_eq!(manager.units(), units);
        }
    }
}
