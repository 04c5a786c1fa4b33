//! The receipt of an erasure. It lists which data is gone, which data remains and for how long, and which places Reeve
//! cannot check.
//!
//! The receipt is computed from the current State, so an entry changes to "gone" only once the deletion has been
//! reported.

use std::collections::{BTreeMap, BTreeSet};

use super::erase::{self, Erasure};
use crate::backup::wal_archive::{self, Archive};
use crate::backup::{DAY_MS, deleted, policy, store};
use crate::ids::Stamp;
use crate::machine::state::State;
use crate::tenant::adoption::LeftDatabase;
use crate::tenant::isolation::Rule;
use crate::tenant::lineage::{Family, Relative};
use crate::tenant::location_history::{self, Visit};
use crate::tenant::sources;
use crate::values::Name;

/// A primary takes a full base backup at least this often, and checks daily whether one is due.
const FULL_EVERY_DAYS: u32 = 7;
/// The most tenants that one line lists by name.
const NAMED_MAX: usize = 20;

/// One line of a receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub subject: String,
    pub fate: Fate,
    pub detail: String,
}

/// The status of one place that held the tenant's data or key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The data was deleted. The value is the time of the deletion, if that time is known.
    Gone(Option<Stamp>),
    /// The data still exists. The value is the expected time of its deletion, or `None` if only an operator can delete
    /// the data.
    Remains(Option<Stamp>),
    NotChecked,
}

fn entry(subject: impl Into<String>, fate: Fate, detail: impl Into<String>) -> Entry {
    Entry { subject: subject.into(), fate, detail: detail.into() }
}

/// The entries of a receipt. `keep_ms` is how long scheduled backups of the registry are kept, if any are taken.
pub fn of(state: &State, erasure: &Erasure, family: &Family, keep_ms: Option<u64>, now: Stamp) -> Vec<Entry> {
    let visits: Vec<Visit> = erasure.ids.iter().flat_map(|id| location_history::of(state, id, now)).collect();
    let mut entries: Vec<Entry> = left_databases(state, erasure).map(left_database).collect();
    entries.extend(import_sources(state, erasure, family).into_iter().map(import_source));
    entries.extend(databases(state, erasure, &visits));
    entries.extend(statements(state, erasure));
    entries.extend(stores(state, erasure));
    entries.extend(wal_archives(state, erasure, family, visits, now));
    entries.extend(copies(state, erasure, family));
    entries.extend(outside_the_fleet(family));
    if state.was_restored() {
        entries.push(entry(
            "what a restore has forgotten",
            Fate::NotChecked,
            "the registry was restored from a backup, so it has no record of later WAL archives, backups, stores, \
             moves, exports or keys; an unrecorded archive holds the tenant's rows and does not expire; \
             `reeve backup restore-server STORE --root-key FILE` lists the archives that a store really has",
        ));
    }
    if state.location_history.unread_until.is_some() {
        let why = "the registry has not finished reading the moves and restores from before the upgrade to release 0.4";
        entries.push(entry("groups of earlier operations", Fate::NotChecked, why));
    }
    entries.push(registry_backups(erasure, keep_ms, now));
    entries.extend(keys(state, erasure));
    entries.extend([
        entry(
            "audit log",
            Fate::Remains(None),
            "its records and operations name the tenant's id, slug and domains for ever; they hold no rows",
        ),
        entry(
            "agents' records",
            Fate::NotChecked,
            "a connected agent replaces its record of the tenant after the deletion; the record holds names, \
             but no backup key",
        ),
        entry(
            "disks of hosts",
            Fate::NotChecked,
            "freed blocks, volume snapshots, PostgreSQL's log and local WAL, diverged WAL, and members that were \
             removed or are not replaying",
        ),
        entry(
            "other copies",
            Fate::NotChecked,
            "extracted backups, dumps made with a login, restored servers, and stores that were removed from the registry",
        ),
    ]);
    entries
}

const REPEAT: &str = "run `reeve tenant erase` again";

