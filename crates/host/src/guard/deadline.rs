//! The file in which the agent passes a deadline to the guard process. The guard must stop PostgreSQL by that time.
//!
//! The file has one line of fixed length, which is overwritten in place: `1 BOOT_ID MILLISECONDS CRC`. The file needs
//! no fsync, because both processes share the page cache. After a reboot the boot id no longer matches, so the line is
//! ignored.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::guard;

const NAME: &str = "guard.deadline";
const FORMAT: u32 = 1;
const BYTES_MAX: usize = 128;

pub(super) struct DeadlineFile {
    file: File,
    /// The format and the boot id.
    prefix: String,
    /// True once `read` has seen a line with the current boot id. From then on, unexpected content means that the file
    /// is damaged.
    has_line: AtomicBool,
}

impl DeadlineFile {
    pub(super) fn open(folder: &Path) -> io::Result<DeadlineFile> {
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
        Ok(DeadlineFile {
            file: guard::open(&folder.join(NAME))?,
            prefix: format!("{FORMAT} {} ", boot_id.trim()),
            has_line: AtomicBool::new(false),
        })
    }

    pub(super) fn as_file(&self) -> &File {
        &self.file
    }

    pub(super) fn write(&self, deadline: Option<Duration>) -> io::Result<()> {
        // 0 means that there is no deadline.
        let millis = deadline.map_or(0, |deadline| (deadline.as_millis() as u64).max(1));
        self.file.write_all_at(self.line(millis).as_bytes(), 0)
    }

    /// Reads the deadline. Fails if the line is damaged, for example by a concurrent write. A line from before the
    /// last reboot counts as no deadline.
    pub(super) fn read(&self) -> io::Result<Option<Duration>> {
        let mut bytes = [0; BYTES_MAX];
        let length = self.file.read_at(&mut bytes, 0)?;
        let text = String::from_utf8_lossy(&bytes[..length]);
        let rest = text.strip_prefix(&self.prefix);
        if !self.has_line.fetch_or(rest.is_some(), Ordering::Relaxed) && rest.is_none() {
            return Ok(None);
        }
        let millis = rest.and_then(|rest| rest.split(' ').next()?.parse().ok());
        match millis.filter(|millis| text.starts_with(&self.line(*millis))) {
            Some(0) => Ok(None),
            Some(millis) => Ok(Some(Duration::from_millis(millis))),
            None => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("{NAME} is damaged; stop PostgreSQL and remove the file"),
            )),
        }
    }

    fn line(&self, millis: u64) -> String {
        let fields = format!("{}{millis:020}", self.prefix);
        format!("{fields} {:08x}\n", crc32c::crc32c(fields.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_valid_only_until_the_next_reboot() {
        let folder = tempfile::tempdir().unwrap();
        let file = DeadlineFile::open(folder.path()).unwrap();
        assert_eq!(file.read().unwrap(), None);
        for deadline in [Some(Duration::from_millis(1_234)), None, Some(Duration::from_secs(9))] {
            file.write(deadline).unwrap();
            assert_eq!(file.read().unwrap(), deadline);
        }

        let mut rebooted = DeadlineFile::open(folder.path()).unwrap();
        rebooted.prefix = format!("{FORMAT} {} ", uuid::Uuid::nil());
        assert_eq!(rebooted.read().unwrap(), None);

        file.file.write_all_at(b"7", file.prefix.len() as u64 + 10).unwrap();
        assert_eq!(file.read().unwrap_err().kind(), io::ErrorKind::InvalidData);
        file.file.set_len(0).unwrap();
        assert_eq!(file.read().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
