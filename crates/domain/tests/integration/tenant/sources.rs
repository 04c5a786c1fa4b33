//! Tests that residency and the erasure's receipt cover the same rows under other tenant ids.

use reeve_domain::backup::restore::Import;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::window;
use reeve_domain::backup::{Command as Backup, store};
use reeve_domain::compliance::Outcome;
use reeve_domain::machine::operation::{Goal, Status};
use reeve_domain::tenant::erasure::receipt::{self, Fate};
use reeve_domain::tenant::sources::{IMPORTED_FROM, REHEARSAL_OF, SOURCE_ID};
use reeve_domain::{OperationId, Stamp};

use super::erase::{consequences, delete, run};
use super::lineage::family;
use crate::backup::fixture::{assert_refused, cluster, folder_store, tenant};
use crate::backup::wal_archive;
use crate::compliance::{assert_line, report};
use crate::fixture::TestCluster;

fn start(
    world: &mut TestCluster,
    number: u64,
    slug: &str,
    region: &str,
    label: Option<(&str, &str)>,
) -> OperationId {
    let mut create = world.order(number, slug, region, None);
    if let Some((key, source)) = label {
        // The source is an address, which a space and the source's id may follow.
        let labels = [key, SOURCE_ID].into_iter().zip(source.split(' '));
        create.labels.extend(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
    let import = Import {
        create,
        schema_version: None,
        accept_differences: Accept::Nothing,
        follow: None,
        rehearsal: label.is_some_and(|(key, _)| key == REHEARSAL_OF),
    };
    world.backup(Backup::Import(Box::new(import))).unwrap();
    OperationId::from_random(number)
}

fn import(world: &mut TestCluster, number: u64, slug: &str, label: &str, address: &str) {
    let operation = start(world, number, slug, "vn", Some((label, address)));
    assert_eq!(world.finish(&operation), Status::Done);
}

/// The names of the copies that `--with-copies` erases.
fn erasable(world: &TestCluster, number: u64) -> Vec<String> {
    let all = family(world, number);
    let remaining = receipt::remaining(&world.state, &world.state.erasures[&tenant(number)], &all);
    let mut names: Vec<String> =
        remaining.iter().filter(|one| !one.gone_live).map(|one| one.name.clone()).collect();
    names.sort();
    names
}

fn fate(world: &TestCluster, number: u64, subject: &str) -> Option<Fate> {
    let erasure = &world.state.erasures[&tenant(number)];
    let entries = receipt::of(&world.state, erasure, &family(world, number), None, Stamp(world.now));
    entries.iter().find(|entry| entry.subject.starts_with(subject)).map(|entry| entry.fate)
}

#[test]
fn a_repeated_import_knows_the_places_of_the_failed_attempt() {
    let label = Some((IMPORTED_FROM, "old:5432/shop"));
    for (slug, label) in [("shop", None), ("first-try", label)] {
        let mut world = cluster();
        world
            .backup(Backup::AddStore(store::Add { pitr_days: Some(7), ..folder_store("eu", "eu") }))
            .unwrap();
        let listed = wal_archive::report(&world, "eu-1", &[(0, world.now)]);
        wal_archive::send(&mut world, listed);
        let failed = start(&mut world, 20, slug, "eu", label);
        world.fail_at(&failed, Goal::LoadDatabase, "LOAD_FAILED");
        import(&mut world, 21, "shop", IMPORTED_FROM, "old:5432/shop");

        // The report is of tenant 1, which allows only the region vn too.
        let checks = report(&world, true, &Default::default(), &family(&world, 21)).checks;
        assert_line(&checks, "residency", Outcome::Failed, "is in region eu");
        assert!(family(&world, 1).relatives.is_empty());

        delete(&mut world, 21, true);
        run(&mut world, 21);
        assert_eq!(fate(&world, 21, "unfinished import"), Some(Fate::NotChecked));
        assert!(matches!(fate(&world, 21, "WAL archive eu-1"), Some(Fate::Remains(_))));
        assert!(erasable(&world, 21).is_empty());
    }
}

#[test]
fn rehearsals_before_and_after_the_import_are_its_copies() {
    let mut world = cluster();
    import(&mut world, 20, "before", REHEARSAL_OF, "old:5432/shop");
    import(&mut world, 21, "deleted", REHEARSAL_OF, "old:5432/shop");
    delete(&mut world, 21, true);
    import(&mut world, 22, "shop", IMPORTED_FROM, "old:5432/shop");
    import(&mut world, 23, "after", REHEARSAL_OF, "old:5432/shop");
    import(&mut world, 24, "unrelated", REHEARSAL_OF, "old:5432/other");
    assert!(family(&world, 20).relatives.is_empty());

    delete(&mut world, 22, true);
    run(&mut world, 22);
    let mut names = erasable(&world, 22);
    names.retain(|name| name != "deleted");
    assert_eq!(names, ["after", "before"]);
    assert!(fate(&world, 22, "rehearsal deleted").is_some());
    assert_eq!(fate(&world, 22, "source database old:5432/shop"), Some(Fate::Remains(None)));
}

#[test]
fn an_address_that_two_customers_were_imported_from_erases_nothing() {
    let mut world = cluster();
    import(&mut world, 20, "shop", IMPORTED_FROM, "localhost:5432/app");
    import(&mut world, 21, "clinic-test", REHEARSAL_OF, "localhost:5432/app");
    import(&mut world, 22, "clinic", IMPORTED_FROM, "localhost:5432/app");
    delete(&mut world, 20, true);
    run(&mut world, 20);
    assert!(family(&world, 20).relatives.is_empty());
    assert_eq!(fate(&world, 20, "imports from the same address"), Some(Fate::NotChecked));
}

#[test]
fn a_source_is_recognized_by_its_id_and_only_otherwise_by_its_address() {
    let mut world = cluster();
    import(&mut world, 20, "shop", IMPORTED_FROM, "127.0.0.1:5432/app 7/1/app");
    import(&mut world, 21, "other-address", REHEARSAL_OF, "localhost:5432/app 7/1/app");
    import(&mut world, 22, "without-id", REHEARSAL_OF, "127.0.0.1:5432/app");
    import(&mut world, 23, "reused-tunnel", REHEARSAL_OF, "127.0.0.1:5432/app 8/1/app");
    // This customer's server was cloned from the same image.
    import(&mut world, 24, "clinic", IMPORTED_FROM, "clinic:5432/app 7/1/app");
    import(&mut world, 25, "clinic-test", REHEARSAL_OF, "clinic:5432/app 7/1/app");
    import(&mut world, 26, "shop-test", REHEARSAL_OF, "127.0.0.1:5432/app 7/1/app");
    import(&mut world, 27, "hotel", IMPORTED_FROM, "127.0.0.1:5433/app 9/1/app");
    import(&mut world, 28, "hotel-test", REHEARSAL_OF, "localhost:5433/app 9/1/app");
    for number in [20, 27] {
        delete(&mut world, number, true);
        run(&mut world, number);
    }
    assert_eq!(erasable(&world, 27), ["hotel-test"]);
    assert_eq!(erasable(&world, 20), ["shop-test", "without-id"]);
    let mut listed = family(&world, 20).shared_address;
    listed.sort();
    assert_eq!(listed, ["clinic", "clinic-test", "other-address", "reused-tunnel"]);
}

#[test]
fn the_restore_window_of_an_import_begins_when_the_tenant_is_activated() {
    let mut world = wal_archive::archiving();
    let operation = start(&mut world, 20, "shop", "vn", None);
    world.run_until(&operation, Goal::LoadDatabase);
    world.now += 60_000;
    let loading = world.now;
    let group = world.state.tenants[&tenant(20)].placement.group.to_string();
    let listed = wal_archive::report(&world, &group, &[(0, loading)]);
    wal_archive::send(&mut world, listed);
    let begins = |world: &TestCluster| {
        let parts = window::including_former(&world.state, &tenant(20), Stamp(world.now));
        parts.first().map(|part| part.range.from)
    };
    assert_eq!(begins(&world), None);

    world.now += 1_000;
    assert_eq!(world.finish(&operation), Status::Done);
    assert!(begins(&world) > Some(Stamp(loading)));
    assert_refused(world.start_restore(20, wal_archive::at(loading)), "outside the window");
}

#[test]
fn the_database_that_a_tenant_was_imported_from_is_a_consequence_of_its_erasure() {
    let mut world = cluster();
    import(&mut world, 20, "shop", IMPORTED_FROM, "old:5432/shop");
    delete(&mut world, 20, false);
    let expected = "rows_remain: the tenant's rows stay in source database old:5432/shop";
    assert_eq!(consequences(&world, 20, &family(&world, 20)), [expected]);
}
