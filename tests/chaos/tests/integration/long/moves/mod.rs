//! Moves a tenant back and forth under the bank workload, with a fault in each move.
//!
//! `SEED` chooses the faults and their order.

mod fixture;

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

use self::fixture::{Fault, MovingTenant, Side, builder};

/// The failpoints outside the move's write pause. An agent waits at one of them while the test injects a fault.
const MOMENTS: [&str; 20] = [
    "plan_move forward after",
    "create_roles forward after",
    "create_database forward after",
    "open_doors forward after",
    "probe forward before",
    "audit forward after",
    "publish_changes forward after",
    "take_backup forward midway",
    "take_backup forward after",
    "load_database forward midway",
    "load_database forward journaled",
    "admit_changes forward after",
    "follow_changes forward before",
    "follow_changes forward before_hold",
    "unpublish_changes forward before",
    "unpublish_changes forward after",
    "close_doors forward after",
    "retire_database forward after",
    "drop_roles forward after",
    "drop_side_database forward before",
];
/// The failpoints inside the write pause, when the source no longer accepts the tenant's connections.
const IN_THE_PAUSE: [&str; 5] = [
    "follow_changes forward closed",
    "follow_changes forward after",
    "follow_changes forward journaled",
    "finish_copy forward before",
    "finish_copy forward after",
];
const FAULTS: [Fault; 7] = [
    Fault::Agent(Side::Source),
    Fault::Agent(Side::Target),
    Fault::Postgres(Side::Source),
    Fault::Postgres(Side::Target),
    Fault::Failover(Side::Source),
    Fault::Failover(Side::Target),
    Fault::Leader,
];

fn random() -> Result<StdRng> {
    let seed = std::env::var("SEED").map_or(Ok(1), |seed| seed.parse())?;
    println!("SEED={seed}");
    Ok(StdRng::seed_from_u64(seed))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bank_data_stays_correct_with_a_fault_at_every_step() -> Result<()> {
    let (mut random, mut tenant) = (random()?, MovingTenant::start(builder().members(2)).await?);
    tenant.move_without_errors().await?;
    let mut moments = MOMENTS;
    moments.shuffle(&mut random);
    for (moment, fault) in moments.into_iter().zip(FAULTS.into_iter().cycle()) {
        tenant.move_with(moment, fault).await?;
    }
    tenant.move_without_errors().await?;
    tenant.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bank_data_stays_correct_with_every_fault_during_the_write_pause() -> Result<()> {
    let (mut random, mut tenant) = (random()?, MovingTenant::start(builder().members(2)).await?);
    for fault in FAULTS.into_iter().chain([Fault::Cancel]) {
        for moment in IN_THE_PAUSE.sample(&mut random, 3) {
            tenant.move_with(moment, fault).await?;
        }
    }
    tenant.move_without_errors().await?;
    tenant.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_on_the_source_while_the_target_stays_down() -> Result<()> {
    let mut tenant = MovingTenant::start(builder().nodes(1)).await?;
    for moment in ["follow_changes forward closed", "finish_copy forward before"] {
        tenant.move_with(moment, Fault::TargetStaysDown).await?;
    }
    tenant.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_moves_from_postgres_15_to_18_with_faults() -> Result<()> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../scripts/tools/postgres.sh");
    let (found, oldest) = (Command::new(script).output()?, "/usr/lib/postgresql/15/bin");
    if found.status.code() == Some(3) || !Path::new(oldest).exists() {
        let why = "install postgresql-15, and postgresql-18 or micromamba";
        return Ok(reeve_support::skip(why)?);
    }
    ensure!(found.status.success(), "{found:?}");
    let newest = String::from_utf8(found.stdout)?;
    let mut builder = builder().members(2);
    for (region, programs) in [("vn", oldest), ("eu", newest.trim())] {
        for member in [1, 2].map(|number| format!("{region}-{number}")) {
            builder = builder.agent_env_of(&member, "REEVE_AGENT_POSTGRES__BIN_DIR", programs);
        }
    }
    let (mut random, mut tenant) = (random()?, MovingTenant::start(builder).await?);
    let moments = [&MOMENTS[6..15], &IN_THE_PAUSE].concat();
    for (fault, moment) in FAULTS.into_iter().zip(moments.sample(&mut random, FAULTS.len())) {
        // A dump from PostgreSQL 18 does not load into 15, so the tenant cannot move back. Continue with a new tenant.
        if tenant.move_with(moment, fault).await? {
            tenant = tenant.replace().await?;
        }
    }
    tenant.move_without_errors().await?;
    tenant.stop().await
}
