//! The error for a violated invariant, as distinct from a run that could not finish.

/// A violated invariant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Violation(pub String);

impl Violation {
    /// Marks a checker's error as a violation.
    pub fn found(by: anyhow::Error) -> anyhow::Error {
        Violation(format!("{by:#}")).into()
    }
}

/// Whether an error is a violation. Any other error only means that the run could not finish.
pub fn is_broken(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| cause.is::<Violation>())
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, Result, bail};

    use super::*;

    #[test]
    fn added_context_does_not_change_whether_an_error_is_a_violation() {
        let broken: Result<()> = Err(Violation("two copies".to_owned()).into());
        let error = broken.context("while links were slow").unwrap_err();
        assert!(is_broken(&error) && format!("{error:#}").contains("two copies"));
        let late: Result<()> = (|| bail!("waited 60 s for a leader"))();
        assert!(!is_broken(&late.context("two copies").unwrap_err()));
    }
}
