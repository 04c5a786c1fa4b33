//! Plays several sequences on one fleet.
//!
//! Each sequence runs until it ends or reaches a barrier. One kind of barrier then runs once for all who wait for it,
//! and every unfinished tenant that it touches is compared with its twin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::fleet::{EXTERNAL, Fleet};
use super::operations::flag;
use super::outcome::{Difference, Outcome};
use super::sequence::Operation::{self, Failover, GiveBack, Recover, TakeOver, Upgrade};
use super::sequence::Sequence;
use super::subject::Subject;
use crate::fixture::loss::back_up;
use crate::recover::test_folder;
use crate::setup::User;

/// How many sequences run at a time. Operations also wait, so fewer would leave two cores idle.
const WORKERS: usize = 4;
const UPGRADE_TARGET: &str = "newest";

/// For each operation, how many tenants went through it, and the time that it took with their comparisons.
pub type Tally = BTreeMap<Operation, (u32, Duration)>;

/// The sequences must have the same account. `mutant` is the bug to inject into the agents.
pub fn play(sequences: &[Sequence], mutant: Option<&str>, tally: &mut Tally) -> Result<Vec<Outcome>> {
    let mut dir = test_folder()?;
    if std::env::var_os("REEVE_KEEP").is_some() {
        dir.disable_cleanup(true);
        println!("the fleet's files are kept in {}", dir.path().display());
    }
    let user = User(dir.path());
    let began = Instant::now();
    let mut fleet = Fleet::start(&user, sequences[0].account, mutant)?;
    println!("the fleet: {:.1?}", began.elapsed());
    let named = sequences.iter().enumerate();
    let mut subjects: Vec<_> =
        named.map(|(index, one)| Subject::new(format!("clinic{index}"), one)).collect();
    in_parallel(&mut subjects, |subject| {
        if let Err(error) = subject.prepare(&fleet) {
            subject.outcome.differences.push(Difference::failed_command(error));
        }
        subject.advance(&fleet);
    });
    loop {
        let is_awaited = |barrier: &Operation| subjects.iter().any(|one| one.next() == Some(*barrier));
        let Some(barrier) = Operation::BARRIERS.into_iter().find(is_awaited) else { break };
        let began = Instant::now();
        let results = match barrier {
            Failover => fail_over(&mut fleet, &subjects),
            Recover => recover(&mut fleet, &mut subjects),
            TakeOver => take_over(&mut fleet, &subjects),
            GiveBack => give_back(&fleet, &subjects),
            _ => upgrade(&mut fleet, &subjects),
        };
        println!("{barrier:?} of {} tenants: {:.1?}", results.len(), began.elapsed());
        tally.entry(barrier).or_default().1 += began.elapsed();
        in_parallel(&mut subjects, |subject| {
            if subject.next() == Some(barrier) {
                subject.planned.remove(0);
            }
            if let Some(result) = results.get(&subject.name) {
                let began = Instant::now();
                subject.conclude(&fleet, barrier, result.clone().map_err(|error| anyhow!(error)));
                subject.timings.push((barrier, began.elapsed()));
            }
            subject.advance(&fleet);
        });
    }
    for (operation, took) in subjects.iter().flat_map(|subject| &subject.timings) {
        let (count, total) = tally.entry(*operation).or_default();
        (*count, *total) = (*count + 1, *total + *took);
    }
    Ok(subjects.into_iter().map(|subject| subject.outcome).collect())
}

/// The result of a barrier for each subject that it has touched, by the subject's name.
type Results = BTreeMap<String, Result<(), String>>;

/// A copy that was placed on the external group has no failover.
fn fail_over(fleet: &mut Fleet, subjects: &[Subject]) -> Results {
    let waiting = subjects.iter().filter(|one| one.next() == Some(Failover) && one.group != EXTERNAL);
    let mut results = Results::new();
    for group in waiting.map(|one| &one.group).collect::<BTreeSet<_>>() {
        let touched = subjects.iter().filter(|one| one.next().is_some() && one.group == *group);
        results.extend(share(touched, fleet.fail_over(group)));
    }
    results
}

