//! Finds the fleet's files, checks their version and top-level keys, and passes each to the sections that it has.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use serde::de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_saphyr::{Spanned, UserMessageFormatter};

use super::Problems;
use super::section::Section;
use crate::commands::tenant::apply::file;
use crate::failure::Failure;

/// The version of the format.
pub(super) const VERSION: u32 = 1;
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    file: String,
    line: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

pub(super) struct Source {
    pub name: String,
    /// The paths in the file are relative to this folder.
    pub folder: PathBuf,
    pub text: String,
}

impl Source {
    pub fn at(&self, line: u64) -> Position {
        Position { file: self.name.clone(), line }
    }

    /// Parses each of the file's YAML documents. `None` if that has added a problem.
    pub fn parse<T: DeserializeOwned>(&self, problems: &mut Problems) -> Option<Vec<T>> {
        let options = serde_saphyr::options! {
            strict_booleans: true,
            leading_zero_numbers_as_strings: true,
            // A snippet could show a secret.
            with_snippet: false,
            // Every tenant may merge the same defaults.
            budget: serde_saphyr::budget! { enforce_alias_anchor_ratio: false, },
        };
        match serde_saphyr::from_multiple_with_options(&self.text, options) {
            Ok(documents) => Some(documents),
            Err(error) => {
                let (line, column) = error.location().map_or((1, 1), |at| (at.line(), at.column()));
                let message = error
                    .render_with_formatter(&UserMessageFormatter)
                    .replace(&format!(" at line {line}, column {column}"), "");
                problems.add(self.at(line), message);
                None
            }
        }
    }
}

/// What messages call the input.
pub(super) fn name(paths: &[PathBuf]) -> String {
    match paths {
        [path] if path.as_os_str() == "-" => "standard input".to_owned(),
        [path] => path.display().to_string(),
        _ => "the input".to_owned(),
    }
}

pub(super) fn load(paths: &[PathBuf]) -> Result<Vec<Source>, Failure> {
    let (mut sources, mut seen) = (Vec::new(), BTreeSet::new());
    for given in paths {
        let files = match given.is_dir() {
            true => files_in(given).map_err(|why| unreadable(given, why))?,
            false => vec![given.clone()],
        };
        for path in files {
            if seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())) {
                let text = file::read(&path).map_err(|why| unreadable(&path, why))?.text;
                let folder = path.parent().map(Path::to_path_buf).unwrap_or_default();
                sources.push(Source { name: name(&[path]), folder, text });
            }
        }
    }
    Ok(sources)
}

fn unreadable(path: &Path, why: String) -> Failure {
    Failure::usage(format!("{} cannot be read; nothing was changed", path.display()), why)
}

/// Skips hidden names, because Kubernetes keeps a second copy of a ConfigMap's files under them. Skips subfolders,
/// because migration tools keep YAML and JSON files of their own.
fn files_in(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(|error| error.to_string())? {
        let entry = entry.map_err(|error| error.to_string())?;
        let path = entry.path();
        let extension = path.extension().unwrap_or_default();
        let is_hidden = entry.file_name().to_string_lossy().starts_with('.');
        if !is_hidden
            && !path.is_dir()
            && EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
        {
            files.push(path);
        }
    }
    files.sort();
    match files.is_empty() {
        true => Err("the folder has no .yaml, .yml or .json file".to_owned()),
        false => Ok(files),
    }
}

pub(super) fn read(sources: &[Source], sections: &mut [Box<dyn Section>]) -> Problems {
    let mut problems = Problems::default();
    let known: Vec<&str> = sections.iter().map(|section| section.key()).collect();
    for source in sources {
        let Some(outlines) = source.parse::<Outline>(&mut problems) else {
            continue;
        };
        if let Some((line, why)) = version_problem(&outlines) {
            problems.add(source.at(line), why);
            continue;
        }
        let keys: Vec<&Spanned<String>> = outlines.iter().flat_map(|outline| &outline.keys).collect();
        for key in &keys {
            let name = key.value.as_str();
            if name != "version" && !name.starts_with("x-") && !known.contains(&name) {
                let why = format!("unknown section `{name}`, expected one of {}", known.join(", "));
                problems.add(source.at(key.referenced.line()), why);
            }
        }
        for section in sections.iter_mut() {
            if keys.iter().any(|key| key.value == section.key()) {
                section.read(source, &mut problems);
            }
        }
    }
    problems
}

fn version_problem(outlines: &[Outline]) -> Option<(u64, String)> {
    let missing = |line: u64| Some((line, format!("`version: {VERSION}` is missing")));
    if outlines.is_empty() {
        return missing(1);
    }
    outlines.iter().find_map(|outline| match &outline.version {
        None => missing(outline.keys.first().map_or(1, |key| key.referenced.line())),
        Some(version) if version.value == VERSION => None,
        Some(version) => {
            let why = format!("this program reads only version {VERSION}, not {}", version.value);
            Some((version.referenced.line(), why))
        }
    })
}

/// The top level of one document.
#[derive(Default)]
struct Outline {
    version: Option<Spanned<u32>>,
    keys: Vec<Spanned<String>>,
}

impl<'de> Deserialize<'de> for Outline {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Outline, D::Error> {
        from.deserialize_map(Outline::default())
    }
}

impl<'de> Visitor<'de> for Outline {
    type Value = Outline;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("`version` and sections such as `tenants`")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Outline, A::Error> {
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            if key.value == "version" {
                self.version = Some(map.next_value()?);
            } else {
                map.next_value::<IgnoredAny>()?;
            }
            self.keys.push(key);
        }
        Ok(self)
    }
}
