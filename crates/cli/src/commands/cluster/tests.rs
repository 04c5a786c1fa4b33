//! Tests the output of `cluster status` and `cluster check`, using simulated responses from the nodes.

use std::time::{Duration, SystemTime};

use prost_types::Timestamp;
use reeve_client::v1;

use super::check::CheckReport;
use super::check::alarms::{Level, alarms};
use super::node_status::ClusterView;
use super::views::Cluster;
use crate::output::Show;

const NOW: i64 = 1_795_472_100;

fn seconds(seconds: i64) -> prost_types::Duration {
    prost_types::Duration { seconds, nanos: 0 }
}

fn at(seconds: i64) -> Option<Timestamp> {
    Some(Timestamp { seconds, nanos: 0 })
}

fn healthy_stats() -> v1::Vitals {
    let end = |role: &str, days: i64| v1::vitals::CertificateEnd {
        role: role.into(),
        not_after: at(NOW + days * 86_400),
    };
    v1::Vitals {
        program_version: "0.1.0".into(),
        now: at(NOW),
        last_index: 42,
        committed_index: 42,
        hears_quorum: true,
        disk_free_bytes: 9 << 30,
        disk_total_bytes: 20 << 30,
        fsync_p99: Some(prost_types::Duration { seconds: 0, nanos: 1_900_000 }),
        log_bytes: 3 << 20,
        archive_whole: true,
        audit_chains_whole: true,
        audit_read_time: at(NOW - 60),
        backup_every: Some(seconds(3_600)),
        backup_time: at(NOW - 600),
        certificates: vec![end("node", 6), end("issuer", 300), end("root", 3_000)],
        ..Default::default()
    }
}

fn healthy_response(id: u64) -> v1::GetClusterResponse {
    use v1::node::Role;
    let node = |id: u64, role: Role| v1::Node {
        id,
        api_address: format!("n{id}.example:7400"),
        peer_address: format!("n{id}.example:7401"),
        role: role.into(),
        matched_index: if id == 2 { 0 } else { 42 },
        last_heard: (id != 2).then(|| seconds(0)),
    };
    v1::GetClusterResponse {
        cluster: "hospital".into(),
        cluster_id: "c1".into(),
        cluster_version: 1,
        leader_id: 2,
        term: 3,
        applied_index: 42,
        nodes: vec![node(1, Role::Follower), node(2, Role::Leader), node(3, Role::Follower)],
        freshness: Some(v1::Freshness {
            revision: 40,
            staleness: Some(seconds(0)),
            stale: false,
            node_id: id,
        }),
        state_hash: "ab".into(),
        tenants: 2,
        vitals: Some(healthy_stats()),
        ..Default::default()
    }
}

/// A healthy cluster of three, with `change` applied to each response. The nodes in `silent` do not respond.
fn picture(change: impl Fn(u64, &mut v1::GetClusterResponse), silent: &[u64]) -> ClusterView {
    let response_of = |id: u64| {
        let mut response = healthy_response(id);
        change(id, &mut response);
        response
    };
    let answers = [1, 2, 3].map(|id| match silent.contains(&id) {
        true => (id, Err("connection refused".to_owned())),
        false => (id, Ok(response_of(id))),
    });
    let first = [1, 3, 2].into_iter().find(|id| !silent.contains(id)).unwrap();
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(NOW as u64);
    ClusterView::of(response_of(first), answers.into(), now)
}

fn kinds(picture: &ClusterView) -> Vec<(&'static str, u64)> {
    let real = alarms(picture).into_iter().filter(|alarm| alarm.level > Level::Note);
    real.map(|alarm| (alarm.kind, alarm.node_id)).collect()
}

#[test]
fn nodes_behind_a_tunnel_are_reported_as_not_checked() {
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(NOW as u64);
    let view = ClusterView::of(healthy_response(1), [(1, Ok(healthy_response(1)))].into(), now);
    assert_eq!(kinds(&view), []);
    let note = alarms(&view).into_iter().find(|alarm| alarm.kind == "nodes_unchecked").unwrap();
    assert!(note.what.starts_with("2 of 3 voters were not checked"), "{}", note.what);
}

