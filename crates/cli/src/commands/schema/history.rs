//! The flags of `reeve schema push` that change a channel's version history: repair, squash and out-of-order.

use clap::Args;
use reeve_client::v1;
use reeve_schema::squash::{self, Squash, Stored};
use reeve_schema::{Folder, Layout};
use serde::Serialize;

use crate::failure::Failure;

#[derive(Debug, Default, Args)]
pub(super) struct HistoryArgs {
    /// Accept changes to files that tenants have already applied
    ///
    /// A tenant that has already applied the file does not run it again. The other tenants run the changed file.
    #[arg(long)]
    repair: bool,
    /// Use the folder's first file as a baseline
    ///
    /// The baseline replaces the channel's oldest versions, whose files were removed from the folder.
    #[arg(long)]
    squash: bool,
    /// Accept a new version that sorts before a version that was already pushed
    ///
    /// The new version is applied after the versions that were already pushed.
    #[arg(long)]
    allow_out_of_order: bool,
}

/// How a push changes its channel's history.
#[derive(Debug, Default)]
pub(crate) struct Changes<'a> {
    pub(super) repair: Vec<String>,
    pub(super) squash: Option<Squash<'a>>,
    pub(super) out_of_order: bool,
}

/// The changes to the history, for the output.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) repaired_versions: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) baseline: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) baseline_versions: Vec<String>,
}

impl HistoryArgs {
    /// Computes how a push of `folder` changes the history. On the first push, `channel` has only default values.
    pub(super) fn changes<'a>(
        &self,
        folder: &'a Folder,
        channel: &v1::SchemaChannel,
    ) -> Result<Changes<'a>, Failure> {
        if self.allow_out_of_order && folder.layout == Layout::GolangMigrate {
            let why = "its history table holds only one version number, so it cannot record that a lower version ran later";
            let failure = Failure::usage("golang-migrate cannot run migrations out of order", why);
            return Err(failure.fix("renumber the new file so that it comes last"));
        }
        let versions: Vec<Stored<'_>> = channel.versions.iter().map(stored).collect();
        let baseline = channel.baseline.as_ref().map(stored);
        let squash = squash::plan(folder, &versions, baseline, &channel.baseline_versions, self.squash);
        let squash =
            squash.map_err(|error| Failure::usage("the folder cannot be squashed", error.to_string()))?;
        let files = match &squash {
            Some(squash) => squash.versions.clone(),
            None => folder.versions.iter().collect(),
        };
        let mut repair = Vec::new();
        for file in files.iter().copied().chain(squash.iter().map(|squash| squash.baseline)) {
            // A baseline may have the same name as a version that it replaces, so compare it only with the stored
            // baseline.
            let is_baseline = squash.as_ref().is_some_and(|squash| squash.baseline.name == file.name);
            let candidates = versions.iter().filter(|_| !is_baseline).chain(&baseline);
            let mut namesakes = candidates.filter(|old| old.name == file.name).peekable();
            if self.repair
                && namesakes.peek().is_some()
                && !namesakes.any(|old| file.file.matches(old.checksum))
            {
                repair.push(file.name.clone());
            }
        }
        // If an earlier push added a version out of order, the channel and the folder list the versions in different
        // orders. Accept that existing difference without `--allow-out-of-order`.
        let places = files.iter().filter_map(|file| versions.iter().position(|old| old.name == file.name));
        let is_sorted_by_name = !matches!(folder.layout, Layout::Manifest | Layout::GolangMigrate);
        let out_of_order = self.allow_out_of_order || (is_sorted_by_name && !places.is_sorted());
        Ok(Changes { repair, squash, out_of_order })
    }

    /// Returns warnings about files that the push skips or removes.
    pub(super) fn warnings(&self, folder: &Folder, channel: &v1::SchemaChannel) -> Vec<String> {
        let mut warnings = Vec::new();
        let names = channel.repeatables.iter().map(|old| old.name.as_str());
        let removed: Vec<&str> =
            names.filter(|name| folder.repeatables.iter().all(|new| new.name != *name)).collect();
        if !removed.is_empty() {
            warnings.push(format!(
                "this push removes {} from the channel: new tenants will not run them, and existing tenants keep what \
                 those files created. If that is a mistake, push again with the files, and with every --location",
                removed.join(", ")
            ));
        }
        let first = channel.versions.first().map(|first| &first.name);
        let is_below_start =
            self.allow_out_of_order && !folder.squashed.is_empty() && folder.layout == Layout::Flyway;
        if let Some(first) = first.filter(|first| is_below_start && first.starts_with('B')) {
            warnings.push(format!(
                "the channel begins with {first}, so no tenant runs a file with that number or a lower one; if a \
                 file was merged late, give it a higher number"
            ));
        }
        warnings
    }
}

impl Changes<'_> {
    /// The changes for the output. Omits the baseline if the channel already has it.
    pub(super) fn report(&self, channel: &v1::SchemaChannel) -> Report {
        let is_new = |squash: &&Squash<'_>| {
            let name = channel.baseline.as_ref().map(|old| &old.name);
            name != Some(&squash.baseline.name) || squash.stands_for != channel.baseline_versions
        };
        let squash = self.squash.as_ref().filter(is_new);
        Report {
            repaired_versions: self.repair.clone(),
            baseline: squash.map(|squash| squash.baseline.name.clone()),
            baseline_versions: squash.map_or_else(Vec::new, |squash| squash.stands_for.clone()),
        }
    }
}

/// Describes a baseline and the versions that it replaces, such as `B2__all, for V1__a to V2__b`.
pub(super) fn describe_baseline(name: Option<&String>, versions: &[String]) -> String {
    match (name, versions) {
        (Some(name), [only]) => format!("{name}, for {only}"),
        (Some(name), [first, .., last]) => {
            format!("{name}, for {} versions, {first} to {last}", versions.len())
        }
        _ => String::new(),
    }
}

fn stored(migration: &v1::SchemaMigration) -> Stored<'_> {
    Stored { name: &migration.name, checksum: migration.file.as_ref().map_or("", |file| &file.checksum) }
}
