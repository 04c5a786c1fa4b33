//! The rules for claims that a file moves or removes. `reeve apply` follows them too.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::consequence::{Consequence, Kind, some_names};
use reeve_domain::values::Claim;

/// The slug of the tenant that has each claim now.
pub(crate) type Holders<'a> = BTreeMap<Claim, &'a str>;

/// Returns those of a tenant's `wanted` claims that belong to another tenant. Calls `refuse` for each of them, unless
/// the file makes that tenant give it up.
pub(crate) fn taken_over(
    slug: &str,
    wanted: &BTreeSet<Claim>,
    holders: &Holders<'_>,
    gives_up: impl Fn(&str, &Claim) -> bool,
    mut refuse: impl FnMut(String),
) -> BTreeSet<Claim> {
    let mut taken = BTreeSet::new();
    for claim in wanted {
        if let Some(holder) = holders.get(claim).copied().filter(|holder| *holder != slug) {
            if !gives_up(holder, claim) {
                refuse(format!("{claim} belongs to tenant {holder}; remove it there first"));
            }
            taken.insert(claim.clone());
        }
    }
    taken
}

/// The consequence of removing these claims from the tenants with these slugs. The registry cannot find it, because it
/// sees the same request as for `tenant set --remove-domain`, where the user names the claim.
pub(crate) fn removal<'a>(removed: impl Iterator<Item = (&'a Claim, &'a str)>) -> Option<Consequence> {
    let names = some_names(removed.map(|(claim, slug)| format!("{claim} of {slug}")));
    (!names.is_empty())
        .then(|| Kind::ClaimsRemoved.because(format!("claims that the file lacks are removed: {names}")))
}
