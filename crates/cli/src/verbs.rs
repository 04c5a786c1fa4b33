//! The table that describes each verb: its effect, its output formats, its aliases, and the flags that it gets.

use clap::Command;
use reeve_proto::review::Kind;

use self::Effect::{
    Changes, ChangesOwnAccess, Destroys, DestroysLocally, FetchesPasswords, Reads, RunsWorkload, WritesFiles,
};
use crate::output::format::OutputFormat::{self, Env, Json, Jsonl, Name, Table, Wide, Yaml};

/// A command that can be run, such as `tenant ls`.
pub struct Verb {
    /// The words after `reeve`.
    pub path: &'static str,
    effect: Effect,
    pub formats: &'static [OutputFormat],
    aliases: &'static [&'static str],
    has_columns: bool,
    /// Whether the module `args::reason` adds a `--reason` flag to this verb.
    pub needs_reason: bool,
    /// The consequences that the verb can have. The module `args::accept` adds their flags.
    pub consequences: &'static [Kind],
}

/// What a verb does. `Changes` and `Destroys` verbs must have a `--dry-run` flag, and other verbs must not.
#[derive(Clone, Copy)]
enum Effect {
    Reads,
    /// Changes the registry or the fleet.
    Changes,
    /// Like `Changes`, but the verb removes something, can lose data, or interrupts service.
    Destroys,
    /// Like `Destroys`, but the verb acts on this machine and does not call the registry.
    DestroysLocally,
    /// Changes only files on this machine.
    WritesFiles,
    /// Fetches passwords. The registry records that the caller holds those passwords.
    FetchesPasswords,
    /// Signs the caller in or out, or enrolls the caller.
    ChangesOwnAccess,
    /// Runs a test, a benchmark or a local fleet.
    RunsWorkload,
}

const NO_RESULT: &[OutputFormat] = &[Table, Json];
const BASIC: &[OutputFormat] = &[Table, Wide, Json, Yaml];
const ITEM: &[OutputFormat] = &[Table, Wide, Json, Yaml, Env];
const LIST: &[OutputFormat] = &[Table, Wide, Json, Yaml, Jsonl];
const LIST_OR_ITEM: &[OutputFormat] = &[Table, Wide, Json, Yaml, Jsonl, Env];
const NAMED_LIST: &[OutputFormat] = &[Table, Wide, Json, Yaml, Jsonl, Name];
const NAMED_LIST_OR_ITEM: &[OutputFormat] = &[Table, Wide, Json, Yaml, Jsonl, Name, Env];

const MOVING: &[Kind] =
    &[Kind::Offline, Kind::NoPitr, Kind::MajorUpgrade, Kind::OtherSettings, Kind::BackupLoss, Kind::SlotLoss];
/// What the first standby of a taken-over server changes for its clients.
const FIRST_STANDBY: &[Kind] = &[Kind::OldUrls, Kind::ServerCertificate];

