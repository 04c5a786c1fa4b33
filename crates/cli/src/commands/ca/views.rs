//! Output for the certificate authority.

use reeve_client::v1;
use serde::Serialize;

use crate::output::{Page, Show, col, pairs, plain, table, time, to_the_second};

/// How many characters of a fingerprint a table shows.
const FINGERPRINT_CHARS: usize = 16;

#[derive(Debug, Serialize)]
pub struct Status {
    stage: String,
    ready: bool,
    /// The root that issues certificates comes first.
    roots: Vec<Certificate>,
    issuing: Certificate,
    renews: Option<String>,
    has_root_key: bool,
    behind_count: u32,
    behind: Vec<Behind>,
}

#[derive(Debug, Serialize)]
struct Certificate {
    sha256: String,
    expires: String,
}

#[derive(Debug, Serialize)]
struct Behind {
    name: String,
    role: String,
    needs: String,
}

#[derive(Debug, Serialize)]
pub struct Bundle {
    pub roots_pem: String,
}

impl From<v1::Ca> for Status {
    fn from(ca: v1::Ca) -> Status {
        let certificate =
            |one: v1::ca::Certificate| Certificate { sha256: one.sha256, expires: time(one.expire_time) };
        Status {
            stage: plain(ca.stage().as_str_name(), "STAGE_"),
            ready: ca.ready,
            roots: ca.roots.into_iter().map(certificate).collect(),
            issuing: certificate(ca.issuing.unwrap_or_default()),
            renews: ca.renew_time.map(|at| time(Some(at))),
            has_root_key: ca.has_root_key,
            behind_count: ca.behind_count,
            behind: ca.behind.into_iter().map(Behind::from).collect(),
        }
    }
}

impl From<v1::ca::Behind> for Behind {
    fn from(behind: v1::ca::Behind) -> Behind {
        let needs = match (behind.token_expire_time, behind.role()) {
            _ if behind.is_enrollment_token => {
                "to be revoked, once its replicas have a new enrollment token".to_owned()
            }
            (Some(at), _) => {
                format!("its join token to be used, or to expire at {}", to_the_second(&time(Some(at))))
            }
            (None, v1::Role::Node) => "to be running, with identity.ca writable".to_owned(),
            (None, v1::Role::Agent) => "to be running, with PostgreSQL up".to_owned(),
            (None, v1::Role::Service) => {
                "to be running, or a `reeve ca sync` with its certificate files".to_owned()
            }
            (None, _) => "to run `reeve ca sync`".to_owned(),
        };
        Behind { role: plain(behind.role().as_str_name(), "ROLE_"), name: behind.name, needs }
    }
}

impl Certificate {
    fn line(&self) -> String {
        let short: String = self.sha256.chars().take(FINGERPRINT_CHARS).collect();
        format!("{short}, expires {}", to_the_second(&self.expires))
    }
}

impl Show for Status {
    fn page(&self) -> Page {
        let (stage, step) = match self.stage.as_str() {
            "trusting" => ("both roots are trusted, and the old one issues certificates", "switch"),
            "issuing" => ("both roots are trusted, and the new one issues certificates", "finish"),
            "reverting" => ("both roots are trusted, and the old one issues certificates again", "revert"),
            _ => ("none", ""),
        };
        let renewal = match (&self.renews, self.has_root_key) {
            (Some(at), _) => format!("automatic, at {}", to_the_second(at)),
            (None, true) => {
                "none, because the root expires together with the issuing CA; run `reeve ca rotate start`"
                    .to_owned()
            }
            (None, false) => {
                "not automatic; run `reeve ca renew --root-key ca/root.key --keep-key`".to_owned()
            }
        };
        let roots = ["root", "other root"].into_iter().zip(&self.roots);
        let mut lines: Vec<(&str, String)> = roots.map(|(label, root)| (label, root.line())).collect();
        lines.extend([
            ("issuing CA", self.issuing.line()),
            ("renewal", renewal),
            ("rotation", stage.to_owned()),
        ]);
        if !step.is_empty() {
            let when = match (self.ready, self.behind_count) {
                (true, _) => String::new(),
                (false, 0) => ", once every process has had time to notice the change".to_owned(),
                (false, count) => format!(", once {count} more identities have caught up"),
            };
            lines.push(("next", format!("reeve ca rotate {step}{when}")));
        }
        let rows = self.behind.iter().map(|one| vec![one.name.clone(), one.role.clone(), one.needs.clone()]);
        match self.behind.is_empty() {
            true => pairs(lines),
            false => pairs(lines).and(table([col("BEHIND"), col("ROLE"), col("NEEDS")], rows)),
        }
    }
}

impl Show for Bundle {
    fn page(&self) -> Page {
        Page::from(self.roots_pem.trim_end())
    }
}
