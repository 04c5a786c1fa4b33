//! Converts adoptions, the requests that start them, and what agents report about them.

use reeve_domain::State;
use reeve_domain::tenant::adoption::Adoption;
use reeve_domain::tenant::adoption::adopt::{NAME_BYTES_MAX, TakenOver};
use reeve_domain::tenant::adoption::watch::Sighting;
use reeve_domain::tenant::{CLAIMS_MAX, Class, database_settings, locale};
use reeve_domain::values::{Name, Slug};

use crate::history::stamp;
use crate::step_input::{CHECKSUM_BYTES_MAX, LATER_VERSIONS_MAX};
use crate::tenant::{CONNECTIONS_DEFAULT, allowed_regions_from_wire};
use crate::text::plain;
use crate::{
    BadField, DISPLAY_NAME_BYTES_MAX, NewTenantSpec, claims_from_wire, labels_from_wire, line, time,
};
use reeve_proto::v1;

/// The most databases that one call may check.
const CHECKED_MAX: usize = 50;

pub(super) fn adoption(from: &Adoption) -> v1::Adoption {
    v1::Adoption {
        sealed: from.sealed.is_some(),
        adopt_time: from.adopted.map(time::timestamp),
        seal_time: from.sealed.map(time::timestamp),
    }
}

/// Reads and validates a request to adopt a database. The caller must put the home region at the start of `regions`.
pub fn wanted_from_wire(wire: &v1::AdoptTenantRequest) -> Result<NewTenantSpec, BadField> {
    check_name("database", &wire.database)?;
    let slug = Slug::parse(&wire.slug).map_err(|e| BadField::new("slug", e))?;
    line("display_name", &wire.display_name, DISPLAY_NAME_BYTES_MAX)?;
    // The slug also counts toward `CLAIMS_MAX`.
    check_count("claims", wire.claims.len(), CLAIMS_MAX - 1)?;
    Ok(NewTenantSpec {
        display_name: if wire.display_name.is_empty() { slug.to_string() } else { wire.display_name.clone() },
        slug,
        regions: allowed_regions_from_wire(&wire.allowed_regions)?,
        class: Class::Shared,
        claims: claims_from_wire("claims", &wire.claims)?,
        channel: Name::parse(&wire.channel).map_err(|e| BadField::new("channel", e))?,
        target: 0,
        allowlist: Vec::new(),
        connections_max: match wire.limits.as_ref().map_or(0, |limits| limits.connections) {
            0 => CONNECTIONS_DEFAULT,
            connections @ 1..=1000 => connections,
            _ => return Err(BadField::new("limits.connections", "must be 1 to 1000")),
        },
        settings: Default::default(),
        labels: labels_from_wire("labels", &wire.labels)?,
        scheduling: Default::default(),
        locale: None,
        zone: None,
        encrypted: false,
        database_settings: Default::default(),
    })
}

/// Validates the names of the databases to check.
pub fn check_names(databases: &[String]) -> Result<(), BadField> {
    if databases.is_empty() {
        return Err(BadField::new("databases", "is required"));
    }
    check_count("databases", databases.len(), CHECKED_MAX)?;
    databases.iter().enumerate().try_for_each(|(i, name)| check_name(&format!("databases[{i}]"), name))
}

fn check_name(field: &str, database: &str) -> Result<(), BadField> {
    match database {
        "" => Err(BadField::new(field, "is required")),
        _ => line(field, database, NAME_BYTES_MAX),
    }
}

fn check_count(field: &str, got: usize, max: usize) -> Result<(), BadField> {
    match got <= max {
        true => Ok(()),
        false => Err(BadField::new(field, format!("has {got}; at most {max} are allowed"))),
    }
}

/// The part of a check that describes the channel, as a `TenantSpec` would.
pub fn question_about(state: &State, channel: &Name) -> v1::AdoptionQuestion {
    let pushed = state.schemas.get(channel);
    v1::AdoptionQuestion {
        schema_channel: channel.to_string(),
        schema_revision: pushed.map_or(0, |channel| channel.revision.0),
        large_objects: pushed.is_some_and(|channel| channel.large_objects),
        database_settings: pushed.map(|channel| crate::agent::channel_settings(channel)).unwrap_or_default(),
        ..Default::default()
    }
}

/// Makes an agent's answer safe to display. It quotes names that the server's users chose.
pub fn answer_from_wire(mut answer: v1::AdoptionAnswer) -> v1::AdoptionAnswer {
    let mut texts: Vec<&mut String> = Vec::new();
    texts.extend(answer.databases.iter_mut().map(|database| &mut database.name));
    texts.extend(answer.old_logins.iter_mut().map(|login| &mut login.role));
    texts.extend(answer.sealing_obstacles.iter_mut());
    for plan in &mut answer.plans {
        let v1::AdoptionPlan { migration, drift, logins, changes, warnings, obstacles, .. } = plan;
        texts.push(migration);
        texts.extend([drift, logins, changes, warnings, obstacles].into_iter().flatten());
    }
    for text in texts {
        *text = plain(text);
    }
    answer
}

/// Reads what an agent knows of an old login.
pub fn sighting_from_wire(login: &v1::OldLogin) -> Sighting {
    Sighting {
        role: login.role.clone(),
        last_seen: stamp(login.last_seen_time),
        watch_start: stamp(login.watch_start_time),
        last_unknown: stamp(login.unknown_session_time),
    }
}

/// Reads the result of `take_over_database`. A locale or a setting that a copy could not get is left out.
pub(super) fn taken_over_from_wire(wire: v1::DatabaseTakenOver) -> Result<TakenOver, BadField> {
    line("database_taken_over.schema_checksum", &wire.schema_checksum, CHECKSUM_BYTES_MAX)?;
    let allowed =
        |(name, value): (String, String)| Some((database_settings::check(&name, &value).ok()?, value));
    Ok(TakenOver {
        schema_version: wire.schema_version,
        schema_checksum: wire.schema_checksum,
        later_versions: wire.later_versions.into_iter().take(LATER_VERSIONS_MAX).collect(),
        locale: locale::parse(&wire.locale).ok(),
        database_settings: wire.database_settings.into_iter().filter_map(allowed).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_keeps_only_the_settings_that_a_copy_may_have() {
        let settings = [("TimeZone", "UTC"), ("app.secret", "hunter2")];
        let wire = v1::DatabaseTakenOver {
            database_settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..Default::default()
        };
        let taken = taken_over_from_wire(wire).unwrap();
        assert_eq!(Vec::from_iter(taken.database_settings), [("timezone".to_owned(), "UTC".to_owned())]);
        assert_eq!(taken.locale, None);
    }

    #[test]
    fn control_characters_in_an_answer_are_replaced() {
        let answer = answer_from_wire(v1::AdoptionAnswer {
            plans: vec![v1::AdoptionPlan { drift: vec!["table \u{1b}[2J".into()], ..Default::default() }],
            ..Default::default()
        });
        assert_eq!(answer.plans[0].drift, ["table ?[2J"]);
    }
}
