//! `reeve setup`: turns this machine into a working installation, with a node, an agent, a backup store and an admin.
//!
//! ```text
//! checks ─► create the cluster ─► start the node ─► start the agent ─► add the store ─► identity for psql ─► alerts
//! ```
//! Each step is skipped if it is already done, so the command can be repeated after a failure.

mod receiver;
pub(crate) mod store;
mod summary;

use clap::Args;
use reeve_domain::consequence::Kind;
use reeve_installer::machine::Machine;
use reeve_installer::new_cluster::NewCluster;
use reeve_installer::takeover::Takeover;
use serde_json::json;

use self::store::FirstStore;
use self::summary::Summary;
use crate::args::dry_run::{self, DryRunArgs};
use crate::commands::backup::store::Bucket;
use crate::commands::host::external::ExternalArgs;
use crate::commands::host::invite::name;
use crate::commands::host::machine::{self, MachineArgs};
use crate::commands::host::takeover::{self, TakeoverArgs};
use crate::failure::Failure;
use crate::session::Session;

const AFTER_HELP: &str = "Examples:
  reeve setup --store /mnt/backups
  reeve setup --store /mnt/backups --name hospital --region vn --allow 10.0.0.0/8
  reeve setup --store /mnt/backups --take-over --dry-run
  reeve setup --store s3://backups/reeve --access-key-file access.key --secret-key-file secret.key
  reeve setup --store /mnt/backups --postgres postgres://reeve@db.example:5432 \\
    --server-ca provider.pem --password-file /etc/reeve/db-password

Run the command with sudo, unless you add --dir. The user who runs sudo becomes the cluster's first admin.
The command checks the machine first, and changes nothing if a check fails.
After a failure, repeat the command with the same options.";

/// Set up this machine as a new cluster: a node, PostgreSQL, the console and backups
#[derive(Debug, Args)]
#[command(
    after_help = AFTER_HELP,
    override_usage = "reeve setup [OPTIONS] --store <STORE>",
    mut_arg("external", |external| external.long("postgres")),
    mut_arg("take_over", |flag| flag.conflicts_with_all(["external", "port"]))
)]
pub struct Setup {
    // The field is not called `store`, because `args::flags` turns a value with that id into lower case.
    /// Where backups go: a folder on another disk or machine, or a URL such as s3://bucket/prefix
    #[arg(long = "store", value_name = "STORE")]
    url: String,
    /// The cluster's name
    #[arg(long, default_value = "main", value_parser = name)]
    name: String,
    /// The region that this machine is in
    #[arg(long, default_value = "local", value_parser = name)]
    region: String,
    /// The first admin's name; by default your login name
    #[arg(long, value_parser = name, value_name = "NAME")]
    admin: Option<String>,
    #[command(flatten)]
    trial: DryRunArgs,
    #[command(flatten)]
    machine: MachineArgs,
    #[command(flatten)]
    takeover: TakeoverArgs,
    #[command(flatten)]
    server: ExternalArgs,
    #[command(flatten)]
    bucket: Bucket,
}

