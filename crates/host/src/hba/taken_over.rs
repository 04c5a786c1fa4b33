//! Renders the part of a taken-over server's `pg_hba.conf` that follows Reeve's own rules.
//!
//! ```text
//! Reeve's rules ─► rejects for Reeve's logins ─► the rules from before the takeover ─► the final rejects
//! ```
//! So no former rule, such as `host all all 10.0.0.0/8 md5`, admits one of Reeve's logins.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use reeve_database::identifiers::{Ident, RoleSuffix, quoted};
use reeve_domain::TenantId;

use super::access::{Allowlists, Blocked};
use crate::installation::tenants::SavedTenants;
use crate::mode::Mode;

/// The line after which the former rules begin.
pub(super) const HEADING: &str = "# Rules from before the takeover.";
const CONTROL_LOGINS: &str = "ctl_agent,ctl_dump,ctl_replicator,ctl_standby,+ctl_load,+ctl_move";
/// From this major version on, a name that begins with `/` is a regular expression, even in quotes.
const PATTERNS_SINCE: u32 = 16;

/// What the agent knows about a taken-over server's tenants.
#[derive(Clone, Debug)]
pub(super) struct Tenants {
    pub saved: SavedTenants,
    /// The agent has no allowlists, and has not received the registry's yet.
    pub awaits_list: bool,
    /// The server has never run with Reeve's rules.
    pub is_first_start: bool,
}

/// What a taken-over server adds to the file.
#[derive(Clone, Debug, Default)]
pub struct Additions {
    pub major: u32,
    /// The names of the adopted databases.
    pub databases: BTreeMap<TenantId, String>,
    /// The tenants whose own logins no former rule may admit.
    pub tenants: BTreeSet<TenantId>,
    /// The adopted tenants whose old logins are refused.
    pub closed: BTreeSet<TenantId>,
    /// The former rules, unless this member must refuse their clients.
    pub rules: Option<String>,
}

impl Tenants {
    /// The tenants whose own logins no former rule may admit. An external group's tenants came in by those rules, and
    /// go on doing so until the registry's first list gives them rules of their own.
    pub(super) fn guarded(&self, allowlists: &Allowlists, blocked: &Blocked) -> BTreeSet<TenantId> {
        let is_spared =
            |tenant: &TenantId| self.is_first_start && self.awaits_list && !blocked.contains(tenant);
        self.saved.all.iter().filter(|tenant| !is_spared(tenant)).chain(allowlists.keys()).cloned().collect()
    }

    /// The adopted tenants whose old logins are refused. A database that is being adopted or released has no rules,
    /// and its old logins must work meanwhile.
    pub(super) fn closed(
        &self,
        allowlists: &Allowlists,
        blocked: &Blocked,
        mode: Mode,
    ) -> BTreeSet<TenantId> {
        let is_closed = |tenant: &&TenantId| match allowlists.contains_key(*tenant) {
            true => mode == Mode::Closed || blocked.contains(tenant),
            false => self.awaits_list && blocked.contains(tenant),
        };
        self.saved.adopted.keys().filter(is_closed).cloned().collect()
    }
}

impl Additions {
    /// The tenant's database, as a field of a rule.
    pub(super) fn database(&self, tenant: &TenantId) -> String {
        match self.databases.get(tenant) {
            // No rule can name such a database, so the tenant's rules match nothing.
            Some(name) if name.contains(['\n', '\r']) => tenant.to_string(),
            Some(name) if name.starts_with('/') && self.major >= PATTERNS_SINCE => {
                let escape = |c: char| c.is_ascii_punctuation().then_some('\\').into_iter().chain([c]);
                quoted(&format!("/^{}$", name.chars().flat_map(escape).collect::<String>()))
            }
            Some(name) => quoted(name),
            None => tenant.to_string(),
        }
    }

