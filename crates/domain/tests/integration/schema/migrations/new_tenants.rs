//! Tests which schema version new tenants get. Also provides sample commands, such as trial pushes and trial imports.

use reeve_domain::Command;
use reeve_domain::backup::restore::differences::Accept;
use reeve_domain::ids::RolloutId;
use reeve_domain::schema::Push;
use reeve_domain::schema::migration::Order;
use reeve_domain::schema::migration::rollout::{Action, Start};
use reeve_domain::schema::migration::trial::{Load, TryImport, TryPush};
use reeve_domain::schema::migration::versions::for_new_tenants;
use reeve_domain::schema::options::Options;

use super::fixture::*;
use crate::fixture::name;
use crate::fixture::schema::{migrations, push_of};

/// One command of each kind, with the name of its golden file.
pub fn commands() -> Vec<(&'static str, Command)> {
    let create = cluster().order(50, "trial-50", "vn", None);
    let mut push: Push = push_of("a");
    push.settings.options =
        Some(Box::new(Options { bootstrap: migrations("b").pop(), ..Options::default() }));
    let load = Load { schema_version: Some(1), accept_differences: Accept::Nothing };
    vec![
        ("PushSchema.options", Command::PushSchema(push.clone())),
        (
            "Migration.TryPush",
            Command::Migration(Order::TryPush(Box::new(TryPush {
                without_baseline: true,
                create: create.clone(),
                push,
            }))),
        ),
        ("Migration.TryImport", Command::Migration(Order::TryImport(Box::new(TryImport { create, load })))),
        ("Migration.DeleteChannel", Command::Migration(Order::DeleteChannel(name("ehr")))),
    ]
}

#[test]
fn after_a_failed_rollout_new_tenants_get_the_version_only_once_most_tenants_have_it() {
    let (mut world, ehr) = (cluster(), name("ehr"));
    start(&mut world, one_wave());
    assert_eq!(for_new_tenants(&world.state, &ehr), 7);
    for tenant in round(&mut world) {
        fail(&mut world, &tenant);
    }
    assert_eq!(for_new_tenants(&world.state, &ehr), 6);
    manage(&mut world, Action::Abort);
    assert_eq!(for_new_tenants(&world.state, &ehr), 6);

    for (serial, region, version) in [(71, "vn", 6), (72, "eu", 7)] {
        let mut order = Start { id: RolloutId::from_random(serial), ..one_wave() };
        order.selection.regions = vec![name(region)];
        start(&mut world, order).outcome.unwrap();
        run_to_end(&mut world);
        assert_eq!(for_new_tenants(&world.state, &ehr), version, "after {region}");
    }
}
