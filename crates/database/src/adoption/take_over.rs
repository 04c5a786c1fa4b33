//! Hands an existing database to a tenant's roles. Every part can be repeated, and `release` undoes any part.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::{self, DatabaseSettings};
use reeve_schema::Grants;
use sqlx::{Connection, PgConnection};

use super::REFUSED;
use super::apply::{Editor, is_busy};
use super::gains::Gains;
use super::objects::{Defaults, Grant, Kind, Object, defaults_of, set_defaults};
use super::poolers::Poolers;
use super::record::Record;
use super::renaming::{READ_AND_WRITE, Renaming};
use super::review::{Request, examine};
use super::survey::Survey;
use super::{old_tool, other_owners};
use crate::admission;
use crate::error::Error;
use crate::identifiers::{literal, quoted};
use crate::mutant;
use crate::progress::Progress;
use crate::provision;
use crate::roles::{create_if_missing, joined, migrator};
use crate::schema::ledger::{Ledger, Versions};
use crate::schema::{Channel, baseline, privileges};
use crate::server::{Server, Statement};
use crate::tenant::TenantSpec;

/// What the registry must know of an adopted database.
#[derive(Debug)]
pub struct Kept {
    pub versions: Versions,
    /// The locale and the settings, as far as the registry can store them.
    pub locale: String,
    pub settings: DatabaseSettings,
    pub warnings: Vec<String>,
}

/// Only the first part of [`take_over`]: checks the database, and records the adoption. Returns warnings. The caller can
/// then write HBA rules for the database's name, without which the migration role cannot log in.
pub async fn record_adoption(
    server: &Server,
    tenant: &TenantId,
    request: &Request<'_>,
) -> Result<Vec<String>, Error> {
    match Record::read(server, tenant).await? {
        Some(_) => Ok(Vec::new()),
        None => Ok(begin(server, tenant, request).await?.1),
    }
}

/// Adopts `request.database`. The tenant's roles must exist. Afterwards only the old logins and the migration role can
/// connect, until the caller admits the tenant.
pub async fn take_over(
    server: &Server,
    tenant: &TenantSpec,
    request: &Request<'_>,
    channel: &Channel,
    progress: &Progress,
) -> Result<Kept, Error> {
    let (mut record, warnings) = match Record::read(server, &tenant.id).await? {
        Some(record) => (record, Vec::new()),
        None => begin(server, &tenant.id, request).await?,
    };
    let database = record.database.clone();
    server.note_adopted(&tenant.id, Some(&database));
    let survey = survey(server, &database).await?;
    if !record.renaming.readers.is_empty() {
        privileges::create_reader(server, &tenant.id).await?;
    }
    privileges::create_login_group(server, &tenant.id).await?;
    let mut memberships = vec![admission::lock(&tenant.id)];
    memberships.extend(record.memberships(server, |role| survey.roles.contains_key(role)));
    if mutant::is_active(mutant::WIDEN_PRIVILEGE) {
        let users = survey.roles.keys().filter(|role| record.renaming.is_user(role));
        memberships.extend(users.map(|role| format!("GRANT {} TO {}", record.renaming.ddl(), quoted(role))));
    }
    server.in_one_transaction("postgres", &memberships).await?;

    let mut editor = Editor::open(server, &database, progress).await?;
    crate::publications::accept_adopted(server, &mut editor.session, &tenant.id, true).await?;
    let (owner, account) = (server.owner_role(), &server.connector().account);
    let users = survey.roles.iter().filter(|(name, role)| record.renaming.is_user(name) && !role.is_exempt());
    // Since PostgreSQL 16, a membership is inherited if its grant says so.
    let not_inheriting = users.filter(|(_, role)| !role.inherits && server.connector().major < 16);
    let not_inheriting: Vec<String> = not_inheriting.map(|(name, _)| name.clone()).collect();
    let wanted = |object: &Object| {
        record.is_pending(object).then(|| match object.kind {
            Kind::Database => record.renaming.forward_database(object, owner, account, &not_inheriting),
            _ => record.renaming.forward(object, &survey),
        })
    };
    editor.change_database(wanted).await?;
    Poolers::find(&mut editor.session).await?.record(server, &mut record).await?;
    take_pending(&mut editor, &mut record, &survey, false).await?;
    let objects = editor.objects().await?;
    editor
        .run("the default privileges", &prepare_for_migrations(&record.renaming, &survey, &objects, channel))
        .await?;
    record.history_table = old_tool::HistoryTable::of(&record.renaming, &channel.setup);
    editor.run("the history table", &old_tool::add_triggers(&record, &objects)).await?;

    let mut session = migrator::open(server, &tenant.id).await?;
    let versions = finish_as_owner(&mut editor, &mut session, &tenant.id, request, channel).await;
    let _ = session.close().await;
    migrator::disable(server, &tenant.id).await?;
    let versions = versions?;
    provision::database_settings::apply(server, tenant, &database).await?;
    server.in_one_transaction("postgres", &[accept_settings(server, &record).await?]).await?;

    let objects = editor.objects().await?;
    record.finish(&objects);
    record.adopted_defaults = Some(defaults_of(&objects, &record.renaming.ddl()).into_iter().collect());
    record.save(server).await?;
    let settings = record.properties.own_settings().filter_map(|setting| {
        Some((database_settings::check(&setting.name, &setting.value).ok()?, setting.value.clone()))
    });
    let locale = record.properties.locale.as_ref().and_then(|locale| locale.tag()).unwrap_or_default();
    Ok(Kept { versions, locale, settings: settings.collect(), warnings })
}

