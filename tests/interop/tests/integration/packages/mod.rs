//! Checks that the Rust, Node and Python clients meet the same contract. All three run at once against one fleet.

mod driver;
mod load;
mod long;
mod python;
mod replicas;
mod rust_driver;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use reeve_client::v1::operation::State;
use reeve_client::v1::{
    ListCredentialsRequest, MoveOptions, MoveTenantRequest, Operation, RegionPolicy, ResumeTenantRequest,
    Role, RotateCredentialRequest, SuspendTenantRequest,
};
use reeve_client::{IdentityFiles, request_id};
use reeve_interop::{ResolveQuery, TestFleet, cases, root};
use reeve_local::{tenants, until};
use serde_json::{Value, json};

use self::driver::{DRIVERS, Driver};
use self::load::{Load, Tenant, Write};

const TIMEOUT: Duration = Duration::from_secs(180);
/// How long the registry stays down. After this long without contact with the registry, a client treats its cache as
/// stale.
const OUTAGE: Duration = Duration::from_secs(12);
const ONBOARDING_AT_ONCE: usize = 3;
/// Of the tenants that `contract.json` mentions, the drivers may resolve only these.
const VISIBLE: [&str; 4] = ["cho-ray", "hue", "da-nang", "charite"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_resolve_alike_and_keep_working_through_a_rotation_and_a_leader_crash() -> Result<()> {
    let world =
        TestFleet::start_with(|fleet| fleet.schema("visits", root().join("tests/interop/visits"))).await?;
    let mut contract = Contract::start(world, &["vn"; 3]).await?;
    step("the resolve table", contract.resolve_table()).await?;
    step("interleaved requests", contract.interleaved_requests(60)).await?;
    step("a rotation", contract.rotation()).await?;
    step("a killed leader", contract.killed_leader()).await?;
    contract.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_share_an_enrollment_token_and_their_jobs_skip_cloned_tenants() -> Result<()> {
    replicas::run().await
}

struct Contract {
    world: TestFleet,
    tenants: Vec<Tenant>,
    drivers: Vec<Arc<Driver>>,
    /// The writes from all `Load` runs that have finished.
    writes: Vec<Write>,
}

impl Contract {
    /// Creates a tenant in each of these regions, and starts the drivers, which enroll themselves.
    async fn start(world: TestFleet, regions: &[&str]) -> Result<Contract> {
        let api = world.fleet.api();
        let mut operations = Vec::new();
        for (number, region) in regions.iter().enumerate() {
            let slug = format!("clinic-{number}");
            let mut order = tenants::order(&slug, &format!("{slug}.example"), region, "visits");
            let allowed: HashSet<&str> = [*region, "vn"].into();
            order.region_policy = Some(RegionPolicy {
                home: (*region).to_owned(),
                allowed: allowed.into_iter().map(str::to_owned).collect(),
            });
            let beds = prost_types::value::Kind::NumberValue(40.0);
            order.settings = Some(prost_types::Struct {
                fields: [("beds".to_owned(), prost_types::Value { kind: Some(beds) })].into(),
            });
            operations.push((slug, tenants::create(api, order).await?));
            // Limit how many onboardings run at once. If all ran together, even the first would finish late, and the
            // wait for it could time out.
            if let Some(earlier) = number.checked_sub(ONBOARDING_AT_ONCE) {
                done(&world, Some(operations[earlier].1.clone())).await?;
            }
        }
        let mut created = Vec::new();
        for (slug, operation) in operations {
            let id = done(&world, Some(operation)).await?.tenant_id;
            let host = format!("{slug}.example");
            created.push(Tenant { id, slug, host });
        }
        let scope: Vec<&str> = created.iter().map(|tenant| tenant.slug.as_str()).chain(VISIBLE).collect();
        let addresses = world.fleet.addresses();
        let nodes: Vec<String> =
            addresses.iter().map(|node| node.replace("127.0.0.1", "localhost")).collect();
        let mut drivers = Vec::new();
        for program in DRIVERS.iter().copied().map(Some).chain([None]) {
            let language = program.map_or("rust", |(language, _)| language);
            let folder = world.identity(language);
            std::fs::create_dir(&folder)?;
            let token = world.fleet.token(Role::Service, language, "", &scope).await?;
            drivers.push(Arc::new(match program {
                Some(program) => Driver::program(program, &nodes, &folder, &token).await?,
                None => Driver::rust(&nodes, &folder, &token).await?,
            }));
        }
        Ok(Contract { world, tenants: created, drivers, writes: Vec::new() })
    }

    /// Runs those cases of `contract.json` that need only a client's ordinary `resolve` method.
    async fn resolve_table(&self) -> Result<()> {
        let mut table = cases(self.world.known())?;
        table.retain(|case| {
            case.identity == "ehr" && ResolveQuery::of(case).is_some_and(|query| query.network == "default")
        });
        ensure!(table.len() > 50, "only {} cases", table.len());
        let (suspended, mut wrong) = (self.world.id("hue")?, Vec::new());
        for driver in &self.drivers {
            for case in &table {
                let text = |name: &str| case.request["claim"][name].as_str().unwrap_or_default();
                let kind = text("kind").trim_start_matches("KIND_").to_lowercase();
                let reply = driver.resolve(&kind, text("key")).await?;
                let is_right = match (case.expected_reason(), case.expected_tenant()) {
                    (None, Some(tenant)) => reply["tenant"] == tenant,
                    (Some("BAD_FIELD"), _) => is_error(&reply, (400, "TENANT_UNREADABLE")),
                    (Some("TENANT_NOT_FOUND"), _) => is_error(&reply, (404, "TENANT_NOT_FOUND")),
                    (_, Some(tenant)) if tenant == suspended => is_error(&reply, driver.suspended()),
                    (Some("TENANT_NOT_SERVING"), _) => is_error(&reply, (503, "TENANT_NOT_SERVING")),
                    other => bail!("{}: the contract does not cover {other:?}", case.name),
                };
                if !is_right {
                    wrong.push(format!("{}, {}: {reply}", driver.language, case.name));
                }
            }
            let reply = driver.resolve("slug", &self.tenants[0].slug).await?;
            ensure!(reply["settings"] == json!({"beds": 40}), "{}: {reply}", driver.language);
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    }

    async fn interleaved_requests(&mut self, each: usize) -> Result<()> {
        let mut load = Load::start(&self.drivers, &self.tenants, 0);
        load.advance(each).await?;
        self.finish_without_failures(load).await
    }

    /// Rotates the credentials of a busy and an idle tenant. The grace period is longer than the test waits, so a
    /// rotation finishes in time only if every client acknowledges the new credential.
    async fn rotation(&mut self) -> Result<()> {
        let mut load = Load::start(&self.drivers, &self.tenants[..1], 100);
        load.advance(10).await?;
        let (busy, idle) = (&self.tenants[0], &self.tenants[2]);
        tokio::try_join!(self.rotate(busy), self.rotate(idle))?;
        load.advance(10).await?;
        for tenant in [busy, idle] {
            for driver in &self.drivers {
                let reply = driver.write(&tenant.host, 0).await?;
                let role = format!("{}_b", tenant.id);
                ensure!(reply["role"] == role.as_str(), "{}: {reply}", driver.language);
            }
        }
        self.finish_without_failures(load).await
    }

    async fn rotate(&self, tenant: &Tenant) -> Result<()> {
        let request = RotateCredentialRequest {
            request_id: request_id(),
            tenant: tenant.id.clone(),
            ..Default::default()
        };
        let response = self.world.fleet.api().databases().rotate_credential(request).await?;
        done(&self.world, response.into_inner().operation).await.map(drop)
    }

    /// Kills the registry's leader. No write may fail, and changes must still reach the clients afterwards.
    async fn killed_leader(&mut self) -> Result<()> {
        let mut load = Load::start(&self.drivers, &self.tenants[..2], 100);
        load.advance(10).await?;
        let killed = self.world.fleet.leader().await?;
        killed.kill9()?;
        self.world.fleet.leader().await?;
        self.suspend_and_resume(&self.tenants[2]).await?;
        load.advance(10).await?;
        killed.start()?;
        self.finish_without_failures(load).await
    }

    async fn suspend_and_resume(&self, tenant: &Tenant) -> Result<()> {
        let api = self.world.fleet.api();
        let suspend = SuspendTenantRequest {
            request_id: request_id(),
            tenant: tenant.id.clone(),
            ..Default::default()
        };
        until("the suspension", TIMEOUT, async || {
            Ok(Some(api.tenants().suspend_tenant(suspend.clone()).await?))
        })
        .await?;
        for driver in &self.drivers {
            let what = format!("{} to refuse a suspended tenant", driver.language);
            until(&what, TIMEOUT, async || {
                let reply = driver.read(&tenant.host).await?;
                ensure!(is_error(&reply, driver.suspended()), "{reply}");
                Ok(Some(()))
            })
            .await?;
        }
        let resume =
            ResumeTenantRequest { request_id: request_id(), tenant: tenant.id.clone(), ..Default::default() };
        until("the resumption", TIMEOUT, async || {
            Ok(Some(api.tenants().resume_tenant(resume.clone()).await?))
        })
        .await?;
        self.writes_reach(tenant, "vn-1").await
    }

    async fn move_tenant(&mut self) -> Result<()> {
        // Add the backup stores as late as possible, because adding a store triggers a backup of every tenant.
        self.world.fleet.add_backup_stores(0).await?;
        let tenant = self.tenants[1].clone();
        self.writes_reach(&tenant, "us-1").await?;
        let mut load = Load::start(&self.drivers, &self.tenants[..2], 100);
        load.advance(10).await?;
        self.move_to_vn(&tenant, None).await?;
        let writes = load.finish().await?;
        let other = writes.iter().find(|write| write.failed() && write.tenant.id != tenant.id);
        ensure!(other.is_none(), "another tenant's write failed during the move: {other:?}");
        self.writes.extend(writes);
        Ok(())
    }

    async fn move_to_vn(&self, tenant: &Tenant, options: Option<MoveOptions>) -> Result<()> {
        let request = MoveTenantRequest {
            request_id: request_id(),
            tenant: tenant.id.clone(),
            to: "vn-1".to_owned(),
            options,
            ..Default::default()
        };
        let response = self.world.fleet.api().backups().move_tenant(request).await?;
        done(&self.world, response.into_inner().operation).await?;
        self.writes_reach(tenant, "vn-1").await
    }

    /// Kills the agent of an external group, and waits for the spare agent to take over. PostgreSQL keeps running, so
    /// no write may fail.
    async fn lost_agent(&mut self) -> Result<()> {
        let mut load = Load::start(&self.drivers, &self.tenants[..1], 100);
        load.advance(10).await?;
        let fleet = &self.world.fleet;
        fleet.agent("us-1")?.kill9_and_keep_down()?;
        until("the spare agent", TIMEOUT, async || {
            Ok((fleet.group("us-1").await?.primary == "us-2").then_some(()))
        })
        .await?;
        load.advance(10).await?;
        self.finish_without_failures(load).await
    }

    /// Checks that reads go to the standby. Then takes down the primary's host, and checks that the clients switch to
    /// the new primary.
    async fn failover(&mut self) -> Result<()> {
        // The standby is added here and not at the start, because a standby slows down onboarding.
        self.world.fleet.add_member("vn-1", "vn").await?;
        let fleet = &self.world.fleet;
        let (tenant, old) = (&self.tenants[0], fleet.wait_replicated("vn-1").await?.name());
        self.reads_reach(tenant, true).await?;
        let mut load = Load::start(&self.drivers, &self.tenants[..5], 100);
        load.advance(10).await?;
        fleet.lose_host(old)?;
        until("another primary", TIMEOUT, async || {
            Ok((fleet.primary("vn-1").await?.name() != old).then_some(()))
        })
        .await?;
        for tenant in &self.tenants[..5] {
            self.writes_reach(tenant, "vn-1").await?;
        }
        self.reads_reach(tenant, false).await?;
        self.writes.extend(load.finish().await?);
        Ok(())
    }

    fn certificate_expiry(&self) -> Result<Vec<SystemTime>> {
        let read = |driver: &Arc<Driver>| -> Result<SystemTime> {
            Ok(IdentityFiles::in_folder(&driver.identity).credentials()?.not_after())
        };
        self.drivers.iter().map(read).collect()
    }

    /// Waits until the drivers' original certificates have expired. Each driver's identity folder must then hold a
    /// renewed certificate, in a format that the Rust client can read.
    async fn renewal(&self, first_expiry: &[SystemTime]) -> Result<()> {
        let last = *first_expiry.iter().max().context("no drivers")?;
        tokio::time::sleep(last.duration_since(SystemTime::now()).unwrap_or_default()).await;
        let expiry = self.certificate_expiry()?;
        ensure!(expiry.iter().all(|expiry| *expiry > SystemTime::now()), "{expiry:?}");
        Ok(())
    }

    /// Kills all registry nodes and restarts them. The clients then reconnect, which also tests their renewed
    /// certificates.
    async fn outage(&mut self) -> Result<()> {
        let mut load = Load::start(&self.drivers, &self.tenants[..2], 100);
        load.advance(20).await?;
        for node in self.world.fleet.nodes() {
            node.kill9()?;
        }
        tokio::time::sleep(OUTAGE).await;
        self.unknown_host_gives((503, "REGISTRY_UNAVAILABLE")).await?;
        load.advance(10).await?;
        for node in self.world.fleet.nodes() {
            node.start()?;
        }
        self.finish_without_failures(load).await?;
        self.world.fleet.leader().await?;
        self.unknown_host_gives((404, "TENANT_NOT_FOUND")).await?;
        self.suspend_and_resume(&self.tenants[2]).await
    }

    async fn unknown_host_gives(&self, expected: (u16, &str)) -> Result<()> {
        for driver in &self.drivers {
            until(&format!("{expected:?} from {}", driver.language), TIMEOUT, async || {
                let reply = driver.read("unknown.example").await?;
                ensure!(is_error(&reply, expected), "{reply}");
                Ok(Some(()))
            })
            .await?;
        }
        Ok(())
    }

    /// Closes the clients, and checks that they release their credentials. Also checks that each database holds all of
    /// its tenant's committed writes, and no row of another tenant.
    async fn finish(self) -> Result<()> {
        for driver in &self.drivers {
            driver.close().await?;
        }
        let primary = self.world.fleet.primary("vn-1").await?.postgres();
        for tenant in &self.tenants {
            let rows = primary.ask(&tenant.id, "SELECT id || ' ' || host FROM visit").await?;
            let rows: HashSet<&str> = rows.lines().filter(|row| !row.is_empty()).collect();
            let suffix = format!(" {}", tenant.host);
            let foreign = rows.iter().find(|row| !row.ends_with(&suffix));
            ensure!(foreign.is_none(), "{tenant:?} has the row {foreign:?}");
            let own = self.writes.iter().filter(|write| write.tenant.id == tenant.id);
            for write in own.filter(|write| !write.failed()) {
                let row = format!("{}{suffix}", write.reply["visit"].as_str().unwrap_or_default());
                ensure!(rows.contains(row.as_str()), "a committed write is missing: {write:?}");
            }
        }
        let request = ListCredentialsRequest { tenant: self.tenants[0].id.clone(), ..Default::default() };
        until("the passwords to be released", TIMEOUT, async || {
            let listed = self.world.fleet.api().databases().list_credentials(request.clone()).await?;
            let listed = listed.into_inner().credentials;
            ensure!(listed.len() == 1 && listed[0].client_count == 0, "{listed:?}");
            Ok(Some(()))
        })
        .await?;
        let failed = self.writes.iter().filter(|write| write.failed()).count();
        println!("{} writes, of which {failed} failed in a move or failover", self.writes.len());
        self.world.fleet.shutdown().await
    }

    async fn finish_without_failures(&mut self, load: Load) -> Result<()> {
        let writes = load.finish().await?;
        let failed: Vec<_> = writes.iter().filter(|write| write.failed()).collect();
        ensure!(
            failed.is_empty(),
            "{} of {} writes failed: {:#?}",
            failed.len(),
            writes.len(),
            &failed[..failed.len().min(5)]
        );
        self.writes.extend(writes);
        Ok(())
    }

    /// Waits until every driver writes to the group's primary.
    async fn writes_reach(&self, tenant: &Tenant, group: &str) -> Result<()> {
        let port = self.world.fleet.primary(group).await?.postgres().port();
        self.writes_reach_port(tenant, port).await
    }

    async fn writes_reach_port(&self, tenant: &Tenant, port: u16) -> Result<()> {
        for driver in &self.drivers {
            until(&format!("{} to write to port {port}", driver.language), TIMEOUT, async || {
                let reply = driver.write(&tenant.host, 0).await?;
                ensure!(reply["port"] == port && reply["database"] == tenant.id.as_str(), "{reply}");
                Ok(Some(()))
            })
            .await?;
        }
        Ok(())
    }

    async fn reads_reach(&self, tenant: &Tenant, standby: bool) -> Result<()> {
        for driver in &self.drivers {
            until(&format!("a read by {}", driver.language), TIMEOUT, async || {
                let reply = driver.read(&tenant.host).await?;
                ensure!(reply["standby"] == standby && reply["database"] == tenant.id.as_str(), "{reply}");
                Ok(Some(()))
            })
            .await?;
        }
        Ok(())
    }
}

async fn step(name: &'static str, run: impl Future<Output = Result<()>>) -> Result<()> {
    let start = Instant::now();
    run.await.context(name)?;
    println!("{name}: {:.1?}", start.elapsed());
    Ok(())
}

fn is_error(reply: &Value, (status, reason): (u16, &str)) -> bool {
    reply["status"] == status && reply["reason"] == reason
}

async fn done(world: &TestFleet, operation: Option<Operation>) -> Result<Operation> {
    let id = operation.context("no operation")?.id;
    let ended = tenants::ended(world.fleet.api(), &id, TIMEOUT).await?;
    ensure!(ended.state() == State::Done, "{ended:?}");
    Ok(ended)
}
