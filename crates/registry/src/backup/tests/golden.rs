//! Golden files of every backup format. They never change; `UPDATE=1` only adds missing ones.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use reeve_domain::audit::Verifier;

use super::fixture::{KEY, TestRegistry, key};
use crate::archive::Archive;
use crate::backup::{FORMAT, RestoreOptions, check, open, restore};
use crate::keys::open_or_make;
use crate::node::ArchiveCipher;
use reeve_consensus::{SurvivingNode, read_survivor};

fn golden() -> PathBuf {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/backup/tests/golden");
    folder.join(format!("v{FORMAT}.snapshot"))
}

#[tokio::test]
async fn the_golden_file_is_valid_and_only_a_supported_cluster_version_is_restored() {
    let file = golden();
    if !file.exists() && std::env::var_os("UPDATE").is_some() {
        fs::write(&file, TestRegistry::busy().save()).unwrap();
    }
    let verify = |file: &Path| {
        let (report, state) = check(open(file).unwrap(), Some(&key()), &mut |_| Ok(())).unwrap();
        (report.inside.unwrap(), state.unwrap())
    };
    let (inside, _) = verify(&file);
    assert_eq!((inside.header.format, inside.header.cluster_id.as_str()), (FORMAT, "c-1"));

    let dir = tempfile::tempdir().unwrap();
    let root_key = dir.path().join("root.key");
    fs::write(&root_key, hex::encode(KEY)).unwrap();
    fs::set_permissions(&root_key, fs::Permissions::from_mode(0o600)).unwrap();
    let mut order = RestoreOptions {
        sum: None,
        file,
        root_key,
        out: dir.path().join("new"),
        api_address: "n1.example:7400".into(),
        peer_address: "n1.example:7401".into(),
        admin: "vera".into(),
        records: None,
    };
    // The golden file holds a cluster at version 1, which this release refuses to restore. Restoring a backup from a
    // real release is covered by the CLI's `last_release` tests.
    let refused = restore(&order).await.unwrap_err().to_string();
    assert!(refused.contains("this cluster is at version 1,"), "{refused}");

    order.file = dir.path().join("current.snapshot");
    fs::write(&order.file, TestRegistry::busy().save()).unwrap();
    let (inside, before) = verify(&order.file);
    for (flag, mistyped) in [
        ("--api: ", RestoreOptions { api_address: "n1.example".into(), ..order.clone() }),
        ("--peer: ", RestoreOptions { peer_address: "n1 example:7401".into(), ..order.clone() }),
        ("--admin: ", RestoreOptions { admin: "Vera Lee".into(), ..order.clone() }),
    ] {
        let refused = restore(&mistyped).await.unwrap_err().to_string();
        assert!(refused.starts_with(flag), "{refused}");
    }
    let made = restore(&order).await.unwrap();
    assert_eq!((made.from_revision, made.records), (before.revision.0, inside.records + 1));
    let again = restore(&order).await.unwrap_err().to_string();
    assert!(again.contains("already exists"), "{again}");

    // The result is a node's folder. Its State and archive hold the backup's contents, plus the restore's own record.
    let node = order.out.join(format!("n{}", made.node_id));
    for file in ["node.crt", "node.key.pem", "root.crt"] {
        assert!(node.join(file).exists(), "{file}");
    }
    let data = node.join("data");
    let folder = SurvivingNode::take(&data).unwrap();
    assert_eq!((folder.cluster.as_str(), folder.node_id), ("hospital", made.node_id));
    let sealer = open_or_make(&data, "hospital", &key()).unwrap();
    let (state, missing) = read_survivor(&data, "hospital", sealer.clone(), |_| Ok(())).unwrap();
    assert_eq!(missing, None);
    assert_eq!((state.revision.0, state.regions.len()), (made.revision, before.regions.len()));
    let cipher = std::sync::Arc::new(ArchiveCipher::new(sealer));
    // Open a copy of the archive, because a thread that the restore started may still hold the archive's lock.
    let copy = dir.path().join("archive");
    copy_folder(&data.join("archive"), &copy);
    let archive = Archive::open(copy, cipher).unwrap();
    assert!(archive.is_complete());
    let mut chain = Verifier::new("fleet");
    let mut last = String::new();
    for record in archive.records("fleet", 1, 1_000).unwrap() {
        last = chain.check(&record).unwrap().action;
    }
    chain.finish(&state.heads["fleet"]).unwrap();
    assert_eq!(last, "cluster.restore");
}

fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy_folder(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}
