use super::{Error, LogFormat, load};

const FILE: &str = r#"
cluster = "hospital"
node_id = 1
data_dir = "/var/lib/reeve"
[listen]
api = "127.0.0.1:9400"
[identity]
cert = "n.crt"
key = "n.key"
ca = "root.crt"
[keys]
path = "root.key"
[dial]
peers = { "2" = "127.0.0.1:9102" }
"#;

fn read(env: &[(&str, &str)], flags: &[&str]) -> Result<reeve_config::Layered<super::Config>, Error> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("reeve.toml");
    std::fs::write(&path, FILE).unwrap();
    let env = env.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    let flags: Vec<_> = flags.iter().map(|f| (*f).to_owned()).collect();
    load(&path, env, &flags)
}

#[test]
fn a_later_layer_overrides_an_earlier_layer() {
    let env = [
        ("REEVE_REGISTRY_LISTEN__PEER", "127.0.0.1:9401"),
        ("REEVE_REGISTRY_NODE_ID", "2"),
        ("REEVE_CONFIG", "of another program"),
        ("REEVE_REGISTRY_CONFIG", "where the file is"),
    ];
    let config = read(&env, &["node_id=3", "logs.format=json"]).unwrap().config;
    assert_eq!(config.listen.api.port(), 9400);
    assert_eq!(config.listen.peer.port(), 9401);
    assert_eq!(config.listen.http.port(), 7403);
    assert_eq!((config.node_id, config.logs.format), (3, LogFormat::Json));
    assert_eq!(config.dialled().unwrap()[&2], "127.0.0.1:9102");
    assert_eq!(config.peer_address(), "127.0.0.1:9401");
}

#[test]
fn the_printed_configuration_shows_the_source_of_each_setting() {
    let env = [("REEVE_REGISTRY_LISTEN__PEER", "127.0.0.1:9401")];
    let page = read(&env, &["runtime.drain_ms=10"]).unwrap().print(true);
    let line = |key: &str| page.lines().find(|l| l.starts_with(key)).unwrap_or_default().to_owned();
    assert!(line("listen.api = \"127.0.0.1:9400\"").contains("reeve.toml"), "{page}");
    assert!(line("listen.peer").ends_with("# REEVE_REGISTRY_LISTEN__PEER"), "{page}");
    assert!(line("runtime.drain_ms = 10").ends_with("# flag --set"), "{page}");
    assert!(line("raft.profile = \"lan\"").ends_with("# default"), "{page}");
    assert!(line("bench.empty = false").ends_with("# default"), "{page}");
}

#[test]
fn an_error_names_the_field() {
    let wrong = [
        ("data_dir=", "data_dir"),
        ("cluster=No Such", "cluster"),
        ("advertise.api=nowhere", "advertise.api"),
        ("dial.peers.x=127.0.0.1:1", "dial.peers"),
        ("listen.api=here", "listen.api"),
        ("listen.apy=127.0.0.1:1", "apy"),
        ("raft.profile=moon", "raft.profile: must be one of: lan, wan"),
        ("logs.filter=a=loud", "logs.filter"),
        ("bench.empty=perhaps", "bench.empty"),
        ("backup.every_ms=60000", "backup.url"),
        ("backup.every_ms=5", "backup.every_ms"),
        ("backup.s3.secret_key=hush", "secret_key"),
    ];
    for (flag, field) in wrong {
        let message = read(&[], &[flag]).unwrap_err().to_string();
        assert!(message.contains(field), "{flag}: {message}");
    }
}

#[test]
fn durations_and_sizes_take_units() {
    let env = [("REEVE_REGISTRY_ROTATION__EVERY", "30d")];
    let flags = [
        "disk.reserve=1GB",
        "scrub.mb_per_s=16MB/s",
        "backup.keep_for=7d",
        "limits.request=20s",
        "limits.request_bytes=2MB",
    ];
    let config = read(&env, &flags).unwrap().config;
    assert_eq!(config.rotation.every_ms, 30 * 86_400_000);
    assert_eq!((config.disk.reserve_mb, config.scrub.mb_per_s), (1_024, 16));
    assert_eq!((config.backup.keep, config.backup.keep_ms), (48, 7 * 86_400_000));
    let limits = config.limits;
    assert_eq!((limits.request_ms, limits.request_bytes), (20_000, 2 << 20));
}

const BUCKET: [&str; 2] = ["backup.every_ms=60000", "backup.url=s3://backups/reeve"];

