//! Evaluates one authorization request with Cedar.

use std::error::Error;
use std::sync::Arc;

use cedar_policy::{
    AuthorizationError, Authorizer, Context, Entities, Entity, EntityId, EntityUid, PolicyId, PolicySet,
    PrincipalConstraint, Request, RestrictedExpression as Expression,
};
use reeve_domain::access::role::Role;

use crate::rule::Rule;
use crate::{ActionSpec, ResourceKey, Subject, Verdict};

type Fallible<T> = Result<T, Box<dyn Error>>;

/// Evaluates the rules for an unapproved request. If the rules forbid the request, they are evaluated again as if it
/// had been approved. The second result shows whether an approval would help.
pub(crate) fn verdict(
    rules: &[&Rule],
    subject: &Subject,
    action: &ActionSpec,
    resource: &ResourceKey,
) -> Verdict {
    let ask = |approved| {
        forbidding(rules, subject, action, resource, approved)
            .unwrap_or_else(|error| Some(format!("evaluation, which failed ({error}),").into()))
    };
    match ask(false) {
        None => Verdict::Allowed,
        Some(policy) => ask(true).map_or(Verdict::NeedsApproval(policy), Verdict::Forbidden),
    }
}

/// The name of the rule that forbids the request. If several rules forbid it, returns the name that sorts first. A
/// rule whose evaluation fails counts as forbidding the request, although Cedar itself would skip that rule.
fn forbidding(
    rules: &[&Rule],
    subject: &Subject,
    action: &ActionSpec,
    resource: &ResourceKey,
    approved: bool,
) -> Fallible<Option<Arc<str>>> {
    let numbered = rules.iter().enumerate();
    let set = PolicySet::from_policies(
        numbered.map(|(at, rule)| rule.policy.new_id(PolicyId::new(at.to_string()))),
    )?;
    let entities = [principal(subject)?, action_entity(action)?, resource_entity(resource)?];
    let minutes = subject.sign_in_minutes.and_then(|minutes| i64::try_from(minutes).ok());
    let context = Context::from_pairs([
        ("source".to_owned(), Expression::new_ip(subject.source.to_string())),
        ("sign_in_minutes".to_owned(), Expression::new_long(minutes.unwrap_or(i64::MAX))),
        ("approved".to_owned(), Expression::new_bool(approved)),
    ])?;
    let request = Request::new(entities[0].uid(), entities[1].uid(), entities[2].uid(), context, None)?;
    let response = Authorizer::new().is_authorized(&request, &set, &Entities::from_entities(entities, None)?);

    let name_of = |id: &PolicyId| -> Arc<str> {
        let rule = id.to_string().parse::<usize>().ok().and_then(|at| rules.get(at));
        rule.map_or_else(|| id.to_string().into(), |rule| rule.name.clone())
    };
    let failed = response.diagnostics().errors().map(|error| -> Arc<str> {
        let AuthorizationError::PolicyEvaluationError(error) = error;
        format!("{}, which cannot be evaluated,", name_of(error.policy_id())).into()
    });
    Ok(response.diagnostics().reason().map(name_of).chain(failed).min())
}

/// Whether the principal constraint in the rule's head matches this caller.
pub(crate) fn concerns(rule: &Rule, subject: &Subject) -> bool {
    let is =
        |uid: &EntityUid| uid.type_name().basename() == kind(subject) && uid.id().unescaped() == subject.name;
    let is_in = |uid: &EntityUid| match uid.type_name().basename() {
        "Role" => uid.id().unescaped() == subject.role.as_str(),
        "Group" => subject.groups.contains(uid.id().unescaped()),
        _ => is(uid),
    };
    match rule.policy.principal_constraint() {
        PrincipalConstraint::Any => true,
        PrincipalConstraint::Eq(uid) => is(&uid),
        PrincipalConstraint::In(uid) => is_in(&uid),
        PrincipalConstraint::Is(name) => name.basename() == kind(subject),
        PrincipalConstraint::IsIn(name, uid) => name.basename() == kind(subject) && is_in(&uid),
    }
}

fn kind(subject: &Subject) -> &'static str {
    match subject.role {
        Role::Service => "Service",
        _ => "Person",
    }
}

fn principal(subject: &Subject) -> Fallible<Entity> {
    let mut parents = vec![uid("Role", subject.role.as_str())?];
    for group in &subject.groups {
        parents.push(uid("Group", group)?);
    }
    let name = ("name".to_owned(), Expression::new_string(subject.name.clone()));
    Ok(Entity::new_with_tags(uid(kind(subject), &subject.name)?, [name], parents, [])?)
}

fn action_entity(action: &ActionSpec) -> Fallible<Entity> {
    let groups = action.groups.iter().map(|group| uid("Action", group));
    Ok(Entity::new_no_attrs(uid("Action", action.name)?, groups.collect::<Fallible<_>>()?))
}

fn resource_entity(resource: &ResourceKey) -> Fallible<Entity> {
    let kind = if resource.slug.is_empty() { "Fleet" } else { "Tenant" };
    let labels = resource.labels.iter().cloned().map(Expression::new_string);
    let attributes = [
        ("slug".to_owned(), Expression::new_string(resource.slug.clone())),
        ("region".to_owned(), Expression::new_string(resource.region.clone())),
        ("labels".to_owned(), Expression::new_set(labels)),
    ];
    Ok(Entity::new_with_tags(uid(kind, &resource.slug)?, attributes, [], [])?)
}

fn uid(kind: &str, id: &str) -> Fallible<EntityUid> {
    Ok(EntityUid::from_type_name_and_id(kind.parse()?, EntityId::new(id)))
}
