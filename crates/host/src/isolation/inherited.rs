//! Isolation rule F17: what a taken-over server's own configuration leaves open, and what the server no longer keeps.

use std::fs;

use reeve_database::isolation::found;
use reeve_domain::takeover::{INHERITED_DIR, rules};
use reeve_domain::tenant::isolation::{ObservedFinding, Rule};
use sha2::{Digest, Sha256};

use crate::handle::Host;

pub(super) fn check(host: &Host) -> Vec<ObservedFinding> {
    let installation = host.installation();
    let Some(layer) = installation.layer() else {
        return Vec::new();
    };
    let finding = |subject: String, detail: &str| found(Rule::Inherited, None, subject, detail);
    let file = host.settings().data_dir.join(INHERITED_DIR).join("pg_hba.conf");
    let edit = format!("edit {} on each member, and restart the agent", file.display());
    let mut all: Vec<_> = rules::left_open(&layer.hba).into_iter().map(|rule| finding(rule, &edit)).collect();

    for (path, sum) in installation.origin().into_iter().flat_map(|origin| &origin.former_files) {
        if fs::read(path).is_ok_and(|bytes| hex::encode(Sha256::digest(bytes)) != *sum) {
            let subject = format!("{} was changed, but is no longer read", path.display());
            all.push(finding(subject, &format!("use `reeve group config set`; for rules, {edit}")));
        }
    }
    for folder in &layer.missing_socket_dirs {
        let subject = format!("the former socket directory {folder} does not exist");
        all.push(finding(subject, "create it for PostgreSQL's user; then restart the agent and PostgreSQL"));
    }
    if let Some(why) = installation.certificate_state().problem
        && let Some(kept) = host.members().kept_certificate()
    {
        all.push(finding(
            format!("Reeve's clients cannot use the certificate {}", kept.cert_file.display()),
            &why,
        ));
    }
    all
}