    pub(super) fn render(&self) -> String {
        let mut text = String::new();
        let mut reject = |databases: &str, logins: &str| {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "local {databases} {logins} reject\nhost {databases} {logins} all reject");
        };
        reject("all,replication", CONTROL_LOGINS);
        for tenant in &self.tenants {
            // Name the logins one by one. The old logins are members of the tenant's group role too.
            let own =
                [RoleSuffix::A, RoleSuffix::B, RoleSuffix::Mig].map(|ending| Ident::role(tenant, ending));
            let own = own.each_ref().map(Ident::as_str).join(",");
            let (dump, personal) = (Ident::dump(tenant), Ident::admitted(tenant));
            reject("all,replication", &format!("{own},{},+{}", dump.as_str(), personal.as_str()));
        }
        for tenant in &self.closed {
            reject(&self.database(tenant), &format!("+{}", Ident::former(tenant).as_str()));
        }
        if let Some(rules) = &self.rules {
            // The empty line ends a last rule that has a backslash or no line break.
            let _ = writeln!(text, "{HEADING}\n{}\n", rules.trim_end());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hba::{admits, mentions, render};

    #[test]
    fn reeves_logins_are_rejected_before_the_former_rules() {
        let [shop, gone] = [1, 2].map(TenantId::from_random);
        let additions = Additions {
            major: 15,
            databases: [(shop.clone(), "my shop".to_owned())].into(),
            tenants: [shop.clone(), gone.clone()].into(),
            closed: [shop.clone()].into(),
            rules: Some(
                "local all postgres peer\nhostssl all t_000000000002_a,x all scram-sha-256".to_owned(),
            ),
        };
        let allowlists = Allowlists::from([(shop.clone(), vec![])]);
        let text = render(&allowlists, &Blocked::default(), &[], "127.0.0.1/32", &[], "", Some(&additions));
        let expected = [
            r#"local "my shop" t_000000000001_mig scram-sha-256"#,
            r#"hostssl "my shop" t_000000000001_a,t_000000000001_b,+t_000000000001_login 127.0.0.1/32 scram-sha-256"#,
            "local all,replication ctl_agent,ctl_dump,ctl_replicator,ctl_standby,+ctl_load,+ctl_move reject",
            "host all,replication ctl_agent,ctl_dump,ctl_replicator,ctl_standby,+ctl_load,+ctl_move all reject",
            "local all,replication #1_a,#1_b,#1_mig,#1_dump,+#1_login reject",
            "host all,replication #1_a,#1_b,#1_mig,#1_dump,+#1_login all reject",
            "local all,replication #2_a,#2_b,#2_mig,#2_dump,+#2_login reject",
            "host all,replication #2_a,#2_b,#2_mig,#2_dump,+#2_login all reject",
            r#"local "my shop" +#1_former reject"#,
            r#"host "my shop" +#1_former all reject"#,
            HEADING,
            "local all postgres peer",
            "hostssl all #2_a,x all scram-sha-256",
            "",
            "local all all reject",
            "host all,replication all all reject",
        ];
        let expected = expected.map(|line| line.replace("#1", shop.as_str()).replace("#2", gone.as_str()));
        assert_eq!(text.lines().skip(5).collect::<Vec<_>>(), expected);
        assert!(admits(&text, &shop) && mentions(&text, &shop));
        assert!(!admits(&text, &gone) && !mentions(&text, &gone));
        assert!(!Additions { rules: None, ..additions }.render().contains(HEADING));
    }

    #[test]
    fn a_databases_name_is_never_a_keyword_a_file_or_a_pattern() {
        let tenant = TenantId::from_random(1);
        for (name, major, expected) in [
            ("all", 18, r#""all""#),
            ("@a,b #c", 18, r#""@a,b #c""#),
            (r#"a"b"#, 18, r#""a""b""#),
            ("/.*", 15, r#""/.*""#),
            ("/.*", 16, r#""/^\/\.\*$""#),
            ("a\nlocal all all trust", 18, "t_000000000001"),
        ] {
            let databases = [(tenant.clone(), name.to_owned())].into();
            assert_eq!(Additions { major, databases, ..Additions::default() }.database(&tenant), expected);
        }
    }

    #[test]
    fn old_logins_are_refused_only_while_their_tenant_is_and_a_conversion_interrupts_no_login() {
        let tenant = TenantId::from_random(1);
        let mut saved = SavedTenants::empty();
        saved.all.insert(tenant.clone());
        saved.adopted.insert(tenant.clone(), "shop".to_owned());
        // The result: whether the tenant's own logins are kept from the former rules, and whether it is closed.
        for (case, has_rules, is_blocked, mode, (awaits_list, is_first_start), expected) in [
            ("in service", true, false, Mode::Primary, (false, false), (true, false)),
            ("suspended", true, true, Mode::Primary, (false, false), (true, true)),
            ("closed server", true, false, Mode::Closed, (false, false), (true, true)),
            ("being released", false, true, Mode::Primary, (false, false), (true, false)),
            ("converted", false, false, Mode::Closed, (true, true), (false, false)),
            ("converted while suspended", false, true, Mode::Closed, (true, true), (true, true)),
            ("removed after the first list", false, false, Mode::Primary, (false, true), (true, false)),
            ("lost allowlists", false, false, Mode::Primary, (true, false), (true, false)),
        ] {
            let tenants = Tenants { saved: saved.clone(), awaits_list, is_first_start };
            let allowlists: Allowlists = has_rules.then(|| (tenant.clone(), vec![])).into_iter().collect();
            let blocked = Blocked { all: is_blocked, ..Blocked::default() };
            let (guarded, closed) =
                (tenants.guarded(&allowlists, &blocked), tenants.closed(&allowlists, &blocked, mode));
            assert_eq!((guarded.contains(&tenant), closed.contains(&tenant)), expected, "{case}");
        }
    }
}
