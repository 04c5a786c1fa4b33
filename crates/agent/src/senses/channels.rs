//! Which schema channels' folders are not as their lists say, so that nobody is placed here for one of them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use reeve_proto::v1::UnusableChannel;
use tokio::sync::watch;

use crate::steps::flaw;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Every file is read and summed: large ones are looked at less often, in a hundredth of the time.
const REST: u32 = 100;

/// Looks now, and then again and again for as long as anybody listens.
pub fn watch(schemas: BTreeMap<String, PathBuf>) -> std::io::Result<watch::Receiver<Vec<UnusableChannel>>> {
    let (tell, told) = watch::channel(look(&schemas));
    let run = move || {
        let mut took = Duration::ZERO;
        while !tell.is_closed() {
            std::thread::sleep(LOOK_EVERY.max(took * REST));
            let began = Instant::now();
            tell.send_replace(look(&schemas));
            took = began.elapsed();
        }
    };
    std::thread::Builder::new()
        .name("channels".to_owned())
        .spawn(run)?;
    Ok(told)
}

fn look(schemas: &BTreeMap<String, PathBuf>) -> Vec<UnusableChannel> {
    let unusable = schemas.iter().filter_map(|(channel, folder)| {
        let why = flaw(folder, channel)?;
        let channel = channel.clone();
        Some(UnusableChannel { channel, why })
    });
    unusable.collect()
}

#[cfg(test)]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    #[tokio::test]
    async fn a_folder_that_is_mended_is_usable_again() {
        let folder = tempfile::tempdir().unwrap();
        let sum = hex::encode(Sha256::digest("SELECT 1"));
        let list =
            format!("channel = 'ehr'\n[[version]]\nnumber = 1\nname = 'n'\nfile = 'a.sql'\nsha256 = '{sum}'");
        std::fs::write(folder.path().join("versions.toml"), list).unwrap();
        std::fs::write(folder.path().join("a.sql"), "SELECT 2").unwrap();
        let mut told = watch([("ehr".to_owned(), folder.path().to_owned())].into()).unwrap();
        assert!(told.borrow()[0].why.contains("a.sql was changed"));
        std::fs::write(folder.path().join("a.sql"), "SELECT 1").unwrap();
        let mended = tokio::time::timeout(Duration::from_secs(60), told.wait_for(Vec::is_empty));
        mended.await.unwrap().unwrap();
    }
}
