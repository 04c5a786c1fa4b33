//! States what each action can do: its groups in policies, and its words for an approver.
//!
//! A call that loses data only with some arguments stays out of `destroy`. `effects` adds an action that is in it.

use reeve_domain::policy::Action;

use super::is_change;

const READ: &str = "read";
const CHANGE: &str = "change";
/// Can lose a tenant's data or its backups.
const DESTROY: &str = "destroy";
/// Gives the caller a tenant's data.
pub(super) const DATA: &str = "data";

/// The name, the groups, and words in which `{}` stands for the tenants.
type Row = (&'static str, &'static [&'static str], &'static str);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("alert.acknowledge", &[CHANGE], "acknowledge an alert"),
    ("alert.test", &[CHANGE], "send a test alert"),
    ("allowed_host.change", &[CHANGE], "change the hosts that webhooks and streams may use"),
    ("api_token.create", &[CHANGE], "create an API token for {}"),
    ("approval.approve", &[CHANGE], "approve a request"),
    ("approval.reject", &[CHANGE], "reject a request"),
    ("audit.configure", &[CHANGE], "change the audit log's settings"),
    ("audit.request_checkpoint", &[CHANGE], "sign the audit log"),
    ("backup.create", &[CHANGE], "back up {}"),
    ("backup.remove", &[CHANGE, DESTROY], "remove a backup of {}"),
    ("backup.set_policy", &[CHANGE, DESTROY], "change the backup schedule and retention of {}"),
    ("backup.verify", &[CHANGE], "verify a backup of {}"),
    ("ca.renew", &[CHANGE], "renew the CA"),
    ("ca.rotate", &[CHANGE], "rotate the CA"),
    ("cdc.create", &[CHANGE, DATA], "stream every change of {} to a sink"),
    ("cdc.delete", &[CHANGE], "remove a change stream of {}"),
    ("cdc.pause", &[CHANGE], "pause a change stream of {}"),
    ("cdc.resnapshot", &[CHANGE], "send all rows of {} to a stream again"),
    ("cdc.resume", &[CHANGE], "resume a change stream of {}"),
    ("cdc.update", &[CHANGE, DATA], "edit a change stream of {}"),
    ("credential.read", &[READ, DATA], "read the application's password of {}"),
    ("credential.rotate", &[CHANGE], "rotate the password of {}"),
    ("encryption.attest", &[CHANGE], "attest that the disks of {} are encrypted"),
    ("encryption.require", &[CHANGE], "change whether {} must be encrypted at rest"),
    ("group.accept_data_loss", &[CHANGE, DESTROY], "accept that committed writes of {} may be lost"),
    ("group.cancel_evacuation", &[CHANGE], "cancel the drain, upgrade or recovery of {}"),
    ("group.configure", &[CHANGE], "configure the group of {}"),
    ("group.cordon", &[CHANGE], "change whether the group of {} takes new tenants"),
    ("group.drain", &[CHANGE], "move {} to other groups"),
    ("group.failover", &[CHANGE], "fail over the group of {}"),
    ("group.fence", &[CHANGE], "fence the group of {}"),
    ("group.recover", &[CHANGE, DESTROY], "recover {} from backups onto another group"),
    ("group.reinit", &[CHANGE], "clone a standby of {} again"),
    ("group.remove_member", &[CHANGE], "remove a standby of {}"),
    ("group.restart", &[CHANGE], "restart the group of {}"),
    ("group.set_offline_limit", &[CHANGE], "change how long the group of {} may work offline"),
    ("group.set_replication", &[CHANGE], "change the replication of {}"),
    ("group.switchover", &[CHANGE], "switch over the group of {}"),
    ("group.unfence", &[CHANGE], "unfence the group of {}"),
    ("group.upgrade", &[CHANGE], "move {} to a newer PostgreSQL"),
    ("integrity.check", &[CHANGE], "check {} for damage"),
    ("isolation.scan", &[CHANGE], "check the isolation of {}"),
    ("join_token.create", &[CHANGE], "create a join or enrollment token for {}"),
    ("key.cancel", &[CHANGE], "cancel a change of keys"),
    ("key.export", &[READ], "export the encrypted key ring"),
    ("key.retire", &[CHANGE], "retire a key"),
    ("key.rotate", &[CHANGE], "rotate keys"),
    ("key.schedule", &[CHANGE], "change the schedule of key rotation"),
    ("key.set_provider", &[CHANGE], "change the key provider"),
    ("key.set_recovery_key", &[CHANGE], "set the recovery key"),
    ("leader.transfer", &[CHANGE], "transfer the registry's leadership"),
    ("login.read_only", &[DATA], "read the database of {}"),
    ("login.read_write", &[CHANGE, DESTROY, DATA], "read and change the database of {}"),
    ("login.revoke", &[CHANGE], "end a database login to {}"),
    ("mask.draft", &[CHANGE], "draft masking rules for {}"),
    ("node.remove", &[CHANGE], "remove a registry node"),
    ("operation.cancel", &[CHANGE], "cancel an operation of {}"),
    ("operation.retry", &[CHANGE], "retry an operation of {}"),
    ("operation.set_limits", &[CHANGE], "change how many operations run at once"),
    ("policy.apply", &[CHANGE], "create or replace a policy"),
    ("policy.remove", &[CHANGE], "remove a policy"),
    ("principal.reinstate", &[CHANGE], "reinstate a person"),
    ("principal.revoke", &[CHANGE], "revoke a principal or a token"),
    ("principal.update", &[CHANGE], "change a person's record"),
    ("region.create", &[CHANGE], "create a region"),
    ("rollout.abort", &[CHANGE], "abort a rollout to {}"),
    ("rollout.build_template", &[CHANGE, DATA], "build a schema template with a command of their own"),
    ("rollout.exec", &[CHANGE, DESTROY, DATA], "run a command of their own in {}"),
    ("rollout.pause", &[CHANGE], "pause a rollout to {}"),
    ("rollout.resume", &[CHANGE], "resume a rollout to {}"),
    ("rollout.rollback", &[CHANGE, DESTROY], "roll back a rollout to {}"),
    ("rollout.start", &[CHANGE], "start a rollout to {}"),
    ("schema.check_drift", &[CHANGE], "check {} for schema drift"),
    ("schema.delete", &[CHANGE], "delete an unused schema channel"),
    ("schema.push", &[CHANGE], "push migrations for {}"),
    ("schema.try", &[CHANGE], "try files on a scratch database, for {}"),
    ("schema.upload", &[CHANGE], "upload migration files"),
    ("session.cancel", &[CHANGE], "cancel a database session of {}"),
    ("session.end", &[CHANGE], "end a person's session"),
    ("snapshot.save", &[CHANGE], "download a backup of the registry"),
    ("store.add", &[CHANGE], "add or change a backup store"),
    ("store.remove", &[CHANGE, DESTROY], "remove a backup store of {}"),
    ("store.shorten_window", &[CHANGE, DESTROY], "replace the store or shorten the point-in-time window of {}"),
    ("tenant.clone", &[CHANGE, DATA], "copy {}"),
    ("tenant.clone_masked", &[CHANGE, DATA], "make a masked copy of {}"),
    ("tenant.create", &[CHANGE], "create {}"),
    ("tenant.delete", &[CHANGE, DESTROY], "delete {}"),
    ("tenant.discard_replaced", &[CHANGE, DESTROY], "drop a replaced database of {}"),
    ("tenant.drop_data", &[CHANGE, DESTROY], "run migrations that drop data in {}"),
    ("tenant.erase", &[CHANGE, DESTROY], "erase {} with all backups"),
    ("tenant.export", &[CHANGE, DATA], "export the data of {}"),
    ("tenant.export_masked", &[CHANGE, DATA], "export masked data of {}"),
    ("tenant.hold", &[CHANGE], "put {} under a legal hold"),
    ("tenant.import", &[CHANGE], "import {}"),
    ("tenant.migrate", &[CHANGE], "migrate {}"),
    ("tenant.migrate_back", &[CHANGE, DESTROY], "run down scripts in {}"),
    ("tenant.move", &[CHANGE], "move {}"),
    ("tenant.move_back", &[CHANGE, DESTROY], "move {} back, which loses the writes since the move"),
    ("tenant.pin", &[CHANGE], "change the pinned version of {}"),
    ("tenant.recover", &[CHANGE, DESTROY], "recover {} from backups"),
    ("tenant.restore", &[CHANGE, DESTROY], "replace the data of {} with a backup"),
    ("tenant.resume", &[CHANGE], "resume {}"),
    ("tenant.set_allowlist", &[CHANGE], "change the allowlist of {}"),
    ("tenant.set_channel", &[CHANGE], "change the schema channel of {}"),
    ("tenant.set_expiry", &[CHANGE, DESTROY], "change when {} expires"),
    ("tenant.set_labels", &[CHANGE], "change the labels of {}"),
    ("tenant.set_limits", &[CHANGE], "change the limits of {}"),
    ("tenant.suspend", &[CHANGE], "suspend {}"),
    ("tenant.undelete", &[CHANGE], "undelete {}"),
    ("tenant.undo_restore", &[CHANGE, DESTROY], "undo a restore of {}, which loses the writes since"),
    ("tenant.unhold", &[CHANGE, DESTROY], "lift the legal hold of {}, which lets backups expire"),
    ("tenant.update", &[CHANGE], "change {}"),
    ("webhook.create", &[CHANGE], "add a webhook"),
    ("webhook.remove", &[CHANGE], "remove a webhook"),
    ("webhook.replay", &[CHANGE], "send a webhook's events again"),
    ("webhook.test", &[CHANGE], "send a test event to a webhook"),
    ("webhook.update", &[CHANGE], "change a webhook, or rotate its secret"),
];

