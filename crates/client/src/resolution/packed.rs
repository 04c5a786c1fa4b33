//! Packs a tenant's slug, role, database and claims into one block of memory. A claim is a name that identifies the
//! tenant. Its key is a letter for the kind of claim, such as `S` for slug or `D` for domain, followed by the name.
//!
//! ```text
//! t_0123456789ab_aScho-ray⏎Dcho-ray.example⏎
//! └ database ──┘   └ slug
//! ```
//! A string that occurs inside another string is not stored again. The database name is nearly always part of the role
//! name, and the slug is nearly always part of a claim key.

use std::{collections::BTreeMap, fmt, sync::Arc};

use arrayvec::ArrayString;
use reeve_types::values::Setting;

use crate::Selector;

/// Text up to this length is stored inline, without an allocation. The text of most tenants is short enough.
const INLINE_BYTES: usize = 76;
/// Terminates each claim key. No claim contains this character.
const END: char = '\n';

pub(crate) type Settings = BTreeMap<String, Setting>;

/// A tenant's slug, role, database, claim keys and settings.
#[derive(Clone, PartialEq)]
pub(crate) enum PackedStrings {
    Inline {
        text: ArrayString<INLINE_BYTES>,
        marks: Offsets<u8>,
    },
    Elsewhere {
        text: Box<str>,
        marks: Offsets<u16>,
        /// A tenant with settings always uses this variant, which has room for the field without enlarging the enum.
        settings: Option<Arc<Settings>>,
    },
}

/// Offsets in the text: the start and end of role, database and slug, and the start of the claim keys.
type Offsets<T> = [T; 7];

const ROLE: usize = 0;
const DATABASE: usize = 2;
const SLUG: usize = 4;
const NAMES: usize = 6;

impl PackedStrings {
    /// Returns `None` if the text is too long for 16-bit offsets.
    pub(crate) fn new(
        slug: &str,
        role: &str,
        database: &str,
        names: impl IntoIterator<Item = Selector>,
    ) -> Option<PackedStrings> {
        let mut text = String::new();
        let role = put(&mut text, role)?;
        let database = put(&mut text, database)?;
        let names: Vec<Selector> = names.into_iter().collect();
        if !names.iter().any(|name| name.key().contains(slug)) {
            put(&mut text, slug)?;
        }
        let names_at = u16::try_from(text.len()).ok()?;
        for name in &names {
            text.push_str(name.key());
            text.push(END);
        }
        let slug = put(&mut text, slug)?;
        let marks = [role.0, role.1, database.0, database.1, slug.0, slug.1, names_at];
        Some(PackedStrings::of(text, marks))
    }

    pub(crate) fn slug(&self) -> &str {
        self.within(SLUG)
    }

    pub(crate) fn role(&self) -> &str {
        self.within(ROLE)
    }

    pub(crate) fn database(&self) -> &str {
        self.within(DATABASE)
    }

    /// Each claim key with its offset.
    pub(crate) fn names(&self) -> impl Iterator<Item = (u16, &str)> {
        let mut at = usize::from(self.marks()[NAMES]);
        let names = self.text()[at..].split_terminator(END);
        names.filter_map(move |name| {
            let begins = u16::try_from(at).ok()?;
            at += name.len() + END.len_utf8();
            Some((begins, name))
        })
    }

    pub(crate) fn has_name(&self, key: &str) -> bool {
        self.names().any(|(_, name)| name == key)
    }

    /// The claim key at offset `at`.
    pub(crate) fn name(&self, at: u16) -> &str {
        let rest = self.text().get(at.into()..).unwrap_or_default();
        rest.split_once(END).map_or(rest, |(name, _)| name)
    }

    /// Whether the claim key at offset `at` equals `key`.
    pub(crate) fn is_name(&self, at: u16, key: &str) -> bool {
        let rest = self.text().as_bytes().get(at.into()..);
        rest.and_then(|rest| rest.strip_prefix(key.as_bytes()))
            .is_some_and(|rest| rest.first() == Some(&(END as u8)))
    }

