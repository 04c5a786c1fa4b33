//! `reeve key recovery`, `check` and `export`: the files that an operator keeps for disaster recovery.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use reeve_client::v1;
use reeve_convert::key::recovery_subject;
use reeve_domain::cluster::keys::Ring;
use reeve_keys::{KeyFile, KeyProvider, KeyRing, RecoveryKey};
use reeve_storage::store::error_chain;
use serde::Serialize;
use zeroize::Zeroizing;

use super::{Change, finish, list, refused};
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{Page, Show, shell_word};
use crate::session::Session;

/// Create the recovery key, which decrypts every backup without the key provider
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve key recovery --root-key root.key --out recovery.key\n  reeve key recovery --root-key recovery.key --out recovery-2.key --replace\n\nThe key is made on this machine, and only its public half is sent. Keep the file offline. It stays valid through every rotation and change of provider."
)]
pub(super) struct Recovery {
    /// The file to write; it must not exist yet
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// A file that decrypts the cluster's current keys
    ///
    /// Give root.key, the recovery key, or the file that `reeve key export` wrote.
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// Replace the cluster's recovery key, and rotate the root key
    #[arg(long)]
    replace: bool,
    /// Leave the older keys out of the new file
    ///
    /// The new file then cannot decrypt earlier registry backups, or copies of a tenant's keys that were saved earlier.
    #[arg(long, requires = "replace")]
    drop_old_keys: bool,
    #[command(flatten)]
    change: Change,
}

/// Check that a file from your safe decrypts the cluster's current keys
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve key check root.key\n  reeve key check recovery.key\n\nThe file is read here and not sent."
)]
pub(super) struct Check {
    /// root.key, the recovery key, or the file that `reeve key export` wrote
    file: PathBuf,
}

