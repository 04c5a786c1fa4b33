//! Reads the file that `ALTER SYSTEM` writes, which takes precedence over the agent's configuration.

use std::collections::BTreeMap;
use std::fs;
use std::time::SystemTime;

use super::Installation;

pub(crate) const AUTO_CONF: &str = "postgresql.auto.conf";

impl Installation {
    /// The settings in `postgresql.auto.conf`, keyed by lowercase name. Empty if the file cannot be read.
    pub(crate) fn altered_settings(&self) -> BTreeMap<String, String> {
        let bytes = fs::read(self.settings.data_dir.join(AUTO_CONF)).unwrap_or_default();
        parse(&String::from_utf8_lossy(&bytes))
    }

    pub(crate) fn settings_altered_at(&self) -> Option<SystemTime> {
        let file = fs::metadata(self.settings.data_dir.join(AUTO_CONF));
        file.ok()?.modified().ok()
    }
}

/// Parses the file. Only simple values such as numbers are parsed exactly. The last line for a name wins.
fn parse(text: &str) -> BTreeMap<String, String> {
    let is_separator = |c: char| c.is_whitespace() || c == '=' || c == '\'';
    let settings = text.lines().filter_map(|line| {
        let (name, value) = line.split('#').next()?.trim().split_once(is_separator)?;
        Some((name.to_lowercase(), value.trim_matches(is_separator).to_owned()))
    });
    settings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_written_by_hand_are_read_too() {
        let found = parse("# fsync = on\n\na = '1'\n  FSYNC off # why\nnames=''\na\t=2\r\n");
        let found: Vec<String> = found.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(found, ["a=2", "fsync=off", "names="]);
    }
}
