//! Recovers a node whose data can no longer be trusted. Moves the data to a quarantine folder, and joins the cluster
//! again under a new node id.
//!
//! ```text
//! lock ─► write rejoin.json ─► move all data to quarantine-<time> ─► join ─► save the new id in rejoin.json
//!                                                                             └─► add the old id to former_ids.json
//! ```
//! The old id is never used again, because the node may have forgotten Raft votes and acknowledgements that it sent
//! under that id. The old certificate is still trusted: the other nodes accept it instead of a join token, and then
//! remove the old id. If any step is interrupted, running the same command again continues from that step.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, bail};
use reeve_pki::{Credentials, JoinToken, Kind, token};
use reeve_storage::files;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};
use zeroize::Zeroizing;

use super::join;
use crate::authority::renew;
use crate::config::Config;
use reeve_consensus::Consensus;

/// The file that tracks an unfinished rejoin.
const NOTE: &str = "rejoin.json";
/// The file that lists this node's former ids.
pub const FORMER: &str = "former_ids.json";
const QUARANTINE: &str = "quarantine-";
/// The file that only reserves disk space. It is deleted instead of quarantined.
const BALLAST: &str = "ballast";
/// The names of the old certificate and key in the quarantine.
const IDENTITY: [&str; 2] = ["identity.crt", "identity.key"];
/// The file with the token that this node generates if the operator gives no token.
const TOKEN: &str = "rejoin.token";
const MAKE_TOKEN: &str =
    "create a token with `reeve cluster join-token --role node`, and run `rejoin` with --token-file";

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RejoinProgress {
    was: Option<u64>,
    quarantine: String,
    former: BTreeSet<u64>,
    /// The new id, once it is known. The `node_id` file alone does not prove that the rejoin got a new id, because
    /// that file may still hold the old id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    joined: Option<u64>,
    /// The checksum of all other fields. `rejoin` may tell the operator to remove the nodes whose ids this file lists.
    /// If an id were damaged, the operator could remove the wrong node. Older releases wrote no checksum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc32c: Option<u32>,
}

impl RejoinProgress {
    fn sum(&self) -> u32 {
        let message = format!("{:?}/{}/{:?}/{:?}", self.was, self.quarantine, self.former, self.joined);
        crc32c::crc32c(message.as_bytes())
    }

    fn write(&self, data_dir: &Path) -> anyhow::Result<()> {
        let crc32c = Some(self.sum());
        let whole = RejoinProgress { crc32c, ..self.clone() };
        Ok(files::write(&data_dir.join(NOTE), &serde_json::to_vec(&whole)?)?)
    }

    /// Records the new id, and fails if this node had that id before. An old id comes back if the node resends an old
    /// join request, because the cluster responds to a repeated request with its original response.
    fn accept(&self, data_dir: &Path, id: u64) -> anyhow::Result<()> {
        if self.was == Some(id) || self.former.contains(&id) {
            join::wipe_request(data_dir)?;
            bail!(
                "the token was already used, and would give this node its old id {id}; create another one with \
                 `reeve cluster join-token --role node`, and run `rejoin` again with it"
            );
        }
        let joined = Some(id);
        RejoinProgress { joined, ..self.clone() }.write(data_dir)
    }
}

/// The result of a rejoin.
#[derive(Debug)]
pub struct RejoinOutcome {
    pub id: u64,
    /// The old id, if it could still be read.
    pub was: Option<u64>,
    /// Earlier ids that may still be members: the old id, and any id that an interrupted attempt was given.
    pub listed: Vec<u64>,
    pub quarantine: PathBuf,
}

