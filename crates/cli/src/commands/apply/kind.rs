//! What each kind of object defines.

use std::path::Path;

use futures::future::LocalBoxFuture;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::diff::Difference;
use super::plan::{Pair, Plan};
use crate::failure::Failure;
use crate::session::Session;

/// An object as the files list it, and as the fleet has it. Two objects match if they serialize alike.
///
/// A field with its default value is not serialized. What only the registry knows, such as an etag, is `serde(skip)`.
pub(super) trait Kind: Serialize + DeserializeOwned + JsonSchema + 'static {
    /// The section's key in a file.
    const KEY: &'static str;
    /// What messages call one object.
    const NOUN: &'static str;
    const UNLISTED: Unlisted;
    /// False if the section is one object.
    const IS_LIST: bool = true;
    /// Whether an object has secrets, which only the dry run of its change can compare.
    const HAS_SECRETS: bool = false;

    /// What identifies the object among those of its kind. It holds no secret.
    fn name(&self) -> String;

    /// Validates a listed object, reads the files and secrets that it names, and gives it the form that `observe`
    /// returns for the same object. An error begins with the field's name.
    fn normalize(&mut self, folder: &Path) -> Result<(), String>;

    async fn observe(session: &Session) -> Result<Vec<Self>, Failure>;

    /// Adds the steps and problems of the listed objects, without any I/O. `fleet` includes the unlisted objects.
    fn plan(pairs: &[Pair<'_, Self>], fleet: &[Self], plan: &mut Plan);

    /// The change that removes an unlisted object. `None` keeps the object.
    fn removal(&self) -> Option<Box<dyn AnyChange>> {
        None
    }
}

/// When it counts as drift that the fleet keeps an object which the files lack. The plan names the object in any case.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unlisted {
    NeverDrift,
    /// Only if a file has the kind's section.
    DriftInSection,
    /// For objects that send data out, which removing a whole section must not hide.
    AlwaysDrift,
}

/// The calls that bring one object to its listed state. They must be safe to repeat after a failure at any point.
pub(super) trait Change: 'static {
    /// With `validate_only`, changes nothing. Otherwise returns once the change has taken effect.
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure>;
}

/// What a dry run adds to its step.
#[derive(Default)]
pub(super) struct Findings {
    /// Differences that only the registry can find, such as another secret.
    pub differences: Vec<Difference>,
    pub not_checked: Vec<String>,
    /// The registry has found these differences, and refuses the change.
    pub refusal: Option<Failure>,
}

/// A [`Change`] of any type.
pub(super) trait AnyChange {
    fn start<'a>(
        &'a self,
        session: &'a Session,
        validate_only: bool,
    ) -> LocalBoxFuture<'a, Result<Findings, Failure>>;
}

impl<C: Change> AnyChange for C {
    fn start<'a>(
        &'a self,
        session: &'a Session,
        validate_only: bool,
    ) -> LocalBoxFuture<'a, Result<Findings, Failure>> {
        Box::pin(self.send(session, validate_only))
    }
}
