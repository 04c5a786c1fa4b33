//! Builds the input of a step from its operation's task, and reads the step's result.

use std::collections::BTreeSet;

use reeve_domain::backup::deleted::marker;
use reeve_domain::backup::export::Export;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::backup::restore::{Loaded, Purpose, Restore, Source, differences, repeats, window};
use reeve_domain::backup::take::{Take, Taken};
use reeve_domain::backup::wal_archive::deleted_tenants;
use reeve_domain::backup::{self, BackupRef, deleted};
use reeve_domain::cluster::version::RELEASE_0_5;
use reeve_domain::machine::operation::{Goal, StepResult, Task};
use reeve_domain::relocation::move_tenant::Move;
use reeve_domain::relocation::online::slot_name;
use reeve_domain::relocation::unknown_databases::{self, LISTED_MAX, Listed};
use reeve_domain::relocation::whole_server::{self, ServerRestore};
use reeve_domain::schema::migration::trial::Trial;
use reeve_domain::tenant::maintenance::task::INVALID_INDEXES_MAX;
use reeve_domain::tenant::profile::arrival;
use reeve_domain::tenant::{database_settings, erasure};
use reeve_domain::values::Slug;
use reeve_domain::{Operation, Stamp, State, TenantId};

use crate::text::plain;
use crate::{BadField, handover, line, mask, migration, online, sequences, time, wal_archive};
use reeve_proto::v1;
use reeve_proto::v1::step_order::Input;

pub(super) const CHECKSUM_BYTES_MAX: usize = 128;
/// This limit is higher than the number of versions that a schema channel can have.
pub(super) const LATER_VERSIONS_MAX: usize = 20_000;
const DIFFERENCE_CHARS_MAX: usize = 400;

/// The input of one of an operation's steps, if it takes any.
pub(super) fn input(state: &State, operation: &Operation, goal: Goal) -> Option<Input> {
    let mut input = of_task(state, operation, goal)?;
    match &mut input {
        Input::LoadDatabase(load) => load.profile = Some(profile_order(state, operation)),
        Input::AdoptDatabase(adopt) => adopt.profile = Some(profile_order(state, operation)),
        _ => {}
    }
    Some(input)
}

fn profile_order(state: &State, operation: &Operation) -> v1::ProfileOrder {
    let (source, is_allowed) =
        (arrival::of(state, operation), arrival::allows_other_settings(state, operation));
    let is_arrival = source.is_some();
    let (source, changed) = (source.unwrap_or_default(), arrival::settings_changed(state, operation));
    v1::ProfileOrder {
        is_arrival,
        source_settings: source.inherited.into_iter().collect(),
        source_settings_are_newer: source.is_newer,
        source_was_adopted: source.was_adopted,
        refuses_obstacles: is_allowed == Some(false),
        is_trial: is_allowed.is_none(),
        reports_settings: is_allowed.is_some() && state.cluster.version >= RELEASE_0_5,
        settings_changed_ms: changed.into_iter().map(|(name, at)| (name, at.0)).collect(),
    }
}

