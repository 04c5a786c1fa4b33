//! Detects through sysfs whether PostgreSQL's folders are on dm-crypt devices.
//!
//! ```text
//! folder ─► its device ─► dm-crypt?  ─► encrypted
//!                      ─► partition? ─► its disk
//!                      ─► stacked?   ─► the worst of the devices below (LVM, RAID, multipath)
//! ```

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reeve_convert as convert;
use reeve_domain::group::encryption::{Folder, Report, Status};
use reeve_proto::v1::EncryptionReport;

use crate::handle::Host;

const SYSFS: &str = "/sys";
const PERIOD: Duration = Duration::from_secs(30);
/// How long `Detector::start` waits for the first reading, so that the agent's first heartbeat can include it.
const FIRST_TIMEOUT: Duration = Duration::from_secs(2);
const DEPTH_MAX: u8 = 16;
/// The prefixes of encrypted devices' UUIDs.
/// `CRYPT-` alone would also match dm-verity and dm-integrity, which do not encrypt.
const CRYPT_UUIDS: [&str; 5] =
    ["CRYPT-LUKS1-", "CRYPT-LUKS2-", "CRYPT-PLAIN-", "CRYPT-TCRYPT-", "CRYPT-BITLK-"];

/// Checks periodically whether the folders are encrypted, and keeps the last reading. Clones share that reading.
#[derive(Clone, Default)]
pub struct Detector(Arc<Mutex<Option<Report>>>);

impl Detector {
    /// Starts a task that takes readings, and waits briefly for the first reading. If a file system hangs, only that
    /// task is delayed.
    pub async fn start(&self, host: Host) {
        let (last, tasks) = (self.0.clone(), host.tasks().clone());
        let (taken, first) = tokio::sync::oneshot::channel::<()>();
        tasks.spawn("encryption detector", async move {
            let mut taken = Some(taken);
            loop {
                let host = host.clone();
                let read = move || {
                    report(Path::new(SYSFS), &host.settings().data_dir, &host.installation().work_folder())
                };
                let reading = tokio::task::spawn_blocking(read).await.ok();
                *last.lock() = reading;
                drop(taken.take());
                tokio::time::sleep(PERIOD).await;
            }
        });
        let _ = tokio::time::timeout(FIRST_TIMEOUT, first).await;
    }

    pub fn current(&self) -> Option<EncryptionReport> {
        self.0.lock().as_ref().map(convert::encryption::report)
    }
}

fn report(sysfs: &Path, data_dir: &Path, work_folder: &Path) -> Report {
    let check = |folder: &Path| of_folder(sysfs, folder);
    // Check each folder separately, because any of them may be a link or a mount point.
    let scratch = ["", "scratch", "clone", "restored", "archive"].map(|name| check(&work_folder.join(name)));
    Report { data: check(data_dir), wal: check(&data_dir.join("pg_wal")), scratch: worst(scratch) }
}

/// Checks the device that holds a folder. If the folder does not exist yet, this checks its nearest existing ancestor,
/// because the folder will be created on that device.
fn of_folder(sysfs: &Path, folder: &Path) -> Folder {
    let is_missing =
        |path: &Path| fs::symlink_metadata(path).is_err_and(|e| e.kind() == std::io::ErrorKind::NotFound);
    let existing = folder.ancestors().find(|path| !is_missing(path)).unwrap_or(folder);
    let device = match fs::metadata(existing) {
        Ok(metadata) => metadata.dev(),
        Err(error) => return not_checked(format!("the folder cannot be read: {error}")),
    };
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    match fs::canonicalize(sysfs.join(format!("dev/block/{major}:{minor}"))) {
        Ok(device) => of_device(&device, DEPTH_MAX),
        Err(_) => not_checked("sysfs shows no block device for its file system".to_owned()),
    }
}

/// Checks a block device and the devices below it. `device` is the device's folder in sysfs.
fn of_device(device: &Path, depth: u8) -> Folder {
    let name = device.file_name().unwrap_or_default().to_string_lossy();
    let Some(depth) = depth.checked_sub(1) else {
        return not_checked("its devices are stacked too deeply".to_owned());
    };
    let text = |file: &str| fs::read_to_string(device.join(file)).unwrap_or_default();
    let uuid = text("dm/uuid");
    if CRYPT_UUIDS.iter().any(|prefix| uuid.starts_with(prefix)) {
        return Folder { status: Status::Encrypted, detail: format!("dm-crypt {}", text("dm/name").trim()) };
    }
    if let Some(disk) = device.parent().filter(|_| device.join("partition").exists()) {
        return of_device(disk, depth);
    }
    let Ok(below) = devices_below(device) else {
        return not_checked(format!("sysfs does not show what is below {name}"));
    };
    // sysfs does not show the storage behind a loop device or a network disk, so that storage may or may not be
    // encrypted.
    let is_virtual = device.parent().is_some_and(|parent| parent.ends_with("virtual/block"));
    let is_opaque = is_virtual && !name.starts_with("nvme") || name.starts_with("rbd");
    match below.is_empty() {
        false => worst(below.iter().map(|device| of_device(device, depth))),
        true if is_opaque => not_checked(format!("sysfs does not show what is below {name}")),
        true => Folder { status: Status::NotEncrypted, detail: format!("no dm-crypt layer on {name}") },
    }
}

