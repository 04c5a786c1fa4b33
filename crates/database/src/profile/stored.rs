//! Writes a profile into a backup's manifest or an uploaded dump, and reads it from there.

use reeve_domain::tenant::profile::Profile;
use reeve_storage::backup::Manifest;

/// The kind of the entry that holds the profile in an uploaded dump. No agent runs an entry of this kind.
pub const ENTRY_KIND: &str = "DATABASE";
pub const ENTRY_NAME: &str = "_reeve_profile";

pub fn for_manifest(profile: &Profile) -> Option<serde_json::Value> {
    serde_json::to_value(profile).ok()
}

/// `None` for a backup of release 0.4.
pub fn of_manifest(manifest: &Manifest) -> Option<Profile> {
    serde_json::from_value(manifest.profile.clone()?).ok()
}

/// The entry's SQL: a comment in ASCII, which is the same in every encoding that a dump can have.
pub fn for_upload(profile: &Profile) -> String {
    format!("-- {}\n", hex::encode(serde_json::to_vec(profile).unwrap_or_default()))
}

/// Reads only the locale and the settings, because anyone may have written the dump.
pub fn of_upload(sql: &str) -> Option<Profile> {
    let json = hex::decode(sql.strip_prefix("-- ")?.trim_end()).ok()?;
    let Profile { locale, settings, inherited, .. } = serde_json::from_slice(&json).ok()?;
    Some(Profile { locale, settings, inherited, ..Profile::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_in_an_adoption_record_of_release_0_4_are_a_profile() {
        let stored = r#"{"encoding":"UTF8","comment":null,"connection_limit":70,"collate":"C","ctype":"C",
        "locale_provider":"i","locale":"vi-VN-u-kn","icu_rules":null,
        "settings":[{"role":"app","name":"app.org","value":"a","is_unprivileged":false,"is_granted":true}]}"#;
        let profile: Profile = serde_json::from_str(stored).unwrap();
        let locale = profile.locale.as_ref().unwrap();
        assert_eq!((locale.to_string().as_str(), locale.tag()), ("vi-VN-u-kn (ICU)", None));
        // An agent of that release reads what this one writes.
        let (old, new) = (
            serde_json::from_str::<serde_json::Value>(stored).unwrap(),
            serde_json::to_value(&profile).unwrap(),
        );
        assert!(old.as_object().unwrap().iter().all(|(key, value)| new.get(key) == Some(value)), "{new}");
    }

    #[test]
    fn an_upload_cannot_claim_to_be_adopted() {
        let inherited = [("timezone".to_owned(), "Europe/Zürich".to_owned())].into();
        let plain = Profile { inherited, ..Profile::default() };
        let sql = for_upload(&Profile { is_adopted: true, connection_limit: -1, ..plain.clone() });
        assert!(sql.is_ascii());
        assert_eq!(of_upload(&sql), Some(plain));
    }
}
