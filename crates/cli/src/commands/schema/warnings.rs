//! The warnings of `reeve schema push` about the versions that it adds.

use std::collections::BTreeMap;

use reeve_client::v1;
use reeve_schema::roles::{Role, RoleMap};
use reeve_schema::{Folder, RoleNote, lint, syntax_errors};
use serde::Serialize;

use crate::failure::Failure;
use crate::session::Session;

/// The most warnings that are printed as text. The JSON output has all of them.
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

/// Checks the added versions, prints what it finds, and returns it.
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
    // Show the last ones: in a long history, only the newest versions will run on live tenants.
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

/// Checks the files' statements about roles and grants. Warns about those that will have only part of their effect in
/// a tenant, and refuses those that would leave more access than intended.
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
            "warning: {} are one role in a tenant, which has the grants and policies of each",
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
                    let failure = Failure::usage(place, "automatic grants are for all schemas, so revoking default privileges in one has no effect");
                    return Err(failure.fix("push with --grants stated"));
                }
                RoleNote::WiderOwner(role) => {
                    let failure = Failure::usage(place, format!("{role} cannot own a view or a function, which would run with the owner's privileges instead"));
                    return Err(failure.fix(format!("if that is acceptable, push with --role {role}=owner")));
                }
                RoleNote::PartialGrant => "the application is granted some privileges, and has the others automatically; to give it only what the files grant, push with --grants stated".to_owned(),
                RoleNote::RevokesColumn => "revoking a privilege on a column has no effect while the application has \
                    it on the whole table; \
                    revoke it on the table, and grant it on the other columns".to_owned(),
                RoleNote::NameInText(role) => format!("'{role}' is text here, and is not mapped: no role of a tenant has that name"),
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
