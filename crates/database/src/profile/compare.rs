//! Compares the profile of a moving tenant with that of its copy. Either server's values may change during a move.

use reeve_domain::TenantId;
use reeve_domain::tenant::database_settings::DatabaseSettings;
use reeve_domain::tenant::profile::{Locale, Profile, semantics};
use sqlx::Connection;
use sqlx::postgres::PgConnectOptions;

use super::{catalog, read_catalog, values};
use crate::error::Error;
use crate::provision::database_settings::SHARED_LARGE_OBJECTS;
use crate::roles;
use crate::server::settings::SessionSettings;
use crate::server::{Server, connect};

/// Names what differs between the tenant's database and the copy at `target`.
pub async fn differences(
    server: &Server,
    tenant: &TenantId,
    target: &PgConnectOptions,
) -> Result<Vec<String>, Error> {
    let database = server.database(tenant);
    roles::admit_dump(server, &database).await?;
    let (source, source_values) =
        (read_catalog(server, tenant, &database).await?, values::read(server, &database).await?);
    let options = SessionSettings::peer().with([("role", "none")]).added_to(target.clone());
    let mut session = connect(&options).await.map_err(Error::of_login)?;
    let copy = sqlx::query_scalar(catalog::QUERY).bind(target.get_database().unwrap_or_default());
    let copy: String = copy.fetch_one(&mut session).await?;
    let _ = session.close().await;
    let names: Vec<String> = source_values.keys().filter(|name| name.contains('.')).cloned().collect();
    let copy_values = values::read_at(target, &names).await?;
    Ok(between((&source, &source_values), (&catalog::parse(&copy)?, &copy_values)))
}

/// Each side is a profile, and the values that its sessions get.
fn between(
    (source, source_values): (&Profile, &DatabaseSettings),
    (copy, copy_values): (&Profile, &DatabaseSettings),
) -> Vec<String> {
    let mut differences = Vec::new();
    if let (Some(old), Some(new)) = (&source.locale, &copy.locale)
        && !sorts_alike(old, new)
    {
        differences.push(format!("the locale is {new}, not {old}"));
    }
    for (name, old) in source_values {
        if name.contains('.') {
            if source.own(name).is_none() && copy_values.get(name) != Some(old) {
                differences.push(format!("the setting {name} differs"));
            }
        } else if let Some(new) = copy_values.get(name).filter(|new| !semantics::is_same(name, old, new)) {
            differences.push(format!("{name} is '{new}', not '{old}'"));
        }
    }
    for one in source.own_settings() {
        let is_other = !semantics::is_compared(&one.name) && one.name != SHARED_LARGE_OBJECTS;
        if is_other && copy.own(&one.name) != Some(one.value.as_str()) {
            differences.push(format!("the setting {} differs", one.name));
        }
    }
    differences
}

/// The names of ICU locales are not compared. PostgreSQL 16 and later rewrite the name that a database is created with.
fn sorts_alike(one: &Locale, other: &Locale) -> bool {
    let is_libc_alike = (&one.collate, &one.ctype) == (&other.collate, &other.ctype);
    (one.provider, &one.icu_rules) == (other.provider, &other.icu_rules)
        && (one.provider != 'c' || is_libc_alike)
}

#[cfg(test)]
mod tests {
    use reeve_domain::tenant::profile::Setting;

    use super::*;

    fn profile(collate: &str, secret: &str) -> Profile {
        let (collate, ctype) = (collate.to_owned(), "C".to_owned());
        Profile {
            locale: Some(Locale { provider: 'c', name: None, icu_rules: None, collate, ctype }),
            settings: vec![Setting::of_database("app.key", secret)],
            ..Profile::default()
        }
    }

    #[test]
    fn a_difference_is_named_without_a_custom_value() {
        let zone = |zone: &str| DatabaseSettings::from([("timezone".to_owned(), zone.to_owned())]);
        let source = profile("C", "one");
        assert!(between((&source, &zone("UTC")), (&source, &zone("Etc/UTC"))).is_empty());
        let motto = |text: &str| DatabaseSettings::from([("app.motto".to_owned(), text.to_owned())]);
        assert!(between((&source, &motto("a")), (&source, &motto("a"))).is_empty());
        for copy in [motto("A"), DatabaseSettings::new()] {
            assert_eq!(between((&source, &motto("a")), (&source, &copy)), ["the setting app.motto differs"]);
        }
        assert_eq!(
            between((&source, &zone("Asia/Tokyo")), (&profile("C.UTF-8", "two"), &zone("UTC"))),
            [
                "the locale is C.UTF-8 (libc), not C (libc)",
                "timezone is 'UTC', not 'Asia/Tokyo'",
                "the setting app.key differs"
            ]
        );
    }
}