fn of_task(state: &State, operation: &Operation, goal: Goal) -> Option<Input> {
    if let Some(input) = online::input(state, operation, goal) {
        return Some(input);
    }
    if goal == Goal::DropDatabase {
        return mark_deletion(state, operation).map(Input::DropDatabase);
    }
    if goal == Goal::Audit {
        let streams = handover::starting(state, operation);
        return (!streams.is_empty()).then_some(Input::Audit(v1::MovedStreams { streams }));
    }
    if goal == Goal::Migrate && state.tenant(&operation.tenant).is_ok_and(|tenant| tenant.schema.target != 0)
    {
        return Some(Input::PinnedVersion(v1::PinnedVersion {}));
    }
    let staged = || backup::staged_database(&operation.tenant, &operation.id);
    let drop = |databases| Input::DropSideDatabase(v1::DropSideDatabase { databases });
    Some(match (operation.task.as_deref()?, goal) {
        (Task::Backup(take), Goal::TakeBackup) => Input::TakeBackup(take_backup(state, take)),
        (Task::Delete(delete), Goal::TakeBackup) => {
            Input::TakeBackup(v1::TakeBackup { is_final: true, ..take_backup(state, &delete.take) })
        }
        (Task::Delete(delete), Goal::LoadDatabase) => {
            Input::LoadDatabase(load_backup(staged(), &delete.take.backup))
        }
        (Task::Verify(verify), Goal::VerifyBackup) => Input::VerifyBackup(backup_ref(&verify.backup)),
        (Task::Verify(verify), Goal::LoadDatabase) => {
            Input::LoadDatabase(load_backup(staged(), &verify.backup))
        }
        (Task::Verify(_), Goal::DropSideDatabase) => drop(vec![staged()]),
        (Task::TimeDrill(drill), Goal::TakeBackup) => Input::TakeBackup(v1::TakeBackup {
            point_in_time: Some(point_in_time(
                state,
                &drill.take.backup.owner,
                &drill.archive,
                drill.micros,
                drill.or_end,
            )),
            ..take_backup(state, &drill.take)
        }),
        (Task::TimeDrill(drill), Goal::LoadDatabase) => {
            Input::LoadDatabase(load_backup(staged(), &drill.take.backup))
        }
        (Task::TimeDrill(_), Goal::DropSideDatabase) => drop(vec![staged()]),
        (Task::ListArchive(listing), _) => list_archive(&listing.archive, listing.micros, listing.is_survey),
        (Task::RemoveLeftover(removal), Goal::DropSideDatabase) => {
            drop(vec![backup::staged_database(&operation.tenant, &removal.leftover.operation)])
        }
        (Task::Expire(expire), Goal::DropSideDatabase) => drop(expire.databases.clone()),
        (Task::Expire(expire), Goal::DeleteBackups) => Input::DeleteBackups(v1::DeleteBackups {
            backups: expire.backups.iter().map(backup_ref).collect(),
        }),
        (Task::Erase(erase), _) => {
            let (_, stores) = erase.steps.get(operation.cursor)?;
            let stores = stores.iter().map(|name| v1::StoreToErase {
                name: name.to_string(),
                has_backups: erasure::erase::has_backups(state, name),
            });
            Input::EraseTenant(v1::EraseTenantData {
                tenant_ids: erase.ids.iter().map(ToString::to_string).collect(),
                stores: stores.collect(),
                reports_statements: true,
            })
        }
        (Task::Export(export), Goal::ExportDatabase) => export_input(operation, export),
        (Task::Past(past), Goal::OpenPast) => Input::ServePast(v1::ServePast {
            point_in_time: Some(point_in_time(
                state,
                &past.database,
                &past.archive,
                past.micros,
                past.or_end,
            )),
            transfer: Some(transfer(operation)),
            duration: Some(time::millis(past.duration_ms)),
            database: past.database.to_string(),
        }),
        (Task::Migrate(task), Goal::RunCommand) => Input::RunCommand(v1::RunCommand {
            client: operation.actor.clone(),
            target_version: task.target,
            lock_timeout: Some(time::millis(task.locks.timeout_ms)),
            extensions: Vec::new(),
            protect_values: task.protects_values(state),
        }),
        (Task::Template(task), Goal::RunCommand) => Input::RunCommand(v1::RunCommand {
            client: operation.actor.clone(),
            extensions: task.extensions.clone(),
            ..Default::default()
        }),
        (Task::Trial(Trial::Import(load)), Goal::LoadDatabase) => accepting(
            load.accept_differences,
            v1::LoadDatabase {
                database: staged(),
                source: Some(v1::load_database::Source::Upload(transfer(operation))),
                schema_version: load.schema_version,
                allow_gaps: true,
                ..Default::default()
            },
        ),
        (Task::Migrate(task), _) => Input::ChangeSchema(migration::change_schema(state, operation, task)),
        (Task::CheckDrift(_), _) => {
            Input::CheckDrift(migration::check_drift(state, state.tenants.get(&operation.tenant)?))
        }
        (Task::Maintain(task), _) => Input::Maintain(super::maintenance::step(task)),
        (Task::Adopt(task), Goal::TakeOverDatabase) => Input::TakeOverDatabase(v1::TakeOverDatabase {
            database: task.database.clone(),
            schema_version: task.schema_version,
        }),
        (Task::Seal(task), Goal::SealDatabase) => Input::SealDatabase(v1::SealDatabase { force: task.force }),
        (Task::Configure(task), _) => Input::ChangeSettings(change_settings(state, operation, task)?),
        (Task::Move(task), _) => move_input(state, operation, task, goal)?,
        (Task::TrialLoad(trial), Goal::TakeBackup) => Input::TakeBackup(take_backup(state, &trial.take)),
        (Task::TrialLoad(trial), Goal::LoadDatabase) => {
            accepting(trial.accept_differences, load_backup(staged(), &trial.take.backup))
        }
        (Task::TrialLoad(_), Goal::DropSideDatabase) => drop(vec![staged()]),
        (Task::MoveBack(task), Goal::CompareBackup) => Input::CompareBackup(backup_ref(&task.backup)),
        (Task::MoveBack(task), Goal::FreezeWrites) if state.cluster.version >= RELEASE_0_5 => {
            Input::ReadSequences(v1::ReadSequences { refuse_reused_ids: task.refuses_reused_ids })
        }
        (Task::MoveBack(task), Goal::SwapDatabase) => Input::SwapDatabase(v1::SwapDatabase {
            database: staged(),
            keep_as: backup::kept_database(&operation.tenant, &operation.id),
            sequences: task.sequences.iter().map(sequences::position).collect(),
            refuse_reused_ids: task.refuses_reused_ids,
            had_version: if_later(
                repeats::may_have_had_version(state, &operation.tenant),
                task.schema_version,
            ),
            ..Default::default()
        }),
        (Task::MoveBack(task), _) => arrival_input(operation, &task.backup, task.accept_differences, goal)?,
        (Task::Restore(restore), _) => restore_input(state, operation, restore, goal)?,
        _ => return None,
    })
}