fn recover(fleet: &mut Fleet, subjects: &mut [Subject]) -> Results {
    in_parallel(subjects, |subject| match subject.next() {
        // Recovering a finished tenant would only take time. A failed one may be beyond deleting.
        None => _ = Subject::discard(fleet, &subject.slug),
        Some(_) if fleet.archives || subject.group == EXTERNAL => {}
        Some(_) => {
            subject
                .outcome
                .differences
                .extend(back_up(fleet.user, &subject.slug).err().map(Difference::failed_command));
        }
    });
    let touched: Vec<&Subject> = subjects.iter().filter(|one| one.next().is_some()).collect();
    let Some(any) = touched.first() else { return Results::new() };
    let printed = match fleet.lose_and_recover(&any.slug) {
        Ok(printed) => printed,
        Err(error) => return share(touched, Err(error)),
    };
    let is_back = |subject: &Subject| {
        let expected = if subject.group == EXTERNAL { EXTERNAL } else { &fleet.groups[0] };
        let found = fleet.user.json(&format!("tenant get {}", subject.slug))?;
        ensure!(found["group"] == expected, "{} was not recovered\n{printed}", subject.slug);
        Ok(())
    };
    touched.into_iter().flat_map(|subject| share([subject], is_back(subject))).collect()
}

/// Names the tenants, so that those of finished sequences stay where they are.
fn upgrade(fleet: &mut Fleet, subjects: &[Subject]) -> Results {
    let waiting: Vec<&Subject> = subjects.iter().filter(|one| one.next() == Some(Upgrade)).collect();
    let target_archives = match fleet.add_newest_group(UPGRADE_TARGET) {
        Ok(archives) => archives,
        Err(error) => return share(waiting, Err(error)),
    };
    let mut results = Results::new();
    for group in fleet.groups.iter().map(String::as_str).chain([EXTERNAL]) {
        let touched: Vec<&Subject> = waiting.iter().copied().filter(|one| one.group == group).collect();
        let mut words = format!("group upgrade {group} --to {UPGRADE_TARGET}");
        words.extend(touched.iter().map(|one| format!(" --tenant {}", one.slug)));
        words += flag(fleet.archives && !target_archives && group != EXTERNAL, " --allow-no-pitr");
        words += touched.iter().map(|one| one.backup_loss()).max().unwrap_or_default();
        if touched.is_empty() {
            continue;
        }
        results.extend(share(touched, fleet.user.ok(&words).map(drop)));
    }
    results
}

fn take_over(fleet: &mut Fleet, subjects: &[Subject]) -> Results {
    let waiting: Vec<&Subject> = subjects.iter().filter(|one| one.next() == Some(TakeOver)).collect();
    let tenants = waiting.iter().filter(|one| one.state.is_tenant());
    let slugs: Vec<&str> = tenants.map(|one| one.slug.as_str()).collect();
    share(waiting, fleet.take_over(&slugs))
}

fn give_back(fleet: &Fleet, subjects: &[Subject]) -> Results {
    let (waiting, ended): (Vec<&Subject>, Vec<&Subject>) =
        subjects.iter().partition(|one| one.next() == Some(GiveBack));
    for subject in ended {
        // A failed tenant could keep the server from being given back. It may be beyond deleting, or not exist.
        _ = Subject::discard(fleet, &subject.slug);
    }
    let flags = waiting.iter().map(|one| one.backup_loss()).max().unwrap_or_default();
    share(waiting, fleet.give_back(flags))
}

fn share<'a>(subjects: impl IntoIterator<Item = &'a Subject>, result: Result<()>) -> Results {
    let result = result.map_err(|error| format!("{error:#}"));
    subjects.into_iter().map(|subject| (subject.name.clone(), result.clone())).collect()
}

fn in_parallel(subjects: &mut [Subject], work: impl Fn(&mut Subject) + Sync) {
    let queue = Mutex::new(subjects.iter_mut());
    let take = || queue.lock().ok()?.next();
    std::thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| std::iter::from_fn(take).for_each(&work));
        }
    });
}
