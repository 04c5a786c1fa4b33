//! Tests how a restored State is updated with the location and contents of its backup store. Also tests the resulting
//! forecast of which data can be recovered.

use std::collections::BTreeSet;

use reeve_domain::audit::store::{self as audit_store, UsedStore};
use reeve_domain::backup::wal_archive::{self, Range};
use reeve_domain::backup::{Backup, Command, store};
use reeve_domain::cluster::registry_restore::forecast::{self, Expected, Forecast, Obstacle, Target};
use reeve_domain::cluster::registry_restore::other_copies::{self, Holdings};
use reeve_domain::cluster::registry_restore::ownership::{self, Takeover};
use reeve_domain::cluster::registry_restore::recovery_store::{self, FoundArchive, FoundDeletion, Inventory};
use reeve_domain::{BackupId, Stamp, State};

use crate::backup::fixture::{HOUR, add_store, tenant};
use crate::backup::store_copies::copy;
use crate::backup::wal_archive::{archiving, report, send};
use crate::fixture::{TestCluster, name};

const MOVED: &str = "file:///srv/moved";

/// A store whose archives have WAL until the given times. The store has none of the tenants' backups.
fn inventory(url: &str, archives: &[(&str, u64)]) -> Inventory {
    let found = |(folder, until): &(&str, u64)| {
        let range = Range { from: Stamp(1), until: Stamp(*until) };
        ((*folder).to_owned(), FoundArchive { postgres: 15, range })
    };
    Inventory { url: url.to_owned(), archives: archives.iter().map(found).collect(), ..Inventory::default() }
}

fn adopt(world: &TestCluster, inventory: &Inventory, newer: Vec<Backup>) -> (State, Forecast) {
    let mut state = world.state.clone();
    let store = recovery_store::identify(&state, inventory).unwrap().clone();
    let notes = recovery_store::adopt(&mut state, &store, None, inventory, newer);
    let forecast = forecast::of(&state, &store, inventory, state.clock, notes);
    (state, forecast)
}

/// Where the forecast expects the data of cho-ray (tenant 1, on group vn-1) to come from.
fn source(forecast: &Forecast) -> &Expected {
    let mut tenants = forecast.groups.iter().flat_map(|group| &group.tenants);
    &tenants.find(|one| one.id == tenant(1)).unwrap().source
}

fn has_note(forecast: &Forecast, text: &str) -> bool {
    forecast.notes.iter().any(|note| note.what.contains(text))
}

#[test]
fn an_archive_is_used_to_its_real_end_even_if_the_registry_backup_is_out_of_date() {
    let mut world = archiving();
    let end = world.now + 5 * HOUR;
    // The fixture's servers have the system identifier 1.
    let unlisted = inventory(MOVED, &[("vn-1.1.0", end), ("vn-1.9.0", end), ("vn-3.7.0", end)]);
    let (state, forecast) = adopt(&world, &unlisted, Vec::new());
    assert_eq!(state.backup_stores[&name("wal")].url, MOVED);
    assert_eq!(source(&forecast), &Expected::Archive(Stamp(end)));
    assert_eq!(wal_archive::of(&state, &name("vn-1")).len(), 1);
    assert!(has_note(&forecast, "vn-1.9.0") && has_note(&forecast, "vn-3.7.0"), "{forecast:?}");
    assert_eq!(forecast.new_group, name("vn-4"));

    // In the first pass, the registry's backup lists the archive without any base backup. In the second pass, it
    // lists the archive with an outdated end time.
    let listed = inventory(MOVED, &[("vn-1.42.0", end)]);
    for ranges in [&[][..], &[(0, 500)]] {
        let archived = report(&world, "vn-1", ranges);
        send(&mut world, archived);
        assert_eq!(source(&adopt(&world, &listed, Vec::new()).1), &Expected::Archive(Stamp(end)));
    }
    let (state, forecast) = adopt(&world, &inventory("file:///mnt/wal", &[]), Vec::new());
    assert!(wal_archive::of(&state, &name("vn-1")).is_empty());
    assert_eq!(source(&forecast), &Expected::Nothing);
    assert!(has_note(&forecast, "vn-1.42.0 is not in the store"), "{forecast:?}");
}

#[test]
fn a_lost_group_goes_to_its_own_target_or_else_to_the_first_free_one() {
    let world = archiving();
    let found = inventory(MOVED, &[("vn-1.1.0", world.now + HOUR), ("gone.7.0", 1)]);
    let (_, mut forecast) = adopt(&world, &found, Vec::new());
    assert!(["vn-1", "gone"].into_iter().all(|used| forecast.used_names.contains(&name(used))));
    assert_eq!(forecast.target_of(&name("vn-1")), &forecast.new_group);
    for (targets, expected) in [
        ([(None, "a"), (Some("vn-1"), "b")], "b"),
        ([(Some("vn-2"), "a"), (None, "b")], "b"),
        ([(Some("vn-2"), "a"), (Some("vn-3"), "b")], "a"),
    ] {
        forecast.targets =
            targets.map(|(lost, new)| Target { lost: lost.map(name), new: name(new) }).to_vec();
        assert_eq!(forecast.target_of(&name("vn-1")), &name(expected));
    }
}