/// Every verb, in the order of the command reference.
pub const VERBS: &[Verb] = &[
    verb("status", Reads, BASIC),
    verb("apply", Destroys, BASIC).reason().accepts(&[
        Kind::ObjectsRemoved,
        Kind::WiderAccess,
        Kind::NoPitr,
        Kind::ClaimsRemoved,
        Kind::DataLoss,
        Kind::BackupLoss,
        Kind::QuotaReached,
        Kind::StoredSecret,
        Kind::CurrentUser,
        Kind::OtherSettings,
        Kind::Unencrypted,
        Kind::PlainText,
    ]),
    verb("export", Reads, BASIC),
    verb("tenant create", Changes, ITEM),
    verb("tenant apply", Changes, LIST).reason().accepts(&[Kind::ClaimsRemoved]),
    verb("tenant ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("tenant get", Reads, ITEM).aliases(&["show"]),
    verb("tenant status", Reads, ITEM).columns(),
    verb("tenant activity", Changes, ITEM),
    verb("tenant advice", Reads, LIST),
    verb("tenant errors", Reads, ITEM),
    verb("tenant set", Changes, ITEM).reason().accepts(&[Kind::QuotaReached]),
    verb("tenant allowlist", Changes, ITEM),
    verb("tenant migrate", Changes, ITEM).reason().accepts(&[Kind::DataLoss]),
    verb("tenant pin", Changes, ITEM),
    verb("tenant unpin", Changes, ITEM),
    verb("tenant set-channel", Changes, ITEM).reason(),
    verb("tenant suspend", Destroys, ITEM),
    verb("tenant resume", Changes, ITEM),
    verb("tenant delete", Destroys, ITEM).aliases(&["rm", "remove"]).reason().accepts(&[
        Kind::NoBackup,
        Kind::BackupLoss,
        Kind::DataLoss,
        Kind::SlotLoss,
    ]),
    verb("tenant undelete", Changes, ITEM).reason().accepts(&[
        Kind::OlderSchema,
        Kind::MajorUpgrade,
        Kind::OtherSettings,
    ]),
    verb("tenant reclaim", Changes, ITEM).reason().accepts(&[Kind::OtherSettings]),
    verb("tenant erase", Destroys, ITEM).reason().accepts(&[Kind::CopiesRemain, Kind::RowsRemain]),
    verb("tenant erasure", Reads, ITEM),
    verb("tenant move", Changes, ITEM).reason().accepts(MOVING),
    verb("tenant switch", Changes, ITEM).reason(),
    verb("tenant move-back", Destroys, ITEM).reason().accepts(&[
        Kind::DataLoss,
        Kind::Offline,
        Kind::NoPitr,
        Kind::OlderSchema,
        Kind::ReusedIds,
        Kind::OtherSettings,
        Kind::SlotLoss,
    ]),
    verb("tenant hold", Changes, ITEM),
    verb("tenant unhold", Destroys, ITEM).accepts(&[Kind::BackupLoss, Kind::AuditLoss]),
    verb("tenant export", Changes, ITEM).reason(),
    verb("tenant import", Changes, ITEM).accepts(&[
        Kind::DataLoss,
        Kind::UnknownTimeZone,
        Kind::OtherSettings,
    ]),
    verb("tenant adopt", Changes, LIST).reason(),
    verb("tenant seal", Destroys, LIST).reason().accepts(&[Kind::OldLoginInUse]),
    verb("tenant release", Destroys, LIST).reason(),
    verb("tenant clone", Changes, ITEM).reason().accepts(&[Kind::StoredSecret, Kind::CurrentUser]),
    verb("tenant copies", Reads, NAMED_LIST),
    verb("tenant expire", Destroys, ITEM).reason(),
    verb("tenant go-live", Destroys, ITEM).reason().accepts(&[Kind::OlderSchema]),
    verb("schema push", Changes, ITEM).reason().accepts(&[Kind::StoredSecret, Kind::CurrentUser]),
    verb("schema rehearse", RunsWorkload, LIST).reason().accepts(&[Kind::StoredSecret, Kind::CurrentUser]),
    verb("schema ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("schema show", Reads, LIST).aliases(&["get"]),
    verb("schema status", Reads, ITEM),
    verb("schema drift", Reads, ITEM),
    verb("schema delete", Destroys, ITEM).aliases(&["rm", "remove"]).reason(),
    verb("rollout start", Changes, ITEM).reason().accepts(&[Kind::DataLoss]),
    verb("rollout exec", Changes, ITEM).reason().accepts(&[Kind::DataLoss, Kind::SharedValues]),
    verb("rollout ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("rollout status", Reads, ITEM).aliases(&["show", "get"]),
    verb("rollout pause", Changes, ITEM).reason(),
    verb("rollout resume", Changes, ITEM).reason().accepts(&[Kind::DataLoss]),
    verb("rollout abort", Destroys, ITEM),
    verb("rollout rollback", Destroys, ITEM).reason().accepts(&[Kind::DataLoss]),
    verb("backup create", Changes, ITEM),
    verb("backup ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("backup show", Reads, ITEM).aliases(&["get"]),
    verb("backup verify", Changes, ITEM),
    verb("backup rm", Destroys, ITEM).aliases(&["delete", "remove"]).reason().accepts(&[Kind::LastBackup]),
    verb("backup extract", Reads, BASIC),
    verb("backup restore-server", WritesFiles, BASIC),
    verb("backup policy", Changes, ITEM).reason().accepts(&[Kind::BackupLoss]),
    verb("backup base ls", Reads, LIST).aliases(&["list"]),
    verb("backup base create", Changes, BASIC),
    verb("backup base verify", Changes, BASIC),
    verb("backup store add", Changes, ITEM).reason().accepts(&[Kind::BackupLoss]),
    verb("backup store ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("backup store rm", Destroys, ITEM)
        .aliases(&["delete", "remove"])
        .reason()
        .accepts(&[Kind::StoreInUse]),
    verb("restore", Destroys, ITEM).reason().accepts(&[
        Kind::MajorUpgrade,
        Kind::OlderSchema,
        Kind::ReusedIds,
        Kind::OtherSettings,
        Kind::SlotLoss,
    ]),
    verb("restore undo", Destroys, ITEM).reason().accepts(&[
        Kind::OlderSchema,
        Kind::ReusedIds,
        Kind::SlotLoss,
    ]),
    verb("restore discard", Destroys, ITEM).reason(),
    verb("repair", Destroys, BASIC),
    verb("recover", Changes, LIST).accepts(&[Kind::MajorUpgrade, Kind::OtherSettings]),
    verb("mask init", Reads, ITEM).reason(),
    verb("mask check", Reads, ITEM).reason(),
    verb("mask approve", Changes, ITEM).reason(),
    verb("cdc create", Changes, ITEM).reason(),
    verb("cdc ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("cdc status", Reads, ITEM).aliases(&["show", "get"]),
    verb("cdc set", Changes, ITEM).reason(),
    verb("cdc pause", Changes, ITEM),
    verb("cdc resume", Changes, ITEM),
    verb("cdc resnapshot", Destroys, ITEM).reason(),
    verb("cdc rm", Destroys, ITEM).aliases(&["delete", "remove"]).reason(),
    verb("top", Reads, LIST),
    verb("rebalance", Changes, ITEM).reason(),
    verb("resolve", Reads, ITEM),
    verb("psql", FetchesPasswords, NO_RESULT),
    verb("url", FetchesPasswords, ITEM),
    verb("query", Reads, LIST),
    verb("db-login ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("db-login revoke", Destroys, ITEM),
    verb("service-file", FetchesPasswords, NO_RESULT),
    verb("pgbouncer-ini", FetchesPasswords, NO_RESULT),
    verb("pool", FetchesPasswords, NO_RESULT).accepts(&[Kind::PlainText]),
    verb("op ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("op get", Reads, ITEM).aliases(&["show"]).columns(),
    verb("op watch", Reads, LIST_OR_ITEM),
    verb("op wait", Reads, ITEM),
    verb("op cancel", Changes, ITEM),
    verb("op retry", Changes, ITEM),
    verb("op limits", Changes, ITEM),
    verb("group ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("group get", Reads, ITEM).aliases(&["show"]),
    verb("group fence", Destroys, ITEM),
    verb("group unfence", Changes, ITEM),
    verb("group config get", Reads, BASIC).aliases(&["show"]),
    verb("group config set", Changes, BASIC),
    verb("group config unset", Changes, BASIC),
    verb("group restart", Destroys, BASIC),
    verb("group switchover", Destroys, ITEM).accepts(&[Kind::UnloggedRows, Kind::OldUrls]),
    verb("group failover", Destroys, ITEM).accepts(&[Kind::DataLoss, Kind::UnloggedRows, Kind::OldUrls]),
    verb("group pause", Changes, ITEM),
    verb("group resume", Destroys, ITEM).accepts(&[Kind::DataLoss]),
    verb("group history", Reads, LIST).columns(),
    verb("group durability", Changes, ITEM).accepts(&[Kind::DataLoss]),
    verb("group lease", Changes, ITEM),
    verb("group remove-member", Destroys, ITEM).accepts(&[Kind::DataLoss, Kind::ServerCertificate]),
    verb("group reinit", Destroys, ITEM).accepts(&[Kind::DataLoss]),
    verb("group dismiss-wal", Destroys, ITEM),
    verb("group set-member", Changes, ITEM),
    verb("group maintenance", Changes, ITEM),
    verb("group slow-statements", Changes, ITEM),
    verb("group cordon", Changes, ITEM),
    verb("group uncordon", Changes, ITEM),
    verb("group offline", Destroys, ITEM),
    verb("group upgrade", Changes, BASIC).reason().accepts(&[
        Kind::Offline,
        Kind::NoPitr,
        Kind::OtherSettings,
        Kind::BackupLoss,
        Kind::SlotLoss,
    ]),
    verb("group drain", Destroys, BASIC).reason().accepts(MOVING),
    verb("group recover", Destroys, LIST).reason().accepts(&[Kind::MajorUpgrade, Kind::OtherSettings]),
    verb("group progress", Reads, BASIC),
    verb("group cancel", Changes, BASIC),
    verb("region ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("region create", Changes, ITEM),
    verb("isolation report", Reads, NAMED_LIST),
    verb("isolation scan", Changes, LIST),
    verb("isolation test", RunsWorkload, BASIC),
    verb("integrity status", Reads, BASIC).aliases(&["show", "get"]),
    verb("integrity check", Reads, BASIC),
    verb("maintain vacuum", Destroys, BASIC).reason(),
    verb("maintain analyze", Changes, BASIC),
    verb("maintain reindex", Destroys, BASIC).reason(),
    verb("maintain check", Changes, BASIC),
    verb("maintain ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("maintain status", Reads, BASIC).aliases(&["show", "get"]),
    verb("maintain cancel", Changes, BASIC),
    verb("maintain retry", Changes, BASIC),
    verb("encryption status", Reads, ITEM).aliases(&["show", "get"]),
    verb("encryption attest", Changes, ITEM),
    verb("encryption require", Changes, ITEM).accepts(&[Kind::Unencrypted]),
    verb("encryption waive", Changes, ITEM),
    verb("compliance report", Reads, ITEM),
    verb("ca status", Reads, ITEM).aliases(&["show", "get"]),
    verb("ca bundle", Reads, ITEM),
    verb("ca sync", WritesFiles, NO_RESULT),
    verb("ca renew", Changes, ITEM),
    verb("ca rotate start", Changes, ITEM),
    verb("ca rotate switch", Changes, ITEM).accepts(&[Kind::Lockout]),
    verb("ca rotate finish", Changes, ITEM).accepts(&[Kind::Lockout]),
    verb("ca rotate revert", Changes, ITEM).accepts(&[Kind::Lockout]),
    verb("alert ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("alert get", Reads, ITEM).aliases(&["show"]),
    verb("alert history", Reads, LIST),
    verb("alert ack", Changes, BASIC),
    verb("alert mute", Changes, BASIC),
    verb("alert unmute", Changes, BASIC),
    verb("alert mutes", Reads, NAMED_LIST),
    verb("alert test", Changes, BASIC),
    verb("alert receiver add", Changes, BASIC).accepts(&[Kind::PlainText]),
    verb("alert receiver ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("alert receiver test", Changes, BASIC),
    verb("alert receiver rm", Destroys, BASIC).aliases(&["delete", "remove"]),
    verb("webhook add", Changes, ITEM),
    verb("webhook ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("webhook set", Changes, ITEM),
    verb("webhook rm", Destroys, ITEM).aliases(&["delete", "remove"]),
    verb("webhook test", Changes, ITEM),
    verb("webhook replay", Changes, ITEM),
    verb("allowed-host add", Changes, ITEM),
    verb("allowed-host ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("allowed-host rm", Destroys, ITEM).aliases(&["delete", "remove"]),
    verb("secret rotate", Changes, ITEM).accepts(&[Kind::StopsServices]),
    verb("secret age", Reads, LIST).columns(),
    verb("key ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("key rotate", Changes, ITEM).accepts(&[Kind::NoPitr]),
    verb("key retire", Destroys, ITEM),
    verb("key schedule", Changes, ITEM),
    verb("key cancel", Changes, ITEM),
    verb("key provider", Changes, ITEM),
    verb("key recovery", Changes, ITEM),
    verb("key check", Reads, ITEM),
    verb("key export", Reads, ITEM),
    verb("principal ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("principal edit", Changes, ITEM).reason(),
    verb("principal revoke", Destroys, ITEM).accepts(&[Kind::StopsServices, Kind::RevokesPeople]),
    verb("principal reinstate", Changes, ITEM),
    verb("policy apply", Changes, ITEM),
    verb("policy ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("policy rm", Destroys, ITEM).aliases(&["delete", "remove"]),
    verb("policy check", Reads, ITEM),
    verb("approval ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("approval approve", Changes, ITEM),
    verb("approval reject", Changes, ITEM),
    verb("approval run", Destroys, ITEM),
    verb("whoami", Reads, ITEM),
    verb("login", ChangesOwnAccess, ITEM),
    verb("logout", ChangesOwnAccess, ITEM),
    verb("console", ChangesOwnAccess, ITEM),
    verb("session ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("session end", Destroys, ITEM),
    verb("token create", Changes, ITEM),
    verb("token ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("token revoke", Destroys, ITEM),
    verb("enrollment-token create", Changes, ITEM),
    verb("enrollment-token ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("enrollment-token revoke", Destroys, ITEM),
    verb("setup", Changes, BASIC).accepts(&[
        Kind::SameDisk,
        Kind::NoPitr,
        Kind::ServerCertificate,
        Kind::WiderAccess,
        Kind::OtherSettings,
    ]),
    verb("cluster init", Changes, ITEM),
    verb("cluster status", Reads, LIST).aliases(&["show", "get"]).columns(),
    verb("cluster members", Reads, NAMED_LIST),
    verb("cluster check", Reads, BASIC),
    verb("cluster add-node", Changes, ITEM),
    verb("cluster remove-node", Destroys, ITEM).reason().accepts(&[Kind::QuorumAtRisk]),
    verb("cluster transfer-leader", Changes, ITEM),
    verb("cluster join-token", Changes, ITEM).accepts(FIRST_STANDBY),
    verb("cluster enroll", ChangesOwnAccess, ITEM),
    verb("cluster snapshot save", Reads, ITEM).reason(),
    verb("cluster snapshot verify", Reads, ITEM),
    verb("cluster snapshot restore", WritesFiles, ITEM),
    verb("cluster recover", DestroysLocally, ITEM),
    verb("host invite node", Changes, NO_RESULT),
    verb("host invite agent", Changes, NO_RESULT).accepts(FIRST_STANDBY),
    verb("host join", Changes, BASIC).accepts(&[
        Kind::NoPitr,
        Kind::UnusableStore,
        Kind::ServerCertificate,
        Kind::WiderAccess,
        Kind::OtherSettings,
    ]),
    verb("host give-back", Destroys, BASIC).reason().accepts(&[Kind::BackupLoss, Kind::OtherSettings]),
    verb("audit search", Reads, LIST).columns(),
    verb("audit tail", Reads, LIST).columns(),
    verb("audit export", Reads, BASIC),
    verb("audit verify", Reads, BASIC).columns(),
    verb("audit status", Reads, BASIC).aliases(&["show", "get"]),
    verb("audit key", Reads, BASIC),
    verb("audit checkpoint", Changes, BASIC),
    verb("audit save-checkpoint", Reads, BASIC),
    verb("audit set", Changes, BASIC).accepts(&[Kind::AuditLoss, Kind::AuditLeavesRegion]),
    verb("debug bundle", Reads, BASIC),
    verb("bench resolve", RunsWorkload, ITEM),
    verb("bench write", RunsWorkload, ITEM),
    verb("bench watch", RunsWorkload, ITEM),
    verb("bench onboard", RunsWorkload, BASIC),
    verb("bench connect", RunsWorkload, BASIC),
    verb("bench empty", RunsWorkload, BASIC),
    verb("context ls", Reads, NAMED_LIST).aliases(&["list"]),
    verb("context get", Reads, ITEM).aliases(&["show"]),
    verb("context use", WritesFiles, NO_RESULT),
    verb("context refresh", WritesFiles, NO_RESULT),
    verb("dev", RunsWorkload, NO_RESULT),
    verb("demo", RunsWorkload, NO_RESULT),
    verb("doctor", Reads, BASIC),
    verb("explain", Reads, NAMED_LIST_OR_ITEM),
    verb("completion", WritesFiles, NO_RESULT),
    verb("man", WritesFiles, NO_RESULT),
    verb("version", Reads, ITEM),
];

pub fn find(path: &str) -> Option<&'static Verb> {
    VERBS.iter().find(|verb| verb.path == path)
}

/// Adds the aliases from `VERBS` to `command` and all its subcommands. `path` is the full name of `command`, such as
/// `tenant ls`.
pub fn add_aliases(command: Command, path: &str) -> Command {
    let aliases = find(path).map(|verb| verb.aliases).unwrap_or_default();
    command.visible_aliases(aliases.iter().copied()).mut_subcommands(|below| {
        let path = format!("{path} {}", below.get_name());
        add_aliases(below, path.trim_start())
    })
}

const fn verb(path: &'static str, effect: Effect, formats: &'static [OutputFormat]) -> Verb {
    Verb { path, effect, formats, aliases: &[], has_columns: false, needs_reason: false, consequences: &[] }
}

impl Verb {
    const fn aliases(self, aliases: &'static [&'static str]) -> Verb {
        Verb { aliases, ..self }
    }

    /// Allows `--columns`. A verb that supports `-o name` accepts `--columns` without this call.
    ///
    /// Call this only for verbs that change nothing. An unknown column is detected only after the verb has run, so a
    /// verb that changes something would make its change and then fail.
    const fn columns(self) -> Verb {
        Verb { has_columns: true, ..self }
    }

    /// Gives the verb a `--reason` flag. Use this if the verb destroys or reads data and its gRPC request has no field
    /// for a reason.
    const fn reason(self) -> Verb {
        Verb { needs_reason: true, ..self }
    }

    const fn accepts(self, consequences: &'static [Kind]) -> Verb {
        Verb { consequences, ..self }
    }

    pub fn takes_columns(&self) -> bool {
        self.has_columns || self.formats.contains(&Name)
    }

    pub fn is_destructive(&self) -> bool {
        matches!(self.effect, Destroys | DestroysLocally)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::{command, walk};

    #[test]
    fn each_verb_has_one_row_and_each_row_has_a_verb() {
        let mut verbs = Vec::new();
        walk(&command(), "", &mut |path, verb| {
            if !verb.is_subcommand_required_set() {
                verbs.push(path.trim_start().to_owned());
            }
        });
        for verb in &verbs {
            assert!(find(verb).is_some(), "add `{verb}` to VERBS");
        }
        let rows: Vec<&str> = VERBS.iter().map(|row| row.path).collect();
        for row in &rows {
            assert!(verbs.iter().any(|verb| verb == row), "VERBS has `{row}`, which is not a verb");
        }
        assert_eq!(verbs, rows, "a row is repeated or out of order");
    }

    #[test]
    fn the_dry_run_and_confirm_flags_match_each_verbs_effect() {
        walk(&command(), "", &mut |path, verb| {
            let Some(row) = find(path.trim_start()) else {
                return;
            };
            let has = |flag: &str| verb.get_arguments().any(|arg| arg.get_long() == Some(flag));
            assert_eq!(has("dry-run"), matches!(row.effect, Changes | Destroys), "--dry-run of{path}");
            assert!(
                row.is_destructive() || !has("confirm"),
                "{path} has --confirm, so VERBS must mark it as destructive"
            );
        });
    }

    #[test]
    fn common_synonyms_of_a_verb_work_under_every_noun() {
        let spellings: [&[&str]; 3] = [&["ls", "list"], &["rm", "delete", "remove"], &["show", "get"]];
        let mut checked = 0;
        walk(&command(), "reeve", &mut |path, noun| {
            for verb in noun.get_subcommands().map(Command::get_name) {
                let Some(words) = spellings.iter().find(|words| words.contains(&verb)) else {
                    continue;
                };
                for word in *words {
                    let found = noun.find_subcommand(word).map(Command::get_name);
                    assert_eq!(found, Some(verb), "{path} {word}");
                }
                assert_eq!(noun.get_positionals().count(), 0, "an alias could hide an argument of {path}");
                checked += 1;
            }
        });
        assert!(checked > 30, "{checked}");
    }

    #[test]
    fn show_and_get_are_aliases_of_status_if_a_noun_has_neither_verb() {
        let root = command();
        let meaning =
            |noun: &str, word: &str| Some(root.find_subcommand(noun)?.find_subcommand(word)?.get_name());
        for word in ["show", "get"] {
            for noun in ["rollout", "cdc", "maintain"] {
                assert_eq!(meaning(noun, word), Some("status"), "{noun} {word}");
            }
            assert_eq!(meaning("tenant", word), Some("get"));
            assert!(root.find_subcommand(word).is_none());
        }
    }
}
