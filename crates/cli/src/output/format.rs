//! The output formats, and which commands support each.
//!
//! A form that means nothing for a verb is a usage error before anything is asked or done.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    #[default]
    Table,
    /// A table with all columns, and nothing shortened
    Wide,
    Json,
    /// One JSON object per line
    Jsonl,
    Yaml,
    /// Only names, one per line
    Name,
    /// Variables for a shell
    Env,
}

/// What lists things that have names.
const NAMING: &[&str] = &[
    "key ls",
    "tenant ls",
    "schema ls",
    "rollout ls",
    "maintain ls",
    "cdc ls",
    "op ls",
    "group ls",
    "region ls",
    "principal ls",
    "session ls",
    "token ls",
    "enrollment-token ls",
    "isolation report",
    "alert ls",
    "webhook ls",
    "allowed-host ls",
    "policy ls",
    "approval ls",
    "cluster members",
    "context ls",
    "explain",
    "backup ls",
    "backup store ls",
    "db-login ls",
    "tenant copies",
];

/// What lists without names, or goes on and on.
const LISTING: [&str; 12] = [
    "group history",
    "tenant apply",
    "schema show",
    "isolation scan",
    "top",
    "query",
    "secret age",
    "audit search",
    "audit tail",
    "cluster status",
    "op watch",
    "group recover",
];

/// What shows one thing.
const SHOWING: &[&str] = &[
    "rebalance",
    "key rotate",
    "key retire",
    "key schedule",
    "key cancel",
    "key provider",
    "key recovery",
    "key check",
    "key export",
    "tenant create",
    "tenant get",
    "tenant status",
    "tenant activity",
    "tenant errors",
    "tenant allowlist",
    "tenant set",
    "tenant suspend",
    "tenant resume",
    "tenant delete",
    "schema push",
    "schema delete",
    "schema status",
    "schema drift",
    "tenant migrate",
    "tenant pin",
    "tenant unpin",
    "tenant set-channel",
    "cdc create",
    "cdc status",
    "cdc set",
    "cdc pause",
    "cdc resume",
    "cdc resnapshot",
    "cdc rm",
    "rollout start",
    "rollout exec",
    "rollout status",
    "rollout pause",
    "rollout resume",
    "rollout abort",
    "rollout rollback",
    "group get",
    "alert get",
    "group fence",
    "group unfence",
    "webhook add",
    "webhook set",
    "webhook rm",
    "webhook test",
    "webhook replay",
    "allowed-host add",
    "allowed-host rm",
    "encryption status",
    "encryption attest",
    "encryption require",
    "encryption waive",
    "compliance report",
    "ca status",
    "ca bundle",
    "ca renew",
    "ca rotate start",
    "ca rotate switch",
    "ca rotate finish",
    "ca rotate revert",
    "group cordon",
    "group uncordon",
    "group offline",
    "tenant move-back",
    "group switchover",
    "group failover",
    "group pause",
    "group resume",
    "group durability",
    "group lease",
    "group remove-member",
    "group reinit",
    "group dismiss-wal",
    "group set-member",
    "group maintenance",
    "group slow-statements",
    "region create",
    "principal edit",
    "principal revoke",
    "principal reinstate",
    "login",
    "logout",
    "console",
    "session end",
    "token create",
    "token revoke",
    "enrollment-token create",
    "enrollment-token revoke",
    "policy apply",
    "policy rm",
    "policy check",
    "approval approve",
    "approval reject",
    "whoami",
    "resolve",
    "url",
    "op get",
    "op watch",
    "op wait",
    "op cancel",
    "op retry",
    "op limits",
    "secret rotate",
    "cluster init",
    "cluster add-node",
    "cluster remove-node",
    "cluster transfer-leader",
    "cluster join-token",
    "cluster enroll",
    "cluster snapshot save",
    "cluster snapshot verify",
    "cluster snapshot restore",
    "cluster recover",
    "context get",
    "version",
    "explain",
    "bench resolve",
    "bench write",
    "bench watch",
    "backup create",
    "backup show",
    "backup verify",
    "backup rm",
    "backup policy",
    "backup store add",
    "backup store rm",
    "restore",
    "restore undo",
    "restore discard",
    "tenant undelete",
    "tenant erase",
    "tenant erasure",
    "db-login revoke",
    "tenant hold",
    "tenant unhold",
    "tenant export",
    "tenant expire",
    "tenant go-live",
    "mask init",
    "mask check",
    "tenant import",
    "tenant move",
    "tenant switch",
];

