//! Lists the down scripts and what they drop before a downgrade.

use reeve_client::v1;
use reeve_schema::{Kind, Layout, Migration, Script, callbacks};
use serde::Serialize;

use super::Versions;
use super::show::download_file;
use crate::session::Session;

/// One version's down script.
#[derive(Debug, Serialize)]
pub(crate) struct DownScript {
    pub version: u32,
    pub path: String,
    /// The objects that the script drops, such as "table visit". The entry for a statement that could not be parsed
    /// starts with "not checked".
    pub drops: Vec<String>,
}

/// Reads the down scripts of these versions from the registry.
pub(crate) async fn down_scripts(
    session: &Session,
    versions: &Versions,
    numbers: Vec<u32>,
) -> Vec<DownScript> {
    let mut scripts = Vec::new();
    for version in numbers {
        let listed = versions.get(version).cloned().unwrap_or_default();
        let file = listed.down_file.as_ref().or(listed.file.as_ref());
        let drops = drops(session, &versions.0, &listed).await;
        scripts.push(DownScript {
            version,
            path: file.map_or(format!("version {version}"), |file| file.path.clone()),
            drops: drops.unwrap_or_else(|why| vec![format!("{}{why}", Script::NOT_CHECKED)]),
        });
    }
    scripts
}

async fn drops(
    session: &Session,
    channel: &v1::SchemaChannel,
    listed: &v1::SchemaMigration,
) -> Result<Vec<String>, String> {
    let file = download_file(session, listed.file.as_ref()).await.map_err(|failure| failure.what)?;
    let file = file.ok_or("the channel's files cannot be read")?;
    let down_file =
        download_file(session, listed.down_file.as_ref()).await.map_err(|failure| failure.what)?;
    let parse = || -> Result<Vec<String>, reeve_schema::Error> {
        let layout: Layout = channel.layout.parse()?;
        let roles =
            reeve_schema::roles::RoleMap::new(channel.options.iter().flat_map(|options| &options.roles));
        let migration =
            Migration::parse_with(&roles, layout, Kind::Version, listed.name.clone(), file, down_file)?;
        Ok(migration.down(layout)?.map(|script| script.drops()).unwrap_or_default())
    };
    parse().map_err(|error| error.to_string())
}

/// Lists the scripts and all that they drop. The registry's consequence names only the first few objects.
pub(crate) fn list(session: &Session, versions: &Versions, heading: &str, scripts: &[DownScript]) {
    let mut text = match scripts {
        [] => format!("{heading}. No down script has to run."),
        _ => format!("{heading}. Down scripts, in order:"),
    };
    for script in scripts {
        text.push_str(&format!("\n  {}", script.path));
        for object in &script.drops {
            let verb = if object.starts_with(Script::NOT_CHECKED) { "" } else { "drops " };
            text.push_str(&format!("\n    {verb}{}", object.replace(char::is_control, " ")));
        }
    }
    let mut repeatables = versions.0.repeatables.iter();
    if !scripts.is_empty() && repeatables.any(|one| callbacks::phase(&one.name).is_none()) {
        text.push_str(
            "\nRepeatable files are not reverted: their objects stay as they are, unless a down script drops them. \
             They all run again with the next migration forward.",
        );
    }
    session.print_note(&text);
}
