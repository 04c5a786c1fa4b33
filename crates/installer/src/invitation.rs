//! The invitation file: everything that a host needs to become a registry node or an agent.

use std::path::PathBuf;

use reeve_cli_core::failure::Failure;
use serde::{Deserialize, Serialize};

const FORMAT: u64 = 1;
/// The format of an external agent's invitation.
const FORMAT_EXTERNAL: u64 = 2;
/// The format of an invitation to take a running server over.
const FORMAT_TAKEOVER: u64 = 3;

/// An invitation holds secrets, so it does not implement `Debug`.
#[derive(Serialize, Deserialize)]
pub struct Invitation {
    /// The format's version.
    reeve_invitation: u64,
    /// The configuration of the node or agent. It has no paths, because the host chooses its own paths.
    pub settings: toml::Table,
    /// More settings, which are merged into `settings`.
    #[serde(default, skip_serializing_if = "toml::Table::is_empty")]
    pub optional_settings: toml::Table,
    /// The cluster's backup stores that are folders. A node writes to them while it leads, and an external
    /// agent writes backups to those of its region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folder_stores: Vec<FolderStore>,
    pub role: Role,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FolderStore {
    pub path: PathBuf,
    /// Whether the store is known to hold backups. If so, an empty folder is one that is not mounted.
    pub has_backups: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The node that creates the cluster, with the files that `reeve cluster init` wrote for it.
    FirstNode {
        root_key: String,
        cert: String,
        key: String,
        ca: String,
        bootstrap: String,
    },
    Node {
        root_key: String,
        token: String,
    },
    Agent {
        token: String,
        /// Whether the agent is its group's primary. A primary must not rejoin with an empty data directory.
        is_primary: bool,
    },
    /// An agent of an external group. Its settings name the source of the account's password, but do not contain the
    /// password.
    ExternalAgent {
        token: String,
        server_ca: String,
    },
    /// An agent that takes over the server that runs on its host.
    TakeOver {
        token: String,
        group: String,
        /// Set if the group is external. It holds the CA with which the group's clients verify the server.
        converts: Option<String>,
    },
}

impl Invitation {
    pub fn new(settings: toml::Table, role: Role) -> Invitation {
        Invitation {
            reeve_invitation: match role {
                Role::ExternalAgent { .. } => FORMAT_EXTERNAL,
                Role::TakeOver { .. } => FORMAT_TAKEOVER,
                _ => FORMAT,
            },
            settings,
            optional_settings: toml::Table::new(),
            folder_stores: Vec::new(),
            role,
        }
    }

    /// Parses an invitation. Errors never quote the content, because it holds secrets.
    pub fn parse(bytes: &[u8]) -> Result<Invitation, Failure> {
        let unusable = |why: &str, fix| Failure::usage("the invitation cannot be used", why).fix(fix);
        let again = "create it with `reeve host invite`, and copy all of it";
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        if bytes.trim_ascii().is_empty() {
            return Err(unusable("it is empty", again));
        }
        let value: serde_json::Value = serde_json::from_slice(bytes).unwrap_or_default();
        match value["reeve_invitation"].as_u64() {
            Some(FORMAT..=FORMAT_TAKEOVER) => {
                serde_json::from_value(value).map_err(|_| unusable("it is damaged", again))
            }
            Some(other) => Err(unusable(
                &format!("it has format {other}, and this program reads formats up to {FORMAT_TAKEOVER}"),
                "install the same version of Reeve on both machines",
            )),
            None => Err(unusable("it is incomplete, or is not an invitation", again)),
        }
    }

    pub fn text(&self) -> anyhow::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(commit: &str, file: &str) -> Invitation {
        let archive = format!("{}/../../tests/releases/{commit}.tar.gz", env!("CARGO_MANIFEST_DIR"));
        let mut tar = std::process::Command::new("tar");
        let output = tar.args(["-xzOf", &archive, file]).output().unwrap();
        Invitation::parse(&output.stdout).unwrap()
    }

    #[test]
    fn invitations_from_earlier_releases_can_be_read() {
        for commit in ["32243215", "a5b9de59", "36594f30", "c2ad7153"] {
            let invitation = stored(commit, "./agent.invitation");
            assert_eq!(invitation.settings["name"].as_str(), Some("db4"));
            assert!(matches!(invitation.role, Role::Agent { is_primary: false, .. }));
        }
        let external = stored("36594f30", "./external.invitation");
        assert_eq!(external.settings["external"]["user"].as_str(), Some("admin"));
        assert!(matches!(
            external.role,
            Role::ExternalAgent { server_ca, .. } if server_ca.contains("BEGIN CERTIFICATE")
        ));
        let external = stored("c2ad7153", "./external.invitation");
        assert_eq!(external.optional_settings["external"]["group"].as_str(), Some("eu-1"));
    }

    #[test]
    fn a_node_invitation_without_folder_stores_can_be_read() {
        let text =
            r#"{"reeve_invitation": 1, "settings": {}, "role": {"node": {"root_key": "", "token": "t"}}}"#;
        let mut invitation = Invitation::parse(text.as_bytes()).unwrap();
        assert!(invitation.folder_stores.is_empty());
        invitation.folder_stores.push(FolderStore { path: "/mnt/backups".into(), has_backups: true });
        let read = Invitation::parse(invitation.text().unwrap().as_bytes()).unwrap();
        assert_eq!(read.folder_stores, invitation.folder_stores);
    }

    #[test]
    fn an_invitation_has_the_oldest_format_that_knows_its_role() {
        let own = Role::Agent { token: String::new(), is_primary: false };
        let external = Role::ExternalAgent { token: String::new(), server_ca: String::new() };
        let takeover = Role::TakeOver { token: String::new(), group: String::new(), converts: None };
        for (role, format) in [(own, 1), (external, 2), (takeover, 3)] {
            let text = Invitation::new(toml::Table::new(), role).text().unwrap();
            assert_eq!(Invitation::parse(text.as_bytes()).unwrap().reeve_invitation, format);
        }
    }

    #[test]
    fn the_error_for_a_bad_invitation_does_not_quote_its_content() {
        let role = Role::Node { root_key: "secret".into(), token: "secret".into() };
        let text = Invitation::new(toml::toml! { cluster = "hospital" }, role).text().unwrap();
        let saved_on_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let read = Invitation::parse(saved_on_windows.as_bytes()).unwrap();
        assert_eq!(read.text().unwrap(), text);
        for (bad, why) in [
            ("\n", "it is empty"),
            (&text[..text.len() / 2], "incomplete"),
            ("secret", "not an invitation"),
            (&text.replace("\"node\"", "\"secret\""), "damaged"),
            (&text.replace(": 1,", ": 4,"), "format 4"),
        ] {
            let error = Invitation::parse(bad.as_bytes()).err().unwrap().to_string();
            assert!(error.contains(why) && !error.contains("secret"), "{error}");
        }
    }
}
