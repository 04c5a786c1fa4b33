//! Examines a database without changing it, and says what adopting it would do.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_proto::v1::LoadDatabase;
use reeve_schema::{Layout, Setup};

use super::objects::{self, Grant, Kind, Object};
use super::poolers::Poolers;
use super::renaming::Renaming;
use super::survey::Survey;
use super::take_over::{has_default, states_grants};
use super::{history, obstacles};
use crate::error::Error;
use crate::schema::Channel;
use crate::schema::ledger::Versions;
use crate::schema::objects::Objects;
use crate::server::Server;

/// How many names a sentence lists.
const NAMED_MAX: usize = 3;

/// A database to adopt.
pub struct Request<'a> {
    pub database: &'a str,
    pub channel: Option<&'a Channel>,
    /// The channel's version that the operator states for the database.
    pub schema_version: Option<u32>,
    /// The channel's settings for its tenants' databases.
    pub settings: &'a DatabaseSettings,
    pub large_objects: bool,
    pub allowed_extensions: &'a [String],
}

/// What adopting a database would do. No sentence names the database.
#[derive(Debug, Default)]
pub struct Review {
    pub size_bytes: Option<u64>,
    /// The last migration in the tool's history table.
    pub migration: Option<String>,
    pub versions: Option<Versions>,
    /// The database's objects, for a drift check. They name the roles of the shadow database.
    pub objects: Option<Objects>,
    pub logins: Vec<String>,
    pub changes: Vec<String>,
    pub warnings: Vec<String>,
    pub obstacles: Vec<String>,
}

pub(super) struct Found {
    pub survey: Survey,
    pub objects: Vec<Object>,
    pub renaming: Renaming,
}

impl Request<'_> {
    pub(super) fn order(&self) -> LoadDatabase {
        LoadDatabase { schema_version: self.schema_version, allow_gaps: true, ..LoadDatabase::default() }
    }
}

pub async fn review(server: &Server, request: &Request<'_>) -> Result<Review, Error> {
    let shadow = server.shadow_id();
    let (mut review, found) = examine(server, &shadow, request).await?;
    let Some(found) = found else {
        return Ok(review);
    };
    let mut session = server.control_of_any_owner(request.database).await?;
    let size: Option<i64> =
        sqlx::query_scalar("SELECT pg_database_size(current_database())").fetch_one(&mut session).await?;
    review.size_bytes = size.map(i64::unsigned_abs);
    let readable =
        found.objects.iter().filter(|one| found.survey.is(&one.access.owner, |owner| owner.is_usable));
    review.migration = history::last_migration(&mut session, &readable.cloned().collect::<Vec<_>>()).await?;
    if let Some(channel) = request.channel {
        let renamed = found
            .survey
            .roles
            .keys()
            .filter_map(|role| Some((role.clone(), found.renaming.in_policies(role)?)));
        let renamed: BTreeMap<String, String> = renamed.collect();
        review.objects = Some(Objects::read_in(&mut session, &shadow, &channel.setup, &renamed).await?);
    }
    Ok(review)
}