/// A setting that the tenant gives up gets its channel's value, if the channel has one.
fn change_settings(
    state: &State,
    operation: &Operation,
    task: &reeve_domain::tenant::configure::Configure,
) -> Option<v1::ChangeSettings> {
    let channel = state.schemas.get(&state.tenants.get(&operation.tenant)?.schema.channel);
    let of_channel = channel.map(|channel| crate::agent::channel_settings(channel)).unwrap_or_default();
    let changes = task.changes.iter().map(|(name, value)| {
        let value = of_channel.get(name).filter(|_| value.is_empty()).unwrap_or(value);
        (name.clone(), value.clone())
    });
    Some(v1::ChangeSettings { database_settings: changes.collect() })
}

fn mark_deletion(state: &State, operation: &Operation) -> Option<v1::MarkDeletion> {
    let store = &marker::stores(state, operation).pop()?.name;
    let copy = backup::store::copy::copy_of(state, store);
    Some(v1::MarkDeletion {
        store: store.to_string(),
        store_has_backups: erasure::erase::has_backups(state, store),
        store_has_archives: backup::wal_archive::has_archives(state, store),
        copy_is_started: copy.is_some_and(|copy| erasure::erase::has_backups(state, &copy.name)),
    })
}

/// Builds the check for a marker in the backup stores that shows that the tenant was deleted or erased.
///
/// Normally, either marker fails the step. But in a reclaim, an operator has explicitly chosen to register this
/// database as a tenant again. A deletion marker then causes only a warning.
fn check_deletion(state: &State, operation: &Operation, is_reclaim: bool) -> Option<v1::CheckDeletion> {
    let tenant = state.tenant(&operation.tenant).ok()?;
    Some(v1::CheckDeletion {
        stores: marker::stores(state, operation).iter().map(|store| store.name.to_string()).collect(),
        outdated_before: (!is_reclaim).then(|| time::timestamp(marker::outdated_before(state, tenant))),
        allows_deleted: is_reclaim,
    })
}