/// The tenant's adopted databases that Reeve did not drop. An erasure does not touch them.
pub(super) fn left_databases<'a>(
    state: &'a State,
    erasure: &'a Erasure,
) -> impl Iterator<Item = &'a LeftDatabase> {
    erasure.ids.iter().filter_map(move |id| state.left_databases.get(id))
}

fn left_database(left: &LeftDatabase) -> Entry {
    let why = match left.is_released {
        true => "it was released with all its rows, and not erased; only its owners can drop it",
        false => {
            "it was adopted, stayed on the lost group, and was not erased; drop it if the server still exists"
        }
    };
    entry(format!("database {} on group {}", left.database, left.group), Fate::Remains(None), why)
}

/// The addresses of the databases that the tenant was imported from. `None` stands for a dump.
pub(super) fn import_sources<'a>(
    state: &'a State,
    erasure: &Erasure,
    family: &Family,
) -> Vec<Option<&'a str>> {
    let earlier = family.relatives.iter().filter(|one| one.is_earlier_id && !one.hidden).map(|one| &one.id);
    let ids: BTreeSet<_> = erasure.ids.iter().chain(earlier).collect();
    ids.into_iter().filter_map(|id| sources::imported_from(state, id)).collect()
}

/// The entry for the database or the dump that the tenant was imported from.
fn import_source(address: Option<&str>) -> Entry {
    match address {
        Some(address) => entry(
            format!("source database {address}"),
            Fate::Remains(None),
            "the tenant was imported from it, and Reeve did not erase it; even if it is closed, it has its rows until \
             you drop it and its backups",
        ),
        None => entry(
            "source of the import",
            Fate::NotChecked,
            "Reeve erased neither the dump that the tenant was imported from, nor the database that was dumped",
        ),
    }
}

fn has_left_database(state: &State, erasure: &Erasure, group: &Name) -> bool {
    left_databases(state, erasure).any(|left| left.group == *group)
}

fn databases(state: &State, erasure: &Erasure, visits: &[Visit]) -> Vec<Entry> {
    let one = |(name, verified): (&Name, &Option<Stamp>)| {
        let subject = format!("databases on group {name}");
        let is_usable = state.groups.get(name).is_some_and(|group| !group.fenced);
        let removed = erasure.removed_leftovers.get(name).copied();
        let may_have_more = has_come_back(state, erasure, name)
            || visits.iter().any(|visit| visit.group == *name && visit.is_abandoned)
            || erasure.ids.iter().any(|id| location_history::holders(state, id).contains(name));
        match verified {
            Some(_) if has_come_back(state, erasure, name) => entry(
                subject,
                Fate::Remains(None),
                format!(
                    "the isolation check finds its database or roles again, as after a failover; {REPEAT}"
                ),
            ),
            Some(_) if has_left_database(state, erasure, name) => entry(
                format!("other {subject}"),
                Fate::Gone(*verified),
                "its primary has no kept copy or role of the tenant",
            ),
            Some(_) => entry(
                subject,
                Fate::Gone(*verified),
                "its primary has no database, kept copy or role of the tenant",
            ),
            None if removed.is_some() && !may_have_more => entry(
                subject,
                Fate::Gone(removed),
                "the copy of an undone move was removed when the group returned",
            ),
            None if is_usable => entry(subject, Fate::Remains(None), unfinished(state, erasure)),
            None => entry(
                subject,
                Fate::NotChecked,
                format!("the group is fenced; destroy its disks, or unfence it and {REPEAT}"),
            ),
        }
    };
    let mut entries: Vec<Entry> = erasure.groups.iter().map(one).collect();
    // An erasure by release 0.3 missed the targets of failed and cancelled moves.
    let groups: BTreeSet<&Name> = visits.iter().map(|visit| &visit.group).collect();
    for name in groups.into_iter().filter(|name| !erasure.groups.contains_key(*name)) {
        let why =
            format!("the group once held the tenant's rows, and the erasure did not look there; {REPEAT}");
        entries.push(entry(format!("databases on group {name}"), Fate::NotChecked, why));
    }
    if entries.is_empty() {
        let why = "the registry no longer knows the tenant's groups, and lists no kept copy of it";
        entries.push(entry("databases", Fate::NotChecked, why));
    }
    for name in erasure.groups.keys().filter(|name| state.is_external(name)) {
        entries.push(entry(
            format!("the provider's copies of group {name}"),
            Fate::NotChecked,
            "its backups, snapshots, WAL and logs hold the tenant's rows until the provider removes them",
        ));
    }
    for name in erasure.groups.keys().filter(|name| state.is_taken_over(name)) {
        entries.push(entry(
            format!("other copies of the taken-over server of group {name}"),
            Fate::NotChecked,
            "backups, snapshots and logs that Reeve did not make may hold the tenant's rows",
        ));
    }
    entries
}

