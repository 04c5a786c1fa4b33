//! Tests of layers, units and error messages, with sample settings that resemble the registry's and the agent's.

use std::collections::BTreeMap;
use std::net::IpAddr;

use reeve_config::{Error, Layered, Sources};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Config {
    port: u16,
    format: Format,
    webhook: String,
    peers: Vec<IpAddr>,
    networks: BTreeMap<String, Network>,
    job: Job,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    #[default]
    Text,
    Json,
}

#[derive(Debug, Serialize, Deserialize)]
struct Network {
    host: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Job {
    every_ms: u64,
    pause_s: u64,
    timeout_ms: Option<u64>,
    keep: usize,
    keep_ms: u64,
    reserve_mb: u64,
    request_bytes_total: usize,
    mb_per_s: u64,
    calls_per_s: u64,
}

/// Writes `text` to a file and loads the settings. In error messages, the file's path is shortened to `app.toml`.
fn load(text: &str, env: &[(&str, &str)], flags: &[&str]) -> Result<Layered<Config>, String> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.toml");
    std::fs::write(&file, text).unwrap();
    let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
    let env = env.iter().map(|(name, text)| (name.to_string(), text.to_string()));
    let sources = Sources { file: Some(&file), env_prefix: "APP_", env: env.collect(), flags: &flags };
    let validate = |config: &Config| match config.job.pause_s {
        61.. => Err(Error::field("job.pause_s", "must be 0 to 60")),
        _ if config.port == 1 => Err(Error::field("webhook", "must be set")),
        _ => Ok(()),
    };
    let prefix = format!("{}/", folder.path().display());
    reeve_config::load(&sources, validate).map_err(|error| error.to_string().replace(&prefix, ""))
}

#[test]
fn durations_and_sizes_accept_a_unit_in_the_value_or_in_the_key() {
    for (written, understood) in [
        ("every = '90d'", "every_ms = 7776000000"),
        ("every_ms = 7776000000", "every_ms = 7776000000"),
        ("every_ms = '2s'", "every_ms = 2000"),
        ("every = ' 1h 30m '", "every_ms = 5400000"),
        ("every = '1.5s'", "every_ms = 1500"),
        ("every = '2 weeks'", "every_ms = 1209600000"),
        ("timeout = '250ms'", "timeout_ms = 250"),
        ("timeout = 0", "timeout_ms = 0"),
        ("timeout = '0'", "timeout_ms = 0"),
        ("pause = '1m'", "pause_s = 60"),
        ("keep = 7\nkeep_for = '1d'", "keep = 7\njob.keep_ms = 86400000"),
        ("reserve = '64MB'", "reserve_mb = 64"),
        ("reserve = '1.5 GiB'", "reserve_mb = 1536"),
        ("request_bytes_total = '64kb'", "request_bytes_total = 65536"),
        ("mb_per_s = '1GB/s'", "mb_per_s = 1024"),
    ] {
        let page = load(&format!("[job]\n{written}"), &[], &[]).unwrap().print(false);
        assert!(page.contains(&format!("job.{understood}\n")), "{written}:\n{page}");
    }
}

#[test]
fn a_later_layer_wins_even_if_it_spells_the_key_differently() {
    let file = "\u{feff}port = 7\r\nwebhook = 'hush'\npeers = ['::1', '::2']\n[job]\nevery_ms = 1\npause = '5s'\nreserve_mb = 1";
    let env = [
        ("APP_JOB__EVERY", "2h"),
        ("APP_JOB__PAUSE_S", "9"),
        ("APP_JOB__RESERVE", "2GB"),
        ("APP_CONFIG", "not a setting"),
        ("OTHER_PORT", "8"),
    ];
    let page = load(file, &env, &["job.reserve = 3GB"]).unwrap().print(true);
    for (setting, source) in [
        ("port = 7", "app.toml"),
        ("webhook = ***", "app.toml"),
        ("peers = [\"::1\", \"::2\"]", "app.toml"),
        ("job.every_ms = 7200000", "# APP_JOB__EVERY"),
        ("job.pause_s = 9", "# APP_JOB__PAUSE_S"),
        ("job.reserve_mb = 3072", "# flag --set"),
        ("format = \"text\"", "# default"),
        ("networks = {}", "# default"),
    ] {
        let mut lines = page.lines();
        let found = lines.any(|line| line.starts_with(setting) && line.ends_with(source));
        assert!(found, "{setting}:\n{page}");
    }
}

#[test]
fn an_error_names_the_key_the_allowed_values_and_the_file() {
    let duration = "job.every: must be a duration with a unit (d, h, m, s or ms)";
    let size = "job.reserve: must be a size with a unit (B, kB, MB, GB or TB)";
    for (text, expected) in [
        ("prot = 1", "prot: unknown key; the keys here are port, format, webhook,"),
        ("job.evry = 1", "job.evry: unknown key; the keys here are every (or every_ms), pause (or pause_s),"),
        ("job.calls_per = '1s'", "job.calls_per: unknown key"),
        ("format = 'xml'", "format: must be one of: text, json (set in app.toml)"),
        ("port = 70000", "port: must be a whole number from 0 to 65535"),
        ("port = 'hush'", "port: must be a whole number from 0 to 65535"),
        ("job.keep = '30d'", "job.keep: must be a whole number, 0 or more"),
        ("job = 1", "job: must be a table"),
        ("peers = '::1'", "peers: must be a list"),
        ("peers = ['::1', 'x']", "peers: invalid IP address syntax (set in app.toml)"),
        ("[networks.vpn]", "networks.vpn.host: must be set"),
        ("port = 1", "webhook: must be set (not set in app.toml)"),
        ("port = 2\nwebhook = 'hush", "app.toml:2: invalid TOML"),
        ("job.pause = '2m'", "job.pause_s: must be 0 to 60 (set as job.pause in app.toml)"),
        (
            "[job]\nevery = '1s'\nevery_ms = 1000",
            "job.every_ms: is the same setting as job.every; keep one of the two",
        ),
        ("job.pause = '500ms'", "job.pause: must be a whole number of seconds"),
        ("job.reserve = '1kB'", "job.reserve: must be a whole number of megabytes"),
        ("job.every = 10", duration),
        ("job.every = '10'", duration),
        ("job.every = '-1s'", duration),
        ("job.every = '6M'", duration),
        ("job.every = '1mo'", duration),
        ("job.every = '64MB'", duration),
        ("job.reserve = '64'", size),
        ("job.reserve = '1h'", size),
        ("job.reserve = '99999999999TB'", size),
    ] {
        let error = load(text, &[], &[]).unwrap_err();
        assert!(error.starts_with(expected), "{text}: {error}");
        assert!(error.contains("app.toml") && !error.contains("hush"), "{error}");
    }
}

#[test]
fn an_error_names_the_variable_or_flag_that_caused_it() {
    let error = |env, flags| load("port = 7", env, flags).unwrap_err();
    assert!(error(&[("APP_PORT", "x")], &[]).ends_with("(set in APP_PORT)"));
    assert!(error(&[("APP_JOBS__EVERY", "1s")], &[]).ends_with(" in APP_JOBS__EVERY)"));
    assert!(error(&[], &["port=-1"]).ends_with("(set in flag --set)"));
    assert_eq!(error(&[], &["port"]), "--set: \"port\" is not key=value");
}