fn export_input(operation: &Operation, export: &Export) -> Input {
    let masked = v1::MaskedExport {
        transfer: Some(transfer(operation)),
        masking: export.masking.as_ref().map(|masking| mask::masking(masking, &operation.id)),
    };
    match (export.is_draft, &export.masking) {
        (true, _) => Input::DraftMaskRules(masked),
        (false, Some(_)) => Input::ExportMasked(masked),
        (false, None) => Input::ExportDatabase(transfer(operation)),
    }
}

fn restore_input(state: &State, operation: &Operation, restore: &Restore, goal: Goal) -> Option<Input> {
    let staged = backup::staged_database(&operation.tenant, &operation.id);
    let keep_as = backup::kept_database(&operation.tenant, &operation.id);
    let is_reclaim = restore.is_reclaim();
    Some(match (&restore.source, goal) {
        (_, Goal::CreateRoles) if matches!(restore.purpose, Purpose::Recover { .. } | Purpose::Reclaim) => {
            let target = &state.tenants.get(&operation.tenant)?.placement.group;
            let is_kept = unknown_databases::is_search_needed(state)
                && unknown_databases::kept_on(state, &operation.tenant) == Some(target);
            Input::CreateRoles(v1::PrepareRecovery {
                deletion: check_deletion(state, operation, is_reclaim),
                keeps_existing: is_reclaim || is_kept,
            })
        }
        (Source::Archive { archive, micros, .. }, Goal::ListArchive) => list_archive(archive, *micros, false),
        (Source::Archive { archive, micros, take, or_end }, Goal::TakeBackup) => {
            Input::TakeBackup(v1::TakeBackup {
                point_in_time: Some(point_in_time(state, &take.backup.owner, archive, *micros, *or_end)),
                ..take_backup(state, take)
            })
        }
        (Source::Server(server), Goal::RestoreServer) => {
            Input::RestoreServer(restore_server(state, operation, server))
        }
        (Source::Server(server), Goal::ReplaceServer) => {
            Input::ReplaceServer(restore_server(state, operation, server))
        }
        (_, Goal::AdoptDatabase) => Input::AdoptDatabase(v1::AdoptDatabase {
            reports_connections: restore.purpose == Purpose::Reclaim && state.cluster.version >= RELEASE_0_5,
            has_schema: state.tenants.get(&operation.tenant)?.schema.applied > 0,
            deletion: check_deletion(state, operation, is_reclaim),
            is_reclaim,
            profile: None,
            had_version: repeats::may_have_had_version(state, &operation.tenant),
        }),
        (Source::Upload { schema_version }, Goal::LoadDatabase) => accepting(
            restore.accept_differences,
            v1::LoadDatabase {
                database: staged,
                source: Some(v1::load_database::Source::Upload(transfer(operation))),
                schema_version: *schema_version,
                allow_gaps: true,
                ..Default::default()
            },
        ),
        (_, Goal::LoadDatabase) if restore.masking.is_some() => accepting(
            restore.accept_differences,
            v1::LoadDatabase {
                database: staged,
                source: Some(v1::load_database::Source::Masked(v1::MaskedBackup {
                    backup: Some(backup_ref(operation.backups().first()?)),
                    masking: restore.masking.as_ref().map(|masking| mask::masking(masking, &operation.id)),
                })),
                ..Default::default()
            },
        ),
        (_, Goal::LoadDatabase) => {
            accepting(restore.accept_differences, load_backup(staged, operation.backups().first()?))
        }
        (source, Goal::SwapDatabase) => Input::SwapDatabase(v1::SwapDatabase {
            database: match source {
                Source::Kept(kept) => kept.name.clone(),
                _ => staged,
            },
            keep_as,
            keeps_profile: restore.purpose == Purpose::Replace,
            // Without `keeps_profile`, the tenant's former database is not there, and the sequences skip ahead.
            advance_sequences: matches!(
                restore.purpose,
                Purpose::Replace | Purpose::Recover { .. } | Purpose::Reclaim
            ),
            refuse_reused_ids: restore.refuses_reused_ids,
            had_version: lost_version(state, &operation.tenant, restore),
            ..Default::default()
        }),
        (_, Goal::ApplyBranch) => {
            Input::ApplyBranch(v1::ApplyBranch { is_rehearsal: restore.is_rehearsal() })
        }
        (_, Goal::DropSideDatabase) => {
            Input::DropSideDatabase(v1::DropSideDatabase { databases: vec![keep_as] })
        }
        _ => return None,
    })
}

