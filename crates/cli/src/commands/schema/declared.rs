//! Pushes a channel as the fleet's file describes it, with the checks of `reeve schema push`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use reeve_client::v1;
use reeve_schema::{Folder, Layout};

use super::folder_args::FolderArgs;
use super::upload::PushOptions;
use super::{push, trial, upload, warnings};
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// A migration folder with all of its channel's settings. Unlike with the flags, the channel loses the seeds and
/// options that this lacks.
pub(crate) struct Declared {
    pub dir: PathBuf,
    pub seed: Option<PathBuf>,
    pub bootstrap: Option<PathBuf>,
    pub placeholders: BTreeMap<String, String>,
    pub layout: Option<Layout>,
    pub search_path: Vec<String>,
    pub history_table: String,
    pub large_objects: bool,
    pub options: v1::ChannelOptions,
}

/// A push that has passed its checks.
pub(crate) struct Checked {
    pub request: v1::PushSchemaRequest,
    /// What it would change.
    pub pushed: v1::PushSchemaResponse,
    pub not_checked: Option<String>,
}

/// In each method, `before` has only default values if the channel has never been pushed.
impl Declared {
    pub(crate) fn read(&self, session: &Session, before: &v1::SchemaChannel) -> Result<Folder, Failure> {
        FolderArgs::declared(self).read(session, before, &self.dir)
    }

    /// The push replaces the versions that the folder has changed or lacks, if no tenant has applied them.
    pub(crate) async fn check(
        &self,
        session: &Session,
        name: &str,
        before: &v1::SchemaChannel,
        folder: &Folder,
    ) -> Result<Checked, Failure> {
        let args = FolderArgs::declared(self);
        let options = args.push_options(session, before, folder).await?;
        let replacing = PushOptions { replace: true, ..args.push_options(session, before, folder).await? };
        let api = session.api()?;
        // Policies and the audit log treat a replacement differently, so it is not asked for without need.
        let mut planned = match upload::plan(api, name, folder, &options).await {
            Err(failure) if failure.exit == Exit::Usage && keeps_baseline(before, folder) => {
                upload::plan(api, name, folder, &replacing).await?
            }
            planned => planned?,
        };
        if !planned.plan.changed {
            return Ok(Checked { request: planned.request, pushed: planned.plan, not_checked: None });
        }
        args.review(session, before, folder, &planned.plan.added_versions, true)?;
        let check = push::check(session, folder, &mut planned).await?;
        let has_tenants = planned.plan.schema.as_ref().is_none_or(|schema| schema.tenant_count > 0);
        warnings::report(session, folder, &planned.plan.added_versions, has_tenants);
        for warning in args.history.warnings(folder, before) {
            session.print_warning(&format!("warning: channel {name}: {warning}"));
        }
        Ok(Checked { request: planned.request, pushed: planned.plan, not_checked: check.gap() })
    }

    /// Pushes a folder that has passed [`Declared::check`].
    pub(crate) async fn push(
        &self,
        session: &Session,
        name: &str,
        before: &v1::SchemaChannel,
        folder: &Folder,
        replace: bool,
    ) -> Result<(), Failure> {
        let options = FolderArgs::declared(self).push_options(session, before, folder).await?;
        let options = PushOptions { replace, ..options };
        upload::push_folder(session.api()?, name, folder, &options).await.map(drop)
    }
}

/// A replacing push may change or remove the baseline even if tenants were created from it.
pub(crate) fn keeps_baseline(before: &v1::SchemaChannel, folder: &Folder) -> bool {
    before.baseline.as_ref().is_none_or(|stored| {
        let checksum = stored.file.as_ref().map_or("", |file| &file.checksum);
        folder.versions.iter().any(|one| one.name == stored.name && one.file.matches(checksum))
    })
}

/// Gives a channel the settings of `wanted`, which has the channel's stored files. A dry run includes a trial, and
/// returns what could not be checked.
pub(crate) async fn push_settings(
    session: &Session,
    wanted: v1::SchemaChannel,
    validate_only: bool,
) -> Result<Option<String>, Failure> {
    let request = v1::PushSchemaRequest {
        request_id: reeve_client::request_id(),
        channel: wanted.name,
        layout: wanted.layout,
        versions: wanted.versions,
        repeatables: wanted.repeatables,
        large_objects: wanted.large_objects,
        search_path: wanted.search_path,
        history_table: wanted.history_table,
        options: wanted.options,
        validate_only,
        ..Default::default()
    };
    let api = session.api()?;
    api.schemas().push_schema(session.ask(request.clone())).await?;
    if !validate_only {
        return Ok(None);
    }
    let request = v1::PushSchemaRequest { request_id: reeve_client::request_id(), trial: true, ..request };
    let response = api.schemas().push_schema(session.ask(request)).await;
    match trial::started(response.map(|response| response.into_inner().trial_operation))? {
        Ok(id) => trial::verdict(session, &id).await.map(|()| None),
        Err(why) => Ok(Some(format!("the files were not run: {why}"))),
    }
}
