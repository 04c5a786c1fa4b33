//! Parses the topology that the registry assigns to this agent's group.

use reeve_database::mutant;
use reeve_domain::values::Name;
use reeve_proto::v1::{self, ReplicationPhase};
use serde::{Deserialize, Serialize};

use crate::installation::inherited::Claim;
use crate::members::SLOT_PREFIX;

/// The networks over which members reach each other, in order of preference. If a member has no endpoint in either
/// network, its first endpoint is used.
const NETWORKS: [&str; 2] = ["replication", "default"];

/// A group's topology. The default is a group that has only this member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Topology {
    pub epoch: u64,
    pub phase: Phase,
    /// The member to follow. `None` during an election, or if this member is the leader.
    pub upstream: Option<String>,
    /// The other members.
    pub peers: Vec<Peer>,
    pub quorum: Quorum,
    pub abandoned_epochs: Vec<u64>,
    pub reinit_revision: u64,
    pub system_identifier: String,
    /// The lease length, or 0 for the default.
    #[serde(default)]
    pub lease_ms: u64,
    /// The member that takes over in a switchover. Empty at other times.
    #[serde(default)]
    pub switchover_target: String,
    /// A tenant of the group has a change stream.
    #[serde(default)]
    pub has_streams: bool,
    /// A tenant of the group has a new stream, whose tables are not checked yet.
    #[serde(default)]
    pub has_new_streams: bool,
    /// A database is damaged on the leader, but intact on this member. A new clone would overwrite the intact copy, so
    /// the member is cloned again only if an operator asks.
    #[serde(default)]
    pub keep_data: bool,
    /// The epoch of the last forced failover; 0 if there was none.
    #[serde(default)]
    pub forced_epoch: u64,
    /// Set if the group's server was taken over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Claim>,
    /// The registry gives clients the CA of the taken-over server's own certificate, and not the cluster's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_certificate: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Phase {
    #[default]
    Steady,
    Switchover,
    Electing,
    Promoting,
    /// This agent was removed from the group, or revoked.
    Removed,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peer {
    pub name: String,
    /// The member's host and port, once it has advertised them.
    pub address: Option<(String, u16)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Quorum {
    pub standbys: Vec<String>,
    pub acks: usize,
    pub synchronous: bool,
    pub revision: u64,
}

impl Topology {
    /// Parses the topology for the member named `own`. Member names are validated, because they go into configuration
    /// files.
    pub(super) fn parse(wire: v1::Topology, own: &str) -> Result<Topology, String> {
        let is_member = wire.members.iter().any(|member| member.name == own);
        let phase = match wire.phase() {
            _ if !is_member => Phase::Removed,
            ReplicationPhase::Steady => Phase::Steady,
            ReplicationPhase::Switchover => Phase::Switchover,
            ReplicationPhase::Electing => Phase::Electing,
            ReplicationPhase::Promoting => Phase::Promoting,
            ReplicationPhase::Unspecified => return Err(format!("phase {} is unknown", wire.phase)),
        };
        let quorum = wire.quorum.unwrap_or_default();
        let names = wire.members.iter().map(|member| &member.name);
        if let Some(name) = names.chain(&quorum.standbys).find(|name| Name::parse(name).is_err()) {
            return Err(format!("{name:?} is not a member's name"));
        }
        if quorum.acks == 0 && !quorum.standbys.is_empty() {
            return Err("the quorum lists standbys, but requires no acknowledgement".to_owned());
        }
        let claim = Claim { cluster_id: wire.shared_cluster_id, group: wire.group };
        let others = wire.members.iter().filter(|member| member.name != own);
        Ok(Topology {
            epoch: wire.epoch,
            phase,
            upstream: (phase != Phase::Electing && wire.leader != own).then_some(wire.leader),
            peers: others.map(Peer::of).collect(),
            quorum: Quorum {
                standbys: quorum.standbys,
                acks: quorum.acks as usize,
                synchronous: quorum.synchronous && !mutant::is_active(mutant::ASYNC_COMMITS),
                revision: quorum.revision,
            },
            abandoned_epochs: wire.abandoned_epochs,
            reinit_revision: wire.reinit_revision,
            system_identifier: wire.system_identifier,
            lease_ms: wire.lease_ms,
            switchover_target: wire.switchover_target,
            has_streams: wire.has_streams,
            has_new_streams: wire.has_new_streams,
            keep_data: wire.keep_data,
            forced_epoch: wire.forced_epoch,
            claim: (!claim.cluster_id.is_empty()).then_some(claim),
            keeps_certificate: wire.keeps_certificate,
        })
    }

    /// Whether this member is, or is to become, the primary.
    pub(super) fn is_led_here(&self) -> bool {
        self.upstream.is_none() && !matches!(self.phase, Phase::Electing | Phase::Removed)
    }

    /// Whether this member may admit tenants as the primary.
    pub(super) fn is_primary_here(&self) -> bool {
        self.is_led_here() && self.phase != Phase::Promoting
    }

    pub(super) fn is_single_member(&self) -> bool {
        self.peers.is_empty() && self.phase == Phase::Steady && self.upstream.is_none()
    }

    pub(super) fn peer_names(&self) -> Vec<String> {
        self.peers.iter().map(|peer| peer.name.clone()).collect()
    }
}

impl Peer {
    fn of(member: &v1::topology::Peer) -> Peer {
        let in_network = |network: &&str| member.endpoints.iter().find(|e| e.network == *network);
        let endpoint = NETWORKS.iter().find_map(in_network).or(member.endpoints.first());
        Peer {
            name: member.name.clone(),
            address: endpoint.and_then(|e| Some((e.host.clone(), u16::try_from(e.port).ok()?))),
        }
    }
}

impl Quorum {
    /// The value of `synchronous_standby_names`.
    pub(super) fn setting(&self) -> String {
        let names: Vec<String> = self.standbys.iter().map(|name| format!("\"{name}\"")).collect();
        match self.synchronous && !names.is_empty() {
            true => format!("ANY {} ({})", self.acks, names.join(",")),
            false => String::new(),
        }
    }
}

/// The name of a member's slot on the primary.
pub(super) fn slot_name(member: &str) -> String {
    format!("{SLOT_PREFIX}{}", member.replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire() -> v1::Topology {
        let member = |name: &str, networks: &[&str]| v1::topology::Peer {
            name: name.to_owned(),
            endpoints: (networks.iter())
                .map(|network| v1::Endpoint {
                    network: network.to_string(),
                    host: format!("{network}.example"),
                    port: 5432,
                })
                .collect(),
        };
        v1::Topology {
            phase: ReplicationPhase::Steady as i32,
            leader: "a".to_owned(),
            members: vec![
                member("a", &[]),
                member("b", &["default", "replication"]),
                member("c", &["office", "default"]),
                member("d", &["office"]),
            ],
            quorum: Some(v1::Quorum {
                standbys: vec!["b".to_owned(), "c".to_owned()],
                acks: 1,
                synchronous: true,
                revision: 7,
            }),
            ..Default::default()
        }
    }

    #[test]
    fn each_member_parses_its_own_role() {
        let [primary, standby, removed] = ["a", "b", "x"].map(|own| Topology::parse(wire(), own).unwrap());
        assert!(primary.is_primary_here() && !standby.is_led_here() && !removed.is_led_here());
        assert_eq!(removed.phase, Phase::Removed);
        assert_eq!(primary.quorum.setting(), r#"ANY 1 ("b","c")"#);
        let hosts = primary.peers.into_iter().map(|peer| peer.address.unwrap().0);
        assert!(hosts.eq(["replication.example", "default.example", "office.example"]));
    }

    #[test]
    fn an_invalid_topology_is_refused() {
        let damages: [fn(&mut v1::Topology); 3] = [
            |wire| wire.phase = 99,
            |wire| wire.members[1].name = "b\" all".to_owned(),
            |wire| wire.quorum.as_mut().unwrap().acks = 0,
        ];
        for damage in damages {
            let mut wire = wire();
            damage(&mut wire);
            assert!(Topology::parse(wire, "a").is_err());
        }
    }
}
