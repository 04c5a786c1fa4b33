//! The warnings of `reeve schema push` about the versions that it adds.

use std::collections::BTreeMap;

use reeve_client::v1;
use reeve_schema::roles::{Role, RoleMap, flag};
use reeve_schema::{Action, Folder, RoleNote, STATISTICS, lint, syntax_errors};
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

/// Checks the added versions, and returns the warnings. Prints them only if the channel has tenants, because a new
/// tenant runs its migrations before it is in use.
pub(super) fn report(
    session: &Session,
    folder: &Folder,
    added: &[String],
    has_tenants: bool,
) -> Vec<Warning> {
    let mut warnings: Vec<reeve_schema::Warning> = Vec::new();
    for version in folder.versions.iter().filter(|version| added.contains(&version.name)) {
        warnings.extend(lint(&version.file, &version.up));
        let path = &version.down_file.as_ref().unwrap_or(&version.file).path;
        let errors = match version.down(folder.layout) {
            Ok(Some(script)) if script.statements.is_empty() => {
                session.print_note(&format!(
                    "warning: {path}: the down script is empty, so a rollback undoes nothing, and \
                     the next rollout runs this version a second time"
                ));
                Vec::new()
            }
            Ok(script) => script.map(|script| syntax_errors(path, &script.statements)).unwrap_or_default(),
            Err(error) => vec![error.to_string()],
        };
        if let Some(error) = errors.first() {
            session.print_note(&format!("warning: this down script cannot run: {error}"));
        }
    }
    // If there are too many warnings, show the last ones. In a long history, only the newest versions will run on
    // live tenants.
    let printed = if has_tenants { warnings.as_slice() } else { &[] };
    let hidden = printed.len().saturating_sub(SHOWN_MAX);
    if hidden > 0 {
        session.print_note(&format!(
            "warning: {hidden} warnings about earlier versions are left out; -o json lists all"
        ));
    }
    for warning in &printed[hidden..] {
        session.print_note(&format!("warning: {warning}"));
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

/// Warns if an added version creates the extension that a tenant usually does not get.
pub(super) fn about_statistics(session: &Session, folder: &Folder, added: &[String]) {
    for version in folder.versions.iter().filter(|version| added.contains(&version.name)) {
        for statement in &version.up.statements {
            if matches!(&statement.action, Action::CreateExtension(extension) if extension.name == STATISTICS)
            {
                session.print_warning(&format!(
                    "warning: {}:{}: {STATISTICS} is left out, unless the agent's isolation.extensions lists it; \
                     `reeve tenant activity` shows a tenant's statements without it",
                    version.file.path, statement.line
                ));
            }
        }
    }
}

/// Checks the statements about roles and grants in the files. Warns if a statement will not have its full effect in a
/// tenant. Refuses the push if a role would end up with more access than the statement intends.
///
/// If the push changes the role map (`is_remapped`), the earlier versions are also searched for the mapped names.
pub(super) fn about_roles(
    session: &Session,
    folder: &Folder,
    added: &[String],
    options: &v1::ChannelOptions,
    is_remapped: bool,
) -> Result<(), Failure> {
    let roles = RoleMap::new(&options.roles);
    for names in [Role::Application, Role::Reader]
        .map(|role| roles.names_of(role))
        .iter()
        .filter(|names| names.len() > 1)
    {
        session.print_warning(&format!(
            "warning: {} map to the same role in a tenant, so that role gets all of their grants and policies",
            names.join(" and ")
        ));
    }
    let mut places: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for file in
        folder.bootstrap.iter().chain(&folder.versions).chain(&folder.repeatables).chain(&folder.seeds)
    {
        let is_earlier =
            folder.versions.iter().any(|one| std::ptr::eq(one, file)) && !added.contains(&file.name);
        for (line, note) in &file.up.role_notes {
            if is_earlier && !(is_remapped && matches!(note, RoleNote::NameInText(_))) {
                continue;
            }
            let place = format!("{}:{line}", file.file.path);
            let warning = match note {
                RoleNote::PartialGrant | RoleNote::RevokesColumn | RoleNote::RevokesDefaultInSchema if options.grants == "stated" => continue,
                RoleNote::RevokesDefaultInSchema => {
                    let failure = Failure::usage(place, "automatic grants cover all schemas, so revoking default privileges in one schema has no effect");
                    return Err(failure.fix("push with --grants stated"));
                }
                RoleNote::WiderOwner(role) => {
                    let failure = Failure::usage(place, format!("{role} cannot own a view or a function; the object would belong to the tenant's owner role instead, and run with that role's privileges"));
                    return Err(failure.fix(format!("if that is acceptable, push with {}", flag(role, "owner"))));
                }
                RoleNote::PartialGrant => "this grants the application only some privileges, but in a tenant that Reeve creates, automatic grants add the others; to give it only the privileges that the files grant, push with --grants stated".to_owned(),
                RoleNote::RevokesColumn => "revoking a privilege on a column has no effect while the application has \
                    that privilege on the whole table; \
                    revoke it on the table, and grant it on the other columns".to_owned(),
                RoleNote::NameInText(role) => name_in_text(role, &roles),
                // The module `current_user` refuses these.
                RoleNote::UsesLoginName => continue,
                RoleNote::CreatesDatabase => "skipped: Reeve creates each tenant's database; choose its locale with `reeve tenant create --locale`".to_owned(),
                RoleNote::SetsDatabase => "skipped: give a setting of the database with --database-setting NAME=VALUE, or with --search-path".to_owned(),
                RoleNote::Skipped => "skipped: Reeve sets the attributes, settings and members of a tenant's roles, and their privileges on the database".to_owned(),
                RoleNote::GrantsCreate => "CREATE on a schema is not granted: only migrations create objects".to_owned(),
                RoleNote::Unmapped(role) => format!("this block names the role {}, which a tenant does not have; map it with {} (or reader, owner or none)", role.escape_debug(), flag(role, "application")),
            };
            places.entry(warning).or_default().push(place);
        }
    }
    for (warning, places) in places {
        let more = if places.len() > 1 { format!(" and {} more", places.len() - 1) } else { String::new() };
        session.print_warning(&format!("warning: {}{more}: {warning}", places[0]));
    }
    Ok(())
}

fn name_in_text(name: &str, roles: &RoleMap) -> String {
    let mut warning = format!(
        "'{name}' appears here in text that is not rewritten. A tenant has no role with that name, so a comparison \
         with current_user never matches, and a command fails. In a policy, write TO {name}. In a function or view, \
         test a privilege with has_table_privilege(), and move grants into a migration"
    );
    if roles.get(name) == Some(Role::Owner) {
        warning += &format!(
            ". If your application connected as {name}, also push with {}",
            flag(name, "application")
        );
    }
    warning
}
