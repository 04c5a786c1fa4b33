//! `reeve recover --into`: parses and checks the new groups that other hosts provide, and waits for them.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use reeve_client::v1;
use reeve_domain::cluster::registry_restore::forecast::{Forecast, Target};
use reeve_domain::values::Name;

use crate::failure::{Exit, Failure};
use crate::session::Session;

const POLL: Duration = Duration::from_millis(500);

/// Parses `NEW` or `LOST=NEW`.
pub(super) fn parse(text: &str) -> Result<Target, String> {
    let name = |text: &str| Name::parse(&text.trim().to_ascii_lowercase()).map_err(|error| error.to_string());
    Ok(match text.split_once('=') {
        Some((lost, new)) => Target { lost: Some(name(lost)?), new: name(new)? },
        None => Target { lost: None, new: name(text)? },
    })
}

/// Returns a problem for each target that does not fit the old fleet.
pub(super) fn check(forecast: &Forecast) -> Vec<Failure> {
    let (mut problems, mut paired) = (Vec::new(), BTreeSet::new());
    for Target { lost, new } in &forecast.targets {
        if forecast.used_names.contains(new) {
            let what = format!("a group, an agent or a WAL archive of the old fleet has had the name {new}");
            let why = "an old host that returns must not be mistaken for a new one";
            problems.push(Failure::new(Exit::Conflict, what, why).fix("give the new group another name"));
        }
        let Some(lost) = lost else {
            continue;
        };
        if !paired.insert(lost) {
            let why = "all tenants of a lost group go to one new group";
            problems.push(Failure::usage(format!("--into names {lost} twice"), why));
        } else if forecast.groups.iter().all(|group| group.name != *lost) {
            let known: Vec<&str> = forecast.groups.iter().map(|group| group.name.as_str()).collect();
            let why = format!("its groups are: {}", known.join(", "));
            problems.push(Failure::usage(format!("the old fleet has no group {lost} to recover"), why));
        }
    }
    problems
}

/// Waits until the group exists, and its primary is ready.
pub(super) async fn wait_for(group: &Name, region: &Name, admin: &Session) -> Result<(), Failure> {
    let invite = format!("reeve host invite agent HOST --region {region} --group {group} --allow CIDRS");
    let (began, mut is_announced) = (Instant::now(), false);
    loop {
        match is_ready(group, admin).await {
            Ok(true) => return Ok(()),
            Err(failure) if failure.exit != Exit::Unavailable => return Err(failure),
            _ => {}
        }
        if !std::mem::replace(&mut is_announced, true) {
            admin.print_note(&format!("waiting for the first member of {group}, which joins with: {invite}"));
        }
        if began.elapsed() > admin.wait_timeout() {
            let failure = Failure::new(Exit::TimedOut, format!("{group} has no primary that is ready"), "");
            return Err(failure.fix(format!("invite one with `{invite}`, and run the command again")));
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn is_ready(group: &Name, admin: &Session) -> Result<bool, Failure> {
    let request = admin.ask(v1::ListGroupsRequest::default());
    let groups = admin.api()?.groups().list_groups(request).await?.into_inner().groups;
    let Some(found) = groups.iter().find(|found| found.name == group.as_str()) else {
        return Ok(false);
    };
    let primary = found.members.iter().find(|member| member.name == found.primary);
    Ok(primary.is_some_and(|one| one.state() == v1::member::State::Ready && one.last_seen.is_some()))
}
