//! Finds the locale and the settings of a dump's database, and warns about anything that an import cannot keep.

use std::collections::BTreeSet;

use reeve_domain::relocation::server_settings;
use reeve_domain::tenant::database_settings::{self, DatabaseSettings};
use reeve_domain::tenant::locale;
use reeve_schema::lexer::Class;

use super::Dump;
use super::names::quoted;
use super::script::Words;
use super::toc::Entry;
use crate::pg_dump::ServerSetting;

const NAMED_MAX: usize = 5;

/// The locale and settings for the new tenant's database, and warnings about anything that the import does not keep.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Properties {
    pub locale: Option<String>,
    pub settings: DatabaseSettings,
    pub warnings: Vec<String>,
    /// The source's sessions may have had another time zone than the tenant gets, and the user has chosen none.
    pub is_time_zone_unknown: bool,
    /// The source's settings that change what SQL means and that a tenant cannot have, as `name = 'value'`.
    pub lost_settings: Vec<String>,
    /// The time zones that the dump sets for single roles.
    role_zones: Vec<String>,
}

impl Properties {
    /// `locale` and `settings` come from the command line, and override the values in the dump. An empty value in
    /// `settings` removes that setting.
    pub fn of(dump: &Dump, locale: Option<&str>, settings: &[(String, String)]) -> Properties {
        let mut found = Properties::default();
        let of_kind = |kind: &'static str| dump.entries.iter().filter(move |entry| entry.kind == kind);
        let database = of_kind("DATABASE").next();
        match (locale, database) {
            (Some(locale), _) => found.locale = (!is_by_code_point(locale)).then(|| locale.to_owned()),
            (None, Some(database)) => found.read_locale(&Words::of(&database.definition, true)),
            (None, None) => found
                .warn("the dump does not record its locale, so text will sort by code point; pass --locale"),
        }
        for entry in of_kind("DATABASE PROPERTIES") {
            for statement in Words::of(&entry.definition, true).0.split(|token| token.is(";")) {
                found.read_setting(&Words(statement.to_vec()));
            }
        }
        let is_zone_given = settings.iter().any(|(name, _)| name.eq_ignore_ascii_case("timezone"));
        if let Some((zone, is_of_role)) = dump.time_zone.as_ref().filter(|_| !is_zone_given) {
            let kept = found.settings.entry("timezone".to_owned()).or_insert_with(|| zone.clone()).clone();
            if *is_of_role {
                found.warn(&format!(
                    "the importing role has its own time zone, {zone}, and the tenant gets {kept}; to choose \
                     another, pass --database-setting timezone=ZONE"
                ));
            }
        }
        for setting in &dump.settings {
            if !settings.iter().any(|(name, _)| name.eq_ignore_ascii_case(&setting.name)) {
                found.keep(setting);
            }
        }
        for (name, value) in settings {
            match value.as_str() {
                "" => found.settings.remove(&name.to_ascii_lowercase()),
                value => found.settings.insert(name.to_ascii_lowercase(), value.to_owned()),
            };
        }
        let zone = found.settings.get("timezone");
        found.is_time_zone_unknown =
            !is_zone_given && zone.is_none_or(|zone| found.role_zones.iter().any(|own| own != zone));
        if database.is_none() && settings.is_empty() {
            found.warn(
                "the dump does not record its database's settings, such as search_path and timezone; make it with \
                 `pg_dump --create`, or pass --database-setting",
            );
        } else if !found.settings.contains_key("timezone") {
            found.warn(
                "the source server's time zone is not in the dump, and was not read from the server; to keep it, \
                 pass --database-setting timezone=ZONE",
            );
        }
        found.name_what_is_left_out(&dump.entries);
        found
    }

    /// Keeps a setting of the source's server. Even Reeve's default is kept, because the tenant's group is not chosen
    /// yet, and may have another value.
    fn keep(&mut self, setting: &ServerSetting) {
        let ServerSetting { name, value, .. } = setting;
        if database_settings::check(name, value).is_ok() {
            let kept = self.settings.entry(name.clone()).or_insert_with(|| value.clone()).clone();
            if setting.is_of_role {
                self.warn(&format!(
                    "the importing role has its own {name}, {value}, and the tenant gets {kept}; to choose \
                     another, pass --database-setting {name}=VALUE"
                ));
            }
        } else if !server_settings::is_default(name, value) {
            match setting.is_initial_locale {
                true => self.warn(&format!("{name} = '{value}' is not kept; the tenant gets its group's")),
                false => self.lost_settings.push(format!("{name} = '{value}'")),
            }
        }
    }

