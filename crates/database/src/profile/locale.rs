//! Gives a new database a profile's locale, or the nearest one that the server has.

use reeve_domain::tenant::profile::Locale;

use super::settings::is_valid;
use crate::error::Error;
use crate::identifiers::literal;
use crate::server::Server;

const HAS_ICU: &str = "SELECT EXISTS (SELECT FROM pg_collation WHERE collname = 'und-x-icu')";
const IN_USE: &str = "SELECT DISTINCT one FROM pg_database, unnest(ARRAY[datcollate::text, datctype::text]) AS one \
    WHERE one NOT IN ('C', 'POSIX') ORDER BY 1";

/// The libc locales that a database has and the server's machine lacks. Nobody can connect to such a database. A standby
/// gets its databases without a check, so it would show only after a failover.
pub async fn missing_locales(server: &Server) -> Result<Vec<String>, Error> {
    let used: Vec<String> = sqlx::query_scalar(IN_USE).fetch_all(server).await?;
    let mut missing = Vec::new();
    for locale in used {
        if !is_valid(server, "lc_time", &locale).await? {
            missing.push(locale);
        }
    }
    Ok(missing)
}

pub(super) struct Choice {
    /// For `CREATE DATABASE`.
    pub options: String,
    /// Why the options give another locale.
    pub obstacle: Option<String>,
}

pub(super) async fn choose(server: &Server, locale: &Locale) -> Result<Choice, Error> {
    let Locale { provider, name, icu_rules, collate, ctype } = locale;
    let (major, name) = (server.connector().major, name.as_deref().unwrap_or_default());
    let has_icu: bool = sqlx::query_scalar(HAS_ICU).fetch_one(server).await?;
    // `lc_time` accepts exactly the locales that the server's machine has.
    let has_libc = is_valid(server, "lc_time", collate).await? && is_valid(server, "lc_time", ctype).await?;
    // With another provider, libc decides so little that the template's locale will do.
    let libc = match has_libc {
        true => format!(" LC_COLLATE {} LC_CTYPE {}", literal(collate), literal(ctype)),
        false => String::new(),
    };
    let icu = |name: &str| format!("{libc} LOCALE_PROVIDER icu ICU_LOCALE {}", literal(name));
    let by_code_point = || " LOCALE_PROVIDER libc LC_COLLATE 'C'".to_owned();
    let builtin_since = if name == "PG_UNICODE_FAST" { 18 } else { 17 };
    let (options, why) = match (*provider, icu_rules) {
        ('i', _) if !has_icu => (String::new(), Some("the server was built without ICU".to_owned())),
        ('i', Some(_)) if major < 16 => (icu(name), Some("its rules need PostgreSQL 16".to_owned())),
        ('i', Some(rules)) => (format!("{} ICU_RULES {}", icu(name), literal(rules)), None),
        ('i', None) => (icu(name), None),
        ('b', _) if major < builtin_since => {
            (by_code_point(), Some(format!("it needs PostgreSQL {builtin_since}")))
        }
        ('b', _) => (format!("{libc} LOCALE_PROVIDER builtin BUILTIN_LOCALE {}", literal(name)), None),
        _ if has_libc => (format!("{libc} LOCALE_PROVIDER libc"), None),
        _ => {
            let nearest = match has_icu && !locale.is_plain() {
                true => icu(locale.nearest().as_deref().unwrap_or("und")),
                false => by_code_point(),
            };
            (
                nearest,
                Some("the server's machine lacks it; install it there, and restart PostgreSQL".to_owned()),
            )
        }
    };
    let obstacle = why.map(|why| format!("text would no longer sort by the locale {locale}, because {why}"));
    Ok(Choice { options, obstacle })
}
