//! The section `regions`.

use std::path::Path;

use reeve_client::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::commands::apply::kind::{Change, Findings, Kind, Unlisted};
use crate::commands::apply::plan::{Pair, Plan};
use crate::commands::apply::values::{is_default, normalize_name};
use crate::failure::Failure;
use crate::session::Session;

/// A jurisdiction in which data may be stored. It cannot be changed or removed.
#[derive(Clone, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Region {
    /// Up to 63 of a-z, 0-9 and "-".
    name: String,
    /// Default for a new region: its name.
    #[serde(default, skip_serializing_if = "is_default")]
    display_name: String,
}

impl Kind for Region {
    const KEY: &'static str = "regions";
    const NOUN: &'static str = "region";
    const UNLISTED: Unlisted = Unlisted::NeverDrift;

    fn name(&self) -> String {
        self.name.clone()
    }

    fn normalize(&mut self, _: &Path) -> Result<(), String> {
        normalize_name("name", &mut self.name)
    }

    async fn observe(session: &Session) -> Result<Vec<Region>, Failure> {
        let request = session.ask(v1::ListRegionsRequest::default());
        let regions = session.api()?.groups().list_regions(request).await?.into_inner().regions;
        Ok(regions
            .into_iter()
            .map(|v1::Region { name, display_name }| Region { name, display_name })
            .collect())
    }

    fn plan(pairs: &[Pair<'_, Region>], _: &[Region], plan: &mut Plan) {
        for pair in pairs {
            let wanted = &pair.wanted.display_name;
            match pair.current.map(|region| &region.display_name) {
                None => plan.add(pair.step(pair.wanted.clone())),
                Some(current) if wanted.is_empty() || wanted == current => {}
                Some(current) => {
                    plan.refuse(pair, format!("display_name is {current:?}, and cannot be changed"))
                }
            }
        }
    }
}

impl Change for Region {
    async fn send(&self, session: &Session, validate_only: bool) -> Result<Findings, Failure> {
        let region = Some(v1::Region { name: self.name.clone(), display_name: self.display_name.clone() });
        let request =
            v1::CreateRegionRequest { request_id: reeve_client::request_id(), region, validate_only };
        session.api()?.groups().create_region(session.ask(request)).await?;
        Ok(Findings::default())
    }
}