/// The part of [`review`] that an adoption repeats. There is no [`Found`] if the agent cannot look into the database.
pub(super) async fn examine(
    server: &Server,
    tenant: &TenantId,
    request: &Request<'_>,
) -> Result<(Review, Option<Found>), Error> {
    let survey = match obstacles::enter(server, request.database).await? {
        Ok(survey) => survey,
        Err(obstacle) => return Ok((Review { obstacles: vec![obstacle], ..Review::default() }, None)),
    };
    let mut session = server.control_of_any_owner(request.database).await?;
    let objects = objects::read(server, &mut session).await?;
    let plain: Setup = Layout::Numbered.into();
    let renaming = Renaming::new(tenant, &survey, &objects, request.channel.map_or(&plain, |one| &one.setup));
    let found = Found { survey, objects, renaming };
    let logins = found.logins();
    let mut review = Review {
        changes: found.changes(request, &logins),
        warnings: found.warnings(request, &logins),
        obstacles: obstacles::find(server, &mut session, request, &found).await?,
        logins: logins.into_iter().collect(),
        ..Review::default()
    };
    for pooler in Poolers::find(&mut session).await?.spared {
        review.logins.retain(|login| *login != pooler);
        review
            .changes
            .push(format!("{pooler} looks up passwords for a pooler, and can still connect after sealing"));
    }
    let owner = found.renaming.owner();
    if let Some(channel) = request.channel.filter(|_| found.survey.is(owner, |owner| owner.is_usable)) {
        match history::versions(&mut session, owner, channel, request).await {
            Ok(versions) => review.versions = Some(versions),
            Err(error) if error.is_permanent() => review.obstacles.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    Ok((review, Some(found)))
}

impl Found {
    fn logins(&self) -> BTreeSet<String> {
        let is_old = |name: &String| self.renaming.is_user(name) || self.renaming.is_owner(name);
        let logins = self.survey.roles.iter().filter(|(name, role)| {
            role.can_log_in
                && (is_old(name) || role.member_of.iter().any(|group| self.renaming.is_user(group)))
        });
        logins.map(|(name, _)| name.clone()).collect()
    }

    fn changes(&self, request: &Request<'_>, logins: &BTreeSet<String>) -> Vec<String> {
        let (survey, renaming) = (&self.survey, &self.renaming);
        let mut changes = vec![
            "The tenant's roles become the owners. The former owner keeps its privileges on the objects, but can no longer alter the database itself"
                .to_owned(),
            "The schema _reeve is added, with a record of the applied migrations".to_owned(),
        ];
        if request.channel.is_some_and(|channel| channel.setup.layout == Layout::Prisma) {
            changes.push(format!(
                "Prisma runs each file as the tenant's owner role, unless {0} has further privileges. Begin a file that \
                 names {0} with RESET ROLE. If OWNED BY fails, put ALTER TABLE … OWNER TO CURRENT_USER before it",
                renaming.owner()
            ));
        }
        let mapped = renaming.mapped();
        changes.extend(
            mapped.map(|role| {
                format!("The grants and policies of {role} go to a tenant's role, which it joins")
            }),
        );
        if survey.is_open_to_public {
            let others = survey
                .roles
                .iter()
                .filter(|(name, role)| role.can_log_in && !role.is_exempt() && !logins.contains(*name));
            changes.push(match others.count() {
                0 => "PUBLIC loses CONNECT".to_owned(),
                _ => "PUBLIC loses CONNECT. Logins that have privileges only in other databases can no longer connect".to_owned(),
            });
        }
        let has =
            |name: &str| survey.properties.own_settings().any(|one| one.name.eq_ignore_ascii_case(name));
        let added = request.settings.iter().filter(|(name, _)| !has(name));
        changes.extend(added.map(|(name, value)| {
            format!("The channel's setting {name} = {value} applies, also to the old logins")
        }));
        changes
    }

    fn warnings(&self, request: &Request<'_>, logins: &BTreeSet<String>) -> Vec<String> {
        let (survey, renaming) = (&self.survey, &self.renaming);
        let mut warnings = Vec::new();
        for (name, role) in survey.roles.iter().filter(|(name, _)| logins.contains(*name)) {
            if role.is_exempt() {
                let what = if role.is_account { "the agent's own account" } else { "a superuser" };
                warnings.push(format!("{name} is {what}, so neither a suspension nor sealing can refuse it"));
            } else if !role.settings.is_empty() {
                let names = some(role.settings.iter().cloned());
                warnings.push(format!("The tenant's logins do not get the settings of {name}: {names}"));
            }
        }
        let mapped = some(renaming.mapped().cloned());
        if !mapped.is_empty() {
            warnings.push(format!("A REVOKE from {mapped} will take effect only through a migration that Reeve applies or learns of"));
        }
        let secured = self.objects.iter().filter(|one| one.has_row_security && !one.forces_row_security);
        let secured = some(secured.map(|table| table.name.clone()));
        if !secured.is_empty() && !renaming.follows_application {
            warnings.push(format!(
                "Row-level security spares the former owner, but applies to the tenant's logins, on {secured}"
            ));
        }
        if let Some(channel) = request.channel {
            let defaults = renaming.forward_defaults(&self.objects);
            if states_grants(renaming, survey, &self.objects, channel)
                && !has_default(&defaults, &renaming.group())
            {
                let warning = "A later migration must grant its tables to the application, as before: the tenant's logins \
                     get no automatic grants";
                warnings.push(warning.to_owned());
            }
            let tables = self.objects.iter().filter(|one| one.kind == Kind::Table);
            let grantees: BTreeSet<&str> =
                tables.flat_map(|table| &table.access.grants).filter_map(Grant::role).collect();
            let left_out = grantees
                .into_iter()
                .filter(|role| renaming.in_policies(role).is_none() && !has_default(&defaults, role));
            warnings.extend(left_out.map(|role| {
                let writes = self.objects.iter().any(|one| one.access.privileges_of(role).contains("INSERT"));
                format!(
                    "{role} keeps its grants, but gets none on the tables of later migrations. If it needs them, \
                     map it with `reeve schema push {}`",
                    reeve_schema::roles::flag(role, if writes { "application" } else { "reader" })
                )
            }));
        }
        warnings
    }
}

/// The first few names, and how many more there are. Empty if there are none.
pub(super) fn some(names: impl IntoIterator<Item = String>) -> String {
    let names = Vec::from_iter(BTreeSet::from_iter(names));
    match names.split_at_checked(NAMED_MAX) {
        Some((first, more)) if !more.is_empty() => format!("{} and {} more", first.join(", "), more.len()),
        _ => names.join(", "),
    }
}