/// The entries for `pg_stat_statements`, whose texts keep comments and some literals.
fn statements(state: &State, erasure: &Erasure) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (name, verified) in &erasure.groups {
        let (fate, why) = match (erasure.statements.get(name), verified) {
            _ if has_left_database(state, erasure, name) => {
                (Fate::NotChecked, "not cleared for the adopted database, which was not erased")
            }
            (Some(at), _) => (Fate::Gone(Some(*at)), "its primary has cleared them from pg_stat_statements"),
            (None, None) => (Fate::NotChecked, "not cleared yet"),
            (None, Some(_)) if state.is_external(name) => (
                Fate::NotChecked,
                "not cleared; an agent of release 0.4 or later needs the extension pg_stat_statements in the \
                 database postgres, and EXECUTE on pg_stat_statements_reset; provide these, and erase again",
            ),
            (None, Some(_)) => {
                (Fate::NotChecked, "not cleared; finish the upgrade of Reeve, and erase again")
            }
        };
        entries.push(entry(format!("statement statistics on group {name}"), fate, why));
    }
    entries.push(entry(
        "other statement texts",
        Fate::NotChecked,
        "a running standby clears its own statistics within a minute, but a provider's replica does not; \
         PostgreSQL's file of statement texts may keep cleared texts until PostgreSQL restarts",
    ));
    entries
}

/// Whether erased data has reappeared on a group. A failover to a replica that was behind can undo an erasure.
fn has_come_back(state: &State, erasure: &Erasure, group: &Name) -> bool {
    state.findings.values().any(|finding| {
        let is_open = finding.closed.is_none() && finding.rule == Rule::Unknown;
        is_open
            && finding.group == *group
            && erasure.ids.iter().any(|id| finding.subject.contains(id.as_str()))
    })
}

/// The message for data that is not erased yet. While the operation is open, the message omits its id. This may be a
/// dry run, in which case the operation is never stored and the id would refer to nothing.
fn unfinished(state: &State, erasure: &Erasure) -> String {
    match state.open.contains(&erasure.operation) {
        true => "not erased yet".to_owned(),
        false => format!("operation {} ended without erasing this data; {REPEAT}", erasure.operation),
    }
}

fn stores(state: &State, erasure: &Erasure) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (name, verified) in &erasure.stores {
        let (subject, store) = (format!("backups and key in store {name}"), state.backup_stores.get(name));
        entries.push(match (verified, store) {
            (Some(_), _) => entry(subject, Fate::Gone(*verified), "the store lists no object of the tenant"),
            (None, Some(_)) => entry(subject, Fate::Remains(None), unfinished(state, erasure)),
            (None, None) => entry(subject, Fate::NotChecked, "the store was removed from the registry"),
        });
        if store.is_some_and(|store| store.s3.is_some()) {
            entries.push(entry(
                format!("versions in store {name}"),
                Fate::NotChecked,
                "a bucket with versioning or Object Lock keeps deleted objects until its own rules remove them",
            ));
        }
    }
    entries
}

