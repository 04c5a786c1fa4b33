//! Keeps the tenants sorted by slug, display name and age, each with the text that a search looks at.
//!
//! The index is not replicated. A node builds it for the first sorted listing, and then applies only the changes.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use parking_lot::Mutex;
use reeve_domain::values::Claim;
use reeve_domain::{Tenant, TenantId};
use reeve_proto::v1::list_tenants_request::Order;

type Tenants = OrdMap<TenantId, Arc<Tenant>>;

/// Each Latin letter with its accented forms, in lower case.
const ACCENTS: [(char, &str); 9] = [
    ('a', "àáảãạăằắẳẵặâầấẩẫậäå"),
    ('c', "ç"),
    ('d', "đ"),
    ('e', "èéẻẽẹêềếểễệë"),
    ('i', "ìíỉĩịîï"),
    ('n', "ñ"),
    ('o', "òóỏõọôồốổỗộơờớởỡợöø"),
    ('u', "ùúủũụưừứửữựûü"),
    ('y', "ỳýỷỹỵÿ"),
];

/// The orders of the tenants that were last indexed. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct TenantIndex(Arc<Mutex<(Tenants, SortedTenants)>>);

/// The tenants of one State in each order, by sort key. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct SortedTenants([OrdMap<String, Arc<IndexedTenant>>; 3]);

pub(crate) struct IndexedTenant {
    pub tenant: Arc<Tenant>,
    /// Its id, slug, display name, domains and labels, folded, one on each line.
    pub text: String,
}

impl TenantIndex {
    /// Returns the orders of these tenants. The cost is proportional to the changes since the last call.
    pub(crate) fn of(&self, tenants: &Tenants) -> SortedTenants {
        let mut known = self.0.lock();
        let (indexed, sorted) = &mut *known;
        for change in indexed.diff(tenants) {
            match change {
                DiffItem::Add(_, tenant) => sorted.add(tenant),
                DiffItem::Remove(_, tenant) => sorted.remove(tenant),
                DiffItem::Update { old, new } => {
                    sorted.remove(old.1);
                    sorted.add(new.1);
                }
            }
        }
        *indexed = tenants.clone();
        sorted.clone()
    }
}

impl SortedTenants {
    /// The tenants that follow the sort key `after`, each with its own.
    pub(crate) fn after<'a>(
        &'a self,
        order: Order,
        after: Option<&String>,
    ) -> Box<dyn Iterator<Item = (&'a String, &'a Arc<IndexedTenant>)> + 'a> {
        let [by_slug, by_name, by_age] = &self.0;
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let map = match order {
            Order::Unspecified | Order::Slug => by_slug,
            Order::DisplayName => by_name,
            Order::Oldest => by_age,
            Order::Newest => {
                return Box::new(by_age.range::<_, String>((Bound::Unbounded, from)).rev());
            }
        };
        Box::new(map.range::<_, String>((from, Bound::Unbounded)))
    }

    fn add(&mut self, tenant: &Arc<Tenant>) {
        let entry = Arc::new(IndexedTenant {
            tenant: tenant.clone(),
            text: searchable_text(tenant),
        });
        for (map, key) in self.0.iter_mut().zip(sort_keys(tenant)) {
            map.insert(key, entry.clone());
        }
    }

    fn remove(&mut self, tenant: &Tenant) {
        for (map, key) in self.0.iter_mut().zip(sort_keys(tenant)) {
            map.remove(&key);
        }
    }
}

/// Each key ends with the id, because a slug can pass from one tenant to another between two calls.
fn sort_keys(tenant: &Tenant) -> [String; 3] {
    let id = &tenant.id;
    [
        format!("{}\n{id}", tenant.slug),
        format!("{}\n{id}", fold(&tenant.display_name)),
        format!("{:020}\n{id}", tenant.created.0),
    ]
}

fn searchable_text(tenant: &Tenant) -> String {
    let mut parts = vec![
        tenant.id.to_string(),
        tenant.slug.to_string(),
        tenant.display_name.clone(),
    ];
    let domains = tenant
        .claims
        .iter()
        .filter(|claim| matches!(claim, Claim::Domain(_)));
    parts.extend(domains.map(Claim::key));
    parts.extend(
        tenant
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    );
    fold(&parts.join("\n"))
}

/// Lower case without accents, whether they are part of a letter or follow it as combining marks.
pub(crate) fn fold(text: &str) -> String {
    let without_accent = |letter: char| {
        if letter.is_ascii() {
            return letter;
        }
        let base = ACCENTS.iter().find(|(_, forms)| forms.contains(letter));
        base.map_or(letter, |(base, _)| *base)
    };
    text.chars()
        .flat_map(char::to_lowercase)
        .filter(|letter| !('\u{300}'..='\u{36f}').contains(letter))
        .map(without_accent)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folding_removes_case_and_accents() {
        for (text, folded) in [
            ("Bệnh viện Chợ Rẫy", "benh vien cho ray"),
            ("ĐÀ NẴNG", "da nang"),
            ("Hue\u{302}\u{301}", "hue"),
            ("Zürich 東京", "zurich 東京"),
        ] {
            assert_eq!(fold(text), folded);
        }
    }
}