/// The highest schema version that the tenant loses in the swap, or 0 if it loses none.
fn lost_version(state: &State, tenant: &TenantId, restore: &Restore) -> u32 {
    let had = match restore.purpose {
        Purpose::Replace => repeats::had_version(state, tenant),
        Purpose::Recover { .. } | Purpose::Reclaim => repeats::may_have_had_version(state, tenant),
        Purpose::NewTenant(_) | Purpose::Undelete(_) => 0,
    };
    match &restore.source {
        Source::Kept(kept) => if_later(had, kept.schema_version),
        _ => if_later(had, restore.loaded.as_ref().map_or(0, |loaded| loaded.schema_version)),
    }
}

fn if_later(version: u32, than: u32) -> u32 {
    if version > than { version } else { 0 }
}

fn list_archive(archive: &backup::wal_archive::ArchiveRef, micros: Option<i64>, is_survey: bool) -> Input {
    Input::ListArchive(v1::PointInTime {
        archive: Some(wal_archive::archive_ref(archive)),
        time: micros.map(time::from_micros),
        is_survey,
        ..Default::default()
    })
}

/// The point from which a database is restored. `tenant` is the id that its tenant had then.
fn point_in_time(
    state: &State,
    tenant: &TenantId,
    archive: &backup::wal_archive::ArchiveRef,
    micros: Option<i64>,
    or_end: bool,
) -> v1::PointInTime {
    let at = micros.map(|micros| Stamp(micros.unsigned_abs() / 1_000));
    let adopted = window::adopted_database(state, tenant, &archive.group, at);
    v1::PointInTime {
        archive: Some(wal_archive::archive_ref(archive)),
        time: micros.map(time::from_micros),
        or_end,
        is_survey: false,
        adopted_database: adopted.unwrap_or_default().to_owned(),
    }
}

fn restore_server(state: &State, operation: &Operation, server: &ServerRestore) -> v1::RestoreServer {
    let tenants = whole_server::tenants(state, &server.archive.group);
    v1::RestoreServer {
        id: operation.id.digits().to_string(),
        point_in_time: Some(v1::PointInTime {
            archive: Some(wal_archive::archive_ref(&server.archive)),
            time: server.micros.map(time::from_micros),
            ..Default::default()
        }),
        tenant_ids: tenants.map(ToString::to_string).collect(),
        keeps_unknown: state.was_restored(),
        known_tenant_ids: match state.was_restored() {
            true => {
                unknown_databases::known(state, &server.archive).iter().map(ToString::to_string).collect()
            }
            false => Vec::new(),
        },
        lists_archive: unknown_databases::is_search_needed(state),
    }
}

fn move_input(state: &State, operation: &Operation, task: &Move, goal: Goal) -> Option<Input> {
    let take = task.current_take();
    let any = |streams: Vec<v1::MovedStream>| (!streams.is_empty()).then_some(v1::MovedStreams { streams });
    match goal {
        Goal::FreezeWrites => return any(handover::candidates(state, operation)).map(Input::FreezeWrites),
        Goal::ConfirmFreeze => return any(handover::marked(state, operation)).map(Input::ConfirmFreeze),
        Goal::TakeBackup => {}
        _ => {
            let mut input = arrival_input(operation, &take.backup, task.accept_differences, goal)?;
            if let Input::SwapDatabase(swap) = &mut input {
                swap.streams = handover::marked(state, operation);
            }
            return Some(input);
        }
    }
    Some(Input::TakeBackup(v1::TakeBackup {
        hash_rows: false,
        slot: match *take == task.take {
            true => String::new(),
            false => slot_name(&operation.id),
        },
        closed_time: task
            .online
            .as_ref()
            .and_then(|online| online.closed)
            .map(|closed| time::timestamp(closed.at)),
        ..take_backup(state, take)
    }))
}

