//! Reads everything about the running server that the plan needs. Changes nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use reeve_cli_core::failure::Failure;
use reeve_domain::group::taken_over::CA_BYTES_MAX;
use reeve_domain::takeover::{KeptCertificate, Setting, Survey, rules};
use reeve_pki::server_ca::{self, CA_ONLY_LINE};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::manager::{self, DebianCluster, Manager};
use super::refused;
use super::server::Server;
use crate::join::read_if_exists;

const SCRIPT: &str = include_str!("survey.sql");
/// The oldest major version that has every view that the script reads.
const MAJOR_MIN: u32 = 15;

/// How Reeve's clients would verify the server's certificate.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Trust {
    /// The name by which they reach the server.
    pub host: String,
    /// The roots. `None`: the certificate's own chain must end in one.
    pub ca_pem: Option<String>,
}

pub(super) struct Surveyed {
    pub survey: Survey,
    pub manager: Manager,
    /// The configuration files outside the data folder, and the SHA-256 of each.
    pub former_files: BTreeMap<PathBuf, String>,
    /// The content of `ssl_ca_file`.
    pub client_ca: Option<String>,
}

#[derive(Deserialize)]
struct Shown {
    name: String,
    value: String,
    source: String,
    boot: String,
}

#[derive(Deserialize)]
struct Facts {
    system_identifier: String,
    is_in_recovery: bool,
    from_files: BTreeMap<String, String>,
    files: Vec<PathBuf>,
    pending_restart: Vec<String>,
    file_errors: Vec<String>,
    standbys: Vec<String>,
    slots: Vec<String>,
    subscriptions: Vec<String>,
    tablespaces: Vec<PathBuf>,
    databases: Vec<String>,
    control_names: Vec<String>,
    claim: Option<String>,
    tenant_clients: Vec<IpAddr>,
}

pub(super) fn take(server: &Server, trust: &Trust, may_use_units: bool) -> Result<Surveyed, Failure> {
    let version = read_if_exists(&server.data_dir.join("PG_VERSION"))?.unwrap_or_default();
    let Some(major) = version.trim().parse::<u32>().ok().filter(|major| *major >= MAJOR_MIN) else {
        let why = format!("it runs PostgreSQL {}, and Reeve needs {MAJOR_MIN} or later", version.trim());
        return Err(refused(
            why,
            "upgrade it with pg_upgrade, or copy its databases with `reeve tenant import`",
        ));
    };
    let manager::Found { mut manager, other, dependent_units } = manager::find(server, may_use_units)?;
    // Without the database `postgres`, the plan names that as an obstacle.
    let output =
        server.psql("postgres", SCRIPT).or_else(|why| server.psql("template1", SCRIPT).map_err(|_| why))?;
    let (shown, facts) = output.split_once('\n').context("the server's answer is incomplete")?;
    let shown: Vec<Shown> = serde_json::from_str(shown).context("reading the server's settings")?;
    let facts: Facts = serde_json::from_str(facts).context("reading the server's state")?;
    let mut explicit = facts.from_files;
    explicit.extend(given_as_arguments(&manager.arguments));
    let settings = settings(shown, explicit);

    let value = |name: &str| settings.get(name).map_or("", |setting| setting.value.as_str());
    let path = |name: &str| server.data_dir.join(value(name));
    let has_tls = value("ssl") == "on";
    let (hba, ident, mut former_files) = server.owner.run(|| {
        let files = Recorder::default();
        let inline = |file: &Path| rules::inline(file, &files).map_err(|why| anyhow!(why));
        let hba = inline(&path("hba_file"))?;
        let ident = inline(&path("ident_file"))?;
        for file in facts.files.iter().chain([&path("config_file")]) {
            rules::Files::read(&files, file).map_err(|why| anyhow!(why))?;
        }
        Ok((hba, ident, files.0.into_inner()))
    })?;
    former_files.retain(|file, _| {
        let folder = file.parent().and_then(|folder| fs::canonicalize(folder).ok());
        folder.is_none_or(|folder| !folder.starts_with(&server.data_dir))
    });
    let read = |file: PathBuf| server.owner.run(|| read_if_exists(&file));
    manager.debian = DebianCluster::of(&path("config_file"));
    if let Some(cluster) = &mut manager.debian {
        cluster.start_conf_text = read(cluster.start_conf.clone())?;
    }
    let client_ca =
        if has_tls && !value("ssl_ca_file").is_empty() { read(path("ssl_ca_file"))? } else { None };
    let certificate = || server.owner.run(|| Ok(kept(path("ssl_cert_file"), path("ssl_key_file"), trust)));
    let certificate = has_tls.then(certificate).transpose()?;
    let other = other.or_else(|| manager::manager_named(value("shared_preload_libraries")));
    let has_checksums = value("data_checksums") == "on";
    let survey = Survey {
        data_dir: server.data_dir.clone(),
        major,
        system_identifier: facts.system_identifier,
        os_user: server.owner.name.clone(),
        is_in_recovery: facts.is_in_recovery,
        has_checksums,
        settings,
        pending_restart: facts.pending_restart,
        file_errors: facts.file_errors,
        hba,
        ident,
        manager: other,
        dependent_units,
        standbys: facts.standbys,
        slots: facts.slots,
        subscriptions: facts.subscriptions,
        tablespaces: facts.tablespaces,
        databases: facts.databases,
        control_names: facts.control_names,
        claim: facts.claim,
        tenant_clients: facts.tenant_clients,
        certificate,
    };
    Ok(Surveyed { survey, manager, former_files, client_ca })
}

