//! The step `compare_backup`: lists how a tenant's database differs from a backup. The list shows which changes would
//! be lost if the backup were restored.

use reeve_database::backup::differences::{self, Differences};
use reeve_database::backup::{compare, contents};
use reeve_database::{provision, roles};
use reeve_domain::machine::frozen_text::NOT_CHECKED;
use reeve_host::outcome::{Outcome, Proof, StepResult};
use reeve_proto::v1::BackupRef;

use super::Services;
use crate::steps::Context;
use crate::stores::access;

/// The maximum number of differences to list. An operation keeps only 64 lines of a step's proof.
const LINES_MAX: usize = 50;
const UNCHECKED_BYTES_MAX: usize = 300;

pub(super) async fn list(services: &Services, context: &Context<'_>, backup: &BackupRef) -> StepResult {
    let repository = access::existing(&services.api, backup).await?;
    let manifest = repository.manifest(&backup.backup_id).await?;
    let source = compare::Source {
        masked_rows: None,
        manifest: Some(&manifest),
        recorded: manifest.contents.as_ref().filter(|recorded| recorded.version == contents::VERSION),
    };
    let database = &context.hosting.server().database(&context.tenant.id);
    if !provision::exists(context.hosting.server(), &context.tenant.id).await? {
        return Ok(Outcome::Done(Proof::of(format!("{NOT_CHECKED}the server lacks the tenant's database"))));
    }
    roles::admit_dump(context.hosting.server(), database).await?;
    context.progress.note("comparing");
    let mut found = Differences::default();
    source.compare_rows(context.hosting.server(), context.progress, database, &mut found).await?;
    source.compare_definitions(context.hosting.server(), database, &mut found).await?;

    let mut lines: Vec<String> = found.all().iter().take(LINES_MAX).cloned().collect();
    if !found.unchecked.is_empty() {
        lines.push(format!("{NOT_CHECKED}{}", differences::list(&found.unchecked, UNCHECKED_BYTES_MAX)));
    }
    lines.push(match found.all().len() {
        0 => "nothing that was checked has changed since the move's backup".to_owned(),
        count => format!("objects that have changed since the move's backup: {count}"),
    });
    Ok(Outcome::Done(Proof { lines, ..Proof::default() }))
}