/// The input of a move's steps that load the backup on the target group and retire the database on the source group.
fn arrival_input(
    operation: &Operation,
    source: &BackupRef,
    accept_differences: Accept,
    goal: Goal,
) -> Option<Input> {
    let database = backup::staged_database(&operation.tenant, &operation.id);
    let keep_as = backup::kept_database(&operation.tenant, &operation.id);
    Some(match goal {
        Goal::LoadDatabase => accepting(accept_differences, load_backup(database, source)),
        Goal::SwapDatabase => {
            Input::SwapDatabase(v1::SwapDatabase { database, keep_as, ..Default::default() })
        }
        Goal::RetireDatabase => Input::RetireDatabase(v1::RetireDatabase { keep_as }),
        Goal::DropSideDatabase => Input::DropSideDatabase(v1::DropSideDatabase { databases: vec![keep_as] }),
        _ => return None,
    })
}

fn take_backup(state: &State, take: &Take) -> v1::TakeBackup {
    let slug = deleted::slug_of(state, deleted_tenants::current_id(state, &take.backup.owner));
    v1::TakeBackup {
        backup: Some(backup_ref(&take.backup)),
        store_has_backups: erasure::erase::has_backups(state, &take.backup.store),
        store_has_archives: backup::wal_archive::has_archives(state, &take.backup.store),
        slug: slug.map(ToString::to_string).unwrap_or_default(),
        ..Default::default()
    }
}

fn load_backup(database: String, backup: &BackupRef) -> v1::LoadDatabase {
    v1::LoadDatabase {
        database,
        source: Some(v1::load_database::Source::Backup(backup_ref(backup))),
        ..Default::default()
    }
}

/// Sets which differences the load may accept.
///
/// `accept_differences` means "accept everything", so `Accept::Definitions` sets only `accept_definition_differences`.
fn accepting(accept: Accept, load: v1::LoadDatabase) -> Input {
    Input::LoadDatabase(v1::LoadDatabase {
        accept_differences: accept.allows_rows(),
        accept_definition_differences: accept.allows_definitions() && !accept.allows_rows(),
        ..load
    })
}

fn backup_ref(from: &BackupRef) -> v1::BackupRef {
    v1::BackupRef {
        store: from.store.to_string(),
        tenant_id: from.owner.to_string(),
        backup_id: from.id.to_string(),
    }
}

fn transfer(operation: &Operation) -> v1::Transfer {
    v1::Transfer { client: operation.actor.clone() }
}

fn tenant_ids(field: &str, ids: &[String]) -> Result<BTreeSet<TenantId>, BadField> {
    if ids.len() > LISTED_MAX {
        return Err(BadField::new(field, format!("at most {LISTED_MAX} are allowed")));
    }
    ids.iter().map(|id| TenantId::parse(id).map_err(|error| BadField::new(field, error))).collect()
}

