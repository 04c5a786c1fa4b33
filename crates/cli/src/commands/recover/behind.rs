//! Finds the recovered tenants that lack a migration which their channel has rolled out.
//!
//! The registry's backup can be newer than a tenant's data, so a rollout may count as done although its work was lost.

use reeve_client::v1::{SchemaSummary, Tenant};
use reeve_domain::cluster::registry_restore::recovery_store::Note;
use reeve_domain::schema::code_migrations;

/// Names those of `tenants` that are behind `channel`. A rollout leaves out pinned tenants and copies.
pub(super) fn note(channel: &SchemaSummary, tenants: &[Tenant]) -> Option<Note> {
    let (name, rolled_out) = (&channel.name, channel.new_tenant_version?);
    let is_behind = |tenant: &&Tenant| {
        let schema = tenant.schema.as_ref().filter(|schema| schema.channel == *name && !tenant.is_copy);
        schema.is_some_and(|schema| schema.target_version == 0 && schema.applied_version < rolled_out)
    };
    let slugs: Vec<&str> = tenants.iter().filter(is_behind).map(|tenant| tenant.slug.as_str()).collect();
    if slugs.is_empty() {
        return None;
    }
    let next = if channel.layout == code_migrations::LAYOUT {
        format!("reeve rollout exec {name} --name {} -- COMMAND", channel.newest_version_name)
    } else if rolled_out < channel.newest_version {
        format!("reeve rollout start {name} --to {rolled_out}")
    } else {
        format!("reeve rollout start {name}")
    };
    let what = format!(
        "these tenants are behind the version that channel {name} has rolled out, so migrate them before the \
         application starts: {}",
        slugs.join(", ")
    );
    Some(Note::new(what, next))
}

#[cfg(test)]
mod tests {
    use reeve_client::v1::SchemaPolicy;

    use super::*;

    #[test]
    fn tenants_behind_the_rolled_out_version_are_named_with_the_command() {
        let tenant = |slug: &str, channel: &str, applied_version, target_version| Tenant {
            slug: slug.to_owned(),
            schema: Some(SchemaPolicy {
                channel: channel.to_owned(),
                applied_version,
                target_version,
                ..Default::default()
            }),
            ..Default::default()
        };
        let tenants = [
            tenant("cho-ray", "app", 1, 0),
            tenant("current", "app", 2, 0),
            tenant("pinned", "app", 1, 1),
            tenant("other", "shop", 1, 0),
        ];
        let channel = |rolled_out, newest_version| SchemaSummary {
            name: "app".to_owned(),
            new_tenant_version: Some(rolled_out),
            newest_version,
            ..Default::default()
        };
        assert!(note(&channel(1, 2), &tenants).is_none());
        for (newest, command) in [(2, "reeve rollout start app"), (3, "reeve rollout start app --to 2")] {
            let Note { what, next } = note(&channel(2, newest), &tenants).unwrap();
            assert!(what.ends_with(": cho-ray"), "{what}");
            assert_eq!(next, command);
        }
    }
}
