//! Tests how the agent manages its PostgreSQL instance: which directories and programs it accepts, how it restarts the
//! server, and how it handles the server's log.

use std::fs::{self, File, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use reeve_agent::config::Config;
use reeve_host::hba::probe::{HbaProbe, HbaProbeResult};
use reeve_host::installation::settings::LogRetention;
use reeve_host::liveness::CheckResult;
use reeve_host::tasks::Tasks;
use reeve_host::{Host, HostSettings, guard};
use tempfile::TempDir;

use crate::fixture::{self, TestInstance, TestTenant};

fn folder_and_settings() -> (TempDir, HostSettings) {
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
    let settings = fixture::settings(folder.path());
    (folder, settings)
}

async fn start_and_stop(settings: &HostSettings) {
    let host = Host::start(settings.clone(), Tasks::default()).await.unwrap();
    host.supervisor().stop().await.unwrap();
}

/// Runs `initdb`. Uses the PostgreSQL installation and the OS user of the running instance `like`.
async fn initdb(like: &TestInstance, data_dir: &Path, superuser: &str) {
    let bin_dir = sqlx::query_scalar("SELECT setting FROM pg_config WHERE name = 'BINDIR'");
    let bin_dir: String = bin_dir.fetch_one(like.host.server()).await.unwrap();
    let owner = fs::metadata(&like.settings.data_dir).unwrap();
    fs::create_dir(data_dir).unwrap();
    chown(data_dir, Some(owner.uid()), Some(owner.gid())).unwrap();
    let mut command = Command::new(Path::new(&bin_dir).join("initdb"));
    command.uid(owner.uid()).gid(owner.gid()).current_dir("/");
    command.args(["--no-sync", "--locale=C.UTF-8", "--username", superuser, "-D"]);
    let output = command.arg(data_dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Lists `path` and everything below it, each with its ctime. A file's ctime changes whenever its content, mode or
/// owner changes.
fn snapshot(path: &Path) -> Vec<(PathBuf, i64, i64)> {
    let metadata = fs::metadata(path).unwrap();
    let mut all = vec![(path.to_owned(), metadata.ctime(), metadata.ctime_nsec())];
    for entry in fs::read_dir(path).into_iter().flatten() {
        all.extend(snapshot(&entry.unwrap().path()));
    }
    all.sort();
    all
}

async fn assert_refused(settings: &HostSettings, expected: &str) {
    let folder = settings.data_dir.parent().unwrap();
    let before = snapshot(folder);
    let error = Host::start(settings.clone(), Tasks::default()).await.unwrap_err();
    assert!(error.is_permanent() && error.to_string().contains(expected), "{error}");
    assert!(snapshot(folder) == before, "something changed after: {error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_data_directory_that_the_agent_created_is_opened() {
    let bench = TestInstance::new().await;
    let (_folder, settings) = folder_and_settings();
    let data = &settings.data_dir;

    fs::create_dir(data).unwrap();
    fs::write(data.join("notes.txt"), "mine").unwrap();
    assert_refused(&settings, "is not empty (it contains notes.txt)").await;
    fs::remove_dir_all(data).unwrap();

    initdb(&bench, data, "postgres").await;
    assert_refused(&settings, "that this agent did not create. Nothing was changed").await;
    // An agent of the previous release could leave its certificate in an instance that it had not created. The
    // certificate alone must not make the agent accept the instance.
    fs::write(data.join("reeve_server.crt"), "").unwrap();
    assert_refused(&settings, "that this agent did not create").await;
    fs::remove_dir_all(data).unwrap();

    // Simulate a first start that was interrupted during initdb. Then simulate an interruption right after initdb.
    initdb(&bench, data, "ctl_agent").await;
    fs::rename(data.join("base/5"), data.join("aside")).unwrap();
    assert_refused(&settings, "an initdb that was interrupted").await;
    fs::rename(data.join("aside"), data.join("base/5")).unwrap();
    start_and_stop(&settings).await;
    // Wait for PostgreSQL's last log line, which is written after postmaster.pid is removed. The next check fails if
    // any file changes.
    let is_complete = |log: std::io::Result<fs::DirEntry>| {
        let text = fs::read_to_string(log.unwrap().path()).unwrap();
        text.contains("database system is shut down")
    };
    while !fs::read_dir(data.join("log")).unwrap().any(is_complete) {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }

    fs::write(data.join("standby.signal"), "").unwrap();
    assert_refused(&settings, "holds a standby").await;
    fs::remove_file(data.join("standby.signal")).unwrap();

    // The agent still recognizes its directory after the generated files were replaced by hand.
    for file in ["postgresql.conf", "pg_hba.conf"] {
        fs::write(data.join(file), "# edited").unwrap();
    }
    start_and_stop(&settings).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leftovers_of_a_power_cut_do_not_keep_postgres_from_starting() {
    let neighbour = TestInstance::new().await;
    let (_folder, settings) = folder_and_settings();
    let data = &settings.data_dir;
    // The power failed while initdb ran.
    fs::create_dir_all(data.join("base/1")).unwrap();
    fs::write(data.join("PG_VERSION"), "").unwrap();
    fs::create_dir_all(&settings.state_dir).unwrap();
    fs::write(settings.state_dir.join("initdb-running"), data.to_str().unwrap()).unwrap();

    let taken = fs::read_to_string(neighbour.settings.data_dir.join("postmaster.pid")).unwrap();
    let reused = taken.replace(neighbour.settings.data_dir.to_str().unwrap(), data.to_str().unwrap());
    let socket_lock = settings.socket_dir.join(format!(".s.PGSQL.{}.lock", settings.port));
    for text in [None, Some(String::new()), Some("\0".repeat(90)), Some(reused)] {
        if let Some(text) = &text {
            fs::write(data.join("postmaster.pid"), text).unwrap();
            fs::write(&socket_lock, text).unwrap();
        }
        let host = Host::start(settings.clone(), Tasks::default()).await.unwrap();
        assert!(host.is_up().await, "{text:?}");
        guard::kill_postgres(data).await.unwrap();
    }
    assert!(neighbour.host.is_up().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_processes_of_a_deleted_data_directory_are_found() {
    let bench = TestInstance::new().await;
    let data = &bench.settings.data_dir;
    while fs::remove_dir_all(data).is_err() && data.exists() {}
    assert!(guard::is_postgres_alive(data).unwrap());
    guard::kill_postgres(data).await.unwrap();
    assert!(!guard::is_postgres_alive(data).unwrap());
    assert!(!bench.host.is_up().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_of_another_version_are_never_started() {
    let bench = TestInstance::new().await;
    bench.host.supervisor().stop().await.unwrap();
    let mut settings = bench.settings.clone();
    let (programs, _) = folder_and_settings();
    for name in ["postgres", "initdb"] {
        let path = programs.path().join(name);
        fs::write(&path, "#!/bin/sh\necho 'postgres (PostgreSQL) 99.1 (Debian 99.1-1)'\n").unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
    }
    settings.bin_dir = Some(programs.path().to_owned());
    assert_refused(&settings, "holds PostgreSQL 99, but the data directory is of version 1").await;

    settings.bin_dir = None;
    fs::write(settings.data_dir.join("PG_VERSION"), "99\n").unwrap();
    assert_refused(&settings, "PostgreSQL 99, the version of the data directory, was not found").await;
    fs::write(settings.data_dir.join("PG_VERSION"), "").unwrap();
    assert_refused(&settings, "cp -p base/1/PG_VERSION").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_existing_socket_directory_keeps_its_mode_and_owner() {
    let (sockets, mut settings) = folder_and_settings();
    let mode_and_owner = || {
        let metadata = fs::metadata(sockets.path()).unwrap();
        (metadata.mode() & 0o7777, metadata.uid())
    };
    let (_, owner) = mode_and_owner();

    settings.socket_dir = sockets.path().to_owned();
    fs::set_permissions(sockets.path(), Permissions::from_mode(0o555)).unwrap();
    assert_refused(&settings, "cannot write to this directory").await;

    fs::set_permissions(sockets.path(), Permissions::from_mode(0o1777)).unwrap();
    let bench = TestInstance::set(|settings| settings.socket_dir = sockets.path().to_owned()).await;
    bench.host.config_files().rewrite().await.unwrap();
    assert_eq!(mode_and_owner(), (0o1777, owner));
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_starts_back_off_and_the_startup_log_is_rotated() {
    let bench = TestInstance::new().await;
    let (host, settings) = (&bench.host, &bench.settings);
    fixture::quit(&settings.data_dir);
    while settings.data_dir.join("postmaster.pid").exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let log = settings.state_dir.join("postgres.log");
    fs::write(&log, vec![b'\n'; 2 << 20]).unwrap();

    let port_in_use = TcpListener::bind(("127.0.0.1", settings.port)).unwrap();
    let started = tokio::time::timeout(Duration::from_secs(3), host.supervisor().ensure_running()).await;
    assert!(started.is_err(), "{started:?}");
    // The pauses between attempts are 0.1, 0.2, 0.4, 0.8 and 1.6 s, so at most five attempts fit into 3 s.
    let text = fs::read_to_string(&log).unwrap();
    assert!(text.matches("redirecting log output").count() <= 5, "{text}");
    assert!(text.len() < 1 << 20 && log.with_added_extension("1").exists());

    drop(port_in_use);
    host.supervisor().ensure_running().await.unwrap();
    assert!(host.is_up().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_log_files_are_deleted_by_age_and_total_size() {
    let retention = LogRetention { max_size_mb: 25, max_age_s: 7 * 86_400 };
    let bench = TestInstance::set(|settings| settings.logs = retention).await;
    let folder = bench.settings.data_dir.join("log");
    let age = |file: File, days: u64| {
        let then = SystemTime::now() - Duration::from_secs(days * 86_400);
        file.set_modified(then).unwrap();
    };
    let current: Vec<PathBuf> = fs::read_dir(&folder).unwrap().map(|e| e.unwrap().path()).collect();
    let current = current.iter().find(|path| path.extension().unwrap() == "json").unwrap();
    let remains_after_pruning = |files: &[(&str, u64, u64)]| {
        for (name, megabytes, days) in files {
            let file = File::create(folder.join(name)).unwrap();
            file.set_len(megabytes << 20).unwrap();
            age(file, *days);
        }
        age(File::open(current).unwrap(), 100);
        bench.host.prune_logs();
        assert!(current.exists(), "the current file is kept, however old");
        let remains = files.iter().map(|(name, ..)| folder.join(name).exists());
        remains.collect::<Vec<_>>()
    };
    let by_age = [
        ("postgresql-2020-01-09_000000.json", 1, 1),
        ("postgresql-2020-01-01_000000.json", 1, 8),
        ("postgresql-2020-01-01_000000.log", 0, 8),
        ("postgresql-2020-01-01_000000.json.gz", 50, 8),
        ("for-the-auditor.json", 50, 8),
    ];
    assert_eq!(remains_after_pruning(&by_age), [true, false, false, true, true]);
    let by_size = [
        ("postgresql-2020-01-08_000000.json", 10, 2),
        ("postgresql-2020-01-07_000000.json", 10, 3),
        ("postgresql-2020-01-06_000000.json", 10, 4),
    ];
    assert_eq!(remains_after_pruning(&by_size), [true, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeats_share_one_connection_and_notice_a_smart_shutdown() {
    let bench = TestInstance::new().await;
    let host = &bench.host;
    assert_eq!(host.health().await.check, CheckResult::Answered);
    let before = bench.logged_logins("ctl_agent").await;
    for _ in 0..20 {
        host.health().await;
    }
    // The catalog lock watchdog may open its session meanwhile.
    assert!(bench.logged_logins("ctl_agent").await - before <= 1);

    let pid = fs::read_to_string(bench.settings.data_dir.join("postmaster.pid")).unwrap();
    let pid = rustix::process::Pid::from_raw(pid.lines().next().unwrap().parse().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
    let stopped = async {
        while host.is_up().await || bench.settings.data_dir.join("postmaster.pid").exists() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let stopped = tokio::time::timeout(Duration::from_secs(60), stopped).await;
    stopped.expect("the agent's idle sessions hold up the shutdown");
}

#[tokio::test(flavor = "multi_thread")]
async fn listening_on_all_ipv6_addresses_works() {
    if TcpListener::bind("[::1]:0").is_err() {
        return reeve_support::skip("this machine has no IPv6").unwrap();
    }
    let bench = TestInstance::set(|settings| {
        settings.listen = "::".to_owned();
        settings.default_cidrs = Config::default().default_cidrs();
    })
    .await;
    let case = TestTenant::onboarded(&bench).await;
    let over_ipv6 = HbaProbe { host: "::1".to_owned(), ..HbaProbe::at(&bench.settings, &case.tenant.id) };
    assert_eq!(over_ipv6.go().await.unwrap(), HbaProbeResult::AsksForPassword);
}
