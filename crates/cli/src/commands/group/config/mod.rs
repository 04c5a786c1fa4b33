//! `reeve group config`: the PostgreSQL settings of a group.

pub(crate) mod views;

use clap::{Args, Subcommand};
use reeve_client::v1;
use reeve_domain::consequence::some_names;
use reeve_domain::group::config::protected::setting_name;
use reeve_domain::tenant::database_settings;

use self::views::{GroupConfig, State};
use super::wait;
use crate::args::dry_run::DryRunArgs;
use crate::commands::tenant::ls;
use crate::failure::{Exit, Failure};
use crate::session::Session;

/// Show and change a group's PostgreSQL settings
#[derive(Debug, Args)]
pub struct Config {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the settings, and their state on each member
    #[command(
        after_help = "Examples:\n  reeve group config get vn-1\n  reeve group config get vn-1 work_mem -o json"
    )]
    Get {
        /// The group's name
        group: String,
        /// Only these settings
        #[arg(value_name = "KEY", value_parser = setting_name)]
        names: Vec<String>,
    },
    /// Change settings, and wait until PostgreSQL has applied or rejected them
    #[command(
        after_help = "Examples:\n  reeve group config set vn-1 work_mem=32MB random_page_cost=1.1\n  reeve group config set vn-1 shared_buffers=8GB --reason 'more memory'\n\nSome settings take effect only after `reeve group restart`. A rejected setting keeps its previous value, and the exit code is 8."
    )]
    Set {
        /// The group's name
        group: String,
        /// Settings, with values as in postgresql.conf
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = assignment)]
        settings: Vec<v1::PostgresSetting>,
        #[command(flatten)]
        options: Options,
    },
    /// Return settings to their defaults
    #[command(after_help = "Examples:\n  reeve group config unset vn-1 work_mem")]
    Unset {
        /// The group's name
        group: String,
        /// The settings' names
        #[arg(required = true, value_name = "KEY", value_parser = setting_name)]
        names: Vec<String>,
        #[command(flatten)]
        options: Options,
    },
}

/// Options shared by the `group` commands that wait for the agents to apply a change.
#[derive(Debug, Args)]
pub(super) struct Options {
    /// The reason, in one line, for the audit log
    #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
    pub reason: String,
    /// Do not wait for the agents
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

pub(super) async fn run(config: Config, session: &Session) -> Result<(), Failure> {
    match config.verb {
        Verb::Get { group, names } => {
            let config = wait::fetch(session, &group).await?;
            session.print(&if names.is_empty() { config } else { config.only(&names) })
        }
        Verb::Set { group, settings, options } => {
            update(&group, settings, Vec::new(), options, session).await
        }
        Verb::Unset { group, names, options } => {
            let before = wait::fetch(session, &group).await?;
            for name in names.iter().filter(|name| !before.settings.contains_key(*name)) {
                session.print_note(&format!("{name} is not set in group {group}"));
            }
            update(&group, Vec::new(), names, options, session).await
        }
    }
}

async fn update(
    group: &str,
    set: Vec<v1::PostgresSetting>,
    unset: Vec<String>,
    options: Options,
    session: &Session,
) -> Result<(), Failure> {
    let names: Vec<String> = set.iter().map(|s| &s.name).chain(&unset).cloned().collect();
    let request = v1::UpdateGroupConfigRequest {
        request_id: session.request_id(),
        group: group.to_owned(),
        set,
        unset,
        reason: options.reason,
        validate_only: options.trial.dry_run,
    };
    let answer = session.api()?.groups().update_group_config(session.ask(request)).await;
    let unchanged = format!("the settings of {group} were not changed");
    let answer = answer.map_err(|status| without_position(status.into()).doing(unchanged))?.into_inner();
    let config = GroupConfig::new(group, &answer.config.unwrap_or_default(), &answer.members);
    report_own_values(group, &names, session).await;
    if options.trial.dry_run || options.no_wait {
        let would = format!("the agents of {group} would apply this, if PostgreSQL accepts it");
        return options.trial.print(session, would, config.only(&names));
    }
    let config =
        wait::until_done(session, config, |member| member.behind, "has reported").await?.only(&names);
    session.print(&config)?;
    verdict(&config)
}

/// Names the group's tenants that the change does not reach, because they have their own value of a setting.
pub(crate) async fn report_own_values(group: &str, names: &[String], session: &Session) {
    if names.iter().all(|name| database_settings::check(name, "").is_err()) {
        return;
    }
    let request = v1::ListTenantsRequest { group: group.to_owned(), ..Default::default() };
    let Ok(listed) = ls::fetch(session, request, usize::MAX).await else {
        return session.print_note("not checked: which tenants keep a value of their own");
    };
    for name in names {
        let own = listed.tenants.iter().filter(|tenant| tenant.database_settings.contains_key(name));
        let slugs: Vec<&str> = own.map(|tenant| tenant.slug.as_str()).collect();
        if !slugs.is_empty() {
            session.print_note(&format!(
                "these tenants keep their own {name}: {}; `reeve tenant set TENANT --database-setting {name}=` \
                 removes it",
                some_names(slugs)
            ));
        }
    }
}

/// Removes a prefix such as `set[0].name` from an error. The prefix is the setting's position in the request, and is
/// not needed because the message already names the setting.
pub(crate) fn without_position(mut failure: Failure) -> Failure {
    if let Some(("set" | "unset", rest)) = failure.what.split_once('[')
        && let Some((_, message)) = rest.split_once(": ")
    {
        failure.what = message.to_owned();
        failure.field = None;
        failure.fix = "correct that setting, or leave it out".to_owned();
    }
    failure
}

/// Fails if any member reports one of the new values as rejected or overridden. A value that only needs a restart is
/// not a failure.
pub(crate) fn verdict(config: &GroupConfig) -> Result<(), Failure> {
    let group = &config.group;
    for (member, setting) in config.rows().filter(|(_, setting)| setting.wanted.is_some()) {
        let (name, agent) = (&setting.name, &member.name);
        let failure =
            |exit, why: &str| Failure::new(exit, format!("{name} is not in effect on {agent}"), why);
        return Err(match setting.state {
            State::Applied | State::PendingRestart | State::Waiting | State::Unknown => continue,
            State::Rejected => failure(Exit::RolledBack, &setting.message).fix(format!(
                "the previous value stays in effect; set another value, or run `reeve group config unset {group} {name}`"
            )),
            State::Overridden => failure(Exit::Conflict, &setting.message),
        });
    }
    Ok(())
}

/// Parses `KEY=VALUE`. Also accepts the syntax of postgresql.conf, such as `work_mem = '32MB'`.
fn assignment(text: &str) -> Result<v1::PostgresSetting, String> {
    let (name, value) = text.split_once('=').ok_or("write KEY=VALUE, such as work_mem=32MB")?;
    let name = setting_name(name.trim()).map_err(|error| error.to_string())?;
    let value = value.trim();
    let value = match value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')) {
        Some(quoted) => quoted.replace("''", "'"),
        None => value.to_owned(),
    };
    Ok(v1::PostgresSetting { name, value, revision: 0 })
}