/// Refuses a database that cannot be adopted. Otherwise saves the record, before anything changes.
async fn begin(
    server: &Server,
    tenant: &TenantId,
    request: &Request<'_>,
) -> Result<(Record, Vec<String>), Error> {
    let (review, found) = examine(server, tenant, request).await?;
    let Some(found) = found.filter(|_| review.obstacles.is_empty()) else {
        return Err(Error::permanent(REFUSED, review.obstacles.join(". ")));
    };
    let defaults = defaults_of(&found.objects, found.renaming.owner());
    let mut record = Record::new(request.database, found.renaming, found.survey.properties, defaults);
    record.is_used_by_account = record.renaming.is_owner(&server.connector().account);
    record.trusts_history = request.schema_version.is_none();
    found
        .objects
        .iter()
        .filter(|object| object.kind != Kind::Defaults)
        .for_each(|object| record.begin(object));
    let create = create_if_missing(&record.renaming.former(), &joined(server, "NOLOGIN"));
    server.in_one_transaction("postgres", &[create, record.statement()?]).await?;
    Ok((record, review.warnings))
}

pub(super) async fn survey(server: &Server, database: &str) -> Result<Survey, Error> {
    let gone = || Error::permanent(REFUSED, format!("the server has no database {database}"));
    Survey::read(server, database).await?.ok_or_else(gone)
}

/// Takes over the record's pending objects, and those that old logins have created, as far as
/// [`other_owners::is_taken`] allows. Returns whether there were any.
pub(super) async fn take_pending(
    editor: &mut Editor<'_>,
    record: &mut Record,
    survey: &Survey,
    is_sealing: bool,
) -> Result<bool, Error> {
    // Migrations can then alter the former owner's publications, and so can the former owner.
    let (owner, heir) = (record.renaming.owner(), record.renaming.ddl());
    let publications = crate::publications::hand_over(&mut editor.session, owner, &heir).await?;
    editor.run("a publication", &publications).await?;
    let objects = editor.objects().await?;
    let is_new = |object: &&Object| match object.kind {
        Kind::Policy => object
            .access
            .grants
            .iter()
            .filter_map(Grant::role)
            .any(|role| record.renaming.in_policies(role).is_some()),
        _ => other_owners::is_taken(&record.renaming, survey, &objects, object, is_sealing),
    };
    let new: Vec<&Object> =
        objects.iter().filter(is_new).filter(|object| !record.is_pending(object)).collect();
    if !new.is_empty() {
        new.into_iter().for_each(|object| record.begin(object));
        record.save(editor.server).await?;
    }
    if !objects.iter().any(|object| record.is_pending(object)) {
        return Ok(false);
    }
    let (record, ddl) = (&*record, record.renaming.ddl());
    let gains = Gains::new(&record.renaming, survey);
    // The tenant's logins get no automatic grants on another old login's object.
    let without_usual = Renaming { follows_application: true, ..record.renaming.clone() };
    let wanted = |object: &Object, kinds: &[Kind]| {
        (kinds.contains(&object.kind) && record.is_pending(object)).then(|| {
            let before = record.before(&object.key()).filter(|_| object.is_content());
            let is_others =
                before.is_some_and(|before| other_owners::is_other(&record.renaming, survey, &before.owner));
            let renaming = if is_others { &without_usual } else { &record.renaming };
            gains.avoid(object, renaming.forward(object, survey))
        })
    };
    // A view or a routine may use others with its owner's privileges. So the new owner gets the privileges on all of
    // them first, and owns the tables first, which also spares it their row-level security.
    let dependents = [Kind::Routine, Kind::View];
    editor
        .change_each(|object| match dependents.contains(&object.kind) {
            true => record.is_pending(object).then(|| object.access.shared_with(&ddl)),
            false => wanted(
                object,
                &[Kind::Schema, Kind::Type, Kind::Other, Kind::Table, Kind::Sequence, Kind::Policy],
            ),
        })
        .await?;
    editor.change_each(|object| wanted(object, &dependents)).await?;
    Ok(true)
}

