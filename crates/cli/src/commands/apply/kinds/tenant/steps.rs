//! Plans the steps of the listed tenants.

use std::collections::{BTreeMap, BTreeSet};

use reeve_domain::consequence::{self, Consequence, some_names};
use reeve_domain::tenant::locale;
use reeve_domain::tenant::profile::semantics;
use reeve_domain::values::Claim;

use super::Tenant;
use super::change::{Capacity, Create, Update};
use super::checks;
use super::fields::Class;
use crate::commands::apply::diff::Difference;
use crate::commands::apply::kinds::backup_policy::{BackupPolicy, keeps_less};
use crate::commands::apply::plan::{Pair, Plan, Step};
use crate::commands::tenant::apply::claims::{self, Holders};

pub(super) fn add(pairs: &[Pair<'_, Tenant>], fleet: &[Tenant], plan: &mut Plan) {
    let moving = moving_claims(pairs, fleet, plan);
    plan.consequences.extend(removed_claims(pairs, &moving));
    plan.consequences.extend(removed_settings(pairs));
    let fewer = fewer_backups(pairs, fleet, plan);
    plan.consequences.extend(fewer);
    // A claim is released before its next tenant asks for it.
    for pair in pairs {
        if let Some(current) = pair.current.filter(|current| !current.all_claims().is_disjoint(&moving)) {
            let rest = current.without_claims(&moving);
            let release = Pair { position: pair.position, wanted: &rest, current: Some(current) };
            plan.add(release.step(Update {
                before: current.clone(),
                wanted: rest.clone(),
                trial: rest.clone(),
            }));
        }
    }
    plan.next_stage();
    for pair in pairs {
        match step(pair, &moving, plan) {
            Ok(step) => plan.add(step),
            Err(why) => plan.refuse(pair, why),
        }
    }
    check_capacity(pairs, plan);
    checks::add_recoverable(pairs, fleet, plan);
    checks::add_canaries(pairs, fleet, plan);
}

fn step(pair: &Pair<'_, Tenant>, moving: &BTreeSet<Claim>, plan: &mut Plan) -> Result<Step, String> {
    let mut wanted = pair.wanted.clone();
    let mut current = pair.current.map(|current| current.without_claims(moving));
    for tenant in current.iter_mut().chain([&mut wanted]) {
        if let Some(own) = &mut tenant.backup_policy {
            let policy = own.over(plan.backup_policy);
            policy.check().map_err(|refusal| format!("backup_{refusal}"))?;
            *own = BackupPolicy::complete(policy);
        }
    }
    match &current {
        Some(current) if wanted.locale.is_empty() => wanted.locale.clone_from(&current.locale),
        Some(current) if wanted.locale != current.locale => {
            return Err(format!(
                "locale is {:?}, and cannot be changed; `reeve tenant export` and `reeve tenant import --locale` \
                 copy the rows to a new tenant",
                current.locale
            ));
        }
        None if !wanted.locale.is_empty() => {
            locale::parse(&wanted.locale).map_err(|why| format!("locale: {why}"))?;
        }
        _ => {}
    }

    let pair = Pair { position: pair.position, wanted: &wanted, current: current.as_ref() };
    // During the dry runs, the moving claims still belong to their former tenants.
    let trial = wanted.without_claims(moving);
    let mut step = match &current {
        None => pair.step(Create { wanted: wanted.clone(), trial }),
        Some(current) => pair.step(Update { before: current.clone(), wanted: wanted.clone(), trial }),
    };
    step.not_checked.extend(checks::database_settings(current.as_ref(), &wanted)?);
    for difference in &mut step.differences {
        if difference.field == "allowlist_cidrs" && difference.to.is_null() {
            difference.to = "the agent's default, which may allow more addresses".into();
        }
    }
    if current.is_some_and(|current| current.onboarding.is_some()) {
        let field = "state".to_owned();
        step.differences.push(Difference { field, from: "provisioning".into(), to: "active".into() });
        step.defer("the tenant is active");
    }
    if !step.differences.is_empty() {
        for region in wanted.region_policy.allowed.iter().chain([&wanted.region_policy.home]) {
            plan.needs(&mut step, "regions", region);
        }
        plan.needs(&mut step, "channels", &wanted.schema.channel);
    }
    Ok(step)
}

/// The claims that pass from one tenant to another. Refuses a claim that two tenants would have.
fn moving_claims(pairs: &[Pair<'_, Tenant>], fleet: &[Tenant], plan: &mut Plan) -> BTreeSet<Claim> {
    let mut holders = Holders::new();
    for tenant in fleet {
        holders.extend(tenant.all_claims().into_iter().map(|claim| (claim, tenant.slug.as_str())));
    }
    let gives_up = |holder: &str, claim: &Claim| {
        pairs.iter().any(|pair| pair.wanted.slug == holder && !pair.wanted.all_claims().contains(claim))
    };
    let (mut moving, mut first_use) = (BTreeSet::new(), BTreeMap::new());
    for pair in pairs {
        let (slug, wanted) = (&pair.wanted.slug, pair.wanted.all_claims());
        moving.extend(claims::taken_over(slug, &wanted, &holders, gives_up, |why| plan.refuse(pair, why)));
        for claim in wanted {
            let first = *first_use.entry(claim.clone()).or_insert(pair);
            if first.wanted.slug != *slug {
                plan.refuse(pair, format!("{claim} is also at {}", first.position));
            }
        }
    }
    moving
}

fn removed_claims(pairs: &[Pair<'_, Tenant>], moving: &BTreeSet<Claim>) -> Option<Consequence> {
    let mut removed: Vec<(Claim, &str)> = Vec::new();
    for pair in pairs {
        let lost = &pair.current.map(Tenant::all_claims).unwrap_or_default() - &pair.wanted.all_claims();
        removed.extend(lost.difference(moving).map(|claim| (claim.clone(), pair.wanted.slug.as_str())));
    }
    claims::removal(removed.iter().map(|(claim, slug)| (claim, *slug)))
}

/// An import, a move or a restore gives a tenant settings that its file has never listed, such as its time zone.
fn removed_settings(pairs: &[Pair<'_, Tenant>]) -> Option<Consequence> {
    let mut removed = Vec::new();
    for pair in pairs {
        for (name, value) in pair.current.into_iter().flat_map(|current| &current.database_settings) {
            if semantics::is_compared(name) && !pair.wanted.database_settings.contains_key(name) {
                removed.push(format!("{name}={value} of {}", pair.wanted.slug));
            }
        }
    }
    (!removed.is_empty()).then(|| {
        let names = some_names(&removed);
        consequence::Kind::OtherSettings
            .because(format!("database_settings that change what SQL means are removed: {names}"))
    })
}

/// The registry counts only the backups that would expire at once.
fn fewer_backups(pairs: &[Pair<'_, Tenant>], fleet: &[Tenant], plan: &Plan) -> Option<Consequence> {
    let listed: BTreeMap<&str, &Tenant> =
        pairs.iter().map(|pair| (pair.wanted.slug.as_str(), pair.wanted)).collect();
    let loses = |current: &&Tenant| {
        let wanted = listed.get(current.slug.as_str()).copied().unwrap_or(*current);
        let [from, to] = [*current, wanted].map(|tenant| tenant.backup_policy.clone().unwrap_or_default());
        keeps_less(from.over(plan.former_backup_policy), to.over(plan.backup_policy))
    };
    let slugs: Vec<&str> = fleet.iter().filter(loses).map(|tenant| tenant.slug.as_str()).collect();
    (!slugs.is_empty()).then(|| {
        let names = some_names(&slugs);
        consequence::Kind::BackupLoss
            .because(format!("backups become rarer, or are kept for a shorter time: {names}"))
    })
}

/// The registry checks the new tenants only one by one.
fn check_capacity(pairs: &[Pair<'_, Tenant>], plan: &mut Plan) {
    let mut alike: BTreeMap<(&str, Class), Vec<&Pair<'_, Tenant>>> = BTreeMap::new();
    for pair in pairs.iter().filter(|pair| pair.current.is_none()) {
        alike.entry((pair.wanted.region_policy.home.as_str(), pair.wanted.class)).or_default().push(pair);
    }
    for ((region, class), new) in alike {
        if let Some(last) = new.last() {
            let step = last.step(Capacity { region: region.to_owned(), class, count: new.len() });
            plan.add(Step { differences: Vec::new(), is_probe: true, ..step });
        }
    }
}
