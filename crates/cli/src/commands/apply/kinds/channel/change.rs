//! The calls that push a channel.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeSet;
use std::path::Path;

use reeve_client::v1;
use reeve_domain::consequence::{self, Consequence, some_names};
use reeve_schema::Folder;
use serde_json::Value;

use super::Channel;
use super::rollout::{self, Rollout, Status};
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{Change, Findings};
use crate::commands::cdc;
use crate::commands::schema::declared::{self, Checked, Declared};
use crate::failure::{Exit, Failure};
use crate::output::ToJson;
use crate::session::{Session, if_allowed};

/// The list of more files may not fit into the request that checks a rollout.
const CHECKED_FILES_MAX: usize = 1_500;

/// Pushes a folder, and rolls it out.
pub(super) struct Push {
    name: String,
    declared: Declared,
    /// `None` for a new channel.
    current: Option<Channel>,
    /// The plan shows a difference without the dry run.
    changes_fields: bool,
    /// The push gives existing tenants work even if no file changes.
    changes_applied_options: bool,
    /// `None` if it is manual.
    rollout: Option<Rollout>,
    /// Read once, so that the pushed files are those that were checked.
    folder: OnceCell<Folder>,
    /// Found by the check: the push replaces versions that no tenant has applied.
    replaces: Cell<bool>,
    /// Found by the check: the id of the failed rollout of such a version.
    aborts: OnceCell<String>,
}

impl Push {
    pub fn new(dir: &Path, wanted: &Channel, current: Option<&Channel>) -> Push {
        Push {
            name: wanted.name.clone(),
            declared: Declared {
                dir: dir.to_owned(),
                seed: wanted.seed.clone(),
                bootstrap: wanted.options.bootstrap.clone(),
                placeholders: wanted.placeholders.clone(),
                layout: wanted.layout.parse().ok(),
                search_path: wanted.search_path.clone(),
                history_table: wanted.history_table.clone(),
                large_objects: wanted.large_objects.is_some(),
                options: wanted.options.wire(),
            },
            current: current.cloned(),
            changes_fields: current.to_json() != wanted.to_json(),
            changes_applied_options: current
                .is_some_and(|one| one.options.applied() != wanted.options.applied()),
            rollout: Some(wanted.rollout.clone().unwrap_or_default()).filter(|rollout| !rollout.manual),
            folder: OnceCell::new(),
            replaces: Cell::new(false),
            aborts: OnceCell::new(),
        }
    }

    fn folder(&self, session: &Session, before: &v1::SchemaChannel) -> Result<&Folder, Failure> {
        if let Some(folder) = self.folder.get() {
            return Ok(folder);
        }
        let read = self.declared.read(session, before)?;
        Ok(self.folder.get_or_init(|| read))
    }

    async fn check(&self, session: &Session, before: &v1::SchemaChannel) -> Result<Findings, Failure> {
        let folder = self.folder(session, before)?;
        let Checked { request, pushed, not_checked } =
            self.declared.check(session, &self.name, before, folder).await?;
        self.replaces.set(request.replace);
        let mut findings =
            Findings { differences: changed_files(before, folder, &pushed), ..Findings::default() };
        findings.not_checked.extend(not_checked);
        if pushed.changed && !self.changes_fields && findings.differences.is_empty() {
            findings.differences.push(changed("migrations"));
        }
        let Some(rollout) = self.rollout.as_ref().filter(|_| self.current.is_some()) else {
            return Ok(findings);
        };
        let mut status = Status::read(session, &self.name, rollout).await?;
        status.assume(&pushed, self.changes_applied_options);
        if let Some(failed) = status.take_failed(kept(before, &pushed)) {
            rollout::abort(session, &failed, true).await?;
            findings.differences.push(Difference {
                field: "rollout".to_owned(),
                from: format!("{failed} is paused").into(),
                to: "aborted, because its version is replaced".into(),
            });
            self.aborts.get_or_init(|| failed);
        }
        findings.differences.extend(status.differences());
        if let Some(version) = status.held_at() {
            session.print_warning(&format!(
                "warning: channel {0} stays at version {version}, where its last rollout left it; \
                 `reeve rollout start {0}` migrates it to the newest",
                self.name
            ));
        }
        if status.due().is_empty() {
            return Ok(findings);
        }
        match if_allowed(cdc::list(session, "", "").await)? {
            Some(streams) => findings.not_checked.extend(masked_streams(&streams, &status.due())),
            None => findings
                .not_checked
                .push("whether it stops a masked stream, because you may not read streams".to_owned()),
        }
        let fits =
            request.versions.len() + request.repeatables.len() + request.seeds.len() <= CHECKED_FILES_MAX;
        if status.open.is_some() && !pushed.changed {
            findings.not_checked.push("the rollout, which is open already".to_owned());
        } else if fits || !pushed.changed {
            rollout.check_start(session, &self.name, &status, fits.then_some(request)).await?;
        } else {
            session.check_consequences(possible_loss(folder, &pushed.added_versions).as_slice(), true)?;
            findings.not_checked.push("the rollout, because the channel has too many files".to_owned());
        }
        Ok(findings)
    }
}

