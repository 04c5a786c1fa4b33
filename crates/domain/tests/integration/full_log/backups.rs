//! Adds commands to the sample Raft log. In this part of the log, a tenant is backed up, restored, deleted and
//! undeleted.

use reeve_domain::backup::restore::Point;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::wal_archive::bases;
use reeve_domain::backup::{Command, store};
use reeve_domain::machine::operation::Goal;
use reeve_domain::relocation::{Command as Relocation, evacuation};

use crate::backup::fixture::{DAY, add_store, announce, folder_store};
use crate::backup::store_copies::{answer, copied, copy};
use crate::backup::{differences, mask};
use crate::fixture::{TestCluster, name};

pub fn life_cycle(world: &mut TestCluster) {
    world.create(90, "lyon", "eu", None);
    super::done(world, 90);
    // Three commands are refused: a backup without a store, a restore without a backup, and a backup by an agent that
    // is too old.
    let _ = world.start_backup(90);
    world.backup(add_store("eu", "eu")).unwrap();
    let _ = world.start_restore(90, Point::Latest);
    let _ = world.start_backup(90);
    announce(world, "eu-1");
    let removed = world.back_up(90);
    // The removal is refused, because this is the tenant's only backup.
    let _ = world.start_remove(90, &removed, false);
    let backup = world.back_up(90);
    let removal = world.start_remove(90, &removed, false).unwrap();
    world.finish(&removal);
    world.create(89, "nice", "eu", None);
    super::done(world, 89);
    let delete = world.start_delete(89, false).unwrap();
    world.finish(&delete);
    let erasure = crate::tenant::erase::start(world, 89).unwrap();
    world.finish(&erasure);
    let failed = world.start_restore(90, Point::Latest).unwrap();
    world.fail_at(&failed, Goal::LoadDatabase, "LOAD_FAILED");
    world.backup(Command::CheckStore(copy("far", "eu", "eu"))).unwrap();
    for command in [
        Command::ReportStoreCheck(answer(world, "eu-1", &[])),
        Command::AddStore(copy("far", "eu", "eu")),
        Command::ReportStoreCopy(copied("eu-1", "far", &[&backup], &[])),
    ] {
        world.backup(command).unwrap();
    }
    let restore = world.start_restore(90, Point::Latest).unwrap();
    world.finish(&restore);
    differences::announce_capability(world, "eu-1");
    let accepting = world.start(|operation| differences::restore_accepting(90, "lyon", operation)).unwrap();
    world.propose(differences::loaded_with_difference(world, &accepting)).outcome.unwrap();
    world.finish(&accepting);
    mask::announce_capability(world, "eu-1");
    world.backup(mask::make_copy(90, 88, Point::Latest)).unwrap();
    world.finish(&world.operation(88));
    world.backup(mask::set_expiry(88, Some(DAY), "copy")).unwrap();
    for command in [mask::export_masked, mask::draft] {
        let export = world.start(|operation| command(90, operation)).unwrap();
        world.finish(&export);
    }
    world.now += 400 * DAY;
    let expiry = world.start(|operation| mask::expire(88, operation)).unwrap();
    world.finish(&expiry);
    for _ in 0..4 {
        world.run_schedule();
    }
    let delete = world.start_delete(90, false).unwrap();
    world.finish(&delete);
    let undelete = world.start_undelete(90, 91).unwrap();
    world.finish(&undelete);
    // Drain eu-1. Each tenant's move is refused, because the region has no other group.
    let drain = evacuation::Start {
        options: None,
        measured_bytes: Default::default(),
        accept_differences: Accept::Nothing,
        group: name("eu-1"),
        plan: evacuation::Plan::Drain { to: None },
        tenants: Vec::new(),
    };
    world.backup(Relocation::Evacuate(drain)).unwrap();
    crate::relocation::evacuation::advance(world);
    // A base backup is refused, because the primary has not reported its new WAL archive yet.
    announce(world, "eu-1");
    world.backup(Command::AddStore(store::Add { pitr_days: Some(7), ..folder_store("wal", "eu") })).unwrap();
    let request = bases::Request { group: name("eu-1"), job: bases::Job::Create };
    world.backup(Command::RequestBaseJob(request)).unwrap_err();
}
