//! The section `allowed_hosts`.

use std::path::Path;

use reeve_client::v1;
use reeve_domain::stream::allowed_hosts::{AllowedHosts, Destination, parse_rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::commands::apply::kind::{AnyChange, Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Action, Pair, Plan, Step};
use crate::failure::Failure;
use crate::session::Session;

/// A host to which webhooks, change streams and alerts may be sent.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AllowedHost {
    /// HOST (on the scheme's default port), HOST:PORT, HOST:* or loopback. HOST may be *.DOMAIN.
    host: String,
}

impl Kind for AllowedHost {
    const KEY: &'static str = "allowed_hosts";
    const NOUN: &'static str = "allowed host";
    const UNLISTED: Unlisted = Unlisted::DriftInSection;

    fn name(&self) -> String {
        self.host.clone()
    }

    fn normalize(&mut self, _: &Path) -> Result<(), String> {
        self.host = parse_rule(&self.host).map_err(|why| format!("host: {why}"))?;
        Ok(())
    }

    async fn observe(session: &Session) -> Result<Vec<AllowedHost>, Failure> {
        let request = session.ask(v1::GetAllowedHostsRequest::default());
        let hosts = session.api()?.webhooks().get_allowed_hosts(request).await?.into_inner().hosts;
        Ok(hosts.into_iter().map(|host| AllowedHost { host }).collect())
    }

    fn plan(pairs: &[Pair<'_, AllowedHost>], _: &[AllowedHost], plan: &mut Plan) {
        for pair in pairs {
            plan.add(pair.step(Edit { add: vec![pair.wanted.name()], remove: Vec::new() }));
        }
    }

    fn removal(&self) -> Option<Box<dyn AnyChange>> {
        Some(Box::new(Edit { add: Vec::new(), remove: vec![self.name()] }))
    }
}

struct Edit {
    add: Vec<String>,
    remove: Vec<String>,
}

impl Change for Edit {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let request = session.ask(v1::ChangeAllowedHostsRequest {
            request_id: reeve_client::request_id(),
            add: self.add.clone(),
            remove: self.remove.clone(),
            validate_only,
        });
        session.api()?.webhooks().change_allowed_hosts(request).await?;
        Ok(Findings::default())
    }
}

/// The allowed hosts before and after the plan.
#[derive(Clone)]
pub(super) struct Hosts {
    before: AllowedHosts,
    after: AllowedHosts,
    is_in_files: bool,
}

impl Hosts {
    pub fn of(plan: &Plan) -> Hosts {
        let before = plan.existing(AllowedHost::KEY);
        let changed = |action: Action| {
            let steps =
                plan.steps.iter().filter(|step| step.noun == AllowedHost::NOUN && step.action == action);
            steps.map(|step| step.name.as_str()).collect::<Vec<_>>()
        };
        let removed = changed(Action::Remove);
        let kept = before.iter().copied().filter(|rule| !removed.contains(rule));
        let after = AllowedHosts::from_rules(kept.chain(changed(Action::Create)));
        Hosts {
            before: AllowedHosts::from_rules(before),
            after,
            is_in_files: plan.has_section(AllowedHost::KEY),
        }
    }

    /// Whether the plan allows a host that is not allowed yet.
    pub fn adds(&self, to: &Destination) -> bool {
        !allows(&self.before, to) && allows(&self.after, to)
    }

    /// Fails if the files' section lacks a host that is allowed now, or that a change needs. An unchanged object whose
    /// host is not allowed passes, so that every export can be applied.
    pub fn check(&self, to: &Destination, is_needed: bool) -> Result<(), String> {
        if self.is_in_files && !allows(&self.after, to) && (is_needed || allows(&self.before, to)) {
            return Err(format!("allowed_hosts lacks its host; add {{host: \"{}\"}} there", to.rule()));
        }
        Ok(())
    }

    /// Checks the servers to which an object sends, and defers its step if the plan allows one of them first.
    pub fn check_step(&self, step: &mut Step, servers: &[Destination], is_new: bool) -> Result<(), String> {
        servers.iter().try_for_each(|to| self.check(to, is_new))?;
        if let Some(to) = servers.iter().find(|to| is_new && self.adds(to)) {
            step.defer(format!("{} is an allowed host", to.rule()));
        }
        Ok(())
    }
}

fn allows(hosts: &AllowedHosts, to: &Destination) -> bool {
    hosts.allow(to.clone()).is_ok()
}

#[cfg(test)]
mod tests {
    use crate::commands::apply::tests::{assert_export_matches, shown};

    #[test]
    fn hosts_are_compared_in_their_normal_form() {
        let fleet = "allowed_hosts: [{host: a.example}, {host: '*.b.example:*'}]";
        assert_export_matches(fleet);
        for (file, expected) in [
            ("allowed_hosts: [{host: A.Example}, {host: '*.B.example:*'}]", "2 unchanged"),
            ("allowed_hosts: [{host: a.example}]", "remove allowed host *.b.example:*"),
            ("allowed_hosts: [{host: c.example}]", "create allowed host c.example"),
            ("allowed_hosts: [{host: 'https://a.example/x'}]", "not a URL"),
        ] {
            let text = shown(fleet, file);
            assert!(text.contains(expected), "{file}\n{text}");
        }
    }
}
