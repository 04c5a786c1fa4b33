//! Replaces the references to other files in an authentication file by those files' content.

use std::path::{Path, PathBuf};

use super::lines::{self, Field};

/// PostgreSQL has the same limit.
const DEPTH_MAX: usize = 10;

/// Gives access to the server's files.
pub trait Files {
    /// A file's text. `None` if the file does not exist.
    fn read(&self, path: &Path) -> Result<Option<String>, String>;
    /// The paths of the files in a folder, in any order.
    fn list(&self, dir: &Path) -> Result<Vec<PathBuf>, String>;
}

/// The text of `pg_hba.conf` or `pg_ident.conf`, with one line for each rule and no reference to another file. Lines
/// without a reference keep their layout and comments. The text is empty if `file` does not exist, since PostgreSQL
/// runs without a `pg_ident.conf`.
pub fn inline(file: &Path, files: &dyn Files) -> Result<String, String> {
    let mut text = String::new();
    for line in read(file, files, 0)?.unwrap_or_default() {
        text.push_str(&line);
        // A final backslash would join the next line to this one.
        text.push_str(if line.ends_with('\\') { " \n" } else { "\n" });
    }
    Ok(text)
}

/// A file's lines, with the references replaced. `None` if the file does not exist.
fn read(file: &Path, files: &dyn Files, depth: usize) -> Result<Option<Vec<String>>, String> {
    if depth > DEPTH_MAX {
        return Err(format!("{} is included more than {DEPTH_MAX} files deep", file.display()));
    }
    let Some(text) = files.read(file)? else {
        return Ok(None);
    };
    let source = Source { file, files, depth };
    let mut all = Vec::new();
    for line in lines::joined(&text) {
        let fields = lines::fields(&line);
        let has_reference = fields.iter().flatten().any(|token| token.file().is_some());
        let fields = source.expand(fields)?;
        match source.included(&fields)? {
            Some(included) => all.extend(included),
            None if has_reference => all.push(lines::render(&fields)),
            None => all.push(line),
        }
    }
    Ok(Some(all))
}

/// A file that refers to others.
struct Source<'a> {
    file: &'a Path,
    files: &'a dyn Files,
    depth: usize,
}

impl Source<'_> {
    /// The lines that a directive includes. `None` if the fields are not a directive.
    fn included(&self, fields: &[Field]) -> Result<Option<Vec<String>>, String> {
        let [directive, name] = fields else {
            return Ok(None);
        };
        let path = self.path_of(&name[0].text);
        Ok(Some(match directive[0].text.as_str() {
            "include" => self.required(&path)?,
            "include_if_exists" => read(&path, self.files, self.depth + 1)?.unwrap_or_default(),
            "include_dir" => {
                let mut paths = self.files.list(&path)?;
                paths.retain(|path| {
                    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
                    name.ends_with(b".conf") && !name.starts_with(b".")
                });
                paths.sort();
                paths.iter().map(|path| self.required(path)).collect::<Result<Vec<_>, _>>()?.concat()
            }
            _ => return Ok(None),
        }))
    }

    /// Replaces each `@file` by all the tokens of that file. Like PostgreSQL, drops a field that becomes empty.
    fn expand(&self, fields: Vec<Field>) -> Result<Vec<Field>, String> {
        let mut expanded = Vec::new();
        for field in fields {
            let mut tokens = Field::new();
            for token in field {
                match token.file().map(|name| self.path_of(name)) {
                    Some(path) => {
                        let listed = self.required(&path)?;
                        tokens.extend(listed.iter().flat_map(|line| lines::fields(line)).flatten());
                    }
                    None => tokens.push(token),
                }
            }
            expanded.extend(Some(tokens).filter(|tokens| !tokens.is_empty()));
        }
        Ok(expanded)
    }

    fn required(&self, path: &Path) -> Result<Vec<String>, String> {
        let missing = || format!("{} names {}, which does not exist", self.file.display(), path.display());
        read(path, self.files, self.depth + 1)?.ok_or_else(missing)
    }

    /// A relative name starts at the folder of the file that has it.
    fn path_of(&self, name: &str) -> PathBuf {
        self.file.parent().unwrap_or(self.file).join(name)
    }
}