/// The server's own settings. `explicit` has the values in the files and the arguments. They stand in where the
/// session shows a value of its role, its database or its client, and for the settings of libraries that are not
/// loaded.
fn settings(shown: Vec<Shown>, explicit: BTreeMap<String, String>) -> BTreeMap<String, Setting> {
    let mut settings = BTreeMap::new();
    for Shown { name, value, source, boot } in shown {
        let setting = match (source.as_str(), explicit.get(&name)) {
            ("configuration file" | "command line" | "environment variable", _) => {
                Setting { value, is_explicit: true }
            }
            ("default" | "override", _) => Setting { value, is_explicit: false },
            (_, Some(value)) => Setting { value: value.clone(), is_explicit: true },
            (_, None) => Setting { value: boot, is_explicit: false },
        };
        settings.insert(name, setting);
    }
    for (name, value) in explicit.into_iter().filter(|(name, _)| name.contains('.')) {
        settings.entry(name).or_insert(Setting { value, is_explicit: true });
    }
    settings
}

/// The settings in `-c NAME=VALUE` and `--NAME=VALUE`.
fn given_as_arguments(arguments: &[String]) -> Vec<(String, String)> {
    let (mut found, mut rest) = (Vec::new(), arguments.iter().map(String::as_str));
    while let Some(argument) = rest.next() {
        let pair = match argument {
            "-c" => rest.next(),
            _ => argument.strip_prefix("--").or_else(|| argument.strip_prefix("-c")),
        };
        if let Some((name, value)) = pair.and_then(|pair| pair.split_once('=')) {
            found.push((name.replace('-', "_").to_lowercase(), value.to_owned()));
        }
    }
    found
}

/// Checks that the agent could serve the certificate, and that Reeve's clients could verify it.
fn kept(cert_file: PathBuf, key_file: PathBuf, trust: &Trust) -> Result<KeptCertificate, String> {
    let unreadable = |file: &Path, why: String| format!("{} cannot be read: {why}", file.display());
    let key = fs::read(&key_file).map_err(|error| unreadable(&key_file, error.to_string()))?;
    if zeroize::Zeroizing::new(key).split(|byte| *byte == b'\n').any(is_encryption_header) {
        return Err(format!("{} needs a passphrase", key_file.display()));
    }
    let chain = server_ca::read(&cert_file).map_err(|error| unreadable(&cert_file, error.to_string()))?;
    let ca_pem = trust.ca_pem.clone().or_else(|| server_ca::self_signed_root(&chain));
    let mut ca_pem = ca_pem.ok_or("its CA is not known; name it with --certificate-ca")?;
    if ca_pem.len() > CA_BYTES_MAX {
        // The registry takes no bundle as large as a machine's, so keep only the roots that are needed.
        let roots = ca_pem.split_inclusive("-----END CERTIFICATE-----\n");
        let needed: String =
            roots.filter(|root| server_ca::verifies(&chain, root, &trust.host).is_ok()).collect();
        if !needed.is_empty() {
            ca_pem = needed;
        }
    }
    let ca_pem = match server_ca::verifies(&chain, &ca_pem, &trust.host)? {
        true => ca_pem,
        // Anyone can get a certificate from a public CA, so the CA alone would not identify the server.
        false if server_ca::has_public_ca(ca_pem.as_bytes()) => {
            return Err(format!("it is not valid for {}", trust.host));
        }
        false => ca_pem + CA_ONLY_LINE,
    };
    Ok(KeptCertificate { cert_file, key_file, ca_pem })
}