#[test]
fn a_backup_is_reported_overdue_only_after_a_node_has_listed_the_backup_store() {
    let backup_alarms = |listed: &'static [u64]| {
        let restarted = move |id: u64, response: &mut v1::GetClusterResponse| {
            let stats = response.vitals.as_mut().unwrap();
            stats.backup_time = None;
            stats.backup_time_unknown = !listed.contains(&id);
        };
        let all = alarms(&picture(restarted, &[])).into_iter();
        all.filter(|alarm| alarm.kind.starts_with("backup"))
            .map(|alarm| (alarm.kind, alarm.level))
            .collect::<Vec<_>>()
    };
    assert_eq!(backup_alarms(&[]), [("backup_unknown", Level::Note)]);
    assert_eq!(backup_alarms(&[3]), [("backup_overdue", Level::Warning)]);
}

#[test]
fn missing_or_overdue_automatic_backups_raise_an_alarm() {
    let reported = |status: Option<v1::RegistryBackupStatus>, backup_store_needed: bool| {
        let change = |_, response: &mut v1::GetClusterResponse| {
            let stats = response.vitals.as_mut().unwrap();
            (stats.backup_every, stats.backup_store_needed) = (None, backup_store_needed);
            stats.registry_backups = status.iter().cloned().collect();
        };
        let alarm = alarms(&picture(change, &[])).into_iter().find(|alarm| alarm.kind.contains("backup"));
        alarm.map_or_else(String::new, |alarm| format!("{:?}: {}", alarm.level, alarm.what))
    };
    let status = |listed, newest_time, overdue| {
        let (store, waited) = ("vn".to_owned(), Some(seconds(3 * 3_600)));
        Some(v1::RegistryBackupStatus { store, listed, newest_time, waited, overdue, error: String::new() })
    };
    let old = at(NOW - 5 * 3_600);
    for (status, needed, expected) in [
        (None, false, "Note: no backup is scheduled"),
        (
            None,
            true,
            "Warning: the registry is not backed up: no backup store is allowed to hold registry backups",
        ),
        (status(false, None, false), false, "Note: the registry's backups in store vn are not checked yet"),
        (status(true, None, true), false, "Warning: store vn has no backup of the registry yet"),
        (status(true, old, false), false, ""),
        (
            status(true, old, true),
            false,
            "Warning: the registry's newest backup in store vn is 5 h old, and changes have waited 3 h for a backup",
        ),
    ] {
        assert_eq!(reported(status, needed), expected);
    }
}

/// The alarms that result from changing one node's status.
fn found(change: impl Fn(&mut v1::Vitals)) -> Vec<(&'static str, u64)> {
    let change = |id: u64, response: &mut v1::GetClusterResponse| {
        if let (3, Some(stats)) = (id, response.vitals.as_mut()) {
            change(stats);
        }
    };
    kinds(&picture(change, &[]))
}

#[test]
fn the_status_of_a_healthy_cluster_fits_a_narrow_terminal() {
    let expected = "\
cluster      hospital
id           c1
version      1
leader       node 2, term 3
quorum       3 of 3 voters, tolerates the loss of 1
applied      index 42, revision 40
tenants      2
reported by  node 2

NODE  ROLE      API              LAG  SEEN  APPLIED  STALE
1     follower  n1.example:7400  0    0 ms  42       0 ms
2     leader    n2.example:7400  0    -     42       0 ms
3     follower  n3.example:7400  0    0 ms  42       0 ms

NODE  DISK  FREE     FSYNC P99  LOG      ARCHIVE   VERSION
1     ok    9.0 GiB  1.9 ms     3.0 MiB  complete  0.1.0
2     ok    9.0 GiB  1.9 ms     3.0 MiB  complete  0.1.0
3     ok    9.0 GiB  1.9 ms     3.0 MiB  complete  0.1.0

no alarms";
    let text = Cluster::from(&picture(|_, _| {}, &[])).table();
    assert_eq!(text, expected);
    assert!(text.lines().all(|line| line.chars().count() <= 80));
}

