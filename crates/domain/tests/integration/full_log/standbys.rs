//! The part of the full log in which a group gets standbys and a new primary.

use reeve_domain::cluster::version;
use reeve_domain::group::replication::commands::Action;
use reeve_domain::group::replication::{Lsn, Transition};
use reeve_domain::{Actor, Command};

use crate::fixture::standbys::{confirm_admission, elect, every_edit, manage, set_policy};
use crate::fixture::{TestCluster, name};

pub fn failover(world: &mut TestCluster) {
    world.propose(manage(Action::Resume));
    *world = std::mem::take(world).with_standbys();
    world.create(80, "can-tho", "vn", None);
    world.advance(Transition::SetReadable([name("vn-2")].into()));
    world.propose(manage(Action::Switchover { target: name("vn-2") }));
    world.advance(Transition::CancelSwitchover);
    world.advance(elect());
    world.propose(manage(Action::Reinit(name("vn-3"))));
    world.promote();
    world.propose(set_policy("vn-1", every_edit("vn-3")));
    world.advance(Transition::SwitchOverForUpdate { target: name("vn-3") });
    world.advance(Transition::CancelSwitchover);
    world.advance(Transition::Distrust([name("vn-1")].into()));
    world.propose(manage(Action::ForceDurability(None)));
    for action in [
        Action::Pause { duration_ms: 60_000 },
        Action::Reinit(name("vn-3")),
        Action::DismissWal { member: name("vn-1"), end: Lsn(500) },
        Action::RemoveMember(name("vn-2")),
        Action::RemoveMember(name("vn-1")),
    ] {
        world.propose(manage(action));
    }
    if world.state.cluster.version >= version::RELEASE_0_2 {
        world.advance(Transition::AwaitMembers([name("vn-4"), name("vn-5")].into()));
        world.propose(manage(Action::RemoveMember(name("vn-4"))));
        world.advance(Transition::ConfirmQuorum);
        world.announce_current_agents();
        world.propose(manage(Action::SetLease { length_ms: 1_000 }));
        world.advance(Transition::ConfirmLease { length_ms: 1_000 });
        world.propose(Command::FenceGroup { group: name("vn-1") });
        let unfenced = world.propose(Command::UnfenceGroup { group: name("vn-1") }).revision;
        for agent in ["vn-3", "vn-2"] {
            world.propose_as(Actor::Controller, confirm_admission(agent, unfenced));
        }
    }
}
