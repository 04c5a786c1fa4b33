//! Finds principals by name or e-mail address.

use std::collections::BTreeSet;

use reeve_domain::State;
use reeve_domain::access::identity::profile;
use unicode_normalization::UnicodeNormalization;

/// Returns the principals whose id, user name, full name or e-mail address is `text`. If there is no exact match,
/// returns the principals whose full name contains every word of `text`.
pub fn find(state: &State, text: &str) -> BTreeSet<String> {
    let wanted = fold(text);
    if wanted.is_empty() {
        return BTreeSet::new();
    }
    let is_exact = |id: &&String| {
        let short = profile::short_id(id);
        let mut names = profile::emails(state, id);
        names.extend([id.as_str(), short]);
        names.extend(short.rsplit('/').next());
        if let Some((stem, _suffix)) = short.rsplit_once('-')
            && let Some(user) = stem.strip_prefix("sso/")
        {
            names.extend([stem, user]);
        }
        if let Some(known) = state.identities.profiles.get(*id) {
            names.insert(&known.display_name);
            names.extend(known.email.split('@').next());
        }
        names.iter().any(|name| fold(name) == wanted)
    };
    let exact: BTreeSet<String> = state.principals.keys().filter(is_exact).cloned().collect();
    if !exact.is_empty() {
        return exact;
    }
    let profiles = state.identities.profiles.iter();
    let similar = profiles.filter(|(_, known)| has_words(&known.display_name, text));
    similar.map(|(id, _)| id.clone()).collect()
}

/// Normalizes case and Unicode form, because keyboards and providers encode the same letter in different ways.
fn fold(text: &str) -> String {
    text.trim().nfkd().flat_map(char::to_lowercase).collect()
}

/// Whether `name` contains every word of `wanted`, ignoring accents and word order. A non-Latin word may match any
/// part of the name, because some writing systems have no spaces.
fn has_words(name: &str, wanted: &str) -> bool {
    let plain = |text: &str| {
        let text = fold(text).replace(|c| matches!(c, '\u{300}'..='\u{36f}'), "");
        text.replace('đ', "d").replace([',', '.', '-'], " ")
    };
    let (name, wanted) = (plain(name), plain(wanted));
    let has = |word: &str| match word.is_ascii() {
        true => name.split(' ').any(|own| own == word),
        false => name.replace(' ', "").contains(word),
    };
    !wanted.trim().is_empty() && wanted.split_whitespace().all(has)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_search_ignores_case_accents_and_word_order() {
        for (name, typed, expected) in [
            ("Đặng Thị Lan", "lan DANG", true),
            ("Lê, Lan", "Le\u{302}", true),
            ("Ольга Иванова", "ольга", true),
            ("田中 太郎", "田中太郎", true),
            ("Alan Roy", "lan", false),
            ("Alan Roy", ".", false),
        ] {
            assert_eq!(has_words(name, typed), expected, "{name}, {typed}");
        }
    }
}