fn is_encryption_header(line: &[u8]) -> bool {
    line.starts_with(b"-----BEGIN ENCRYPTED") || line.starts_with(b"Proc-Type: 4,ENCRYPTED")
}

pub(super) fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// Reads files, and remembers the SHA-256 of each.
#[derive(Default)]
struct Recorder(RefCell<BTreeMap<PathBuf, String>>);

impl rules::Files for Recorder {
    fn read(&self, path: &Path) -> Result<Option<String>, String> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| format!("cannot read {}: {error}", path.display()))?,
        };
        self.0.borrow_mut().insert(path.to_owned(), digest(&bytes));
        // A comment may be in any encoding.
        Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
    }

    fn list(&self, dir: &Path) -> Result<Vec<PathBuf>, String> {
        let unreadable = |error: std::io::Error| format!("cannot read {}: {error}", dir.display());
        let mut files = Vec::new();
        for entry in fs::read_dir(dir).map_err(unreadable)? {
            files.push(entry.map_err(unreadable)?.path());
        }
        files.retain(|file| !file.is_dir());
        files.sort();
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_has_the_servers_value_and_not_the_sessions() {
        for (source, in_file, value, is_explicit) in [
            ("configuration file", Some("edited since"), "shown", true),
            ("command line", None, "shown", true),
            ("default", None, "shown", false),
            ("override", Some("file"), "shown", false),
            ("user", Some("file"), "file", true),
            ("database", None, "boot", false),
            ("client", None, "boot", false),
        ] {
            let shown =
                Shown { name: "a".into(), value: "shown".into(), source: source.into(), boot: "boot".into() };
            let in_files =
                in_file.map(|value| ("a", value)).into_iter().chain([("app.b", "1"), ("sort_mem", "1")]);
            let found =
                settings(vec![shown], in_files.map(|(name, value)| (name.into(), value.into())).collect());
            assert_eq!(found["a"], Setting { value: value.into(), is_explicit }, "{source}");
            assert_eq!(found.keys().collect::<Vec<_>>(), ["a", "app.b"]);
        }
    }

    #[test]
    fn settings_are_read_from_each_form_of_argument() {
        let arguments = "-D /srv/a=b -c Port=1 -capp.x=a=b --work-mem=2MB -c".split(' ').map(str::to_owned);
        let found = given_as_arguments(&arguments.collect::<Vec<_>>());
        let found: Vec<String> = found.iter().map(|(name, value)| format!("{name} {value}")).collect();
        assert_eq!(found, ["port 1", "app.x a=b", "work_mem 2MB"]);
    }

    #[test]
    fn a_certificate_that_the_agent_could_not_serve_is_not_kept() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = ["server.crt", "server.key"].map(|name| dir.path().join(name));
        for (content, why) in [
            (None, "server.key cannot be read"),
            (Some("-----BEGIN ENCRYPTED"), "needs a passphrase"),
            (Some("\nProc-Type: 4,ENCRYPTED\n"), "needs a passphrase"),
            (Some("plain"), "server.crt cannot be read"),
        ] {
            if let Some(content) = content {
                fs::write(&key, content).unwrap();
            }
            let error = kept(cert.clone(), key.clone(), &Trust::default()).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
