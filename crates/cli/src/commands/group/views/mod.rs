//! Output for groups of PostgreSQL instances and their members.

pub(crate) mod disks;
mod external_server;
mod policy;
pub(crate) mod replication;

use reeve_client::v1;
use serde::Serialize;

use self::external_server::ExternalServer;
use self::policy::GroupPolicy;
use crate::output::{Freshness, Page, Show, ago_ms, bytes, col, lines, pairs, plain, spare, table, wide};

#[derive(Clone, Debug, Serialize)]
pub struct Group {
    pub name: String,
    pub region: String,
    pub class: String,
    pub epoch: u64,
    pub fenced: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cordoned: bool,
    /// How long the group and the services at its site keep working without contact with the registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offline_limit_ms: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub offline_services: Vec<String>,
    pub primary: String,
    pub members: Vec<Member>,
    pub databases: u32,
    pub capacity: u32,
    /// Set if a provider runs the server. `primary` then names the acting agent; the other agents are spares.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<ExternalServer>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken_over: Option<TakenOver>,
    #[serde(flatten)]
    pub policy: GroupPolicy,
    #[serde(skip)]
    promotes_no_standby: bool,
}

/// A server that ran before Reeve took it over.
#[derive(Clone, Debug, Serialize)]
pub struct TakenOver {
    pub agent: String,
    pub system_identifier: String,
    /// Whether the server uses the certificate that it had before, and not Reeve's.
    pub keeps_certificate: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct Member {
    pub name: String,
    pub state: String,
    pub endpoints: Vec<Endpoint>,
    pub postgres_version: String,
    pub last_seen_ms: Option<u64>,
    /// `None` while the member's state is unknown, and in an external group, whose members run no server.
    pub lag_bytes: Option<u64>,
    /// Whether the registry has recorded that the member's agent sends no heartbeats.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// In an external group: why this member's agent cannot use the provider's server.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub problem: String,
}

#[derive(Clone, Debug, Serialize)]
pub struct Endpoint {
    pub network: String,
    pub host: String,
    pub port: u32,
}

impl From<v1::Group> for Group {
    fn from(group: v1::Group) -> Group {
        let is_external = group.external.is_some();
        let member = |member: v1::Member| {
            let member = Member::from(member);
            Member { lag_bytes: member.lag_bytes.filter(|_| !is_external), ..member }
        };
        Group {
            policy: GroupPolicy::from(&group),
            promotes_no_standby: reeve_describe::group::promotes_no_standby(&group),
            external: ExternalServer::of(&group),
            class: plain(group.class().as_str_name(), "CLASS_"),
            taken_over: group.taken_over.map(|server| TakenOver {
                keeps_certificate: !server.server_ca_pem.is_empty(),
                agent: server.agent,
                system_identifier: server.system_identifier,
            }),
            name: group.name,
            region: group.region,
            epoch: group.epoch,
            fenced: group.fenced,
            cordoned: group.cordoned,
            offline_limit_ms: group.offline_limit.map(ago_ms),
            offline_services: group.offline_services,
            primary: group.primary,
            members: group.members.into_iter().map(member).collect(),
            databases: group.databases,
            capacity: group.capacity,
        }
    }
}

impl From<v1::Member> for Member {
    fn from(member: v1::Member) -> Member {
        Member {
            state: plain(member.state().as_str_name(), "STATE_"),
            lag_bytes: (member.state() != v1::member::State::Unknown && !member.silent)
                .then_some(member.lag_bytes),
            silent: member.silent,
            problem: member.problem,
            name: member.name,
            endpoints: member.endpoints.into_iter().map(Endpoint::from).collect(),
            postgres_version: member.postgres_version,
            last_seen_ms: member.last_seen.map(ago_ms),
        }
    }
}

impl From<v1::Endpoint> for Endpoint {
    fn from(endpoint: v1::Endpoint) -> Endpoint {
        Endpoint { network: endpoint.network, host: endpoint.host, port: endpoint.port }
    }
}

impl std::fmt::Display for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Group {
    fn fence_state(&self) -> &'static str {
        match self.fenced {
            true => "fenced",
            false if self.cordoned => "open, cordoned",
            false => "open",
        }
    }

