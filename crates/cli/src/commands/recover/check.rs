//! The read-only checks that `reeve recover` runs first. They cover the backup store, the key, this machine and the
//! old fleet's addresses.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::{StreamExt, stream};
use reeve_domain::Stamp;
use reeve_domain::cluster::registry_restore::forecast::{Forecast, GroupForecast, Target};
use reeve_domain::cluster::registry_restore::ownership::Takeover;
use reeve_installer::machine::Machine;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::progress::Progress;
use super::source::Source;
use super::targets;
use crate::failure::{Exit, Failure};
use crate::output::to_the_second;

/// A host that accepts no connection within this time counts as lost.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTS_AT_ONCE: usize = 64;

/// What the checks are for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Recovery,
    DryRun,
    Rehearsal,
}

pub(super) struct Checked {
    pub forecast: Forecast,
    /// The addresses of the old fleet at which a server answers.
    pub answering: BTreeSet<String>,
    /// The new group's major version of PostgreSQL, if a WAL archive requires one.
    pub postgres: Option<u32>,
    /// The checks that failed. Any one of them prevents the recovery.
    pub problems: Vec<Failure>,
    /// In a dry run, the address at which the old registry answers. The forecast then assumes that the fleet is lost.
    pub production: Option<String>,
}

impl Checked {
    pub(super) fn takeover(&self) -> Takeover {
        let answers = |group: &&GroupForecast| group.addresses.iter().any(|one| self.answering.contains(one));
        let live = self.forecast.groups.iter().filter(answers);
        Takeover::Recovery { live_regions: live.map(|group| group.region.clone()).collect() }
    }
}

/// Runs the checks, and sets `machine` to use the version of PostgreSQL that the WAL archives need. `machine` is
/// `None` in a dry run without root privileges.
pub(super) async fn run(
    source: &Source,
    machine: Option<&mut Machine>,
    earlier: Option<&Progress>,
    into: &[Target],
    purpose: Purpose,
) -> Result<Checked, Failure> {
    let mut forecast = earlier.map_or_else(|| source.forecast(), |earlier| Ok(earlier.forecast.clone()))?;
    if !into.is_empty() {
        forecast.targets = into.to_vec();
    }
    // Probe the old nodes only on the first run. An earlier run may have started this machine's own node at an old
    // node's address.
    let nodes = forecast.nodes.iter().chain(&forecast.peers).filter(|_| earlier.is_none());
    let nodes: Vec<String> = nodes.cloned().collect();
    let is_probed = |group: &&GroupForecast| !group.is_external;
    let servers = forecast.groups.iter().filter(is_probed).flat_map(|group| group.addresses.clone());
    let probed = nodes.iter().cloned().chain(servers).filter(|_| purpose != Purpose::Rehearsal);
    let mut answering = answering(probed.collect()).await;

    let mut problems = targets::check(&forecast);
    let production = nodes.iter().find(|address| answering.contains(*address)).cloned();
    if production.is_some() && purpose == Purpose::DryRun {
        answering.clear();
    } else if let Some(address) = &production {
        let what = format!("a server answers at {address}, which is the address of an old registry node");
        let why = "two registries would give the agents conflicting commands, and write to the same store";
        problems.push(Failure::new(Exit::Conflict, what, why).fix(
            "to practise, add --rehearse. If the old registry still works, use `reeve group recover` instead; \
             otherwise stop that server for good",
        ));
    }
    let postgres = earlier.map_or_else(|| forecast.postgres(&answering), |earlier| earlier.postgres);
    // Groups on other hosts may each run another version, which the registry checks.
    let postgres = postgres.filter(|_| forecast.is_local());
    let bin_dir =
        postgres.and_then(|major| reeve_server_restore::find_programs(None, &major.to_string()).ok());
    if let Some(major) = postgres.filter(|_| bin_dir.is_none()) {
        let why = "a WAL archive can be replayed only by the major version that wrote it";
        let failure = Failure::error(format!("PostgreSQL {major} is not installed"), why);
        problems.push(failure.fix(format!("install the package postgresql-{major}")));
    }
    // A dry run on a machine of the running fleet says nothing about the machine that a recovery would use.
    let is_in_use = |machine: &Machine| production.is_some() && !machine.existing_files().is_empty();
    if let Some(machine) = machine.filter(|machine| purpose != Purpose::DryRun || !is_in_use(machine)) {
        machine.bin_dir = bin_dir;
        machine.needs_pgbackrest = postgres.is_some();
        machine.needs_agent = forecast.is_local();
        let is_lost = |group: &&GroupForecast| forecast.obstacle(group, &answering, postgres).is_none();
        if let Some(group) =
            forecast.groups.iter().find(is_lost).filter(|_| machine.needs_agent && !machine.runs_postgres())
        {
            let what = format!("{} cannot be recovered on this machine", group.name);
            let failure = Failure::error(what, "reeve-agent-external runs no PostgreSQL");
            problems.push(failure.fix("install the package reeve-agent in its place"));
        }
        if let Some(path) = machine.existing_files().first().filter(|_| earlier.is_none()) {
            let what = format!("{} belongs to an installation on this machine", path.display());
            let failure = Failure::new(Exit::Conflict, what, "a recovery overwrites nothing");
            problems.push(failure.fix("recover on a new machine, or into a new folder with --dir"));
        }
        problems.extend(machine.check(source.folder().filter(|_| purpose != Purpose::Rehearsal), false));
    }
    Ok(Checked { forecast, answering, postgres, problems, production })
}

