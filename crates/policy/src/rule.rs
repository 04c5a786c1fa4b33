//! Parses a policy into its rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use cedar_policy::{ActionConstraint, Effect, EntityUid, Policy, PolicySet};
use miette::Diagnostic;
use serde_json::Value;

use crate::ActionSpec;

/// The maximum depth of an expression. In a chain such as `a && b || c`, each operator adds one level.
const DEPTH_MAX: usize = 40;
/// The stack size for Cedar's parser and validator, which are both recursive. `DEPTH_MAX` does not prevent a stack
/// overflow, because Cedar checks an expression's depth only after building the syntax tree.
const STACK_BYTES: usize = 256 << 20;

/// Why a policy cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub(crate) String);

impl Invalid {
    /// Formats a Cedar error, with the line number and Cedar's help text.
    pub(crate) fn at(text: &str, error: &dyn Diagnostic) -> Invalid {
        let offset = error.labels().and_then(|mut labels| labels.next()).map(|label| label.offset());
        let before = offset.and_then(|offset| text.get(..offset));
        let line = before.map(|before| format!("line {}: ", before.matches('\n').count() + 1));
        let help = error.help().map(|help| format!(" ({help})"));
        let message = format!("{}{error}{}", line.unwrap_or_default(), help.unwrap_or_default());
        Invalid(message.chars().map(|c| if c.is_control() { ' ' } else { c }).take(400).collect())
    }
}

/// One `forbid` statement of a policy.
#[derive(Debug)]
pub(crate) struct Rule {
    /// The policy's name, and the rule's `@id` if it has one.
    pub name: Arc<str>,
    pub policy: Policy,
    /// Every string in the rule, including attribute names.
    pub words: BTreeSet<String>,
}

impl Rule {
    /// Whether the action constraint in the rule's head matches this action.
    pub(crate) fn covers(&self, action: &ActionSpec) -> bool {
        let is = |uid: &EntityUid| uid.id().unescaped() == action.name;
        let contains = |uid: &EntityUid| is(uid) || action.groups.contains(&uid.id().unescaped());
        match self.policy.action_constraint() {
            ActionConstraint::Any => true,
            ActionConstraint::Eq(uid) => is(&uid),
            ActionConstraint::In(uids) => uids.iter().any(contains),
        }
    }
}

/// Parses a policy's text. Call it inside `with_large_stack`.
pub(crate) fn parse(name: &str, text: &str) -> Result<Vec<Rule>, Invalid> {
    let set =
        PolicySet::from_str_with_depth_limit(text, DEPTH_MAX).map_err(|error| Invalid::at(text, &error))?;
    if set.num_of_templates() > 0 {
        return Err(Invalid("has a template; name the principal and the resource instead".into()));
    }
    if set.is_empty() {
        return Err(Invalid("has no rule; add a `forbid`, or remove the policy".into()));
    }
    set.policies().map(|policy| rule(name, policy)).collect()
}

fn rule(name: &str, policy: &Policy) -> Result<Rule, Invalid> {
    if policy.effect() == Effect::Permit {
        let why = "has a `permit`, but only roles grant access; write `forbid (...) unless { ... };`";
        return Err(Invalid(why.into()));
    }
    let name = match policy.annotation("id") {
        None => name.into(),
        Some(id)
            if (1..=63).contains(&id.len()) && id.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') =>
        {
            format!("{name}/{id}").into()
        }
        Some(_) => {
            return Err(Invalid("has an @id that is not 1 to 63 letters, digits and dashes".into()));
        }
    };
    let json = policy.to_json().map_err(|error| Invalid(error.to_string()))?;
    let mut words = BTreeSet::new();
    collect(&json, &mut words);
    Ok(Rule { name, policy: policy.clone(), words })
}

fn collect(value: &Value, words: &mut BTreeSet<String>) {
    match value {
        Value::String(text) => {
            words.insert(text.clone());
        }
        Value::Array(items) => items.iter().for_each(|item| collect(item, words)),
        Value::Object(fields) => {
            words.extend(fields.keys().cloned());
            fields.values().for_each(|item| collect(item, words));
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Runs `work` on a new thread with a stack of `STACK_BYTES`, and waits for the result.
pub(crate) fn with_large_stack<T: Send>(
    work: impl FnOnce() -> Result<T, Invalid> + Send,
) -> Result<T, Invalid> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, work);
        let thread = thread.map_err(|error| Invalid(format!("cannot be read now: {error}")))?;
        thread.join().unwrap_or_else(|_| Err(Invalid("caused an internal error in Cedar".into())))
    })
}