/// Quarantines the data and joins as a new node, with a token or else with this node's old certificate.
pub async fn rejoin(config: &Config, token_file: Option<&Path>) -> anyhow::Result<RejoinOutcome> {
    let data_dir = &config.data_dir;
    if !data_dir.is_dir() {
        bail!("data_dir: {} does not exist; use `join` for a node without data", data_dir.display());
    }
    let _lock = Consensus::lock_folder(data_dir).context("data_dir")?;
    let begun = read_note(data_dir)?;
    // Validate all inputs before moving anything.
    check_keys_apart(config)?;
    if begun.is_none() {
        renew::finish(&config.identity)
            .context("identity: cannot complete an interrupted certificate renewal")?;
    }
    let former = match token_file {
        Some(file) => {
            join::check(config, file)?;
            None
        }
        None => Some(former_identity(config, begun.as_ref())?),
    };
    // Before moving any data, check that the other nodes have a quorum. Without a quorum, this node's data may be
    // needed to recover the cluster. Skip the check if the operator gave a token, because creating the token already
    // required a quorum.
    if let (None, Some(former)) = (&begun, &former) {
        join::check_quorum(config, former).await.with_context(|| {
            format!(
                "no quorum accepted the old certificate, so this node's data was not moved; start the other \
                 nodes if they are down, or else {MAKE_TOKEN}"
            )
        })?;
    }
    let (note, is_new) = match begun {
        Some(note) => (note, false),
        None => (begin(config)?, true),
    };
    let aside = data_dir.join(&note.quarantine);
    let joined = match join::known_id(data_dir) {
        // An earlier attempt joined, and was interrupted afterwards.
        Ok(Some(id)) if note.joined == Some(id) => {
            join::wipe_request(data_dir)?;
            // The cluster is not contacted again, so assume that the old id is still a member.
            let members = note.was.into_iter().collect();
            join::JoinOutcome { id, members }
        }
        _ => {
            set_aside(data_dir, &aside, is_new)?;
            let token_file = match token_file {
                Some(file) => file.to_owned(),
                None => own_token(config)?,
            };
            let accept = |id| note.accept(data_dir, id);
            let joined = join::join_if(config, &token_file, former.as_ref(), accept).await;
            match former {
                Some(_) => joined.with_context(|| {
                    format!("cannot rejoin with the old certificate; try again, or {MAKE_TOKEN}")
                })?,
                None => joined?,
            }
        }
    };
    let former: BTreeSet<u64> = note.former.iter().copied().chain(note.was).collect();
    files::write(&data_dir.join(FORMER), &serde_json::to_vec(&former)?)?;
    fs::remove_file(data_dir.join(NOTE))?;
    File::open(data_dir)?.sync_all()?;
    for spent in [data_dir.join(TOKEN), aside.join(IDENTITY[1])] {
        if spent.exists()
            && let Err(error) = files::wipe(&spent)
        {
            warn!(%error, path = %spent.display(), "cannot delete a file that is no longer needed; remove it");
        }
    }
    let earlier = note.was.into_iter().chain(note.joined);
    let is_listed = |id: &u64| *id != joined.id && joined.members.contains(id);
    Ok(RejoinOutcome {
        id: joined.id,
        was: note.was,
        listed: earlier.filter(is_listed).collect(),
        quarantine: aside,
    })
}

/// Reads the ids that this node had before it rejoined. The `node_id` setting may still be one of these ids.
pub fn former(data_dir: &Path) -> anyhow::Result<BTreeSet<u64>> {
    let path = data_dir.join(FORMER);
    match path.exists() {
        true => serde_json::from_slice(&fs::read(&path)?)
            .with_context(|| format!("{} is damaged", path.display())),
        false => Ok(BTreeSet::new()),
    }
}

/// Refuses to start a node whose rejoin is unfinished.
pub fn check(data_dir: &Path) -> anyhow::Result<()> {
    if data_dir.join(NOTE).exists() {
        bail!(
            "data_dir: a rejoin was interrupted ({}); run the same `rejoin` again",
            data_dir.join(NOTE).display()
        );
    }
    Ok(())
}

/// Fails if a key or certificate file is inside the data folder. Everything in that folder is quarantined, and may be
/// deleted later.
fn check_keys_apart(config: &Config) -> anyhow::Result<()> {
    let identity = &config.identity;
    let needed = [&identity.cert, &identity.key, &identity.ca, &config.keys.path];
    if let Some(inside) = needed.iter().find(|file| file.starts_with(&config.data_dir)) {
        bail!(
            "{} is inside data_dir, which will be quarantined; move the file elsewhere first, and update the \
             configuration",
            inside.display()
        );
    }
    Ok(())
}

fn read_note(data_dir: &Path) -> anyhow::Result<Option<RejoinProgress>> {
    let path = data_dir.join(NOTE);
    if !path.exists() {
        return Ok(None);
    }
    let damaged_message = || format!("{} is damaged; remove it and run `rejoin` again", path.display());
    let note: RejoinProgress = serde_json::from_slice(&fs::read(&path)?).with_context(damaged_message)?;
    if note.crc32c.is_some_and(|sum| sum != note.sum()) {
        bail!(damaged_message());
    }
    Ok(Some(note))
}

