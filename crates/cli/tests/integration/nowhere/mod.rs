//! Looks for secrets in what was written and said, in any of the ways in which bytes are written as text.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use aho_corasick::AhoCorasick;
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use flate2::read::GzDecoder;
use reeve_client::JoinToken;

/// Of a longer secret this much is enough.
const ENOUGH: usize = 24;

/// What must be nowhere, and where each stands by right: ends of paths.
#[derive(Default)]
pub struct Secrets {
    pub all: BTreeMap<String, (Vec<u8>, Vec<String>)>,
}

/// One thing that was written or said.
pub struct Said {
    pub whence: String,
    pub bytes: Vec<u8>,
}

impl Secrets {
    pub fn add(&mut self, name: impl Into<String>, secret: &[u8], at_home: &[&str]) -> Result<()> {
        let name = name.into();
        ensure!(secret.len() >= 16, "{name} is too short to be looked for");
        let at_home = at_home.iter().map(|home| (*home).to_owned()).collect();
        self.all.insert(name, (secret.to_vec(), at_home));
        Ok(())
    }

    /// Of a token the part that opens. Its text is one of the ways to write it.
    pub fn add_token(&mut self, name: impl Into<String>, token: &JoinToken, at_home: &[&str]) -> Result<()> {
        let secret = URL_SAFE_NO_PAD.decode(token.secret_text().as_bytes())?;
        self.add(name, &secret, at_home)
    }

    /// Where each is found.
    pub fn search(&self, said: &[Said]) -> Result<BTreeMap<String, BTreeSet<String>>> {
        let (mut needles, mut names) = (Vec::new(), Vec::new());
        for (name, (secret, _)) in &self.all {
            for needle in ways(secret) {
                needles.push(needle);
                names.push(name);
            }
        }
        let search = AhoCorasick::new(&needles)?;
        let mut found: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for one in said {
            for hit in search.find_overlapping_iter(&one.bytes) {
                let name = names[hit.pattern().as_usize()].clone();
                found.entry(name).or_default().insert(one.whence.clone());
            }
        }
        Ok(found)
    }

    /// Each at home, if it has one, and nowhere else.
    pub fn judge(&self, said: &[Said]) -> Result<()> {
        let found = self.search(said)?;
        let mut odd = Vec::new();
        for (name, (_, at_home)) in &self.all {
            let is_home = |place: &str| at_home.iter().any(|home| place.ends_with(home));
            let places: Vec<&String> = found.get(name).into_iter().flatten().collect();
            if !at_home.is_empty() && !places.iter().any(|place| is_home(place)) {
                odd.push(format!("{name}: not at home, where the search must find it"));
            }
            let away = places.iter().filter(|place| !is_home(place));
            odd.extend(away.map(|place| format!("{name}: {place}")));
        }
        ensure!(odd.is_empty(), "{odd:#?}");
        Ok(())
    }
}

/// A secret as it is, in hex, as a list of numbers, and inside base64 at each of three offsets that it may begin at.
pub fn ways(secret: &[u8]) -> Vec<Vec<u8>> {
    let part = &secret[..secret.len().min(ENOUGH)];
    let hex = hex::encode(part);
    let numbers: Vec<String> = part.iter().map(u8::to_string).collect();
    let mut ways = vec![
        part.to_vec(),
        hex.to_uppercase().into_bytes(),
        hex.into_bytes(),
        numbers.join(", ").into_bytes(),
    ];
    for offset in 0..3 {
        // The characters that neighbours have no part in.
        let padded: Vec<u8> = vec![0; offset].into_iter().chain(part.iter().copied()).collect();
        for engine in [&STANDARD_NO_PAD, &URL_SAFE_NO_PAD] {
            let text = engine.encode(&padded);
            let from = (offset * 8).div_ceil(6);
            let to = padded.len() * 8 / 6;
            ways.push(text.as_bytes()[from..to].to_vec());
        }
    }
    ways
}

/// Of a private key in PEM what nobody else has: the end of its number, which no line break cuts there.
pub fn number(pem: &str) -> Result<Vec<u8>> {
    let lines = pem.lines().skip_while(|line| !line.contains("PRIVATE KEY"));
    let body: String = lines.skip(1).take_while(|line| !line.starts_with('-')).collect();
    let der = STANDARD.decode(body)?;
    // What stands before the 32 bytes of a key on the curve that all of ours are on.
    let mark = der.windows(5).position(|five| five == [2, 1, 1, 4, 32]);
    let from = mark.context("a key of another kind")? + 5;
    Ok(der[from + 12..from + 32].to_vec())
}

/// Nobody but its owner may read it.
pub fn is_guarded(path: &Path) -> Result<()> {
    let mode = fs::metadata(path)?.permissions().mode() & 0o777;
    ensure!(mode & 0o077 == 0, "{} is {mode:o}", path.display());
    Ok(())
}

/// Every file below, but those that are not a file's own: sockets.
pub fn files(below: &Path) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(below)? {
        let entry = entry?;
        // PostgreSQL removes files of its own at any time.
        let Ok(kind) = entry.file_type() else { continue };
        if kind.is_dir() {
            all.extend(files(&entry.path())?);
        } else if kind.is_file() {
            all.push(entry.path());
        }
    }
    Ok(all)
}

pub fn written(below: &Path) -> Result<Vec<Said>> {
    let read = files(below)?.into_iter().filter_map(|path| {
        let bytes = fs::read(&path).ok()?;
        Some(Said {
            whence: path.display().to_string(),
            bytes,
        })
    });
    Ok(read.collect())
}

/// What is in a bundle: packed, no search finds anything.
pub fn unpacked(bundle: &Path) -> Result<Vec<Said>> {
    let mut tar = tar::Archive::new(GzDecoder::new(fs::File::open(bundle)?));
    let mut said = Vec::new();
    for entry in tar.entries()? {
        let mut entry = entry?;
        let whence = format!("{} of {}", entry.path()?.display(), bundle.display());
        let mut bytes = Vec::new();
        entry.read_to_end(&mut bytes)?;
        said.push(Said { whence, bytes });
    }
    ensure!(!said.is_empty(), "the bundle is empty");
    Ok(said)
}
