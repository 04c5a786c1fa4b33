//! Deserializes large maps so that they take little memory.
//!
//! The maps are B-trees, which split a full node in half. If entries are inserted in order, the left half never gets
//! another entry, so every node stays half empty. To avoid that, this module inserts in two passes. The first pass
//! inserts every other entry, and the second pass fills the half-empty nodes with the remaining entries.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use imbl::OrdMap;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::ids::TenantId;
use crate::tenant::Tenant;
use crate::values::{Claim, Name};

/// Reads a map.
pub(crate) fn map<'de, D, K, V>(from: D) -> Result<OrdMap<K, V>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de> + Ord + Clone,
    V: Deserialize<'de> + Clone,
{
    let pairs: Vec<(K, V)> = pairs(from)?;
    Ok(fill(pairs))
}

/// Reads the tenants. The name of each region, group and channel is allocated only once, and is shared by the tenants.
pub(crate) fn tenants<'de, D: Deserializer<'de>>(from: D) -> Result<OrdMap<TenantId, Arc<Tenant>>, D::Error> {
    let mut names = NameInterner::default();
    // `Arc::get_mut` succeeds, because a tenant that was just read has no other reference.
    let share = |tenant: &mut Arc<Tenant>| {
        if let Some(tenant) = Arc::get_mut(tenant) {
            names.share(tenant);
        }
    };
    let tenants = from.deserialize_map(Pairs::<TenantId, Arc<Tenant>, _>(share, PhantomData))?;
    Ok(fill(tenants))
}

/// Reads a map as a list of key-value pairs.
pub(crate) fn pairs<'de, D, K, V>(from: D) -> Result<Vec<(K, V)>, D::Error>
where
    D: Deserializer<'de>,
    K: Deserialize<'de>,
    V: Deserialize<'de>,
{
    from.deserialize_map(Pairs::<K, V, _>(|_: &mut V| {}, PhantomData))
}

/// Fills a map or a set with entries that come in order.
pub(crate) fn fill<T, All: Default + Extend<T>>(entries: impl IntoIterator<Item = T>) -> All {
    let (mut all, mut later) = (All::default(), Vec::new());
    for (at, entry) in entries.into_iter().enumerate() {
        match at % 2 {
            0 => all.extend([entry]),
            _ => later.push(entry),
        }
    }
    all.extend(later);
    all
}

/// Reads a map's pairs, and calls a function on each value.
struct Pairs<K, V, F>(F, PhantomData<(K, V)>);

impl<'de, K, V, F> Visitor<'de> for Pairs<K, V, F>
where
    K: Deserialize<'de>,
    V: Deserialize<'de>,
    F: FnMut(&mut V),
{
    type Value = Vec<(K, V)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut from: A) -> Result<Vec<(K, V)>, A::Error> {
        let mut pairs = Vec::new();
        while let Some((key, mut value)) = from.next_entry()? {
            (self.0)(&mut value);
            pairs.push((key, value));
        }
        Ok(pairs)
    }
}

/// The names of regions, groups and channels read so far. Tenants that use the same name share one allocation.
#[derive(Default)]
pub(crate) struct NameInterner(BTreeSet<Name>);

impl NameInterner {
    pub(crate) fn share(&mut self, tenant: &mut Tenant) {
        let others = [&mut tenant.placement.group, &mut tenant.schema.channel];
        for name in tenant.regions.iter_mut().chain(others) {
            match self.0.get(name) {
                Some(known) => *name = known.clone(),
                None => _ = self.0.insert(name.clone()),
            }
        }
        let own = tenant.claims.iter().find_map(|claim| match claim {
            Claim::Slug(slug) if *slug == tenant.slug => Some(slug.clone()),
            _ => None,
        });
        if let Some(slug) = own {
            tenant.slug = slug;
        }
    }
}

#[cfg(test)]
mod tests {
    use imbl::OrdSet;

    use super::*;

    #[test]
    fn a_map_is_read_as_it_was_written() {
        for len in [0_u32, 1, 2, 15, 16, 17, 31, 32, 33, 1_000] {
            let written: OrdMap<u32, u32> = (0..len).map(|number| (number, len - number)).collect();
            let bytes = rmp_serde::to_vec_named(&written).unwrap();
            let read: OrdMap<u32, u32> = map(&mut rmp_serde::Deserializer::from_read_ref(&bytes)).unwrap();
            assert_eq!(read, written);
            assert!(read.iter().eq(&written), "the iteration order is the same");
            let set: OrdSet<u32> = fill(0..len);
            assert!(set.iter().copied().eq(0..len));
        }
    }
}
