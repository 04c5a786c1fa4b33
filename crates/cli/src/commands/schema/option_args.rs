//! The flags of `reeve schema push` that set a channel's options. Later pushes keep these options.

use std::path::PathBuf;

use clap::Args;
use reeve_client::v1;
use reeve_convert::typed::label;
use reeve_domain::schema::options::{GRANTS, ROLES};

use super::declared::Declared;
use super::tool_args::sql_name;

#[derive(Debug, Default, Args)]
pub(super) struct OptionArgs {
    /// Map a role name in the files to one of the tenant's roles
    ///
    /// ROLE is application, reader, owner or none. Later pushes keep this setting.
    #[arg(long, value_delimiter = ',', value_parser = role, value_name = "NAME=ROLE")]
    role: Vec<(String, String)>,
    /// Which privileges the application's role gets
    ///
    /// With `stated`, the role gets only the privileges that the files grant. Otherwise Reeve grants the privileges
    /// automatically, except for any privilege that a file revokes. Later pushes keep this setting.
    #[arg(long, value_parser = GRANTS)]
    grants: Option<String>,
    /// How to treat a table that has row-level security but no policy
    ///
    /// With `allow`, the application sees all rows. With `deny`, it sees no rows. With `refuse`, the migration fails.
    /// Later pushes keep this setting.
    #[arg(long, value_parser = ["allow", "deny", "refuse"], value_name = "CHOICE")]
    tables_without_policies: Option<String>,
    /// SQL to run once in each new database, before the first version
    ///
    /// Later pushes keep this script.
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    pub(super) bootstrap: Option<PathBuf>,
    /// Remove the channel's bootstrap script
    #[arg(long, conflicts_with = "bootstrap")]
    remove_bootstrap: bool,
    /// When new tenants get a pushed version: at once, or after it is rolled out
    ///
    /// By default after it is rolled out, or at once if the channel has no tenants. Later pushes keep this setting.
    #[arg(long, value_parser = ["at-once", "after-rollout"], value_name = "WHEN")]
    new_tenants: Option<String>,
    /// An object to exclude from drift checks, such as 'table public.tmp_*'
    ///
    /// May be repeated. The values replace the channel's current list. Pass '' to clear the list.
    #[arg(long, value_name = "OBJECT")]
    drift_ignore: Vec<String>,
    /// Tables whose reads and writes are audited, such as patient,clinical.*
    ///
    /// Needs pgaudit. The values replace the channel's current list. Pass '' to clear the list.
    #[arg(long, value_delimiter = ',', value_name = "TABLE", alias = "audit-table")]
    audit_tables: Vec<String>,
    /// A PostgreSQL setting for the tenants' databases, such as intervalstyle=iso_8601
    ///
    /// Later pushes keep the setting. To remove it, pass NAME= without a value.
    #[arg(long, value_parser = label, value_name = "NAME=VALUE")]
    database_setting: Vec<(String, String)>,
    /// Takes the place of the channel's options.
    #[arg(skip)]
    declared: Option<Box<v1::ChannelOptions>>,
}

fn role(text: &str) -> Result<(String, String), String> {
    let (name, role) = label(text)?;
    let role = role.to_ascii_lowercase();
    match ROLES.contains(&role.as_str()) {
        true => Ok((sql_name(&name), role)),
        false => Err(format!("the tenant's role must be one of {}", ROLES.join(", "))),
    }
}

impl OptionArgs {
    pub(super) fn declared(from: &Declared) -> OptionArgs {
        let declared = Some(Box::new(from.options.clone()));
        OptionArgs { bootstrap: from.bootstrap.clone(), declared, ..OptionArgs::default() }
    }

    /// The channel's options after the push. A new bootstrap script is not included; `upload::plan` adds it.
    pub(super) fn merged(&self, channel: &v1::SchemaChannel) -> v1::ChannelOptions {
        let mut options = self.declared.as_deref().or(channel.options.as_ref()).cloned().unwrap_or_default();
        options.roles.extend(self.role.iter().cloned());
        options.grants = self.grants.clone().unwrap_or(options.grants);
        match self.tables_without_policies.as_deref() {
            Some("refuse") => options.tables_without_policies.clear(),
            Some(choice) => options.tables_without_policies = choice.to_owned(),
            None => {}
        }
        options.bootstrap.take_if(|_| self.remove_bootstrap);
        if let Some(when) = &self.new_tenants {
            options.hold_until_rollout = when == "after-rollout";
            options.new_tenants_at_once = when == "at-once";
        }
        if !self.drift_ignore.is_empty() {
            let patterns = self.drift_ignore.iter().map(|pattern| pattern.trim().to_owned());
            options.drift_ignore = patterns.filter(|pattern| !pattern.is_empty()).collect();
        }
        if !self.audit_tables.is_empty() {
            let patterns = self.audit_tables.iter().map(|pattern| pattern.trim().to_owned());
            options.audited_tables = patterns.filter(|pattern| !pattern.is_empty()).collect();
        }
        options.database_settings.extend(
            self.database_setting.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone())),
        );
        options.database_settings.retain(|_, value| !value.is_empty());
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_that_a_message_advises_maps_its_role_when_it_is_pasted() {
        for name in ["app", "app-ro", "AppUser", "Report-RO", "ward staff", "o'neil", "$app", "bác_sĩ"] {
            let words = shlex::split(&reeve_schema::roles::flag(name, "reader")).unwrap();
            assert_eq!((words.len(), role(&words[1])), (2, Ok((name.to_owned(), "reader".to_owned()))));
        }
    }
}