/// Creates the schema `_reeve`, and gives later objects the grants that they would have got from the former owner.
fn prepare_for_migrations(
    renaming: &Renaming,
    survey: &Survey,
    objects: &[Object],
    channel: &Channel,
) -> Vec<Statement> {
    let (ddl, group) = (quoted(&renaming.ddl()), quoted(&renaming.group()));
    let defaults = renaming.forward_defaults(objects);
    let keeps_defaults = states_grants(renaming, survey, objects, channel);
    // `privileges::prepare` adds its default privileges only if the comment says that grants were stated so far.
    let grants =
        privileges::grants_name(if keeps_defaults { channel.setup.grants } else { Some(Grants::Stated) });
    let options = serde_json::json!({ "grants": grants, "owner_lacks": [] });
    let mut statements = vec![
        format!("CREATE SCHEMA IF NOT EXISTS _reeve AUTHORIZATION {ddl}"),
        format!("GRANT USAGE ON SCHEMA _reeve TO {group}"),
        format!("ALTER DEFAULT PRIVILEGES FOR ROLE {ddl} IN SCHEMA _reeve GRANT SELECT ON TABLES TO {group}"),
        format!("COMMENT ON SCHEMA _reeve IS {}", literal(&options.to_string())),
    ];
    statements.extend(set_defaults(objects, &renaming.ddl(), &defaults));
    if !keeps_defaults {
        // The team's tool may still migrate through the old login. The tenant's logins can use its objects at once.
        let mut of_owner = defaults_of(objects, renaming.owner());
        add_usual(&mut of_owner, &renaming.group());
        statements.extend(set_defaults(objects, renaming.owner(), &of_owner));
    }
    statements.extend(old_tool::share_new_objects(renaming, survey));
    statements
}

/// Whether the team chooses the application's privileges itself: by default privileges, in its migrations, or by
/// withholding some on a table. Automatic grants would then give the old logins more than they had.
pub(super) fn states_grants(
    renaming: &Renaming,
    survey: &Survey,
    objects: &[Object],
    channel: &Channel,
) -> bool {
    let (gains, history) =
        (Gains::new(renaming, survey), channel.setup.history_names().map(|(_, table)| table));
    let mut tables = objects
        .iter()
        .filter(|one| one.kind == Kind::Table && !one.is_partition && Some(&*one.short_name) != history);
    renaming.follows_application
        && (has_default(&renaming.forward_defaults(objects), &renaming.group())
            || channel.grants_to_mapped_role()
            || tables.any(|table| gains.is_restricted_on(table)))
}

pub(super) fn has_default(defaults: &Defaults, role: &str) -> bool {
    let mut of_tables =
        defaults.iter().filter(|((kind, _), _)| kind == "TABLES").flat_map(|(_, grants)| grants);
    of_tables.any(|grant| grant.role() == Some(role))
}

fn add_usual(defaults: &mut Defaults, role: &str) {
    let usual: [(&str, &[&str]); 3] =
        [("TABLES", &READ_AND_WRITE), ("SEQUENCES", &["USAGE", "SELECT"]), ("SCHEMAS", &["USAGE"])];
    for (kind, privileges) in usual {
        let grants = defaults.entry((kind.to_owned(), String::new())).or_default();
        grants.extend(privileges.iter().map(|privilege| Grant::of_role(role, privilege)));
    }
}

/// Writes the ledger, and applies the channel's privilege options.
async fn finish_as_owner(
    editor: &mut Editor<'_>,
    session: &mut PgConnection,
    tenant: &TenantId,
    request: &Request<'_>,
    channel: &Channel,
) -> Result<Versions, Error> {
    baseline::record(session, channel, &request.order()).await?;
    while let Err(error) = privileges::prepare(editor.server, session, tenant, &channel.setup).await {
        match is_busy(&error) {
            true => editor.wait_for("a materialized view, or a table without a policy").await,
            false => return Err(error),
        }
    }
    privileges::check_policies(session, tenant.as_str(), &channel.setup).await?;
    Ledger::read(session).await?.versions(&channel.versions)
}

/// The statement that lists the database's settings for the isolation check; see `provision::database_settings`.
async fn accept_settings(server: &Server, record: &Record) -> Result<Statement, Error> {
    let now = survey(server, &record.database).await?.properties;
    let lines: Vec<String> = now.own_settings().map(|one| format!("{}={}", one.name, one.value)).collect();
    Ok(format!("COMMENT ON ROLE {} IS {}", quoted(&record.renaming.ddl()), literal(&lines.join("\n"))))
}