    pub fn summary(&self) -> Vec<(&'static str, String)> {
        let mut summary = vec![
            ("group", self.name.clone()),
            ("region", self.region.clone()),
            ("class", self.class.clone()),
            ("access", self.fence_state().to_owned()),
            ("epoch", self.epoch.to_string()),
            ("databases", format!("{} of {}", self.databases, self.capacity)),
        ];
        if let Some(server) = &self.taken_over {
            let certificate = if server.keeps_certificate { "the server's own" } else { "Reeve's" };
            summary.push(("server", format!("taken over on {}", server.agent)));
            summary.push(("certificate", certificate.to_owned()));
        }
        summary.extend(self.offline_limit_ms.map(|limit_ms| {
            let services = match self.offline_services.is_empty() {
                true => "no services".to_owned(),
                false => self.offline_services.join(", "),
            };
            ("offline", format!("up to {}, with {services}", crate::output::rounded_duration(limit_ms)))
        }));
        summary
    }

    pub fn members_page(&self) -> Page {
        let no_lag = if self.external.is_some() { "not checked" } else { "unknown" };
        let row = |member: &Member| {
            let role = if member.name == self.primary { "primary" } else { "standby" };
            let endpoint = member.endpoints.first().map(ToString::to_string);
            vec![
                member.name.clone(),
                role.to_owned(),
                member.state.clone(),
                endpoint.unwrap_or_default(),
                member.postgres_version.clone(),
                member.last_seen_ms.map(|ms| format!("{ms} ms")).unwrap_or_default(),
                member.lag_bytes.map_or_else(|| no_lag.to_owned(), bytes),
            ]
        };
        table(
            [
                col("MEMBER"),
                col("ROLE"),
                col("STATE"),
                col("ADDRESS"),
                spare("POSTGRES"),
                spare("SEEN"),
                col("LAG"),
            ],
            self.members.iter().map(row),
        )
    }
}

impl Show for Group {
    fn page(&self) -> Page {
        if let Some(external) = &self.external {
            return external.page(self);
        }
        let about = self.summary().into_iter().chain(self.policy.summary());
        pairs(about).and(self.members_page()).and(self.policy.warnings(&self.name))
    }
}

#[derive(Debug, Serialize)]
pub struct Groups {
    pub groups: Vec<Group>,
    pub freshness: Freshness,
}

fn of_members(group: &Group, what: impl Fn(&Member) -> &String) -> String {
    let all: Vec<&str> = group.members.iter().map(|member| what(member).as_str()).collect();
    all.join(",")
}

impl Show for Groups {
    fn lines(&self) -> Vec<String> {
        lines(&self.groups)
    }

    fn names(&self) -> Vec<String> {
        self.groups.iter().map(|one| one.name.clone()).collect()
    }

    fn page(&self) -> Page {
        let has_kinds =
            self.groups.iter().any(|group| group.external.is_some() || group.taken_over.is_some());
        let row = |group: &Group| {
            let count = |state: &str| group.members.iter().filter(|member| member.state == state).count();
            let unknown = match count("unknown") {
                0 => String::new(),
                unknown => format!(", {unknown} unknown"),
            };
            let mut row = vec![
                group.name.clone(),
                group.region.clone(),
                group.class.clone(),
                group.fence_state().to_owned(),
                group.primary.clone(),
                format!("{}/{}{unknown}", count("ready"), group.members.len()),
                format!("{}/{}", group.databases, group.capacity),
                group.epoch.to_string(),
                of_members(group, |member| &member.name),
                of_members(group, |member| &member.postgres_version),
            ];
            match &group.external {
                Some(external) => row.extend(["external".to_owned(), external.server.clone()]),
                None if group.taken_over.is_some() => row.extend(["taken over".to_owned(), String::new()]),
                None if has_kinds => row.extend(["own".to_owned(), String::new()]),
                None => {}
            }
            row
        };
        let mut columns = vec![
            col("GROUP"),
            col("REGION"),
            spare("CLASS"),
            col("ACCESS"),
            col("PRIMARY"),
            col("READY"),
            col("DATABASES"),
            spare("EPOCH"),
            wide("MEMBERS"),
            wide("POSTGRES"),
        ];
        if has_kinds {
            columns.extend([col("KIND"), spare("SERVER")]);
        }
        table(columns, self.groups.iter().map(row))
    }
}
