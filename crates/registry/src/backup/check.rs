//! Verifies a backup: the checksum of every block, the hash of the state, and every audit chain up to its head.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;

use reeve_domain::audit::{Head, Verifier};
use reeve_domain::{Revision, State};
use reeve_storage::envelope::EnvelopeKey;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::frame::{Frame, FrameKind, FrameReader};
use super::save::{Footer, KEY_AAD, KeyFrame};
use super::{BackupError, FORMAT, Header};
use crate::archive::Change;
use crate::keys::{self, KeyProvider};

/// The result of a successful verification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VerifyReport {
    pub bytes: u64,
    pub blocks: u64,
    /// The SHA-256 of the file, excluding the last block, which stores this sum.
    pub sum: String,
    /// The id of the root key that decrypts the file.
    pub root_key: String,
    /// `None` if no root key was given. Then only the structure and the checksums were verified.
    pub inside: Option<BackupContents>,
}

/// A summary of the decrypted contents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BackupContents {
    #[serde(flatten)]
    pub header: Header,
    pub shards: u64,
    pub records: u64,
}

/// Verifies a backup file. If the root key is given, also decrypts the archived changes and passes them to `take`, in
/// order.
pub fn check(
    from: impl Read,
    root: Option<&dyn KeyProvider>,
    take: &mut dyn FnMut(Change) -> Result<(), BackupError>,
) -> Result<(VerifyReport, Option<State>), BackupError> {
    let mut frames = FrameReader::begin(from)?;
    let first = frames.next()?.filter(|frame| frame.kind == FrameKind::Key);
    let first = first.ok_or_else(|| BackupError::NoSnapshot("it does not begin with a key".to_owned()))?;
    let key = key_frame(&first)?;
    let root_key = key.key.parts().kid.to_owned();
    let (inside, state) = match root {
        None => {
            while frames.next()?.is_some() {}
            (None, None)
        }
        Some(root) => {
            let (inside, state) = check_contents(&mut frames, &sealer(root, &key)?, take)?;
            (Some(inside), Some(state))
        }
    };
    let sum = frames.sum().unwrap_or_default();
    let report = VerifyReport {
        bytes: frames.bytes(),
        blocks: frames.frames(),
        sum: hex::encode(sum),
        root_key,
        inside,
    };
    Ok((report, state))
}

/// Opens a file for buffered reading.
pub fn open(path: &Path) -> Result<BufReader<File>, BackupError> {
    let file = File::open(path).map_err(|error| BackupError::file(path, error))?;
    Ok(BufReader::with_capacity(1 << 20, file))
}

fn key_frame(frame: &Frame) -> Result<KeyFrame, BackupError> {
    /// The field that every format version starts with.
    #[derive(Deserialize)]
    struct FormatPrefix {
        format: u32,
    }
    let any: FormatPrefix = unpack(frame, &frame.body)?;
    if any.format != FORMAT {
        return Err(BackupError::Format { found: any.format });
    }
    unpack(frame, &frame.body)
}

fn sealer(root: &dyn KeyProvider, frame: &KeyFrame) -> Result<EnvelopeKey, BackupError> {
    let wrong = || BackupError::WrongKey { sealed: frame.key.parts().kid.to_owned(), given: root.kid() };
    let key = match root.open_export(&frame.key, frame.ring.as_deref(), KEY_AAD) {
        Ok(key) => key,
        Err(error @ (keys::Error::Locked(_) | keys::Error::Provider { .. })) => return Err(error.into()),
        Err(_) => return Err(wrong()),
    };
    let key: [u8; 32] = key.as_slice().try_into().map_err(|_| wrong())?;
    Ok(EnvelopeKey::new(&Zeroizing::new(key)))
}

fn unpack<'a, T: Deserialize<'a>>(frame: &Frame, plain: &'a [u8]) -> Result<T, BackupError> {
    rmp_serde::from_slice(plain).map_err(|error| frame.damaged(error.to_string()))
}