#[test]
fn the_forecast_lists_unknown_archives_that_are_newer_than_the_registry_backup() {
    let world = archiving();
    let end = world.now + HOUR;
    // The archive vn-1.1.0 belongs to a known server, and vn-4.7.0 ended before the registry's backup.
    let found = inventory(MOVED, &[("vn-1.1.0", end), ("vn-3.7.0", end), ("vn-4.7.0", 1)]);
    let (_, forecast) = adopt(&world, &found, Vec::new());
    assert_eq!(Vec::from_iter(forecast.newer_archives), [("vn-3.7.0".to_owned(), Stamp(end))]);
}

#[test]
fn the_forecast_reports_archive_gaps_and_current_deletion_markers() {
    let world = archiving();
    let end = Stamp(world.now + HOUR);
    let mut found = inventory(MOVED, &[("vn-1.1.0", end.0)]);
    let expected = |found: &Inventory| source(&adopt(&world, found, Vec::new()).1).clone();
    // A marker from before the tenant's creation is outdated.
    for (at, is_erased, wanted) in [
        (end, false, Expected::Deleted { is_erased: false }),
        (end, true, Expected::Deleted { is_erased: true }),
        (Stamp(0), true, Expected::Archive(end)),
    ] {
        found.deletions.insert(tenant(1), FoundDeletion { at, is_erased });
        assert_eq!(expected(&found), wanted);
    }
    found.gaps.insert("vn-1.1.0".to_owned(), "000000010000000000000007".to_owned());
    assert_eq!(expected(&found), Expected::ArchiveWithGap("000000010000000000000007".to_owned()));
}

#[test]
fn the_catalog_gains_newer_backups_and_forgets_those_that_the_store_lacks() {
    let mut world = archiving();
    let known = world.back_up(1);
    let mut newer = world.catalog(1).backups[0].clone();
    (newer.at.id, newer.data_time) = (BackupId::from_random(7), Stamp(world.now + HOUR));
    let mut found = inventory("file:///mnt/wal", &[]);
    found.backups.insert(tenant(1), [known.clone(), newer.at.id.clone()].into());
    assert_eq!(
        recovery_store::unlisted_backups(&world.state, &tenant(1), &found),
        [BackupId::from_random(7)]
    );
    assert!(recovery_store::is_newer(&world.state, &tenant(1), newer.data_time));

    found.backups.get_mut(&tenant(1)).unwrap().remove(&known);
    let (state, forecast) = adopt(&world, &found, vec![newer.clone()]);
    assert_eq!(source(&forecast), &Expected::Backup(newer.data_time));
    assert_eq!(state.backups[&tenant(1)].backups, [newer]);
    assert!(has_note(&forecast, "that the store does not have (1)"), "{forecast:?}");

    // The tenant's only backup is in the store `wal`, but this recovery reads the region's former store, `vn`.
    let (_, forecast) = adopt(&world, &inventory("file:///mnt/vn", &[]), Vec::new());
    assert_eq!(source(&forecast), &Expected::OtherStore(name("wal")));
}

#[test]
fn recovering_from_a_store_copy_makes_it_the_original_and_resets_the_audit_store() {
    let mut world = archiving();
    world.backup(Command::AddStore(copy("far", "wal", "vn"))).unwrap();
    let used = UsedStore::of(&world.state.backup_stores[&name("wal")]);
    world.state.audit_store.used.push(used);

    let (state, forecast) = adopt(&world, &inventory("file:///mnt/far", &[]), Vec::new());
    assert_eq!(store::current(&state, &name("vn")).unwrap().url, "file:///mnt/far");
    assert!(state.store_copies.is_empty() && !state.backup_stores.contains_key(&name("far")));
    assert!(state.audit_store.used.is_empty() && has_note(&forecast, "audit records"), "{forecast:?}");

    // If the original store has only moved, it keeps its copy and its audit records.
    let moved = Inventory { has_audit_records: true, ..inventory(MOVED, &[("vn-1.1.0", world.now)]) };
    let (state, _) = adopt(&world, &moved, Vec::new());
    assert_eq!(audit_store::choose(&state, "").unwrap().url, MOVED);
    assert!(state.store_copies.contains_key(&name("far")));
}

