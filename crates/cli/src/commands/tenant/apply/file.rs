//! Reads the file of a tenant list, detects its encoding, and decodes it to text.

use std::io::Read;
use std::path::Path;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

const BYTES_MAX: u64 = 16 << 20;

pub struct File {
    /// The file's content, with all line endings converted to `\n`.
    pub text: String,
    pub is_yaml: bool,
    /// The file was not Unicode, so Windows-1252 was assumed.
    pub is_windows_1252: bool,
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
    let encoding = match (Encoding::for_bom(bytes), bytes) {
        (Some((encoding, _)), _) => encoding,
        (None, [_, 0, ..]) => UTF_16LE,
        (None, [0, ..]) => UTF_16BE,
        _ if std::str::from_utf8(bytes).is_ok() => UTF_8,
        _ => WINDOWS_1252,
    };
    let (text, is_damaged) = encoding.decode_with_bom_removal(bytes);
    if is_damaged || text.contains('\0') {
        return Err(format!("it is not {} text; save it as UTF-8", encoding.name()));
    }
    // DOS programs end a file with Ctrl-Z.
    let text = text.trim_end_matches('\u{1a}').replace("\r\n", "\n").replace('\r', "\n");
    let is_yaml = match extension.to_lowercase().as_str() {
        "yaml" | "yml" | "json" => true,
        "csv" | "tsv" => false,
        _ => looks_like_yaml(&text),
    };
    Ok(File { text, is_yaml, is_windows_1252: encoding == WINDOWS_1252 })
}

fn looks_like_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    let starts = ["-", "[", "{", "%YAML", "tenants:", "x-"];
    first.is_some_and(|line| starts.iter().any(|start| line.starts_with(start)))
}