/// What prints no result of its own.
const SILENT: [&str; 14] = [
    "psql",
    "service-file",
    "pgbouncer-ini",
    "pool",
    "host invite node",
    "host invite agent",
    "host join",
    "ca sync",
    "context use",
    "context refresh",
    "dev",
    "demo",
    "completion",
    "man",
];

/// What has a table whose columns can be chosen, beside what has names. None of these changes anything: an unknown column
/// is found only when the table is there.
const TABULAR: [&str; 8] = [
    "group history",
    "secret age",
    "audit search",
    "audit tail",
    "audit verify",
    "cluster status",
    "op get",
    "tenant status",
];

/// The forms that a verb has.
pub fn forms(verb: &str) -> Vec<OutputFormat> {
    if SILENT.contains(&verb) {
        return vec![OutputFormat::Table, OutputFormat::Json];
    }
    let mut forms = vec![OutputFormat::Table, OutputFormat::Wide, OutputFormat::Json, OutputFormat::Yaml];
    if NAMING.contains(&verb) || LISTING.contains(&verb) {
        forms.push(OutputFormat::Jsonl);
    }
    if NAMING.contains(&verb) {
        forms.push(OutputFormat::Name);
    }
    if SHOWING.contains(&verb) {
        forms.push(OutputFormat::Env);
    }
    forms
}

/// Why a verb cannot answer in this form, or with these columns.
pub fn refuse(verb: &str, form: OutputFormat, columns: &[String]) -> Option<String> {
    let forms = forms(verb);
    if !forms.contains(&form) {
        let mut why = format!("`reeve {verb}` has no -o {}", format_name(form));
        if form == OutputFormat::Name {
            why.push_str(&format!("; it is supported by: {}", NAMING.join(", ")));
        }
        let these: Vec<&str> = forms.into_iter().map(format_name).collect();
        return Some(format!("{why}\n  fix: use -o {}", these.join(" or -o ")));
    }
    if columns.is_empty() {
        return None;
    }
    if !NAMING.contains(&verb) && !TABULAR.contains(&verb) {
        let why = format!("`reeve {verb}` prints no table, so --columns does not apply");
        return Some(format!("{why}\n  fix: use -o json and select the fields that you need"));
    }
    match form {
        OutputFormat::Table | OutputFormat::Wide => None,
        other => Some(format!(
            "--columns applies only to tables, not to -o {}\n  fix: omit one of them",
            format_name(other)
        )),
    }
}

fn format_name(form: OutputFormat) -> &'static str {
    match form {
        OutputFormat::Table => "table",
        OutputFormat::Wide => "wide",
        OutputFormat::Json => "json",
        OutputFormat::Jsonl => "jsonl",
        OutputFormat::Yaml => "yaml",
        OutputFormat::Name => "name",
        OutputFormat::Env => "env",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_forms_there_are() {
        let why = refuse("tenant get", OutputFormat::Jsonl, &[]).unwrap();
        assert_eq!(
            why,
            "`reeve tenant get` has no -o jsonl\n  fix: use -o table or -o wide or -o json or -o yaml or -o env"
        );
        assert_eq!(refuse("tenant ls", OutputFormat::Jsonl, &[]), None);
        assert_eq!(refuse("dev", OutputFormat::Json, &[]), None);
        assert!(refuse("dev", OutputFormat::Yaml, &[]).is_some());
        assert!(refuse("tenant ls", OutputFormat::Env, &[]).is_some());
    }

    #[test]
    fn columns_are_for_tables_and_nothing_is_done_before_that_is_said() {
        let columns = ["ID".to_owned()];
        assert_eq!(refuse("tenant ls", OutputFormat::Wide, &columns), None);
        assert!(refuse("tenant ls", OutputFormat::Json, &columns).unwrap().contains("not to -o json"));
        assert!(refuse("tenant delete", OutputFormat::Table, &columns).unwrap().contains("no table"));
    }

    #[test]
    fn every_verb_that_is_named_here_is_there() {
        let mut verbs = Vec::new();
        crate::app::walk(&crate::app::command(), "", &mut |path, verb| {
            if !verb.is_subcommand_required_set() {
                verbs.push(path.trim_start().to_owned());
            }
        });
        for named in [NAMING, &LISTING, SHOWING, &SILENT, &TABULAR].concat() {
            assert!(verbs.iter().any(|verb| verb == named), "{named} is no verb");
        }
    }
}