#[test]
fn another_place_of_the_store_is_ahead_only_with_later_wal_or_a_newer_backup() {
    let mut world = archiving();
    world.backup(Command::AddStore(copy("far", "wal", "vn"))).unwrap();
    let listed = world.back_up(1);
    let (state, store) = (&world.state, &world.state.backup_stores[&name("wal")]);
    for (url, expected) in [("file:///mnt/wal", "far"), ("file:///mnt/far", "wal"), (MOVED, "wal far")] {
        let places = other_copies::places(state, store, url, None);
        assert_eq!(places.iter().map(|place| place.name.as_str()).collect::<Vec<_>>().join(" "), expected);
    }

    let with_wal = |segments: &[(&str, u64)]| Inventory {
        last_segments: segments.iter().map(|(folder, last)| ((*folder).to_owned(), *last)).collect(),
        ..inventory(MOVED, segments)
    };
    let given = with_wal(&[("vn-1.1.2", 7)]);
    let is_ahead = |inventory: &Inventory, newer: &[Backup], given_newer: &[Backup]| {
        let given = Holdings { inventory: &given, newer: given_newer };
        other_copies::is_ahead(state, store, Holdings { inventory, newer }, given)
    };
    for (segments, expected) in [
        (&[("vn-1.1.2", 6)][..], false),
        (&[("vn-1.1.2", 7)], false),
        (&[("vn-1.1.2", 8)], true),
        (&[("vn-1.1.1", 9), ("vn-1.1.2", 7)], false),
        (&[("vn-1.1.3", 1)], true),
        (&[("vn-2.1.0", 1)], true),
    ] {
        assert_eq!(is_ahead(&with_wal(segments), &[], &[]), expected, "{segments:?}");
    }
    let with_backup = Inventory { backups: [(tenant(1), [listed].into())].into(), ..given.clone() };
    let newer = [Backup { data_time: Stamp(world.now + HOUR), ..world.catalog(1).backups[0].clone() }];
    assert!(is_ahead(&with_backup, &[], &[]) && !is_ahead(&with_backup, &[], &newer));
    assert!(is_ahead(&given, &newer, &[]) && !is_ahead(&given, &newer, &newer));
}

#[test]
fn a_recovery_takes_over_only_its_store_and_those_of_regions_that_still_run() {
    let mut world = archiving();
    world.backup(Command::AddStore(copy("far", "wal", "vn"))).unwrap();
    world.backup(add_store("eu", "eu")).unwrap();
    let recovery =
        |live: &[&str]| Takeover::Recovery { live_regions: live.iter().map(|one| name(one)).collect() };
    for (takeover, writable) in [
        (recovery(&[]), &["wal"][..]),
        (recovery(&["eu", "vn"]), &["eu", "wal"]),
        (Takeover::Rehearsal { scratch_url: MOVED.to_owned() }, &["rehearsal-1"]),
    ] {
        let mut state = world.state.clone();
        let notes = ownership::take_over(&mut state, &world.state.backup_stores[&name("wal")], &takeover);
        let is_announced = notes.iter().any(|note| note.what.starts_with("store eu is taken over"));
        assert_eq!(is_announced, writable.contains(&"eu"));
        let found = state.backup_stores.values().filter(|store| !store.is_read_only);
        assert_eq!(found.map(|store| store.name.as_str()).collect::<Vec<_>>(), writable);
        assert_eq!(store::current(&state, &name("vn")).unwrap().name.as_str(), *writable.last().unwrap());
        assert!(reeve_domain::backup::registry::stores(&state).iter().all(|store| !store.is_read_only));
    }
}

#[test]
fn a_store_is_identified_by_its_contents_before_its_url() {
    let mut world = archiving();
    world.backup(add_store("eu", "eu")).unwrap();
    let at_vns_path = inventory("file:///mnt/wal", &[("eu-1.1.0", 1)]);
    assert_eq!(recovery_store::identify(&world.state, &at_vns_path).unwrap().name, name("eu"));
    let refused = recovery_store::identify(&world.state, &inventory(MOVED, &[])).unwrap_err();
    assert!(refused.contains("matches none") && refused.contains("file:///mnt/eu"), "{refused}");
}

#[test]
fn a_group_is_skipped_if_it_still_answers_or_has_another_region_or_postgres_version() {
    let world = archiving();
    let mut found = inventory(MOVED, &[("vn-1.1.0", world.now + HOUR), ("vn-2.1.0", world.now + HOUR)]);
    found.archives.get_mut("vn-2.1.0").unwrap().postgres = 17;
    let (_, forecast) = adopt(&world, &found, Vec::new());
    let obstacles = |answering: &BTreeSet<String>| -> Vec<Option<Obstacle>> {
        let postgres = forecast.postgres(answering);
        forecast.groups.iter().map(|group| forecast.obstacle(group, answering, postgres)).collect()
    };
    let names: Vec<&str> = forecast.groups.iter().map(|group| group.name.as_str()).collect();
    assert_eq!(names, ["vn-1", "eu-1", "vn-2"]);
    assert_eq!(
        obstacles(&BTreeSet::new()),
        [None, Some(Obstacle::OtherRegion), Some(Obstacle::OtherVersion(17))]
    );
    let address = "vn-1.db:5432".to_owned();
    assert_eq!(
        obstacles(&BTreeSet::from([address.clone()])),
        [Some(Obstacle::Answers(address)), Some(Obstacle::OtherRegion), None]
    );
}