/// Loads this node's old certificate and key. Once a rejoin has begun, they are in the quarantine.
fn former_identity(config: &Config, begun: Option<&RejoinProgress>) -> anyhow::Result<Credentials> {
    join::check_seeds(config)?;
    let files = &config.identity;
    let [cert, key] = match begun {
        Some(note) => IDENTITY.map(|name| config.data_dir.join(&note.quarantine).join(name)),
        None => [files.cert.clone(), files.key.clone()],
    };
    let former = Credentials::from_files(&cert, &key, &files.ca)
        .with_context(|| format!("the old certificate cannot be used; {MAKE_TOKEN}"))?;
    if former.not_after() <= SystemTime::now() {
        bail!("the old certificate has expired; {MAKE_TOKEN}");
    }
    Ok(former)
}

/// Generates a join token, or reuses the one from an earlier attempt. The cluster registers this token when the node
/// presents it together with its old certificate.
fn own_token(config: &Config) -> anyhow::Result<PathBuf> {
    let path = config.data_dir.join(TOKEN);
    let pin = token::pin_of(&fs::read_to_string(&config.identity.ca)?)?;
    let kept = fs::read_to_string(&path).map(Zeroizing::new).ok();
    let kept = kept.and_then(|text| JoinToken::parse(&text).ok());
    if kept.is_none_or(|kept| kept.pin() != pin) {
        let drawn = Zeroizing::new(JoinToken::mint(pin)?.to_string());
        files::write(&path, drawn.as_bytes())?;
    }
    Ok(path)
}

/// Creates the quarantine, and records the start of the rejoin.
fn begin(config: &Config) -> anyhow::Result<RejoinProgress> {
    let data_dir = &config.data_dir;
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let note = RejoinProgress {
        was: old_id(config),
        quarantine: format!("{QUARANTINE}{}", since.unwrap_or_default().as_secs()),
        former: former(data_dir).unwrap_or_default(),
        joined: None,
        crc32c: None,
    };
    let aside = data_dir.join(&note.quarantine);
    files::make_private(&aside).with_context(|| format!("cannot create {}", aside.display()))?;
    // Copy the old certificate and key. They identify and authenticate this node, and joining overwrites them.
    let identity = [&config.identity.cert, &config.identity.key];
    for (file, name) in identity.into_iter().zip(IDENTITY) {
        let bytes = fs::read(file).map(Zeroizing::new);
        if let Err(error) = bytes.and_then(|bytes| files::write(&aside.join(name), &bytes)) {
            warn!(%error, file = %file.display(), "cannot keep a copy of the old certificate or key");
        }
    }
    // Move away any join request and token that are left from before this rejoin, so that they are not reused.
    for name in join::REQUEST.into_iter().chain([TOKEN]) {
        let left_over = data_dir.join(name);
        if left_over.exists() {
            files::rename(&left_over, &aside.join(name))?;
        }
    }
    note.write(data_dir)?;
    Ok(note)
}

/// Finds this node's old id. Prefers the id in the certificate, because the data folder cannot be trusted.
fn old_id(config: &Config) -> Option<u64> {
    let files = &config.identity;
    let own = Credentials::from_files(&files.cert, &files.key, &files.ca).ok();
    let certified = own.and_then(|own| match own.spiffe().kind() {
        Kind::Node(id) => Some(*id),
        _ => None,
    });
    certified
        .or_else(|| Consensus::owner_of(&config.data_dir).ok())
        .or_else(|| join::known_id(&config.data_dir).ok().flatten())
        .or(Some(config.node_id).filter(|id| *id > 0))
}

