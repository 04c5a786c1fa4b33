//! Finds the locale and the settings of a dump's database, and warns about anything that an import cannot keep.

use std::collections::BTreeSet;

use reeve_database::identifiers::quoted;
use reeve_domain::tenant::database_settings::{self, DatabaseSettings};
use reeve_domain::tenant::profile::{Locale, Profile, Setting, semantics};
use reeve_schema::lexer::Class;

use super::Dump;
use super::script::Words;
use super::toc::Entry;
use crate::pg_dump::ServerSetting;

const NAMED_MAX: usize = 5;

/// The locale and settings for the new tenant's database, and warnings about anything that the import does not keep.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Properties {
    /// For the registry: the ICU locale that is nearest to the profile's.
    pub locale: Option<String>,
    /// For the registry. They take precedence over the profile's.
    pub settings: DatabaseSettings,
    /// For the agent: the exact locale, and the other settings.
    pub profile: Profile,
    pub warnings: Vec<String>,
    /// The source's sessions may have had another time zone than the tenant gets, and the user has chosen none.
    pub is_time_zone_unknown: bool,
    /// Whether the database sets `default_transaction_read_only`. The tenant does not get that setting.
    pub is_read_only: bool,
    /// Names the zones, if the reason is that they differ.
    pub time_zone_conflict: Option<String>,
    /// The settings that change what SQL means for single roles, and that the tenant does not get.
    pub lost_settings: Vec<String>,
    /// The settings other than the time zone that change what SQL means, and that the dump sets for single roles.
    role_settings: Vec<Setting>,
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
            found.profile.settings.retain(|one| !one.name.eq_ignore_ascii_case(name));
            found.role_settings.retain(|one| !one.name.eq_ignore_ascii_case(name));
            match value.as_str() {
                "" => found.settings.remove(&name.to_ascii_lowercase()),
                value => found.settings.insert(name.to_ascii_lowercase(), value.to_owned()),
            };
        }
        for ServerSetting { name, value, .. } in &dump.settings {
            if found.settings.get(name).is_some_and(|own| !semantics::is_whole(name, own)) {
                found.profile.inherited.insert(name.clone(), value.clone());
            }
        }
        found.lost_settings = found.role_settings.iter().filter_map(|one| found.lost(one)).collect();
        let zone = found.settings.get("timezone");
        let of_importer = dump.time_zone.iter().filter(|(_, is_of_role)| *is_of_role).map(|(own, _)| own);
        let mut of_roles = found.role_zones.iter().chain(of_importer);
        found.time_zone_conflict = zone.filter(|_| !is_zone_given).and_then(|zone| {
            let own = of_roles.find(|own| !semantics::is_same("timezone", own, zone))?;
            Some(format!("a role has {own}, but the tenant would get {zone}").replace(char::is_control, "?"))
        });
        found.is_time_zone_unknown = !is_zone_given && (zone.is_none() || found.time_zone_conflict.is_some());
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
        // The tenant's server may lack this zone, so the load decides about it.
        if found.settings.get("timezone").is_some_and(|zone| semantics::is_zone_of_machine(zone)) {
            found.profile.inherited.extend(found.settings.remove_entry("timezone"));
        }
        found.name_what_is_left_out(&dump.entries);
        found
    }

    /// Keeps a setting of the source's server. The agent sets Reeve's default only if the tenant's group has another value.
    fn keep(&mut self, setting: &ServerSetting) {
        let ServerSetting { name, value, is_of_role } = setting;
        let own = self.settings.get(name).map(String::as_str).or(self.profile.own(name)).map(str::to_owned);
        if *is_of_role {
            self.warn(&format!(
                "the importing role has its own {name}, {value}, and the tenant gets {}; to choose another, pass \
                 --database-setting {name}=VALUE",
                own.as_ref().unwrap_or(value)
            ));
        }
        let kept = match is_for_registry(name, value) && !semantics::is_default(name, value) {
            true => &mut self.settings,
            false => &mut self.profile.inherited,
        };
        kept.extend(own.is_none().then(|| (name.clone(), value.clone())));
    }

    /// Describes a role's setting, unless the whole tenant gets that value.
    fn lost(&self, Setting { role, name, value, .. }: &Setting) -> Option<String> {
        let kept = self.settings.get(name).map(String::as_str).or(self.profile.own(name));
        let kept = kept.or(self.profile.inherited.get(name).map(String::as_str));
        let text = format!("role {} has {name} = '{value}'", role.as_deref()?);
        kept.is_none_or(|kept| !semantics::is_same(name, kept, value))
            .then(|| text.replace(char::is_control, "?"))
    }

    fn read_locale(&mut self, create: &Words<'_>) {
        let option = |name: &str| create.after(&format!("{name} =")).map(|at| create.value(at));
        let (provider, name) = match option("locale_provider").as_deref() {
            Some("icu") => ('i', option("icu_locale").or_else(|| option("locale"))),
            Some("builtin") => ('b', option("builtin_locale").or_else(|| option("locale"))),
            _ => ('c', None),
        };
        let is_converted = option("encoding").is_some_and(|encoding| encoding != "UTF8");
        let of_libc = |part: &str| {
            let found = option(part).or_else(|| option("locale"))?;
            Some(if is_converted { in_utf8(found) } else { found })
        };
        let Some(collate) = of_libc("lc_collate").or_else(|| name.as_ref().map(|_| "C.UTF-8".to_owned()))
        else {
            return self
                .warn("the dump does not record its locale, so text will sort by code point; pass --locale");
        };
        let ctype = of_libc("lc_ctype").unwrap_or_else(|| collate.clone());
        let locale = Locale { provider, name, icu_rules: option("icu_rules"), collate, ctype };
        self.locale = locale.nearest();
        self.profile.locale = Some(locale);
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
        let (name, value_at) = match words.name(at) {
            (Some(prefix), name) => (format!("{prefix}.{name}"), at + 4),
            (None, name) => (name, at + 2),
        };
        let name = name.to_ascii_lowercase();
        let values = words.0.iter().skip(value_at).filter(|token| token.class != Class::Symbol);
        let values = values.map(|token| match (name.as_str(), token.value()) {
            ("search_path" | "temp_tablespaces", item) if !is_plain_name(&item) => quoted(&item),
            (_, value) => value,
        });
        let value = values.collect::<Vec<_>>().join(", ");
        if words.starts("alter role") {
            let role = words.value(2);
            if name == "timezone" {
                self.warn(&format!(
                    "role {role} has the time zone {value}, but all of a tenant's roles share one; choose it with \
                     --database-setting timezone=ZONE"
                ));
                self.role_zones.push(value);
            } else if semantics::is_compared(&name) {
                self.role_settings.push(Setting { role: Some(role), ..Setting::of_database(&name, &value) });
            } else {
                self.warn(&format!("the setting {name} of role {role} is not kept"));
            }
        } else if is_for_registry(&name, &value) {
            self.settings.insert(name, value);
        } else if name == "default_transaction_read_only" {
            // An operator, or an import, stops a source's writes with it.
            self.is_read_only = !matches!(value.to_ascii_lowercase().as_str(), "off" | "false" | "no" | "0");
        } else {
            self.profile.settings.push(Setting::of_database(&name, &value));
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

/// Whether the setting can be the tenant's before its server is known. A server may lack a locale.
fn is_for_registry(name: &str, value: &str) -> bool {
    database_settings::check(name, value).is_ok() && !name.starts_with("lc_")
}

/// The locale of libc that is like this one, for text in UTF-8. A name may end in an encoding or in `@euro`.
fn in_utf8(locale: String) -> String {
    match locale.split(['.', '@']).next() {
        Some("C" | "POSIX") | None => locale,
        Some(bare) => format!("{bare}.UTF-8"),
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
