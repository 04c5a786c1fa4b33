//! A tenant's profile: what its database has besides rows and definitions, such as its locale and its time zone.
//!
//! The live database is the truth, and each backup records the profile that was read with it. The registry never stores
//! a profile, because a custom setting may hold a secret.

pub mod arrival;
pub mod extras;
pub mod registered;
pub mod route;
pub mod semantics;

use serde::{Deserialize, Serialize};

use self::extras::Extras;
use crate::tenant::database_settings::{self, DatabaseSettings};
use crate::tenant::locale;

/// The capability that an agent reports if it records and applies profiles.
pub const CAPABILITY: &str = "profiles";
/// The error reason of a load whose server cannot take a part of the profile.
pub const OTHER_SETTINGS: &str = "OTHER_SETTINGS";
/// Begins each warning in which a trial or a drill names an obstacle. The CLI relies on this text.
pub const NEEDS_FLAG: &str = "a real load needs --allow-other-settings: ";

const MONEY: &str = "lc_monetary";

/// The profile of one database. It is stored as JSON, in backups' manifests and in the records of adoptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    pub encoding: String,
    /// `None` if it is not known. A new database then gets the locale that the registry has for its tenant.
    #[serde(flatten)]
    pub locale: Option<Locale>,
    pub comment: Option<String>,
    pub connection_limit: i32,
    pub settings: Vec<Setting>,
    /// The values of the [`semantics::COMPARED`] settings that sessions get from the server, wholly or in part.
    #[serde(default)]
    pub inherited: DatabaseSettings,
    /// The database was adopted, so its settings take precedence over the registry's.
    #[serde(default)]
    pub is_adopted: bool,
    #[serde(default)]
    pub extras: Extras,
}

/// How a database sorts text and classifies characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locale {
    /// `c` for libc, `i` for ICU, or `b` for PostgreSQL's built-in provider.
    #[serde(rename = "locale_provider")]
    pub provider: char,
    /// The ICU or built-in locale.
    #[serde(rename = "locale")]
    pub name: Option<String>,
    pub icu_rules: Option<String>,
    /// A database of any provider has these two locales of libc.
    pub collate: String,
    pub ctype: String,
}

/// A setting of the database, or of one role in the database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    pub role: Option<String>,
    pub name: String,
    pub value: String,
    /// Whether any role may store a value for this parameter. That is not so for a custom one, such as `app.org`.
    pub is_unprivileged: bool,
    /// Whether the account that read it has the privilege `SET` on this parameter. Agents of release 0.4 need this.
    pub is_granted: bool,
}

impl Profile {
    /// The settings of the database itself.
    pub fn own_settings(&self) -> impl Iterator<Item = &Setting> {
        self.settings.iter().filter(|setting| setting.role.is_none())
    }

    /// The value that the database itself has for a setting.
    pub fn own(&self, name: &str) -> Option<&str> {
        self.own_settings().find(|one| one.name.eq_ignore_ascii_case(name)).map(|one| one.value.as_str())
    }

    /// Whether the database's own value of a setting leaves nothing to the server.
    pub fn decides(&self, name: &str) -> bool {
        self.own(name).is_some_and(|value| semantics::is_whole(name, value))
    }

    /// The format of `money` values in a dump of the database.
    pub fn money_format(&self) -> Option<&str> {
        self.own(MONEY).or(self.inherited.get(MONEY).map(String::as_str))
    }

    /// Why the time zone may change on another server, although its name stays.
    pub fn zone_obstacle(&self) -> Option<String> {
        let zone = self.own("timezone").or(self.inherited.get("timezone").map(String::as_str))?;
        semantics::is_zone_of_machine(zone).then(|| {
            "the time zone may change, because 'localtime' is each machine's own; name the zone with \
             --database-setting timezone=ZONE, in `reeve tenant set` or in the import"
                .to_owned()
        })
    }

    /// Adds the settings that the registry has for the tenant and its channel, which may be newer than the profile.
    pub fn with_registered(mut self, registered: &DatabaseSettings) -> Profile {
        for (name, value) in registered {
            let stays =
                self.own(name).is_some_and(|own| self.is_adopted || semantics::completes(name, own, value));
            if !stays {
                self.settings.retain(|one| one.role.is_some() || !one.name.eq_ignore_ascii_case(name));
                self.settings.push(Setting::of_database(name, value));
            }
        }
        let inherited = std::mem::take(&mut self.inherited);
        self.with_inherited(inherited)
    }

