//! Chooses the region of a new tenant, store or agent when `--region` is not given.

use reeve_client::v1::{self, ErrorReason};

use crate::failure::Failure;
use crate::session::Session;

const NOT_CHOSEN: &str = "no region was chosen";
const ADD_FLAG: &str = "add --region NAME";

/// The given region, or else the cluster's only region. Never chooses among several, because a region is a promise
/// about where data stays.
pub(crate) async fn given_or_only(given: Option<&str>, session: &Session) -> Result<String, Failure> {
    if let Some(region) = given {
        return Ok(region.to_owned());
    }
    let request = session.ask(v1::ListRegionsRequest::default());
    let listed = session.api()?.groups().list_regions(request).await;
    only(listed.map(|listed| listed.into_inner().regions).map_err(Failure::from))
}

fn only(listed: Result<Vec<v1::Region>, Failure>) -> Result<String, Failure> {
    let regions = listed.map_err(|failure| match failure.reason {
        Some(ErrorReason::PermissionDenied) => failure.doing(NOT_CHOSEN).fix(ADD_FLAG),
        _ => failure,
    })?;
    let names: Vec<String> = regions.into_iter().map(|region| region.name).collect();
    match names.as_slice() {
        [name] => Ok(name.clone()),
        [] => {
            Err(Failure::usage(NOT_CHOSEN, "there is none yet")
                .fix("create one with `reeve region create NAME`"))
        }
        _ => {
            Err(Failure::usage(NOT_CHOSEN, format!("there are several: {}", names.join(", "))).fix(ADD_FLAG))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn a_failure_to_choose_says_what_to_do() {
        assert!(only(Ok(Vec::new())).unwrap_err().fix.contains("reeve region create"));
        let mut denied = Failure::new(Exit::Auth, "a policy forbids it", "");
        denied.reason = Some(ErrorReason::PermissionDenied);
        let failure = only(Err(denied)).unwrap_err();
        assert_eq!((failure.exit, failure.fix.as_str()), (Exit::Auth, ADD_FLAG));
        let down = Failure::new(Exit::Unavailable, "no node responds", "");
        assert_eq!(only(Err(down.clone())), Err(down));
    }
}
