//! Tests that a tenant's residency check and erasure receipt cover exports, streams, and copies of copies.

use reeve_domain::backup::mask::rules::{Rule, TableRule};
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{CloneTenant, Import, Point};
use reeve_domain::backup::{Command as Backup, export};
use reeve_domain::cluster::version;
use reeve_domain::compliance::Outcome;
use reeve_domain::machine::operation::Status;
use reeve_domain::tenant::erasure::receipt::{self, Entry, Fate};
use reeve_domain::tenant::lineage::{Family, Lineage};
use reeve_domain::values::Slug;
use reeve_domain::{OperationId, Stamp, TenantId, audit};

use super::erase::{consequences, delete, run};
use crate::backup::fixture::*;
use crate::backup::mask::{announce_capability, go_live, make_copy};
use crate::compliance::{assert_line, report};
use crate::fixture::{TestCluster, name};

/// Builds the tenant's `Family`, which lists its copies, from the audit log in the same way as the registry.
pub fn family(world: &TestCluster, number: u64) -> Family {
    family_for(world, number, &|_| true)
}

fn family_for(world: &TestCluster, number: u64, sees: &dyn Fn(&TenantId) -> bool) -> Family {
    let records = world.applied.iter().filter_map(|applied| applied.record.as_ref());
    let records = records.map(|record| audit::decode(&record.canonical).unwrap());
    let records: Vec<_> =
        records.filter_map(|record| Some((TenantId::parse(&record.shard).ok()?, record))).collect();
    let mut lineage = Lineage::of(&world.state);
    for (id, record) in records.iter().filter(|(_, record)| record.sequence == 1) {
        lineage.add(id, record);
    }
    let mut family = lineage.family(&world.state, &tenant(number), sees);
    for (id, record) in &records {
        if *id == tenant(number) || family.relatives.iter().any(|one| one.id == *id) {
            family.add(record);
        }
    }
    family
}

/// Copies tenant `original` to tenant `number`, and backs the copy up. If a `rule` is given, the copy is masked with
/// that rule.
fn copy(world: &mut TestCluster, original: u64, number: u64, slug: &str, rule: Option<Rule>) {
    let clone = CloneTenant {
        original: tenant(original),
        point: Point::Latest,
        slug: Slug::parse(slug).unwrap(),
        identity: identity(number),
        accept_differences: Accept::Nothing,
    };
    let command = match (rule, make_copy(original, number, Point::Latest)) {
        (Some(rule), Backup::MakeCopy(mut order)) => {
            let columns = TableRule::Columns([("name".to_owned(), rule)].into());
            order.mask.as_mut().unwrap().rules.tables = [("public.patient".to_owned(), columns)].into();
            (order.clone, order.lifetime_ms) = (clone, None);
            Backup::MakeCopy(order)
        }
        _ => Backup::Clone(Box::new(clone)),
    };
    world.backup(command).unwrap();
    assert_eq!(world.finish(&OperationId::from_random(number)), Status::Done);
    world.back_up(number);
}

fn able_to_copy() -> TestCluster {
    let mut world = cluster();
    announce_capability(&mut world, "vn-1");
    world.back_up(1);
    world
}

fn entries(world: &TestCluster, number: u64, family: &Family) -> Vec<Entry> {
    let erasure = &world.state.erasures[&tenant(number)];
    receipt::of(&world.state, erasure, family, None, Stamp(world.now))
}

#[track_caller]
fn line(entries: &[Entry], subject: &str, detail: &str) -> Fate {
    let found = entries.iter().find(|entry| entry.subject == subject && entry.detail.contains(detail));
    found.unwrap_or_else(|| panic!("no {subject} with {detail:?} in {entries:#?}")).fate
}