    /// Returns a copy with one more claim.
    pub(crate) fn with(&self, name: &Selector) -> PackedStrings {
        let more = PackedStrings::of(format!("{}{}{END}", self.text(), name.key()), self.marks());
        more.with_settings(self.settings().cloned())
    }

    pub(crate) fn settings(&self) -> Option<&Arc<Settings>> {
        match self {
            PackedStrings::Inline { .. } => None,
            PackedStrings::Elsewhere { settings, .. } => settings.as_ref(),
        }
    }

    /// Attaches these settings, if there are any.
    pub(crate) fn with_settings(self, settings: Option<Arc<Settings>>) -> PackedStrings {
        if settings.is_none() {
            return self;
        }
        PackedStrings::Elsewhere { text: self.text().into(), marks: self.marks(), settings }
    }

    fn of(text: String, marks: Offsets<u16>) -> PackedStrings {
        match ArrayString::from(&text) {
            // Each offset fits in a byte, because the text is at most `INLINE_BYTES` long.
            Ok(text) => PackedStrings::Inline { text, marks: marks.map(|mark| mark as u8) },
            Err(_) => PackedStrings::Elsewhere { text: text.into_boxed_str(), marks, settings: None },
        }
    }

    fn text(&self) -> &str {
        match self {
            PackedStrings::Inline { text, .. } => text,
            PackedStrings::Elsewhere { text, .. } => text,
        }
    }

    fn marks(&self) -> Offsets<u16> {
        match self {
            PackedStrings::Inline { marks, .. } => marks.map(u16::from),
            PackedStrings::Elsewhere { marks, .. } => *marks,
        }
    }

    fn within(&self, index: usize) -> &str {
        let marks = self.marks();
        let span = usize::from(marks[index])..usize::from(marks[index + 1]);
        self.text().get(span).unwrap_or_default()
    }
}

/// Returns the start and end of `part` in `text`. Appends `part` first if `text` does not contain it.
fn put(text: &mut String, part: &str) -> Option<(u16, u16)> {
    let at = text.find(part).unwrap_or(text.len());
    if at == text.len() {
        text.push_str(part);
    }
    Some((u16::try_from(at).ok()?, u16::try_from(at + part.len()).ok()?))
}

impl fmt::Debug for PackedStrings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PackedStrings")
            .field("slug", &self.slug())
            .field("role", &self.role())
            .field("database", &self.database())
            .field("names", &self.names().map(|(_, name)| name).collect::<Vec<_>>())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_strings_round_trip() {
        let (slug, domain) =
            (Selector::slug("cho-ray").unwrap(), Selector::domain("cho-ray.example").unwrap());
        let long = Selector::domain(&format!("{0}.{0}.example", "a".repeat(60))).unwrap();
        for database in ["t_0123456789ab", "t_0123456789ab_a", "elsewhere", ""] {
            for names in [
                vec![],
                vec![slug.clone(), domain.clone()],
                vec![domain.clone()],
                vec![long.clone(), slug.clone()],
            ] {
                let strings =
                    PackedStrings::new("cho-ray", "t_0123456789ab_a", database, names.clone()).unwrap();
                assert_eq!(strings.slug(), "cho-ray");
                assert_eq!(strings.role(), "t_0123456789ab_a");
                assert_eq!(strings.database(), database);
                assert!(strings.names().map(|(_, name)| name).eq(names.iter().map(Selector::key)));
                for (at, name) in strings.names() {
                    assert_eq!(strings.name(at), name);
                    assert!(strings.is_name(at, name) && !strings.is_name(at, &name[1..]));
                    assert!(!strings.is_name(at, &name[..3]) && !strings.is_name(at + 1, name));
                }
                let ray = Selector::slug("ray").unwrap();
                let more = strings.with(&ray);
                assert!(more.has_name(ray.key()) && !strings.has_name(ray.key()));
                assert_eq!((more.slug(), more.database()), ("cho-ray", database));
            }
        }
        let nobody = PackedStrings::new("", "", "", []).unwrap();
        assert_eq!((nobody.names().count(), nobody.database(), nobody.slug()), (0, "", ""));
        assert_eq!(PackedStrings::new(&"x".repeat(70_000), "", "", []), None);
    }
}