/// The tenant's relatives (its copies and earlier ids) that still have a database or backups, and that this erasure
/// does not cover.
pub fn remaining<'a>(state: &State, erasure: &Erasure, family: &'a Family) -> Vec<&'a Relative> {
    let holds_data = |one: &&Relative| {
        let id = &one.id;
        let is_unfinished = state.erasures.get(id).is_some_and(|own| !own.is_complete());
        // If this relative was undeleted under a new id, its backups belong to the new id. They are deleted when the
        // new id is erased.
        let has_backups = || {
            state.backups.contains_key(id) && erase::successor(state, &BTreeSet::from([id.clone()])).is_none()
        };
        !erasure.ids.contains(id) && (state.tenants.contains_key(id) || is_unfinished || has_backups())
    };
    family.relatives.iter().filter(holds_data).collect()
}

fn copies(state: &State, erasure: &Erasure, family: &Family) -> Vec<Entry> {
    let remaining = remaining(state, erasure, family);
    let mut entries: Vec<Entry> = remaining.iter().map(|one| remaining_copy(state, one)).collect();
    let mut forgotten = Vec::new();
    let others = family.relatives.iter().filter(|one| !one.is_earlier_id && !remaining.contains(one));
    for one in others {
        match state.erasures.get(&one.id).filter(|_| !one.hidden) {
            Some(own) => {
                let verified = own.groups.values().chain(own.stores.values()).flatten().max();
                let why = format!("it was erased; `reeve tenant erasure {}` says what remains of it", one.id);
                entries.push(entry(one.title(), Fate::Gone(verified.copied()), why));
            }
            None if one.relation.is_some() && !one.hidden => entries.push(deleted_import(state, one)),
            None => forgotten.push(one.name.as_str()),
        }
    }
    if !forgotten.is_empty() {
        let why = format!(
            "the registry lists no database or backup under their ids, but their groups' WAL archives hold their rows \
             until those expire: {}",
            listed(&forgotten)
        );
        entries.push(entry("deleted copies", Fate::NotChecked, why));
    }
    entries
}

/// The entry for an import or adoption of the tenant's source that has no database or backup any more.
fn deleted_import(state: &State, one: &Relative) -> Entry {
    let (id, visits) = (&one.id, location_history::of(state, &one.id, state.clock));
    let groups: Vec<&str> = visits.iter().map(|visit| visit.group.as_str()).collect();
    let place = if groups.is_empty() { String::new() } else { format!(" was on {}, and", listed(&groups)) };
    let fate = match visits.iter().any(|visit| visit.is_abandoned) {
        true => "may never have been dropped",
        false => "has no database or backup in the registry",
    };
    let why = format!("tenant {id}{place} {fate}; `reeve tenant erase {id}` checks that");
    entry(one.title(), Fate::NotChecked, why)
}

fn remaining_copy(state: &State, one: &Relative) -> Entry {
    let id = &one.id;
    let subject = match (one.is_earlier_id, one.masked) {
        (true, _) => format!("earlier id {id}"),
        (false, true) => format!("masked copy {}", one.name),
        (false, false) => one.title(),
    };
    let (what, until) = match state.tenants.get(id) {
        Some(tenant) => (
            format!("tenant {id} exists on group {}", tenant.placement.group),
            state.masks.copies.get(id).and_then(|copy| copy.expires),
        ),
        None => (format!("tenant {id} is deleted, and not yet erased"), deleted::undelete_until(state, id)),
    };
    let is_held = policy::is_held(state, id);
    let next = if one.masked {
        "whether masked data still identifies people depends on the masking rules"
    } else if is_held {
        "it is under a legal hold"
    } else if one.is_earlier_id {
        "erase it by that id"
    } else if !one.is_certain {
        "it may belong to another customer, so --with-copies skips it; check that, and erase it by its id"
    } else if one.gone_live {
        "it has gone live, or descends from a copy that has, so --with-copies skips it; delete and erase it yourself"
    } else {
        "erase it with --with-copies"
    };
    let fate = match one.masked {
        true => Fate::NotChecked,
        false => Fate::Remains(until.filter(|_| !is_held && !one.hidden)),
    };
    match one.hidden {
        true => entry(subject, fate, "you may not see this tenant; ask an admin"),
        false => entry(subject, fate, format!("{what}; {next}")),
    }
}