/// Save the encrypted key ring, so that offline commands can use Vault or KMS
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve key export --out keyring.json\n  reeve backup extract /mnt/backups --root-key keyring.json\n\nThe file holds no secret. It stays valid until the provider is changed."
)]
pub(super) struct Export {
    /// The file to write
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Loads the file that an offline command's `--root-key` names.
pub(crate) fn load(path: &Path) -> Result<KeyRing, Failure> {
    KeyRing::load(read_file(path)?, None, None).map_err(locked)
}

pub(super) fn read_file(path: &Path) -> Result<KeyFile, Failure> {
    KeyFile::read_any_mode(path).map_err(|error| {
        let why = match error {
            reeve_keys::Error::NoKey(_) => {
                "it does not hold 64 hex digits, a recovery key or a key ring".to_owned()
            }
            error => error_chain(&error),
        };
        Failure::usage(format!("{} is not a root key", path.display()), why)
            .fix("give the root.key that a registry node's configuration names, and not the CA's key")
    })
}

fn locked(error: reeve_keys::Error) -> Failure {
    Failure::error("the key ring cannot be opened", error_chain(&error))
}

async fn fetch(session: &Session) -> Result<v1::ExportKeyRingResponse, Failure> {
    let request = session.ask(v1::ExportKeyRingRequest {});
    Ok(session.api()?.keys().export_key_ring(request).await?.into_inner())
}

/// Fetches the cluster's active key ring, and decrypts it on this machine with `file`.
pub(super) async fn open_current(session: &Session, file: KeyFile) -> Result<KeyRing, Failure> {
    let current = fetch(session).await?;
    let wrong = |why: String| Failure::new(Exit::Found, "this file cannot decrypt the cluster's keys", why);
    let keys = KeyRing::load(file, None, None).map_err(locked)?;
    if !current.ring_json.is_empty() {
        let ring = serde_json::from_str::<Ring>(&current.ring_json);
        let ring =
            ring.map_err(|error| Failure::error("the key ring cannot be parsed", error.to_string()))?;
        keys.learn(&ring).map_err(|error| wrong(error.to_string()))?;
        keys.activate(&ring.into()).map_err(locked)?;
    }
    match keys.kid() == current.root_key_id {
        true => Ok(keys),
        false => Err(wrong(format!("the cluster's root key is {}", current.root_key_id))),
    }
}

pub(super) async fn create(args: Recovery, session: &Session) -> Result<(), Failure> {
    let out = args.out.display();
    let not_written =
        |error: std::io::Error| Failure::error(format!("{out} was not written"), error.to_string());
    let keys = open_current(session, read_file(&args.root_key)?).await?;
    let text_of = |key: &RecoveryKey| match args.drop_old_keys {
        true => KeyFile::with_only(key),
        false => keys.recovery_file(key),
    };
    let written = written_before(&args.out, text_of);
    if written.is_none() && args.out.symlink_metadata().is_ok() {
        return Err(
            Failure::new(Exit::Conflict, format!("{out} exists already"), "").fix("name another file")
        );
    }
    let new = written.clone().map_or_else(RecoveryKey::generate, Ok).map_err(locked)?;
    let send = async |validate_only| {
        let request = v1::SetRecoveryKeyRequest {
            proof: keys.proof(&recovery_subject(&new.public())),
            request_id: session.request_id(),
            public_key: new.public().to_vec(),
            replace: args.replace,
            reason: args.change.reason.clone(),
            validate_only,
        };
        let response = session.api()?.keys().set_recovery_key(session.ask(request)).await;
        Ok::<u64, Failure>(response.map_err(refused)?.into_inner().generation)
    };
    // Validate before writing the file, so that a refusal does not leave a file that looks like a recovery key.
    let mut generation = send(true).await?;
    if !args.change.trial.dry_run {
        if written.is_none() {
            write_new(&args.out, text_of(&new).as_bytes()).map_err(not_written)?;
        }
        let unconfirmed =
            format!("{out} was written, but the cluster has not confirmed the key; run this command again");
        generation = send(false).await.map_err(|failure| failure.doing(unconfirmed))?;
        session.print_note(&format!(
            "wrote {out} ({}); put it in your safe, and remove it from this machine",
            new.id()
        ));
        if args.drop_old_keys {
            session.print_note(
                "the new key cannot decrypt earlier registry backups: take a new backup before destroying the \
                 old key",
            );
        }
    }
    finish(session, &args.change, generation).await
}

/// Reads the key that an earlier run of the same command wrote to `path`. Such a file exists if that run was
/// interrupted or needed an approval.
fn written_before(path: &Path, text_of: impl Fn(&RecoveryKey) -> Zeroizing<String>) -> Option<RecoveryKey> {
    let text = Zeroizing::new(std::fs::read_to_string(path).ok()?);
    let key = KeyFile::parse(&text)?.recovery_key()?.clone();
    (text_of(&key) == text).then_some(key)
}

/// Writes and syncs a new file, so that the key is on disk before the cluster depends on it.
fn write_new(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    std::fs::File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
}

pub(super) async fn check(args: Check, session: &Session) -> Result<(), Failure> {
    let file = read_file(&args.file)?;
    let (recovery_ids, older_ids) = (file.recovery_ids(), file.older_ids());
    let keys = open_current(session, file).await?;
    // Also check that the file has the cluster's recovery key. A file with the wrong recovery key may have passed the
    // check above because it also holds a copy of root.key. That copy stops working when the key provider changes.
    let wanted = list(session).await?.recovery_key_id;
    if let Some((why, fix)) = newer_than_cluster(&args.file, &recovery_ids, &wanted) {
        let what = "this file decrypts the cluster's keys, but is not the cluster's recovery key";
        return Err(Failure::new(Exit::Found, what, why).fix(fix));
    }
    if !recovery_ids.is_empty() && !recovery_ids.contains(&wanted) {
        let failure = Failure::new(Exit::Found, "this file is not the cluster's recovery key", "");
        return Err(failure.fix("`reeve key ls` shows what to keep in your safe"));
    }
    if !older_ids.is_empty() {
        session.print_note(&format!(
            "it also holds {}, so it can decrypt backups and saved copies that are older than this file",
            older_ids.join(", ")
        ));
    }
    session.print(&Done { file: args.file.display().to_string(), root_key: keys.kid(), verb: "opens" })
}

/// Checks whether the recovery key in the file is newer than the cluster's recovery key. If so, returns the cause and
/// the fix for an error message. `ids` are the recovery key ids in the file, newest first. `wanted` is the id of the
/// cluster's recovery key.
pub(super) fn newer_than_cluster(path: &Path, ids: &[String], wanted: &str) -> Option<(String, String)> {
    let (_, older) = ids.split_first()?;
    let file = path.display();
    let has = match wanted {
        "" => "no recovery key".to_owned(),
        id if older.iter().any(|one| one == id) => format!("the recovery key {id}, which {file} replaced"),
        _ => return None,
    };
    let why =
        format!("the cluster has {has}, perhaps because it was restored from a backup older than that file");
    let file = shell_word(path);
    let fix =
        format!("run `reeve key recovery --root-key {file} --out NEW.key --replace`, and use the new file");
    Some((why, fix))
}

pub(super) async fn export(args: Export, session: &Session) -> Result<(), Failure> {
    let (current, file) = (fetch(session).await?, args.out.display().to_string());
    if current.ring_json.is_empty() {
        let failure = Failure::new(Exit::Conflict, "there is no key ring yet", "the keys were never changed");
        return Err(failure.fix("give root.key to the offline commands"));
    }
    let is_ring = |bytes: &[u8]| serde_json::from_slice::<Ring>(bytes).is_ok();
    files::ensure_replaceable(&args.out, "a key ring", is_ring)
        .and_then(|()| files::write_secret(&args.out, &current.ring_json))
        .map_err(|error| Failure::error(format!("{file} was not written"), error.to_string()))?;
    session.print(&Done { file, root_key: current.root_key_id, verb: "holds" })
}

#[derive(Serialize)]
struct Done {
    file: String,
    root_key: String,
    #[serde(skip)]
    verb: &'static str,
}

impl Show for Done {
    fn page(&self) -> Page {
        format!("{} {} the current key ring (root key {})", self.file, self.verb, self.root_key).into()
    }
}
