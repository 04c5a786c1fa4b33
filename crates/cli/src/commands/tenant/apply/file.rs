//! Reads a tenant list or a fleet file, and decodes it to text.

use std::io::Read;
use std::path::Path;

const BYTES_MAX: u64 = 16 << 20;

pub struct File {
    /// The file's content, with all line endings converted to `\n`.
    pub text: String,
    pub is_yaml: bool,
}

pub fn read(path: &Path) -> Result<File, String> {
    let source: Box<dyn Read> = match path.to_str() {
        Some("-") => Box::new(std::io::stdin()),
        _ => Box::new(std::fs::File::open(path).map_err(|error| error.to_string())?),
    };
    let mut bytes = Vec::new();
    let read = source.take(BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(|error| error.to_string())? as u64 > BYTES_MAX {
        return Err("it is larger than 16 MiB; split it".to_owned());
    }
    decode(&bytes, &path.extension().unwrap_or_default().to_string_lossy())
}

fn decode(bytes: &[u8], extension: &str) -> Result<File, String> {
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"\xd0\xcf\x11\xe0") {
        return Err("it is a workbook or an archive; save the sheet as CSV".to_owned());
    }
    let (text, encoding, is_damaged) = encoding_rs::UTF_8.decode(bytes);
    let is_foreign = |c| c == '\0' || (is_damaged && c == char::REPLACEMENT_CHARACTER);
    if let Some(at) = text.lines().position(|line| line.contains(is_foreign)) {
        let (line, name) = (at + 1, encoding.name());
        return Err(format!(
            "line {line} is not {name} text; save the file as UTF-8, in Excel as \"CSV UTF-8\""
        ));
    }
    // DOS programs end a file with Ctrl-Z.
    let text = text.trim_end_matches('\u{1a}').replace("\r\n", "\n").replace('\r', "\n");
    let is_yaml = match extension.to_lowercase().as_str() {
        "yaml" | "yml" | "json" => true,
        "csv" | "tsv" => false,
        _ => looks_like_yaml(&text),
    };
    Ok(File { text, is_yaml })
}

fn looks_like_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    let starts = ["-", "[", "{", "%YAML", "tenants:", "x-"];
    first.is_some_and(|line| starts.iter().any(|start| line.starts_with(start)))
}
