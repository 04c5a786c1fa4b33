//! GroupService: regions, groups of PostgreSQL instances, their fences and their settings.

use reeve_convert::{self as convert, BadField};
use reeve_domain::group::external::features::{self, Feature};
use reeve_domain::group::{Region, offline};
use reeve_domain::values::Name;
use reeve_domain::{Answer, Command, Refusal, State};
use reeve_proto::v1;
use reeve_proto::v1::group_service_server::GroupService;
use tonic::{Request, Response, Status};

use crate::api::context::{HandlerContext, ProposalOutcome};
use crate::api::request::pagination::{self, Page};
use crate::api::request::parse;
use crate::api::request::read_level::{self, ReadConsistency};
use crate::api::services::replication;
use crate::api::status;
use crate::policy::{self, Intent};

pub(crate) struct GroupHandler {
    pub ctx: HandlerContext,
}

#[tonic::async_trait]
impl GroupService for GroupHandler {
    async fn list_regions(
        &self,
        request: Request<v1::ListRegionsRequest>,
    ) -> Result<Response<v1::ListRegionsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::authorize_role(&reading.state, &call.caller, call.action())?;
        Ok(Response::new(v1::ListRegionsResponse {
            regions: reading.state.regions.values().map(convert::region).collect(),
            freshness: Some(reading.freshness),
        }))
    }

    async fn create_region(
        &self,
        request: Request<v1::CreateRegionRequest>,
    ) -> Result<Response<v1::CreateRegionResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let region = region(wire.region)?;
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let intent = Intent::new(Command::CreateRegion(region)).once(key);
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        let Answer::Region(name) = &answered.answer else {
            return Err(status::unexpected_answer("a region"));
        };
        Ok(Response::new(v1::CreateRegionResponse {
            region: answered.state.regions.get(name).map(convert::region),
        }))
    }

    async fn list_groups(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let region = parse::name_or_none("region", &wire.region)?;
        let query = format!("groups region={}", wire.region);
        let page = Page::parse(wire.page_size, &wire.page_token, query)?;
        let after = pagination::key(page.after.as_deref(), Name::parse)?;

        let reading = self.ctx.read(&call, level).await?;
        policy::authorize_role(&reading.state, &call.caller, call.action())?;
        let entries = pagination::behind(&reading.state.groups, after.as_ref())
            .map(|(_, group)| group)
            .filter(|group| region.as_ref().is_none_or(|region| &group.region == region));
        let (shown, next_page_token) = page.cut(entries, |group| group.name.to_string());
        let liveness = self.ctx.liveness().await;
        let seen = |group| convert::group(&reading.state, group, &liveness.liveness, liveness.now);
        Ok(Response::new(v1::ListGroupsResponse {
            groups: shown.into_iter().map(seen).collect(),
            next_page_token,
            freshness: Some(reading.freshness),
        }))
    }

    async fn get_group(
        &self,
        request: Request<v1::GetGroupRequest>,
    ) -> Result<Response<v1::GetGroupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let name = parse::name("group", &wire.group)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::authorize_role(&reading.state, &call.caller, call.action())?;
        let mut group = self.shown(&reading.state, &name).await;
        let server = group.as_mut().and_then(|group| group.external.as_mut());
        if let Some((server, ca)) = server.zip(reading.state.external_ca(&name)) {
            server.server_ca_pem.clone_from(&ca.pem);
        }
        Ok(Response::new(v1::GetGroupResponse {
            group: Some(group.ok_or_else(|| convert::refusal(&Refusal::GroupNotFound(name.to_string())))?),
            freshness: Some(reading.freshness),
        }))
    }

    async fn fence_group(
        &self,
        request: Request<v1::FenceGroupRequest>,
    ) -> Result<Response<v1::FenceGroupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let group = parse::name("group", &wire.group)?;
        let reason = parse::reason(wire.reason)?;
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        parse::confirmed(&wire.confirm, group.as_str(), "the group", wire.validate_only)?;
        let intent = Intent::new(Command::FenceGroup { group }).once(key).because(reason);
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::FenceGroupResponse { group: self.changed(&answered).await? }))
    }

    async fn unfence_group(
        &self,
        request: Request<v1::UnfenceGroupRequest>,
    ) -> Result<Response<v1::UnfenceGroupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let group = parse::name("group", &wire.group)?;
        let reason = parse::reason(wire.reason)?;
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let intent = Intent::new(Command::UnfenceGroup { group }).once(key).because(reason);
        let mut answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        if !wire.validate_only {
            super::opening::wait(&self.ctx, &call, &mut answered).await;
        }
        Ok(Response::new(v1::UnfenceGroupResponse { group: self.changed(&answered).await? }))
    }

    async fn cordon_group(
        &self,
        request: Request<v1::CordonGroupRequest>,
    ) -> Result<Response<v1::CordonGroupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let command =
            Command::CordonGroup { group: parse::name("group", &wire.group)?, cordoned: wire.cordoned };
        let intent = Intent::new(command).once(key).because(parse::reason(wire.reason)?);
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::CordonGroupResponse { group: self.changed(&outcome).await? }))
    }

    async fn set_offline_limit(
        &self,
        request: Request<v1::SetOfflineLimitRequest>,
    ) -> Result<Response<v1::SetOfflineLimitResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let command = Command::SetOfflineLimit(offline_limit(&wire)?);
        let intent = Intent::new(command).once(key).because(parse::reason(wire.reason)?);
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let outcome = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::SetOfflineLimitResponse { group: self.changed(&outcome).await? }))
    }

    async fn get_group_config(
        &self,
        request: Request<v1::GetGroupConfigRequest>,
    ) -> Result<Response<v1::GetGroupConfigResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let level = read_level::level(wire.read.as_ref(), ReadConsistency::Linearizable)?;
        let name = parse::name("group", &wire.group)?;
        let reading = self.ctx.read(&call, level).await?;
        policy::authorize_role(&reading.state, &call.caller, call.action())?;
        features::require(&reading.state, &name, Feature::Settings, "group")
            .map_err(|refusal| convert::refusal(&refusal))?;
        Ok(Response::new(v1::GetGroupConfigResponse {
            config: Some(convert::group_config(&reading.state, &name)),
            members: self.member_configs(&reading.state, &name).await?,
            freshness: Some(reading.freshness),
        }))
    }

    async fn update_group_config(
        &self,
        request: Request<v1::UpdateGroupConfigRequest>,
    ) -> Result<Response<v1::UpdateGroupConfigResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let command = convert::config_update_from_wire(&wire, parse::reason(wire.reason.clone())?)?;
        let name = command.group.clone();
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let intent = Intent::new(Command::UpdateGroupConfig(command)).once(key);
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::UpdateGroupConfigResponse {
            config: Some(convert::group_config(&answered.state, &name)),
            members: self.member_configs(&answered.state, &name).await?,
        }))
    }

    async fn restart_group(
        &self,
        request: Request<v1::RestartGroupRequest>,
    ) -> Result<Response<v1::RestartGroupResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        let key = self.ctx.key(&call, &wire)?;
        let name = parse::name("group", &wire.group)?;
        let reason = parse::reason(wire.reason)?;
        let permit = policy::decide(&self.ctx.state(), &call.caller, call.action(), None)?;
        let intent = Intent::new(Command::RestartGroup { group: name.clone() }).once(key).because(reason);
        let answered = self.ctx.propose_or_dry_run(&call, permit, intent, wire.validate_only).await?;
        Ok(Response::new(v1::RestartGroupResponse {
            config: Some(convert::group_config(&answered.state, &name)),
            members: self.member_configs(&answered.state, &name).await?,
        }))
    }

    async fn get_replication(
        &self,
        request: Request<v1::GetReplicationRequest>,
    ) -> Result<Response<v1::GetReplicationResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        replication::get(&self.ctx, &call, &wire).await.map(Response::new)
    }

    async fn manage_replication(
        &self,
        request: Request<v1::ManageReplicationRequest>,
    ) -> Result<Response<v1::ManageReplicationResponse>, Status> {
        let (call, wire) = self.ctx.admit(request)?;
        replication::manage(&self.ctx, &call, &wire).await.map(Response::new)
    }
}

