//! The environment variables with which the Node and Python packages find a development fleet.

use std::path::PathBuf;

use anyhow::{Context, Result};
use reeve_client::v1::Role;
use reeve_local::Fleet;

use super::sql_identity::enroll_in_folder;
use crate::files;

/// The name of an identity with the operator role. Applications that create tenants at sign-up need this identity,
/// because the service role may not create tenants.
const OPERATOR: &str = "dev-operator";

pub(super) struct ServiceEnvironment {
    assignments: Vec<String>,
    file: PathBuf,
}

/// Enrolls the `OPERATOR` identity, and writes the variables to the file `service.env`. The parameter `service` is the
/// name of a service identity that must already be enrolled.
pub(super) async fn prepare(fleet: &Fleet, service: &str) -> Result<ServiceEnvironment> {
    let (operator, _) = enroll_in_folder(fleet, Role::Operator, OPERATOR).await?;
    let identity = std::path::absolute(fleet.dir().join(service))?;
    let operator = std::path::absolute(operator)?;
    let assignments = vec![
        assignment("REEVE_NODES", &fleet.addresses().join(",")),
        assignment("REEVE_IDENTITY", &identity.to_string_lossy()),
        assignment("REEVE_OPERATOR_IDENTITY", &operator.to_string_lossy()),
    ];
    let file = fleet.dir().join("service.env");
    files::write_secret(&file, assignments.join("\n") + "\n")
        .with_context(|| format!("writing {}", file.display()))?;
    Ok(ServiceEnvironment { assignments, file })
}

impl ServiceEnvironment {
    pub(super) fn print(&self) {
        say!("\n  For a Node or Python service (also in {}):", self.file.display());
        for assignment in &self.assignments {
            say!("    export {assignment}");
        }
    }
}

/// Formats `NAME=value`. The value is quoted if it has characters that may be special to a shell.
fn assignment(name: &str, value: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/.,:_-".contains(c);
    match value.chars().all(is_plain) {
        true => format!("{name}={value}"),
        false => format!("{name}='{}'", value.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_for_a_shell_only_when_needed() {
        assert_eq!(assignment("A", "127.0.0.1:1,b:2"), "A=127.0.0.1:1,b:2");
        assert_eq!(assignment("A", "/my $fleet's"), r"A='/my $fleet'\''s'");
    }
}