fn devices_below(device: &Path) -> std::io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(device.join("slaves"))?;
    let mut below =
        entries.map(|entry| fs::canonicalize(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    below.sort();
    Ok(below)
}

fn worst(all: impl IntoIterator<Item = Folder>) -> Folder {
    let worst = all.into_iter().min_by_key(|folder| folder.status);
    worst.unwrap_or_else(|| not_checked(String::new()))
}

fn not_checked(detail: String) -> Folder {
    Folder { status: Status::NotChecked, detail }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Writes a sysfs tree. Each device is `NAME[=UUID][>BELOW,BELOW]`, and `DISK/NAME` is a partition.
    /// The first device gets the device number of the folder `sysfs`, so that paths in this folder appear to be on it.
    fn write_tree(sysfs: &Path, devices: &str) {
        let path = |name: &str| match ["sd", "nvme"].iter().any(|disk| name.starts_with(disk)) {
            true => sysfs.join("devices/pci0/block").join(name),
            false => sysfs.join("devices/virtual/block").join(name),
        };
        for (index, device) in devices.split_whitespace().enumerate() {
            let (head, below) = device.split_once('>').unwrap_or((device, ""));
            let (name, uuid) = head.split_once('=').unwrap_or((head, ""));
            let own = path(name);
            fs::create_dir_all(&own).unwrap();
            match name.contains('/') {
                true => fs::write(own.join("partition"), "1\n").unwrap(),
                false => fs::create_dir(own.join("slaves")).unwrap(),
            }
            if !uuid.is_empty() {
                fs::create_dir(own.join("dm")).unwrap();
                fs::write(own.join("dm/uuid"), format!("{uuid}\n")).unwrap();
                fs::write(own.join("dm/name"), "vault\n").unwrap();
            }
            for name in below.split_terminator(',') {
                symlink(path(name), own.join("slaves").join(name.replace('/', "-"))).unwrap();
            }
            if index == 0 {
                let device = fs::metadata(sysfs).unwrap().dev();
                let number = format!("{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
                fs::create_dir_all(sysfs.join("dev/block")).unwrap();
                symlink(&own, sysfs.join("dev/block").join(number)).unwrap();
            }
        }
    }

    #[test]
    fn a_folder_is_encrypted_only_if_all_underlying_disks_are_under_dm_crypt() {
        use Status::Encrypted;
        use Status::NotChecked;
        use Status::NotEncrypted;
        #[rustfmt::skip]
        let cases = [
            ("LUKS", "dm-0=CRYPT-LUKS2-1>sda/sda1 sda/sda1 sda", Encrypted, "dm-crypt vault"),
            ("LVM on LUKS", "dm-1=LVM-1>dm-0 dm-0=CRYPT-LUKS1-1>sda sda", Encrypted, "dm-crypt vault"),
            ("LUKS on RAID", "dm-0=CRYPT-PLAIN-1>md0 md0>sda,sdb sda sdb", Encrypted, "dm-crypt vault"),
            ("a partition of RAID on LUKS", "md0/md0p1 md0>dm-0,dm-1 dm-0=CRYPT-LUKS2-1 dm-1=CRYPT-LUKS2-2", Encrypted, "vault"),
            ("RAID with one plain leg", "md0>dm-0,sdb dm-0=CRYPT-LUKS2-1>sda sda sdb", NotEncrypted, "layer on sdb"),
            ("a plain partition", "nvme0n1/nvme0n1p2 nvme0n1", NotEncrypted, "layer on nvme0n1"),
            ("plain LVM", "dm-0=LVM-1>sda sda", NotEncrypted, "layer on sda"),
            ("dm-verity", "dm-0=CRYPT-VERITY-1>sda sda", NotEncrypted, "layer on sda"),
            ("dm-integrity", "dm-0=CRYPT-INTEGRITY-1>sda sda", NotEncrypted, "layer on sda"),
            ("a loop device", "loop0", NotChecked, "below loop0"),
            ("LVM on LUKS and a loop device", "dm-1=LVM-1>dm-0,loop0 dm-0=CRYPT-LUKS2-1 loop0", NotChecked, "loop0"),
            ("a device that has gone", "md0>dm-0,sdb dm-0=CRYPT-LUKS2-1", NotChecked, "below md0"),
            ("a cycle", "dm-0=LVM-1>dm-0", NotChecked, "too deeply"),
            ("ZFS, NFS, or no sysfs", "", NotChecked, "no block device"),
        ];
        for (name, devices, status, detail) in cases {
            let sysfs = tempfile::tempdir().unwrap();
            write_tree(sysfs.path(), devices);
            let found = of_folder(sysfs.path(), &sysfs.path().join("not/created/yet"));
            assert!(found.status == status && found.detail.contains(detail), "{name}: {found:?}");
        }
    }

    #[test]
    fn a_link_is_checked_by_its_target() {
        let sysfs = tempfile::tempdir().unwrap();
        write_tree(sysfs.path(), "dm-0=CRYPT-LUKS2-1");
        let data = sysfs.path().join("data");
        fs::create_dir(&data).unwrap();
        symlink(sysfs.path().join("unmounted"), data.join("pg_wal")).unwrap();
        let found = report(sysfs.path(), &data, &sysfs.path().join("data.reeve"));
        let statuses = [found.data.status, found.wal.status, found.scratch.status];
        assert_eq!(statuses, [Status::Encrypted, Status::NotChecked, Status::Encrypted]);
    }
}