    /// Inherits those of the values that the database does not decide itself.
    pub fn with_inherited(self, mut inherited: DatabaseSettings) -> Profile {
        inherited.retain(|name, _| !self.decides(name));
        Profile { inherited, ..self }
    }

    /// Replaces a setting that an operator has changed or removed since the profile was read. `registered` has the
    /// tenant's present settings, and `of_server` the values that it now gets without one.
    pub fn update(&mut self, name: &str, registered: &DatabaseSettings, of_server: &DatabaseSettings) {
        self.settings.retain(|one| one.role.is_some() || !one.name.eq_ignore_ascii_case(name));
        if let Some(value) = registered.get(name) {
            self.settings.push(Setting::of_database(name, value));
        }
        if self.decides(name) {
            self.inherited.remove(name);
        } else if let Some(value) = of_server.get(name) {
            self.inherited.insert(name.to_owned(), value.clone());
        }
    }

    /// The profile that a database has while a dump is loaded. It has the dump's format of `money`, and only the
    /// settings that the tenant's functions may read. The extras name tables, so they come later.
    pub fn for_load(&self, money_format: Option<&str>) -> Profile {
        let mut loading = Profile { extras: Extras::default(), ..self.clone() };
        loading.settings.retain(|one| one.role.is_none() && (one.is_custom() || one.is_registrable()));
        if let Some(format) = money_format {
            loading.settings.retain(|one| !one.name.eq_ignore_ascii_case(MONEY));
            loading.inherited.insert(MONEY.to_owned(), format.to_owned());
        }
        loading
    }

    /// The changes that make the registry's settings agree with this profile's. An empty value removes a setting.
    pub fn changes_to(&self, registered: &DatabaseSettings) -> DatabaseSettings {
        let gone = registered.keys().filter(|name| self.own(name).is_none());
        let mut changes: DatabaseSettings = gone.map(|name| (name.clone(), String::new())).collect();
        for one in self.own_settings().filter(|one| one.is_registrable()) {
            let name = one.name.to_ascii_lowercase();
            if registered.get(&name) != Some(&one.value) {
                changes.insert(name, one.value.clone());
            }
        }
        changes
    }
}

impl Setting {
    pub fn of_database(name: &str, value: &str) -> Setting {
        let mut setting = Setting {
            role: None,
            name: name.to_owned(),
            value: value.to_owned(),
            is_unprivileged: true,
            is_granted: false,
        };
        setting.is_unprivileged = !setting.is_custom();
        setting
    }

    /// Whether the parameter is an application's or an extension's, and not PostgreSQL's own.
    pub fn is_custom(&self) -> bool {
        self.name.contains('.')
    }

    /// Whether the registry may store and show the value.
    pub fn is_registrable(&self) -> bool {
        database_settings::check(&self.name, &self.value).is_ok()
    }

    /// Whether both are for the same role and parameter.
    pub fn is_like(&self, other: &Setting) -> bool {
        self.role == other.role && self.name.eq_ignore_ascii_case(&other.name)
    }
}

impl Locale {
    /// Whether this is libc's order by code point, which a tenant gets unless it asks for a locale.
    pub fn is_plain(&self) -> bool {
        self.provider == 'c' && matches!(self.collate.split('.').next(), Some("C" | "POSIX"))
    }

    /// The ICU locale that sorts most like this one. `None` if text sorts by code point, or if no such locale is known.
    pub fn nearest(&self) -> Option<String> {
        let name = self.name.as_ref().unwrap_or(&self.collate);
        let name = name.split(['.', '@']).next()?;
        locale::parse(name.split("-u-").next()?).ok()
    }

    /// The locale as `tenant create --locale` takes it, if that gives the same order.
    pub fn tag(&self) -> Option<String> {
        let is_icu = self.provider == 'i' && self.icu_rules.is_none();
        self.nearest().filter(|tag| is_icu && self.name.as_ref() == Some(tag))
    }
}

impl std::fmt::Display for Locale {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.name.as_ref().unwrap_or(&self.collate);
        match self.provider {
            'i' => write!(f, "{name} (ICU)"),
            'b' => write!(f, "{name} (builtin)"),
            _ => write!(f, "{name} (libc)"),
        }
    }
}
