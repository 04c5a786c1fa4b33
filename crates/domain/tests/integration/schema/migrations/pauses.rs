//! Tests that a paused rollout says why.

use reeve_domain::Command;
use reeve_domain::schema::migration::MigrationCommand;
use reeve_domain::schema::migration::rollout::{Action, Canary, Manage, Start};

use super::fixture::*;

#[test]
fn a_pause_names_the_failed_tenant_and_keeps_its_cause() {
    let mut world = cluster();
    start(&mut world, Start { canary: Canary::Tenants(vec![tenant(5)]), ..one_wave() }).outcome.unwrap();
    round(&mut world);
    fail(&mut world, &tenant(5));
    let stored = latest(&world).why(&world.state);
    assert!(stored.starts_with(&format!("the canary failed; tenant {}: ", tenant(5))), "{stored}");
    let shown = latest(&world).why_with_slugs(&world.state);
    assert!(shown.starts_with("the canary failed; tenant clinic-5: "), "{shown}");

    let pause = Manage {
        rollout: "ehr".into(),
        action: Action::Pause,
        reason: "until Monday".into(),
        accept_data_loss: false,
    };
    world.propose(Command::Migration(MigrationCommand::ManageRollout(pause))).outcome.unwrap();
    manage(&mut world, Action::Pause).outcome.unwrap();
    let why = latest(&world).why(&world.state);
    assert!(why.ends_with(": until Monday; before that, the canary failed"), "{why}");
}