    fn read_locale(&mut self, create: &Words<'_>) {
        let option = |name: &str| create.after(&format!("{name} =")).map(|at| create.value(at));
        let is_icu = option("locale_provider").is_some_and(|provider| provider == "icu");
        let names = ["icu_locale", "builtin_locale", "lc_collate", "locale"];
        let Some(name) = names.into_iter().find_map(option) else {
            return self
                .warn("the dump does not record its locale, so text will sort by code point; pass --locale");
        };
        if is_by_code_point(&name) {
            return;
        }
        // libc's locale names may end in an encoding or in @euro. Strip that suffix.
        let bare = name.split('.').next().unwrap_or_default().trim_end_matches("@euro");
        self.locale = locale::parse(bare).ok();
        match self.locale.clone() {
            None => self.warn(&format!(
                "the locale {name} is not kept, so text will sort by code point; choose one with --locale"
            )),
            Some(tag) if !is_icu => self.warn(&format!(
                "the locale {name} becomes ICU's {tag}, which may sort punctuation and spaces differently"
            )),
            Some(_) if option("icu_rules").is_some() => self.warn("the locale's own ICU rules are not kept"),
            Some(_) => {}
        }
    }

    /// Reads `ALTER DATABASE name SET setting TO 'value', ...`, or the equivalent `ALTER ROLE ... IN DATABASE`
    /// statement.
    fn read_setting(&mut self, words: &Words<'_>) {
        if words.has_at(3, "connection limit") {
            return self.warn(
                "the database's connection limit is not kept; set the tenant's limit with --connections",
            );
        }
        let Some(at) = words.after("set") else {
            return;
        };
        let name = match words.name(at) {
            (Some(prefix), name) => format!("{prefix}.{name}"),
            (None, name) => name,
        };
        if words.starts("alter role") {
            let role = words.value(2);
            if name.eq_ignore_ascii_case("timezone") {
                let zone = words.value(at + 2);
                self.role_zones.push(zone.clone());
                return self.warn(&format!(
                    "role {role} has the time zone {zone}, but all of a tenant's roles share one; choose it with \
                     --database-setting timezone=ZONE"
                ));
            }
            return self.warn(&format!("the setting {name} of role {role} is not kept"));
        }
        let values = words.0.iter().skip(at + 2).filter(|token| token.class != Class::Symbol);
        let values = values.map(|token| match (name.as_str(), token.value()) {
            ("search_path", schema) if !is_plain_name(&schema) => quoted(&schema),
            (_, value) => value,
        });
        let value = values.collect::<Vec<_>>().join(", ");
        match database_settings::check(&name, &value) {
            Ok(name) => drop(self.settings.insert(name, value)),
            Err(_) => self.warn(&format!("the database setting {name} is not kept")),
        }
    }

    fn name_what_is_left_out(&mut self, entries: &[Entry]) {
        let names = |is_meant: &dyn Fn(&Entry) -> bool| {
            let names: BTreeSet<String> =
                entries.iter().filter(|e| is_meant(e)).map(Entry::qualified_name).collect();
            let mut named: Vec<&str> = names.iter().take(NAMED_MAX).map(String::as_str).collect();
            named.extend((names.len() > NAMED_MAX).then_some("others"));
            named.join(", ")
        };
        let is_statistics = |e: &Entry| e.kind == "EXTENSION" && e.name == "pg_stat_statements";
        for (what, names) in [
            ("subscriptions", names(&|e| e.kind == "SUBSCRIPTION")),
            ("security labels", names(&|e| e.kind == "SECURITY LABEL")),
            ("tablespaces", names(&|e| !e.tablespace.is_empty())),
            ("the oid columns of tables WITH OIDS", names(&|e| e.has_oids)),
            ("extensions for statistics, unless the agent allows them", names(&is_statistics)),
        ] {
            if !names.is_empty() {
                self.warn(&format!("not kept: {what} ({names})"));
            }
        }
        if entries.iter().any(|entry| entry.kind.ends_with("ACL")) {
            self.warn("owners and privileges are not kept, except for roles that the channel maps");
        }
        let finds_own_schema = self.settings.get("search_path").is_none_or(|path| path.contains("$user"));
        let schemas = names(&|e| e.kind == "SCHEMA" && e.name == e.owner);
        if finds_own_schema && !schemas.is_empty() {
            self.warn(&format!(
                "\"$user\" in search_path will not find these schemas, because the tenant's roles have other names: \
                 {schemas}; pass --database-setting search_path=SCHEMA,public"
            ));
        }
    }

    fn warn(&mut self, warning: &str) {
        self.warnings.push(warning.replace(char::is_control, "?"));
    }
}

fn is_by_code_point(locale: &str) -> bool {
    let name = locale.split('.').next().unwrap_or_default().to_ascii_uppercase();
    ["C", "POSIX", "PG_UNICODE_FAST"].contains(&name.as_str())
}

fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit())
        && name.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}