/// Moves everything to the quarantine, except earlier quarantines and this command's own files.
fn set_aside(data_dir: &Path, aside: &Path, is_new: bool) -> anyhow::Result<()> {
    let mut moved = 0;
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // If this rejoin was interrupted, keep its token and request so that they are sent again. The cluster may
        // have accepted the token already. It accepts a used token only if the request is the same as before.
        let is_request = !is_new && (name == TOKEN || join::REQUEST.contains(&name.as_str()));
        let is_kept = name == NOTE || name == Consensus::LOCK || name.starts_with(QUARANTINE) || is_request;
        if is_kept {
            continue;
        }
        if name == BALLAST {
            fs::remove_file(entry.path())?;
            continue;
        }
        // Files from an interrupted attempt must not overwrite the old node's files.
        let mut to = aside.join(&name);
        while to.exists() {
            to.as_mut_os_string().push(".later");
        }
        fs::rename(entry.path(), &to)
            .with_context(|| format!("cannot move {} to {}", entry.path().display(), to.display()))?;
        moved += 1;
    }
    // The quarantine holds keys, so only its owner may read it.
    files::restrict(aside).with_context(|| format!("cannot restrict access to {}", aside.display()))?;
    File::open(aside)?.sync_all()?;
    File::open(data_dir)?.sync_all()?;
    info!(moved, kept = %aside.display(), "the old data is set aside");
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use reeve_storage::files::open_to_others;

    fn names(folder: &Path) -> BTreeSet<String> {
        let entries = fs::read_dir(folder).unwrap();
        entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn everything_but_the_ballast_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let (data, aside) = (folder.path(), folder.path().join("quarantine-7"));
        for name in ["owner.json", "node_id", "node.key", "durable.json", "ballast", "lock", NOTE, "join.key"]
        {
            fs::write(data.join(name), name).unwrap();
        }
        for name in ["wal", "archive", "quarantine-3", "quarantine-7"] {
            fs::create_dir(data.join(name)).unwrap();
        }
        fs::write(data.join("wal/000.log"), "entries").unwrap();
        set_aside(data, &aside, true).unwrap();
        assert_eq!(open_to_others(&aside).unwrap(), Vec::<String>::new());
        assert_eq!(names(data), set(&["lock", NOTE, "quarantine-3", "quarantine-7"]));
        let kept = ["archive", "durable.json", "join.key", "node.key", "node_id", "owner.json", "wal"];
        assert_eq!(names(&aside), set(&kept));

        // When an interrupted rejoin continues, its join request stays in the data folder.
        fs::write(data.join("join.key"), "shown").unwrap();
        fs::write(data.join("stray"), "").unwrap();
        set_aside(data, &aside, false).unwrap();
        assert_eq!(names(data), set(&["join.key", "lock", NOTE, "quarantine-3", "quarantine-7"]));
        assert!(check(data).unwrap_err().to_string().contains("run the same `rejoin` again"));
    }

    #[test]
    fn the_quarantine_is_private_from_the_start() {
        let folder = tempfile::tempdir().unwrap();
        let cert = folder.path().join("node.crt");
        fs::write(&cert, "its certificate").unwrap();
        fs::set_permissions(&cert, fs::Permissions::from_mode(0o644)).unwrap();
        let mut config = Config { data_dir: folder.path().join("data"), ..Config::default() };
        config.identity.key = cert.clone();
        config.identity.cert = cert;
        fs::create_dir(&config.data_dir).unwrap();
        let note = begin(&config).unwrap();
        let aside = config.data_dir.join(note.quarantine);
        assert_eq!(names(&aside), set(&IDENTITY));
        assert_eq!(open_to_others(&aside).unwrap(), Vec::<String>::new());
    }

    #[test]
    fn a_flipped_bit_in_the_progress_file_is_harmless_or_reported() {
        let folder = tempfile::tempdir().unwrap();
        let mut note = RejoinProgress {
            was: Some(3),
            quarantine: "quarantine-1764000000".to_owned(),
            former: [1, 2].into(),
            joined: Some(4),
            crc32c: None,
        };
        let file = folder.path().join(NOTE);
        fs::write(&file, serde_json::to_vec(&note).unwrap()).unwrap();
        // Older releases wrote no checksum.
        assert_eq!(read_note(folder.path()).unwrap().unwrap().was, Some(3));
        note.crc32c = Some(note.sum());
        let whole = serde_json::to_vec(&note).unwrap();
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut odd = whole.clone();
            odd[at] ^= 1 << bit;
            fs::write(&file, odd).unwrap();
            match read_note(folder.path()) {
                Ok(read) => {
                    assert_eq!(
                        read.unwrap().sum(),
                        note.sum(),
                        "byte {at} bit {bit}: the damage was accepted"
                    )
                }
                Err(error) => assert!(format!("{error:#}").contains(NOTE), "byte {at} bit {bit}: {error:#}"),
            }
        }
    }

    #[test]
    fn nothing_is_moved_if_the_inputs_are_invalid_or_the_folder_is_locked() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("owner.json"), "x").unwrap();
        let config = Config { data_dir: folder.path().to_owned(), ..Config::default() };
        let error_of = |config: &Config| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            format!("{:#}", runtime.block_on(rejoin(config, Some(Path::new("/no/token")))).unwrap_err())
        };
        assert!(error_of(&config).contains("/no/token"));
        assert_eq!(names(folder.path()), set(&["lock", "owner.json"]));
        let held = Consensus::lock_folder(folder.path()).unwrap();
        assert!(error_of(&config).contains("another process uses"));
        drop(held);
        let mut keys_inside = config.clone();
        keys_inside.keys.path = folder.path().join("root.key");
        assert!(error_of(&keys_inside).contains("root.key is inside data_dir"));
        let gone = Config { data_dir: folder.path().join("gone"), ..config };
        assert!(error_of(&gone).contains("use `join`"));
    }
}