fn check_contents<R: Read>(
    frames: &mut FrameReader<R>,
    sealer: &EnvelopeKey,
    take: &mut dyn FnMut(Change) -> Result<(), BackupError>,
) -> Result<(BackupContents, State), BackupError> {
    let open = |frame: &Frame| {
        let opened = sealer.open(&frame.kind.aad(frame.number), &frame.body);
        opened.map_err(|_| frame.damaged("it cannot be decrypted with its key"))
    };
    let odd = |why: &str| BackupError::Odd(why.to_owned());

    let header = frames.next()?.filter(|frame| frame.kind == FrameKind::Header);
    let header = header.ok_or_else(|| odd("it has no header"))?;
    let header: Header = unpack(&header, &open(&header)?)?;

    let mut state = Vec::new();
    let mut next = frames.next()?;
    while let Some(frame) = next.take_if(|frame| frame.kind == FrameKind::State) {
        state.append(&mut open(&frame)?);
        next = frames.next()?;
    }
    let state_bytes = state.len() as u64;
    let decoded = reeve_codec::state::decode(&state);
    drop(state);
    let state: State = decoded.map_err(|error| BackupError::Odd(format!("state: {error}")))?;
    fits(&header, &state)?;

    let mut chains = ChainVerifier::new(&state);
    while let Some(frame) = next.take_if(|frame| frame.kind == FrameKind::Changes) {
        let changes = reeve_codec::archive::decode_all(&open(&frame)?);
        for change in changes.map_err(|error| frame.damaged(error.to_string()))? {
            chains.hear(&change)?;
            take(change)?;
        }
        next = frames.next()?;
    }
    let foot = next.filter(|frame| frame.kind == FrameKind::Foot);
    let foot = foot.ok_or_else(|| odd("it has no footer"))?;
    let foot: Footer = unpack(&foot, &open(&foot)?)?;
    if frames.next()?.is_some() {
        return Err(odd("blocks follow its footer"));
    }
    let inside = chains.end(&header)?;
    let counted = Footer { state_bytes, changes: header.changes, records: inside.records };
    if foot != counted {
        return Err(BackupError::Odd(format!("its footer lists {foot:?}, but it contains {counted:?}")));
    }
    Ok((inside, state))
}

fn fits(header: &Header, state: &State) -> Result<(), BackupError> {
    if state.hash() != header.state_hash {
        return Err(BackupError::Odd("the state's hash does not match the header".to_owned()));
    }
    let declared = (header.revision, header.tenants, &header.cluster_id);
    if declared != (state.revision.0, state.tenants.len() as u64, &state.cluster.id) {
        return Err(BackupError::Odd("the state does not match the header".to_owned()));
    }
    Ok(())
}

/// Verifies changes as they are read. No revision may be missing. Each shard of the audit log is a hash chain, and its
/// last record must match the shard's entry in `State::heads`.
struct ChainVerifier {
    next: Revision,
    revision_bumps: BTreeMap<Revision, Revision>,
    shards: BTreeMap<String, Verifier>,
    heads: BTreeMap<String, Head>,
    last: Revision,
    records: u64,
}

impl ChainVerifier {
    fn new(state: &State) -> ChainVerifier {
        let mut chains = ChainVerifier {
            next: Revision(1),
            revision_bumps: state
                .revision_bumps
                .iter()
                .map(|revision_bump| (revision_bump.from, revision_bump.to))
                .collect(),
            shards: BTreeMap::new(),
            heads: state.heads.iter().map(|(shard, head)| (shard.to_string(), *head)).collect(),
            last: state.revision,
            records: 0,
        };
        chains.revision_bump();
        chains
    }

    fn revision_bump(&mut self) {
        while let Some(to) = self.revision_bumps.get(&self.next) {
            self.next = to.next();
        }
    }

    fn hear(&mut self, change: &Change) -> Result<(), BackupError> {
        if change.revision != self.next {
            let why = format!("found revision {} where {} was expected", change.revision, self.next);
            return Err(BackupError::Odd(why));
        }
        self.next = self.next.next();
        self.revision_bump();
        let Some(record) = &change.record else {
            return Ok(());
        };
        self.records += 1;
        let begin = || Verifier::new(&record.shard);
        let shown = self.shards.entry(record.shard.clone()).or_insert_with(begin).check(record)?;
        if shown.revision != change.revision {
            let why = format!("the record of revision {} is stored at {}", shown.revision, change.revision);
            return Err(BackupError::Odd(why));
        }
        Ok(())
    }

    fn end(self, header: &Header) -> Result<BackupContents, BackupError> {
        if self.next != self.last.next() {
            let why =
                format!("its archive ends before revision {}, but its state is at {}", self.next, self.last);
            return Err(BackupError::Odd(why));
        }
        let shards = self.shards.len() as u64;
        for (shard, head) in &self.heads {
            if !self.shards.contains_key(shard) {
                Verifier::new(shard).finish(head)?;
            }
        }
        for (shard, verifier) in self.shards {
            verifier.finish(&self.heads.get(&shard).copied().unwrap_or_default())?;
        }
        Ok(BackupContents { header: header.clone(), shards, records: self.records })
    }
}
