//! The warnings of `reeve schema push` about the versions that it adds.

use std::collections::BTreeMap;

use reeve_client::v1;
use reeve_schema::roles::{Role, RoleMap};
use reeve_schema::{Folder, RoleNote, lint, syntax_errors};
use serde::Serialize;

use crate::failure::Failure;
use crate::session::Session;

/// At most this many warnings are printed as text. The JSON output has all of them.
const SHOWN_MAX: usize = 30;

/// A migration statement that could harm a database that is in use.
#[derive(Debug, Serialize)]
pub struct Warning {
    path: String,
    line: u32,
    harm: &'static str,
    rule: String,
    message: &'static str,
}

/// Checks the added versions, and prints and returns the warnings.
pub(super) fn report(session: &Session, folder: &Folder, added: &[String]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for version in folder.versions.iter().filter(|version| added.contains(&version.name)) {
        warnings.extend(lint(&version.file, &version.up));
        let path = &version.down_file.as_ref().unwrap_or(&version.file).path;
        let errors = match version.down(folder.layout) {
            Ok(Some(script)) if script.statements.is_empty() => {
                session.say(&format!(
                    "warning: {path}: the down script is empty, so a rollback undoes nothing, and \
                     the next rollout runs this version a second time"
                ));
                Vec::new()
            }
            Ok(script) => script.map(|script| syntax_errors(path, &script.statements)).unwrap_or_default(),
            Err(error) => vec![error.to_string()],
        };
        if let Some(error) = errors.first() {
            session.say(&format!("warning: this down script cannot run: {error}"));
        }
    }
    // If there are too many warnings, show the last ones. In a long history, only the newest versions will run on
    // live tenants.
    let hidden = warnings.len().saturating_sub(SHOWN_MAX);
    if hidden > 0 {
        session.say(&format!(
            "warning: {hidden} warnings about earlier versions are left out; -o json lists all"
        ));
    }
    for warning in &warnings[hidden..] {
        session.say(&format!("warning: {warning}"));
    }
    let view = |warning: reeve_schema::Warning| Warning {
        path: warning.path,
        line: warning.line,
        harm: warning.harm.name(),
        rule: warning.rule,
        message: warning.message,
    };
    warnings.into_iter().map(view).collect()
}

/// Checks the statements about roles and grants in the files. Warns if a statement will not have its full effect in a
/// tenant. Refuses the push if a role would end up with more access than the statement intends.
pub(super) fn about_roles(
    session: &Session,
    folder: &Folder,
    added: &[String],
    options: &v1::ChannelOptions,
) -> Result<(), Failure> {
    let roles = RoleMap::new(&options.roles);
    for names in [Role::Application, Role::Reader]
        .map(|role| roles.names_of(role))
        .iter()
        .filter(|names| names.len() > 1)
    {
        session.complain(&format!(
            "warning: {} map to the same role in a tenant, so that role gets all of their grants and policies",
            names.join(" and ")
        ));
    }
    let new = folder.versions.iter().filter(|version| added.contains(&version.name));
    let mut places: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in folder.bootstrap.iter().chain(new).chain(&folder.repeatables).chain(&folder.seeds) {
        for (line, note) in &file.up.role_notes {
            let place = format!("{}:{line}", file.file.path);
            let warning = match note {
                RoleNote::PartialGrant | RoleNote::RevokesColumn | RoleNote::RevokesDefaultInSchema if options.grants == "stated" => continue,
                RoleNote::RevokesDefaultInSchema => {
                    let failure = Failure::usage(place, "automatic grants cover all schemas, so revoking default privileges in one schema has no effect");
                    return Err(failure.fix("push with --grants stated"));
                }
                RoleNote::WiderOwner(role) => {
                    let failure = Failure::usage(place, format!("{role} cannot own a view or a function; the object would belong to the tenant's owner role instead, and run with that role's privileges"));
                    return Err(failure.fix(format!("if that is acceptable, push with --role {role}=owner")));
                }
                RoleNote::PartialGrant => "this grants the application only some privileges, but automatic grants add the others; to give it only the privileges that the files grant, push with --grants stated".to_owned(),
                RoleNote::RevokesColumn => "revoking a privilege on a column has no effect while the application has \
                    that privilege on the whole table; \
                    revoke it on the table, and grant it on the other columns".to_owned(),
                RoleNote::NameInText(role) => format!("'{role}' appears here in text that is not rewritten, such as a function body; a tenant has no role with that name"),
                RoleNote::Skipped => "skipped: Reeve sets the attributes, settings and members of a tenant's roles, and their privileges on the database".to_owned(),
                RoleNote::GrantsCreate => "CREATE on a schema is not granted: only migrations create objects".to_owned(),
                RoleNote::Unmapped(role) => format!("this block names the role {}, which a tenant does not have; map it with --role", role.escape_debug()),
            };
            places.entry(warning).or_default().push(place);
        }
    }
    for (warning, places) in places {
        let more = if places.len() > 1 { format!(" and {} more", places.len() - 1) } else { String::new() };
        session.complain(&format!("warning: {}{more}: {warning}", places[0]));
    }
    Ok(())
}
