//! The calls that push a channel.

use std::cell::OnceCell;
use std::path::Path;

use reeve_client::v1;
use reeve_domain::consequence::{self, Consequence, some_names};
use reeve_schema::Folder;
use serde_json::Value;

use super::Channel;
use super::rollout::{Rollout, Status};
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kind::{Change, Findings};
use crate::commands::schema::declared::{self, Declared};
use crate::failure::Failure;
use crate::output::ToJson;
use crate::session::Session;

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
        let (pushed, gap) = self.declared.check(session, &self.name, before, folder).await?;
        let mut findings =
            Findings { differences: changed_files(before, folder, &pushed), ..Findings::default() };
        findings.not_checked.extend(gap);
        if pushed.changed && !self.changes_fields && findings.differences.is_empty() {
            findings.differences.push(changed("migrations"));
        }
        let Some(rollout) = self.rollout.as_ref().filter(|_| self.current.is_some()) else {
            return Ok(findings);
        };
        let adds_versions = !pushed.added_versions.is_empty();
        let status = Status::read(session, &self.name, rollout).await?;
        let migrates_all = adds_versions || pushed.repeatables_changed || self.changes_applied_options;
        findings.differences.extend(status.differences(migrates_all));
        if let Some(version) = status.held_at().filter(|_| !adds_versions) {
            session.print_warning(&format!(
                "warning: channel {0} stays at version {version}, where its last rollout left it; \
                 `reeve rollout start {0}` migrates it to the newest",
                self.name
            ));
        }
        if status.due(migrates_all).is_empty() {
            return Ok(findings);
        }
        session.check_consequences(possible_loss(folder, &pushed.added_versions).as_slice(), true)?;
        if before.layout.is_empty() || status.open.is_some() {
            findings
                .not_checked
                .push("the rollout, which the registry can check only when it can start".to_owned());
        } else {
            rollout.start(session, &self.name, &status, true).await?;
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
        self.declared.push(session, &self.name, before, self.folder(session, before)?).await?;
        if let Some(rollout) = &self.rollout {
            rollout.run(session, &self.name).await?;
        }
        Ok(Findings::default())
    }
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

/// Agents can look for values only in what pushed files drop. The rollout is refused if they find some.
pub(super) fn possible_loss(folder: &Folder, added: &[String]) -> Option<Consequence> {
    let versions = folder.versions.iter().filter(|version| added.contains(&version.name));
    let dropped =
        some_names(versions.flat_map(|version| &version.up.statements).flat_map(|one| &one.removes));
    (!dropped.is_empty()).then(|| {
        consequence::Kind::DataLoss.perhaps(format!(
            "the new migrations drop {dropped}, which is checked for values after the push and before the rollout"
        ))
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