pub async fn run(args: Setup, session: &Session) -> Result<(), Failure> {
    let group = name(&format!("{}-1", args.region));
    let group =
        group.map_err(|why| Failure::usage("--region is too long for the name of its first group", why))?;
    let store = FirstStore::new(&args.url, args.bucket)?;
    let mut machine = Machine::new(&args.machine.options(), args.server.server("--postgres")?)?;
    let mut planned =
        args.takeover.options().map(|options| machine.plan_takeover(&group, &options)).transpose()?;
    let admin = args.admin.unwrap_or_else(|| admin_name(&machine.account.name));
    let cluster = NewCluster { machine: &machine, name: &args.name, region: &args.region, admin: &admin };

    let is_new = !machine.has_node();
    let mut problems = machine.check(store.folder(), args.trial.dry_run);
    problems.extend(cluster.check().err());
    if is_new {
        problems.extend(store.check(args.trial.dry_run).await.err());
    }
    // A dry run that has no other problem lists the obstacles together with the changes.
    if let Some(planned) = planned.as_ref().filter(|_| !args.trial.dry_run || !problems.is_empty()) {
        problems.extend(takeover::problems(&planned.report));
    }
    machine::refuse(&problems, session)?;
    if is_new {
        check_disk(&store, &machine, args.trial.dry_run, session)?;
    }
    if args.trial.dry_run {
        if let Some(planned) = &planned {
            let would = format!(
                "cluster {} would take over the server in {}",
                args.name,
                planned.data_dir().display()
            );
            let fields = [("cluster".to_owned(), json!(args.name)), ("host".to_owned(), json!(machine.host))];
            return takeover::print_dry_run(&planned.report, would, fields.into_iter().collect(), session);
        }
        if machine.has_external_server() {
            session.print_warning(
                "not checked: tenants on the server, because a dry run creates no scratch tenant",
            );
        }
        let would =
            format!("every check passed, and cluster {} would be set up on {}", args.name, machine.host);
        return dry_run::print_result(session, would, json!({ "cluster": args.name, "host": machine.host }));
    }

    if let Some(planned) = &planned {
        takeover::accept(&planned.report, session)?;
    }
    let _lock = machine.lock()?;
    session.print_note(match is_new {
        true => "every check passed; creating the cluster",
        false => "the cluster already exists on this machine; the parts that are set up keep their settings",
    });
    let admin = machine::session_as(&cluster.install()?, session);
    machine.start_node(&admin).await?;
    let is_added = store.is_added(&admin).await?;
    if !is_added {
        if !is_new {
            check_disk(&store, &machine, false, session)?;
        }
        store.check(true).await?;
    }
    // The backups of a converted group belong to the user of its former agent.
    let converts = planned.as_ref().is_some_and(Takeover::converts);
    if let Some(folder) = store.folder().filter(|_| !is_added || converts) {
        machine.share_store(folder)?;
        machine.start_node(&admin).await?;
    }
    session.print_note("the node is running; starting the agent");
    let group = match &mut planned {
        Some(planned) => machine.take_over(planned, &admin, &args.region).await?,
        None => machine.start_agent(&admin, &machine.agent_name(), &args.region, &group).await?,
    };
    let url = store.url.clone();
    if !is_added {
        session.print_note("the agent is ready; testing and adding the store");
        store.add(&group.region, &admin).await?;
    }
    machine.account.save_sql_identity(&args.name, &admin).await?;
    store::wait_for_registry_backup(&admin).await?;
    if let Some(instructions) = machine.instructions() {
        session.print_note(&instructions);
    }
    // The root key comes first, so that a person who interrupts the questions has seen it.
    session.print(&Summary::new(&machine, args.name, group, url)?)?;
    receiver::offer(&admin).await;
    Ok(())
}

fn check_disk(
    store: &FirstStore,
    machine: &Machine,
    dry_run: bool,
    session: &Session,
) -> Result<(), Failure> {
    let Some(folder) = store.folder().filter(|folder| machine.shares_disk_with(folder)) else {
        return Ok(());
    };
    let found = Kind::SameDisk.because(format!(
        "{} is on the same disk as the data, so the backups would be lost with that disk",
        folder.display()
    ));
    session.check_consequences(&[found], dry_run).map_err(|failure| {
        failure.fix("give --store a folder on another disk, or a bucket; for a trial, add --allow-same-disk")
    })
}

/// Derives the admin's name from the login name. Returns `admin` if the login is `root` or is not a valid name.
fn admin_name(login: &str) -> String {
    let valid = name(&login.replace(['.', '_'], "-")).ok();
    valid.filter(|name| name != "root").unwrap_or_else(|| "admin".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_admin_is_named_after_the_login() {
        for (login, admin) in
            [("ann", "ann"), ("Ann.Lee", "ann-lee"), ("root", "admin"), ("", "admin"), ("a@b", "admin")]
        {
            assert_eq!(admin_name(login), admin);
        }
    }

    #[test]
    fn the_store_path_is_not_lowercased_and_an_external_server_takes_no_allowlist() {
        let parse = |words: &str| crate::app::command().try_get_matches_from(words.split(' '));
        let matches = parse("reeve setup --store /mnt/Backups --postgres db.example --port 8400").unwrap();
        let (_, setup) = matches.subcommand().unwrap();
        assert_eq!(setup.get_one::<String>("url").unwrap(), "/mnt/Backups");
        assert!(parse("reeve setup --store s --postgres db.example --allow 10.0.0.0/8").is_err());
    }

    #[test]
    fn a_takeover_refuses_the_flags_that_describe_another_server() {
        for (words, is_valid) in [
            ("setup --store s --take-over --superuser admin --port 8400", true),
            ("setup --store s --take-over /srv/main --allow 10.0.0.0/8", true),
            ("setup --store s --take-over --postgres db.example", false),
            ("setup --store s --take-over --postgres-port 5433", false),
            ("setup --store s --superuser admin", false),
            ("host invite agent db1 --take-over", true),
            ("host invite agent db1 --take-over --port 5433", false),
            ("host join file --take-over --dry-run", true),
            ("host join file --take-over --no-start", false),
            ("host join file --dry-run", false),
        ] {
            let line = format!("reeve {words}");
            let parsed = crate::app::command().try_get_matches_from(line.split(' '));
            assert_eq!(parsed.is_ok(), is_valid, "{words}");
        }
    }
}
