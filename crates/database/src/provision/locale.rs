//! Checks a tenant's locale against the ICU library that PostgreSQL uses.

use crate::error::Error;
use crate::identifiers::literal;
use crate::server::Server;

/// `initdb` makes a collation such as `sr-Latn-RS-x-icu` for every locale that ICU has.
const ICU_COLLATIONS: &str =
    "SELECT left(collname, -6) FROM pg_collation WHERE collprovider = 'i' AND collname LIKE '%-x-icu'";

/// The options of `CREATE DATABASE` for a locale. An empty locale needs no options.
///
/// PostgreSQL accepts almost any text as an ICU locale, and sorts by the root locale if the text is unknown. So this
/// function checks that each subtag appears in the name of some ICU collation. It does not require a collation for the
/// complete locale, because ICU supports locales such as `zh-CN` and `en-VN` that have no collation of their own.
pub(crate) async fn options(server: &Server, locale: &str) -> Result<String, Error> {
    if locale.is_empty() {
        return Ok(String::new());
    }
    let known: Vec<String> = sqlx::query_scalar(ICU_COLLATIONS).fetch_all(server).await?;
    if known.is_empty() {
        let why = format!("locale {locale} needs ICU, and this PostgreSQL was built without it");
        return Err(Error::permanent("UNKNOWN_LOCALE", why));
    }
    let is_known = |&(position, part): &(usize, &str)| match position {
        0 => known.iter().any(|tag| tag == part),
        _ => known.iter().any(|tag| tag.split('-').skip(1).any(|other| other == part)),
    };
    if let Some((position, part)) = locale.split('-').enumerate().find(|part| !is_known(part)) {
        let what = if position == 0 { "language" } else { "script or country" };
        let why = format!(
            "unknown locale {locale}: ICU has no {what} \"{part}\"; delete the tenant and create it with a locale such as vi-VN"
        );
        return Err(Error::permanent("UNKNOWN_LOCALE", why));
    }
    Ok(format!(" LOCALE_PROVIDER icu ICU_LOCALE {}", literal(locale)))
}