impl Change for Push {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let unpushed = v1::SchemaChannel::default();
        let before = self.current.as_ref().map_or(&unpushed, |current| &current.stored);
        if validate_only {
            return self.check(session, before).await;
        }
        // After the push, a repeated run could no longer tell that the rollout's version was replaced.
        if let Some(failed) = self.aborts.get() {
            rollout::abort(session, failed, false).await?;
        }
        let folder = self.folder(session, before)?;
        self.declared.push(session, &self.name, before, folder, self.replaces.get()).await?;
        if let Some(rollout) = &self.rollout {
            rollout.run(session, &self.name).await.map_err(offer_correction)?;
        }
        Ok(Findings::default())
    }
}

fn offer_correction(failure: Failure) -> Failure {
    if failure.exit != Exit::NeedsPerson {
        return failure;
    }
    let correct = "if a migration is wrong and no tenant has applied it, correct its file";
    let fix = match failure.fix.as_str() {
        "" => correct.to_owned(),
        other => format!("{correct}; otherwise {other}"),
    };
    failure.fix(fix)
}

/// What is not checked for the masked streams of the tenants to migrate. Only an agent compares rules with tables.
pub(super) fn masked_streams(streams: &[v1::Stream], slugs: &[&str]) -> Option<String> {
    let masked = streams.iter().filter(|one| one.masked && slugs.contains(&one.tenant.as_str()));
    let ids: BTreeSet<&String> =
        masked.map(|one| if one.parent_id.is_empty() { &one.id } else { &one.parent_id }).collect();
    (!ids.is_empty()).then(|| {
        format!("whether the masking rules of stream {} cover the new schema; a column without a rule stops the stream", some_names(ids))
    })
}

/// How many of the channel's versions the push keeps.
fn kept(before: &v1::SchemaChannel, pushed: &v1::PushSchemaResponse) -> usize {
    before.versions.len().saturating_sub(pushed.replaced_count as usize)
}

fn changed(field: &str) -> Difference {
    Difference { field: field.to_owned(), from: "as pushed".into(), to: "changed".into() }
}

pub(super) fn changed_files(
    before: &v1::SchemaChannel,
    folder: &Folder,
    pushed: &v1::PushSchemaResponse,
) -> Vec<Difference> {
    let mut found = Vec::new();
    let replaced: Vec<&String> =
        before.versions[kept(before, pushed)..].iter().map(|one| &one.name).collect();
    if !replaced.is_empty() {
        found.push(Difference {
            field: "unapplied_versions".to_owned(),
            from: replaced.to_json(),
            to: Value::Null,
        });
    }
    if !pushed.added_versions.is_empty() {
        found.push(Difference {
            field: "versions".to_owned(),
            from: Value::Null,
            to: pushed.added_versions.to_json(),
        });
    }
    let stored = before.options.as_ref().and_then(|options| options.bootstrap.as_ref());
    let stored = stored.and_then(|script| script.file.as_ref()).map(|file| file.checksum.clone());
    let bootstrap_changed = stored != folder.bootstrap.as_ref().map(|script| script.file.checksum());
    for (field, is_changed, had_files, has_files) in [
        ("down_scripts", pushed.down_script_count > 0, true, true),
        (
            "repeatables",
            pushed.repeatables_changed,
            !before.repeatables.is_empty(),
            !folder.repeatables.is_empty(),
        ),
        ("seed", pushed.seeds_changed, !before.seeds.is_empty(), !folder.seeds.is_empty()),
        ("options.bootstrap", bootstrap_changed, stored.is_some(), folder.bootstrap.is_some()),
    ] {
        found.extend(is_changed.then(|| match (had_files, has_files) {
            (false, _) => Difference { from: Value::Null, to: "new".into(), ..changed(field) },
            (_, false) => Difference { to: Value::Null, ..changed(field) },
            _ => changed(field),
        }));
    }
    found
}

/// What must be accepted if the registry cannot look for values before the push.
pub(super) fn possible_loss(folder: &Folder, added: &[String]) -> Option<Consequence> {
    let versions = folder.versions.iter().filter(|version| added.contains(&version.name));
    let dropped =
        some_names(versions.flat_map(|version| &version.up.statements).flat_map(|one| &one.removes));
    (!dropped.is_empty()).then(|| {
        consequence::Kind::DataLoss
            .because(format!("the new migrations drop {dropped}, not checked for values"))
    })
}

/// Changes a channel's settings, and keeps its files.
pub(super) struct Settings(v1::SchemaChannel);

impl Settings {
    pub fn new(wanted: &Channel, current: &Channel) -> Settings {
        let stored = current.stored.clone();
        let bootstrap = stored.options.as_ref().and_then(|options| options.bootstrap.clone());
        Settings(v1::SchemaChannel {
            search_path: wanted.search_path.clone(),
            history_table: wanted.history_table.clone(),
            large_objects: wanted.large_objects.is_some(),
            options: Some(v1::ChannelOptions { bootstrap, ..wanted.options.wire() }),
            ..stored
        })
    }
}

impl Change for Settings {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let mut findings = Findings::default();
        findings.not_checked.extend(declared::push_settings(session, self.0.clone(), validate_only).await?);
        Ok(findings)
    }
}