impl GroupHandler {
    async fn member_configs(&self, state: &State, name: &Name) -> Result<Vec<v1::MemberConfig>, Status> {
        let group = state.group(name).map_err(|refusal| convert::refusal(&refusal))?;
        let liveness = self.ctx.liveness().await;
        let members = convert::group(state, group, &liveness.liveness, liveness.now).members;
        let configs = members.into_iter().zip(&group.members).map(|(member, stored)| v1::MemberConfig {
            member: Some(member),
            status: stored.facts.config.as_ref().map(convert::config_status),
        });
        Ok(configs.collect())
    }

    async fn shown(&self, state: &State, name: &Name) -> Option<v1::Group> {
        let group = state.groups.get(name)?;
        let liveness = self.ctx.liveness().await;
        Some(convert::group(state, group, &liveness.liveness, liveness.now))
    }

    async fn changed(&self, answered: &ProposalOutcome) -> Result<Option<v1::Group>, Status> {
        match &answered.answer {
            Answer::Group(name) => Ok(self.shown(&answered.state, name).await),
            _ => Err(status::unexpected_answer("a group")),
        }
    }
}

fn offline_limit(wire: &v1::SetOfflineLimitRequest) -> Result<offline::Set, BadField> {
    let group = parse::name("group", &wire.group)?;
    if wire.services.len() > offline::SERVICES_MAX {
        return Err(BadField::new("services", format!("must name at most {}", offline::SERVICES_MAX)));
    }
    let names = wire.services.iter().enumerate();
    let names = names.map(|(index, name)| parse::name(&format!("services[{index}]"), name));
    let services = names.collect::<Result<std::collections::BTreeSet<Name>, BadField>>()?;
    let site = match &wire.limit {
        None if services.is_empty() => None,
        None => return Err(BadField::new("limit", "is required when services are given")),
        Some(limit) => {
            let limit = convert::time::length(limit)
                .ok_or_else(|| BadField::new("limit", "is not a valid duration"))?;
            let limit_ms = u64::try_from(limit.as_millis()).unwrap_or(u64::MAX);
            Some(offline::Site { limit_ms, services })
        }
    };
    Ok(offline::Set { group, site })
}

fn region(wire: Option<v1::Region>) -> Result<Region, BadField> {
    let wire = wire.ok_or_else(|| BadField::new("region", "is required"))?;
    let name = parse::name("region.name", &wire.name)?;
    convert::line("region.display_name", &wire.display_name, convert::DISPLAY_NAME_BYTES_MAX)?;
    let display_name = match wire.display_name.is_empty() {
        true => name.to_string(),
        false => wire.display_name,
    };
    Ok(Region { name, display_name })
}
