//! The error for a violated invariant, as distinct from a run that could not finish.

/// What must not be, and was seen.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

impl Violation {
    /// What a judge of a history found.
    pub fn found(by: anyhow::Error) -> anyhow::Error {
        Violation(format!("{by:#}")).into()
    }
}

/// Whether it says that a promise was broken. Any other error shows nothing, for or against.
pub fn is_broken(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| cause.is::<Violation>())
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, Result, bail};

    use super::*;

    #[test]
    fn a_promise_is_heard_through_what_others_add_and_nothing_else_is() {
        let broken: Result<()> = Err(Violation("two copies".to_owned()).into());
        let error = broken.context("while links were slow").unwrap_err();
        assert!(is_broken(&error) && format!("{error:#}").contains("two copies"));
        let late: Result<()> = (|| bail!("waited 60 s for a leader"))();
        assert!(!is_broken(&late.context("two copies").unwrap_err()));
    }
}