#[test]
fn invalid_backup_settings_are_reported_by_field() {
    read(&[], &BUCKET).unwrap();
    let wrong = [
        ("backup.url=s3://hush:hush@backups/x", "backup.url"),
        ("backup.url=ftp://backups", "backup.url"),
        ("backup.keep_ms=5", "backup.keep_ms"),
        ("backup.keep=100000", "backup.keep"),
        ("backup.deadline_ms=5", "backup.deadline_ms"),
        ("backup.s3.region=", "backup.s3.region"),
        ("backup.s3.patience_ms=1", "backup.s3.patience_ms"),
        ("backup.s3.access_key_file=/a", "backup.s3.secret_key_file"),
        ("backup.s3.endpoint=here", "backup.s3.endpoint"),
        ("backup.s3.endpoint=ftp://x.example", "backup.s3.endpoint"),
        ("backup.s3.endpoint=https://a:hush@x.example", "backup.s3.endpoint"),
        ("backup.s3.endpoint=https://x.example/b?hush", "backup.s3.endpoint"),
        ("backup.s3.endpoint=http://x.example:9000", "allow_plain_http"),
        ("backup.s3.endpoint=http://10.0.0.1", "allow_plain_http"),
    ];
    for (flag, field) in wrong {
        let message = read(&[], &[BUCKET.as_slice(), &[flag]].concat()).unwrap_err().to_string();
        assert!(message.contains(field), "{flag}: {message}");
        assert!(!message.contains("hush@"), "{flag}: {message}");
    }
    for fine in [
        "backup.s3.endpoint=http://127.0.0.1:9000",
        "backup.s3.endpoint=http://localhost",
        "backup.s3.endpoint=http://[::1]:9000",
        "backup.s3.endpoint=https://minio.example:9000",
    ] {
        read(&[], &[BUCKET.as_slice(), &[fine]].concat()).unwrap();
    }
    let plain = ["backup.s3.endpoint=http://10.0.0.1", "backup.s3.allow_plain_http=true"];
    read(&[], &[BUCKET.as_slice(), &plain].concat()).unwrap();
}

#[test]
fn invalid_alert_settings_are_reported_by_field() {
    let wrong = [
        "alerts.webhook=pager",
        "alerts.webhook=http://pager.example/x",
        "alerts.webhook=ftp://pager.example/x",
        "alerts.webhook=https://a:hush@pager.example/x",
        "alerts.webhook=https://pager.example/x#hush",
        "alerts.runbooks=docs/runbooks",
        "alerts.runbooks=file:///docs/runbooks",
        "alerts.runbooks=https://a:hush@wiki.example/reeve",
        "alerts.runbooks=https://wiki.example/reeve?page=hush",
        "alerts.runbooks=https://wiki.example/reeve#hush",
        "alerts.patience_ms=1",
    ];
    for flag in wrong {
        let field = flag.split('=').next().unwrap();
        let message = read(&[], &[flag]).unwrap_err().to_string();
        assert!(message.contains(field) && !message.contains("hush"), "{flag}: {message}");
    }
    for fine in [
        "alerts.webhook=https://pager.example/x?key=1",
        "alerts.webhook=http://127.0.0.1:9000/x",
        "alerts.webhook=http://localhost/x",
        "alerts.runbooks=https://wiki.example/reeve/",
    ] {
        read(&[], &[fine]).unwrap();
    }
}

#[test]
fn the_backup_section_loads_on_its_own_from_a_file_and_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("registry.toml");
    std::fs::write(&path, "cluster = \"hospital\"\n[backup.s3]\nendpoint = \"https://a\"\nregion = \"r\"\n")
        .unwrap();
    let env = [("REEVE_REGISTRY_BACKUP__S3__REGION".to_owned(), "other".to_owned())];
    let backup = super::load_backup(Some(&path), env).unwrap();
    assert_eq!((backup.s3.endpoint.as_str(), backup.s3.region.as_str()), ("https://a", "other"));
    let none = super::load_backup(Some(&folder.path().join("no")), []).unwrap_err();
    assert!(none.to_string().contains("--settings"), "{none}");
}

#[test]
fn the_configuration_reference_lists_every_key() {
    let sources = ["registry/src/config", "storage/src/store"];
    let defaults = serde_json::to_value(super::Config::default()).unwrap();
    let tuning = [
        "web.connections",
        "web.header_bytes",
        "web.body_bytes",
        "web.request_ms",
        "web.idle_ms",
        "raft.",
        "disk.",
        "scrub.",
        "runtime.",
        "limits.",
        "backup.deadline_ms",
        "backup.s3.patience_ms",
        "rotation.at_once",
        "access.issuing_ca_lifetime_ms",
        "access.ca_check_interval_ms",
        "alerts.patience_ms",
        "bench.",
    ];
    reeve_local::docs::check_config_keys("Registry", &defaults, &sources, &tuning).unwrap();
}