/// Reads a step's result.
pub(super) fn result(wire: v1::step_report::Result) -> Result<StepResult, BadField> {
    Ok(match wire {
        v1::step_report::Result::BackupTaken(taken) => {
            let micros = taken.data_time.as_ref().and_then(time::micros);
            let micros = micros.ok_or_else(|| BadField::new("backup_taken.data_time", "is required"))?;
            StepResult::BackupTaken(Taken {
                data_time: Stamp(micros.unsigned_abs() / 1_000),
                size_bytes: taken.size_bytes,
                database_bytes: taken.database_bytes,
                rows: taken.rows,
                schema_version: taken.schema_version,
                slot_lsn: taken.slot_lsn,
                in_copy: taken.in_copy,
            })
        }
        v1::step_report::Result::ArchiveListed(listed) => {
            let micros = listed.data_time.as_ref().and_then(time::micros);
            let micros = micros.ok_or_else(|| BadField::new("archive_listed.data_time", "is required"))?;
            StepResult::ArchiveListed(Listed {
                data_time: Stamp(micros.unsigned_abs() / 1_000),
                databases: tenant_ids("archive_listed.databases", &listed.databases)?,
                leftovers: tenant_ids("archive_listed.leftovers", &listed.leftovers)?,
                empty: tenant_ids("archive_listed.empty", &listed.empty)?,
                departing: tenant_ids("archive_listed.departing", &listed.departing)?,
                // Skip an empty or invalid slug, because a recovery works without the slugs.
                slugs: (listed.databases.iter().zip(&listed.slugs))
                    .filter_map(|(id, slug)| Some((TenantId::parse(id).ok()?, Slug::parse(slug).ok()?)))
                    .collect(),
            })
        }
        v1::step_report::Result::StreamsMarked(marks) => handover::marks_from_wire(&marks),
        v1::step_report::Result::SequencesRead(read) => {
            StepResult::SequencesRead(read.sequences.iter().map(sequences::position_from_wire).collect())
        }
        v1::step_report::Result::DatabaseTakenOver(taken) => {
            StepResult::DatabaseTakenOver(super::adoption::taken_over_from_wire(taken)?)
        }
        v1::step_report::Result::StatementsCleared(_) => StepResult::StatementsCleared,
        v1::step_report::Result::InvalidIndexes(invalid) => {
            if invalid.oids.len() > INVALID_INDEXES_MAX {
                let why = format!("at most {INVALID_INDEXES_MAX} are allowed");
                return Err(BadField::new("invalid_indexes.oids", why));
            }
            StepResult::InvalidIndexes(invalid.oids)
        }
        v1::step_report::Result::SourceClosed(closed) => StepResult::SourceClosed(closed.elapsed_ms),
        v1::step_report::Result::MovePlanned(plan) => StepResult::MovePlanned(online::plan_from_wire(&plan)),
        v1::step_report::Result::ChangesPublished(published) => online::published_from_wire(published)?,
        v1::step_report::Result::ServerReplaced(replaced) => {
            let micros = replaced.data_time.as_ref().and_then(time::micros);
            let micros = micros.ok_or_else(|| BadField::new("server_replaced.data_time", "is required"))?;
            StepResult::ServerReplaced(Stamp(micros.unsigned_abs() / 1_000))
        }
        v1::step_report::Result::SchemaChanged(changed) => {
            StepResult::SchemaChanged(migration::changed_from_wire(changed)?)
        }
        v1::step_report::Result::BranchApplied(applied) => {
            StepResult::BranchApplied(Box::new(crate::branch::applied_from_wire(applied)?))
        }
        v1::step_report::Result::DriftChecked(checked) => {
            StepResult::DriftChecked(migration::checked_from_wire(&checked))
        }
        v1::step_report::Result::DatabaseLoaded(loaded) => {
            line("database_loaded.schema_checksum", &loaded.schema_checksum, CHECKSUM_BYTES_MAX)?;
            StepResult::DatabaseLoaded(Loaded {
                schema_version: loaded.schema_version,
                schema_checksum: loaded.schema_checksum,
                connections: loaded.connections,
                rows: loaded.rows,
                later_versions: loaded.later_versions.into_iter().take(LATER_VERSIONS_MAX).collect(),
                differences: loaded
                    .differences
                    .iter()
                    .take(differences::KEPT_MAX)
                    .map(|one| plain(one).chars().take(DIFFERENCE_CHARS_MAX).collect())
                    .collect(),
                settings: (loaded.database_settings.into_iter())
                    .filter_map(|(name, value)| Some((database_settings::check(&name, &value).ok()?, value)))
                    .collect(),
            })
        }
    })
}