/// The entries for data that has left the fleet, and for tenants that cannot be traced.
fn outside_the_fleet(family: &Family) -> Vec<Entry> {
    let prefix = |masked: bool| if masked { "masked " } else { "" };
    let mut lines = Vec::new();
    for ((name, masked), exports) in &family.exports {
        let (count, last, actor) = (exports.count, exports.last.rfc3339(), &exports.last_actor);
        lines.push((
            format!("{}exports of {name}", prefix(*masked)),
            format!("{count}, the last at {last} by {actor}; Reeve cannot see the files"),
        ));
    }
    for (name, sink) in &family.sinks {
        lines.push((
            format!("{}stream of {name}", prefix(sink.masked)),
            format!("to {} in {}; Reeve cannot see what the sink has kept", sink.url, sink.region),
        ));
    }
    let imports = family.possible_imports();
    if !imports.is_empty() {
        let why = format!(
            "these were imported after an export, and may have been made from it: {}",
            listed(&imports)
        );
        lines.push(("imported tenants".to_owned(), why));
    }
    if !family.shared_address.is_empty() {
        let names: Vec<&str> = family.shared_address.iter().map(String::as_str).collect();
        let why = format!(
            "these have the address or the id of the tenant's source, but may hold another customer's rows, so \
             --with-copies skips them: {}",
            listed(&names)
        );
        lines.push(("imports from the same address".to_owned(), why));
    }
    if !family.untraced.is_empty() {
        let names: Vec<&str> = family.untraced.iter().map(String::as_str).collect();
        let why = format!(
            "these are newer than the registry's restored backup, and may be copies: {}",
            listed(&names)
        );
        lines.push(("tenants of unknown origin".to_owned(), why));
    }
    let incomplete = family.incomplete.clone();
    lines.extend(incomplete.map(|why| ("further copies, exports and streams".to_owned(), why)));
    lines.into_iter().map(|(subject, why)| entry(subject, Fate::NotChecked, why)).collect()
}