#[test]
fn an_unreachable_node_is_shown_with_its_error() {
    let shown = Cluster::from(&picture(|_, _| {}, &[3]));
    let text = shown.table();
    assert!(text.contains("quorum       2 of 3 voters, tolerates the loss of 0"), "{text}");
    assert!(text.contains("\n3     follower  n3.example:7400  0    0 ms  -        no answer\n"), "{text}");
    assert!(text.contains("\n3     -     -        -          -        -         -\n"), "{text}");
    let alarm =
        "\n! node 3 does not answer at n3.example:7400: connection refused\n  start it, or check the network";
    assert!(text.contains(alarm), "{text}");
    let json: serde_json::Value = serde_json::from_str(&shown.json()).unwrap();
    assert_eq!(json["nodes"][2]["unreachable"], "connection refused");
    assert_eq!(json["nodes"][0]["disk"], "ok");
    assert_eq!(json["alarms"][0]["kind"], "unreachable");
    assert_eq!(json["quorum"]["spare"], 0);
}

#[test]
fn without_a_quorum_no_leader_is_shown() {
    let lone = |_, response: &mut v1::GetClusterResponse| {
        response.vitals.as_mut().unwrap().hears_quorum = false;
    };
    let picture = picture(lone, &[2, 3]);
    assert_eq!(picture.leader(), None);
    let text = Cluster::from(&picture).table();
    assert!(text.contains("leader       none, last term 3"), "{text}");
    assert!(text.contains("quorum       lost: 1 of 3 voters, 2 are needed"), "{text}");
    assert!(!text.contains("2     leader"), "{text}");
    assert!(kinds(&picture).contains(&("no_leader", 0)) && kinds(&picture).contains(&("quorum_lost", 0)));
}

#[test]
fn each_problem_raises_only_its_own_alarms() {
    assert_eq!(found(|_| {}), []);
    assert_eq!(found(|v| v.disk_full = true), [("disk_full", 3), ("quorum_at_edge", 0)]);
    assert_eq!(found(|v| v.disk_slow = true), [("disk_slow", 3)]);
    assert_eq!(found(|v| v.fsync_p99 = Some(seconds(1))), [("fsync_slow", 3)]);
    assert_eq!(found(|v| v.snapshot_owed = true), [("snapshot_owed", 3)]);
    assert_eq!(
        found(|v| v.loops = vec![v1::vitals::Loop { failing: true, ..Default::default() }]),
        [("loop_failing", 3)]
    );
    let full_and_owed = |v: &mut v1::Vitals| (v.disk_full, v.snapshot_owed) = (true, true);
    assert_eq!(
        found(full_and_owed),
        [("disk_full", 3), ("quorum_at_edge", 0)],
        "a full disk must not also raise the alarm for an overdue snapshot"
    );
    assert_eq!(found(|v| v.archive_whole = false), [("archive_hole", 3)]);
    assert_eq!(found(|v| v.audit_chains_whole = false), [("audit_broken", 3)]);
    assert_eq!(found(|v| v.audit_read_time = at(NOW - 26 * 3_600)), [("audit_unread", 3)]);
    assert_eq!(found(|v| v.program_version = "0.2.0".into()), [("mixed_versions", 0)]);
    assert_eq!(found(|v| v.now = at(NOW - 60)), [("clock_skew", 3)]);
    assert_eq!(found(|v| v.certificates[0].not_after = at(NOW + 86_400)), [("certificate_ends", 3)]);
    for authority in [1, 2] {
        let expiring = found(|v| v.certificates[authority].not_after = at(NOW + 119 * 86_400));
        assert_eq!(expiring, [("certificate_ends", 3)]);
    }
    let differed = |hours: i64| found(move |v| v.differed_time = at(NOW - hours * 3_600));
    assert_eq!(differed(23), [("differed", 0)]);
    assert_eq!(differed(25), []);
    let old = |_, response: &mut v1::GetClusterResponse| {
        response.vitals.as_mut().unwrap().backup_time = at(NOW - 3 * 3_600);
    };
    assert_eq!(kinds(&picture(old, &[])), [("backup_overdue", 0)]);
    let lags = |_, response: &mut v1::GetClusterResponse| {
        response.vitals.as_mut().unwrap().last_index = 5_000;
        response.nodes[1].matched_index = 5_000;
        response.nodes[2].matched_index = 5_000;
    };
    assert_eq!(kinds(&picture(lags, &[])), [("lagging", 1)]);
    let silent = |_, response: &mut v1::GetClusterResponse| response.nodes[0].last_heard = Some(seconds(60));
    assert_eq!(kinds(&picture(silent, &[])), [("silent", 1)]);
    let leader = |_, response: &mut v1::GetClusterResponse| response.nodes[1].last_heard = Some(seconds(60));
    assert_eq!(kinds(&picture(leader, &[])), []);
    let odd = |id, response: &mut v1::GetClusterResponse| {
        if id == 1 {
            response.state_hash = "cd".into();
        }
    };
    assert_eq!(kinds(&picture(odd, &[])), [("diverged", 0)]);
    let behind = |id, response: &mut v1::GetClusterResponse| {
        if id == 1 {
            response.state_hash = "cd".into();
            response.freshness.as_mut().unwrap().revision = 39;
        }
    };
    assert_eq!(kinds(&picture(behind, &[])), [], "hashes at different revisions must not be compared");
}