fn row(name: &str) -> Option<&'static Row> {
    ROWS.iter().find(|(known, ..)| *known == name)
}

/// A change without a row fails the tests, and until then counts as the worst.
pub(super) fn groups(name: &str, permission: Action) -> &'static [&'static str] {
    match row(name) {
        Some((_, groups, _)) => groups,
        None if is_change(permission) => &[CHANGE, DESTROY, DATA],
        None => &[READ],
    }
}

pub(super) fn is_destructive(name: &str) -> bool {
    row(name).is_some_and(|(_, groups, _)| groups.contains(&DESTROY))
}

/// Completes "asks to".
pub fn in_words(name: &str, target: &str) -> String {
    row(name).map_or_else(
        || format!("do {name} on {target}"),
        |(.., words)| words.replace("{}", target),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::rules;

    #[test]
    fn every_change_states_its_effects() {
        for action in rules::actions() {
            let (name, permission) = (action.name, rules::permission_of(action.name).unwrap());
            assert!(
                row(name).is_some() || !is_change(permission),
                "give {name} a row: can it lose data, or hand data out?"
            );
            assert!(
                permission != Action::DeleteTenant || action.groups.contains(&DESTROY),
                "{name}"
            );
            assert!(
                permission != Action::ExportTenant || action.groups.contains(&DATA),
                "{name}"
            );
        }
        for (name, ..) in ROWS {
            assert!(rules::permission_of(name).is_some(), "{name} is no action");
        }
    }
}