fn listed(names: &[&str]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// The entries for WAL archives. An archive holds the data of all tenants of its group, encrypted with one passphrase.
/// A single tenant cannot be erased from the archive, so the tenant's rows remain until they expire.
fn wal_archives(
    state: &State,
    erasure: &Erasure,
    family: &Family,
    mut visits: Vec<Visit>,
    now: Stamp,
) -> Vec<Entry> {
    // A deleted copy leaves its rows in the archives of its groups too, even if making the copy failed.
    let copies = family.relatives.iter().filter(|one| !one.masked && !one.hidden);
    let deleted = copies.filter(|one| !state.tenants.contains_key(&one.id));
    visits.extend(deleted.flat_map(|one| location_history::of(state, &one.id, now)));
    let unknown = state.wal_archives.keys().filter(|_| erasure.groups.is_empty());
    for group in erasure.groups.keys().chain(unknown) {
        let last = erasure.groups.get(group).copied().flatten().unwrap_or(erasure.requested);
        visits.push(Visit { group: group.clone(), last, is_abandoned: false });
    }
    visits.sort_by_key(|visit| visit.last);
    let latest: BTreeMap<&Name, &Visit> = visits.iter().map(|visit| (&visit.group, visit)).collect();
    let mut entries = Vec::new();
    for (group, visit) in latest {
        let (cutoff, holding) = (visit.lingers_until(), visit.archives(state));
        if let Some(stores) = state.location_history.removed_stores.get(group) {
            entries.extend(stores.iter().map(|store| {
                let why = format!(
                    "store {store} was removed from the registry while it held an archive of the group; its files may \
                     hold the tenant's rows until you delete them"
                );
                entry(format!("WAL archive of group {group} in store {store}"), Fate::NotChecked, why)
            }));
        } else if holding.is_empty() && !state.is_external(group) {
            let why =
                "the registry lists no archive of the group that is old enough to hold the tenant's rows";
            let fate = match state.was_restored() {
                true => Fate::NotChecked,
                false => Fate::Gone(None),
            };
            entries.push(entry(format!("WAL archive of group {group}"), fate, why));
        }
        for archive in holding {
            let (folder, store) = (archive.at.folder(), &archive.at.store);
            let copy = store::copy::copy_of(state, store);
            let copy = copy.map_or_else(String::new, |copy| format!(" and its copy {}", copy.name));
            let until = expiry(state, archive, cutoff);
            let when = match until {
                Some(_) => "the date assumes that base backups keep succeeding",
                None => "its group is fenced, so no agent expires it",
            };
            entries.push(entry(
                format!("WAL archive {folder}"),
                Fate::Remains(until),
                format!("in store {store}{copy}, shared with the group's other tenants; {when}"),
            ));
        }
    }
    entries
}

/// When an archive stops holding data from before `cutoff`.
/// pgBackRest drops a full backup once a later full backup is `keep_days` old.
fn expiry(state: &State, archive: &Archive, cutoff: Stamp) -> Option<Stamp> {
    let group = state.groups.get(&archive.at.group).filter(|group| !group.fenced)?;
    let (since, days) = match wal_archive::is_written(state, group, &archive.at) {
        true => (cutoff, archive.keep_days.min(FULL_EVERY_DAYS) + 1 + archive.keep_days),
        false => (archive.reported, archive.keep_days),
    };
    Some(since.plus_millis(u64::from(days) * DAY_MS))
}

/// The entry for the registry's own backups. They do not hold the tenant's backup key, which is only in stores.
fn registry_backups(erasure: &Erasure, keep_ms: Option<u64>, now: Stamp) -> Entry {
    let (fate, why) = match keep_ms.map(|keep_ms| erasure.requested.plus_millis(keep_ms)) {
        Some(until) if now < until => {
            (Fate::Remains(Some(until)), "the date assumes that new backups keep succeeding")
        }
        Some(_) => (Fate::NotChecked, "the scheduled backups should have expired"),
        None => (Fate::NotChecked, "this node schedules no backups"),
    };
    let what = "backups from before the erasure hold the tenant's names, encrypted passwords and encrypted audit key";
    let others = "backups in a former location, or from before a restore of the registry, never expire";
    entry("registry backups", fate, format!("{what}; {why}; {others}"))
}

/// The entries for saved copies of the tenant's keys. Each copy is encrypted with the cluster keys that were in use
/// when it was saved, and those keys may still exist.
fn keys(state: &State, erasure: &Erasure) -> [Entry; 2] {
    let in_use = erase::root_keys(state);
    let left: Vec<&str> = erasure.root_keys.intersection(&in_use).map(String::as_str).collect();
    let copies = "in copies of a store, the Raft log, snapshots, the archive and registry backups";
    let (fate, why) = if !left.is_empty() {
        let next = "rotate and retire, then replace the provider's key and the recovery key";
        (Fate::Remains(None), format!("key {} decrypts them or saved WAL; {next}", left.join(", ")))
    } else if !erasure.providers.is_disjoint(&erase::providers(state)) {
        let why = "the provider's key still opens earlier key rings; replace it with `reeve key provider`";
        (Fate::Remains(None), why.to_owned())
    } else if !erasure.providers.is_disjoint(&erase::recovery_keys(state)) {
        let why = "the recovery key still opens earlier key rings; replace it with \
                   `reeve key recovery --replace --drop-old-keys`";
        (Fate::Remains(None), why.to_owned())
    } else {
        // The registry cannot check whether the recovery key file still holds older keys. It knows only the public
        // half of the newest key in that file.
        let why = "the key ring and the provider no longer decrypt them; the recovery key file still can if it holds \
                   older keys; `reeve key check FILE` shows those keys, and `--drop-old-keys` omits them from a \
                   new file";
        (Fate::NotChecked, why.to_owned())
    };
    [
        entry("saved copies of its keys", fate, format!("{copies}; {why}")),
        entry(
            "former keys",
            Fate::NotChecked,
            "earlier key files, keys in Vault or KMS, and recovery keys decrypt those copies until you destroy them",
        ),
    ]
}