#[test]
fn a_receipt_names_every_copy_even_after_an_intermediate_copy_is_erased() {
    let mut world = able_to_copy();
    world.state.cluster.version = version::RELEASE_0_2;
    copy(&mut world, 1, 20, "between", None);
    copy(&mut world, 20, 21, "second", None);
    copy(&mut world, 20, 22, "masked", Some(Rule::Null));
    copy(&mut world, 22, 23, "of-masked", None);
    copy(&mut world, 20, 24, "keeps-all", Some(Rule::Keep));
    let exported = world.start(|operation| Backup::Export(export::Start { tenant: tenant(20), operation }));
    world.finish(&exported.unwrap());
    delete(&mut world, 20, true);
    run(&mut world, 20);

    world.state.cluster.version = version::RELEASE_0_3;
    copy(&mut world, 21, 25, "successor", None);
    world.backup(go_live(25, "successor")).unwrap();
    copy(&mut world, 25, 26, "of-successor", None);
    copy(&mut world, 21, 27, "deleted", None);
    delete(&mut world, 27, true);
    world.back_up(2);
    copy(&mut world, 2, 28, "unrelated", None);
    let import = Import {
        follow: None,
        rehearsal: false,
        create: world.order(29, "imported", "vn", None),
        schema_version: None,
        accept_differences: Accept::Nothing,
    };
    world.backup(Backup::Import(Box::new(import))).unwrap();
    for (former, new) in [(21, 31), (1, 30)] {
        delete(&mut world, former, true);
        let undelete = world.start_undelete(former, new).unwrap();
        assert_eq!(world.finish(&undelete), Status::Done);
    }
    world.hold(24, true);
    delete(&mut world, 30, true);
    run(&mut world, 30);

    let all = family(&world, 30);
    let listed = entries(&world, 30, &all);
    let remains = Fate::Remains(None);
    for (subject, detail, fate) in [
        ("copy second", tenant(31).as_str(), remains),
        ("copy second", "--with-copies", remains),
        ("copy keeps-all", "legal hold", remains),
        ("copy successor", "gone live", remains),
        ("copy of-successor", "gone live", remains),
        ("masked copy masked", "exists", Fate::NotChecked),
        ("masked copy of-masked", "exists", Fate::NotChecked),
        ("exports of between", "1, the last at", Fate::NotChecked),
        ("imported tenants", "imported", Fate::NotChecked),
    ] {
        assert_eq!(line(&listed, subject, detail), fate, "{subject}");
    }
    assert!(matches!(line(&listed, "copy between", "was erased"), Fate::Gone(Some(_))));
    assert!(matches!(line(&listed, "copy deleted", "not yet erased"), Fate::Remains(Some(_))));
    let remaining = receipt::remaining(&world.state, &world.state.erasures[&tenant(30)], &all);
    assert_eq!(remaining.len(), 7, "{remaining:#?}");

    let hidden = entries(&world, 30, &family_for(&world, 30, &|id| *id != tenant(24)));
    assert_eq!(line(&hidden, "copy (hidden)", "may not see"), remains);
    let text = format!("{hidden:?}");
    assert!(!text.contains("keeps-all") && !text.contains(tenant(24).as_str()), "{text}");
}

#[test]
fn the_residency_check_covers_the_data_of_a_copy_of_a_copy() {
    let mut world = able_to_copy();
    copy(&mut world, 1, 20, "between", None);
    copy(&mut world, 20, 21, "second", None);
    delete(&mut world, 20, true);
    run(&mut world, 20);
    world.backup(add_store("far", "vn")).unwrap();
    let restore = world.start_restore(21, Point::Latest).unwrap();
    world.finish(&restore);
    world.back_up(21);
    let checked = report(&world, true, &Default::default(), &family(&world, 1));
    for kind in ["clone", "replaced database", "backups"] {
        let mut places = checked.locations.iter();
        assert!(places.any(|place| place.kind == kind && place.detail.contains("second")), "{kind}");
    }
    assert_line(&checked.checks, "residency", Outcome::Passed, "allowed regions");

    world.state.backup_stores[&name("far")].region = name("eu");
    delete(&mut world, 21, true);
    let checks = report(&world, true, &Default::default(), &family(&world, 1)).checks;
    assert_line(&checks, "residency", Outcome::Failed, "backups far is in region eu");
}

#[test]
fn an_erasure_has_consequences_while_unmasked_copies_keep_the_rows() {
    let mut world = able_to_copy();
    copy(&mut world, 1, 20, "plain", None);
    copy(&mut world, 1, 21, "masked", Some(Rule::Null));
    copy(&mut world, 20, 22, "successor", None);
    world.backup(go_live(22, "successor")).unwrap();
    delete(&mut world, 1, true);
    let expected = [
        "copies_remain: these copies keep the tenant's rows: plain",
        "rows_remain: the tenant's rows stay in copy successor",
    ];
    assert_eq!(consequences(&world, 1, &family(&world, 1)), expected);
    let hidden = family_for(&world, 1, &|id| *id != tenant(20));
    assert_eq!(
        consequences(&world, 1, &hidden),
        ["rows_remain: the tenant's rows stay in copy (hidden), copy successor"]
    );

    for number in [20, 22] {
        delete(&mut world, number, true);
        assert!(!consequences(&world, 1, &family(&world, 1)).is_empty(), "its backups still have the rows");
        run(&mut world, number);
    }
    assert_eq!(consequences(&world, 1, &family(&world, 1)), Vec::<String>::new());
    let unread = Family { incomplete: Some("the archive is down".to_owned()), ..Family::default() };
    assert!(consequences(&world, 1, &unread)[0].ends_with("incomplete: the archive is down"));
}