/// Returns a problem if the recovery may bring tenants back without rows that the store has. `newest_backup` returns
/// the time of the store's newest intact backup of the registry.
pub(super) fn outdated_registry(
    checked: &Checked,
    newest_backup: impl FnOnce() -> Option<Stamp>,
) -> Option<Failure> {
    let Checked { forecast, answering, postgres, .. } = checked;
    let recovers_tenants = |group: &GroupForecast| {
        !group.tenants.is_empty() && forecast.obstacle(group, answering, *postgres).is_none()
    };
    if forecast.newer_archives.is_empty() || !forecast.groups.iter().any(recovers_tenants) {
        return None;
    }
    let show = |time: Stamp| to_the_second(&time.rfc3339());
    let archives =
        forecast.newer_archives.iter().map(|(folder, end)| format!("{folder} (until {})", show(*end)));
    let what = format!(
        "the registry's backup of {} does not know these newer WAL archives: {}",
        show(forecast.saved),
        archives.collect::<Vec<String>>().join(", ")
    );
    let why =
        "tenants that were recovered or moved after that backup would come back without their newer rows";
    let fix = match newest_backup().filter(|newest| *newest > forecast.saved) {
        Some(newest) => format!(
            "omit --snapshot to use the store's newer backup of the registry, from {}; or add --accept-older-rows",
            show(newest)
        ),
        None => "no newer backup of the registry could be read in the store. Name one from elsewhere with \
                 --snapshot, or add --accept-older-rows"
            .to_owned(),
    };
    Some(Failure::new(Exit::Conflict, what, why).fix(fix))
}

/// Returns a problem if the store's copy or original has newer data. While production runs, a copy is always behind.
pub(super) fn outdated_store(checked: &Checked) -> Option<Failure> {
    let url = checked.forecast.newer_copies.first().filter(|_| checked.production.is_none())?;
    let what = format!("{url} has newer WAL or backups than this store");
    let failure = Failure::new(Exit::Conflict, what, "tenants would come back without their newer rows");
    Some(failure.fix("recover from there, or add --accept-older-rows"))
}

/// Returns the addresses that accept a TCP connection. This machine may have taken over an old host's IP address. That
/// alone does not count as an answer: a process must also be listening on the port.
async fn answering(addresses: BTreeSet<String>) -> BTreeSet<String> {
    let probes = stream::iter(addresses).map(|address| async move {
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address.clone())).await;
        matches!(connected, Ok(Ok(_))).then_some(address)
    });
    let answers: Vec<Option<String>> = probes.buffer_unordered(CONNECTS_AT_ONCE).collect().await;
    answers.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_address_with_a_listener_answers() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap().to_string();
        let unused = tokio::net::TcpSocket::new_v4().unwrap();
        unused.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let found = answering([open.clone(), unused.local_addr().unwrap().to_string()].into()).await;
        assert_eq!(found, BTreeSet::from([open]));
    }
}