#[test]
fn the_report_marks_passed_checks_and_suggests_fixes_for_failed_checks() {
    let well = CheckReport::of(&picture(|_, _| {}, &[]));
    assert!(well.passed);
    let text = well.table();
    assert_eq!(text.matches("✓ ").count(), 20, "{text}");
    assert!(text.ends_with("\nhealthy"), "{text}");

    let full = |id, response: &mut v1::GetClusterResponse| {
        response.vitals.as_mut().unwrap().disk_full = id == 3;
    };
    let ill = CheckReport::of(&picture(full, &[]));
    assert!(!ill.passed);
    let text = ill.table();
    let expected = "✗ every disk has free space and is fast enough\n    node 3 has a full disk: 9.0 GiB are free\n      fix: free space there;";
    assert!(text.contains(expected) && text.ends_with("\n1 failed, 1 warning"), "{text}");
    let json: serde_json::Value = serde_json::from_str(&ill.json()).unwrap();
    assert_eq!((&json["passed"], &json["checks"][9]["result"]), (&false.into(), &"failure".into()));
}

#[test]
fn disk_damage_is_reported_for_a_day_and_only_unrepairable_damage_fails_the_check() {
    let damaged = |part: &'static str, hours: i64| {
        let change = move |id: u64, response: &mut v1::GetClusterResponse| {
            let damage = v1::vitals::Damage { part: part.into(), found_time: at(NOW - hours * 3_600) };
            response.vitals.as_mut().unwrap().damages = (id == 3).then_some(damage).into_iter().collect();
        };
        let picture = picture(change, &[]);
        let real = alarms(&picture).into_iter().find(|alarm| alarm.level > Level::Note);
        (real.map(|alarm| alarm.what), CheckReport::of(&picture).passed)
    };
    let what = |text: &str| Some(text.to_owned());
    assert_eq!(
        damaged("log", 3),
        (what("node 3 found damage in its log 3 h ago, and cannot restart"), false)
    );
    assert_eq!(
        damaged("archive", 3),
        (what("node 3 found damage in its archive 3 h ago, and repairs it automatically"), true)
    );
    assert_eq!(damaged("log", 25), (None, true));
}

#[test]
fn a_backup_failure_is_reported_with_its_cause_and_fix() {
    let trouble = |stats: &mut v1::Vitals| {
        stats.backup_trouble = Some(v1::vitals::BackupTrouble {
            reason: "no_bucket".into(),
            what: "there is no such bucket (NoSuchBucket)".into(),
            fix: "make the bucket".into(),
        });
    };
    assert_eq!(found(trouble), [("backup_failing", 3)]);
    let change = |id: u64, response: &mut v1::GetClusterResponse| {
        if let (3, Some(stats)) = (id, response.vitals.as_mut()) {
            trouble(stats);
        }
    };
    let alarm =
        alarms(&picture(change, &[])).into_iter().find(|alarm| alarm.kind == "backup_failing").unwrap();
    assert_eq!(alarm.what, "node 3 cannot store backups (no_bucket): there is no such bucket (NoSuchBucket)");
    assert_eq!(alarm.fix, "make the bucket");
}
