//! The version of this binary, and the cluster versions that it supports.
//!
//! A build with the feature `mutants` can imitate another release. With `REEVE_PRETEND_VERSION=12` it supports the
//! cluster versions 8 to 12. The variable changes only that range, which determines the commands that the node can
//! read and propose.

use reeve_domain::Versions;

/// This program's release version.
pub fn program() -> String {
    let version = env!("CARGO_PKG_VERSION");
    match known() == Versions::KNOWN {
        true => version.to_owned(),
        false => format!("{version}-as-{}", known().max),
    }
}

/// The cluster versions that this program knows.
#[cfg(not(feature = "mutants"))]
pub const fn known() -> Versions {
    Versions::KNOWN
}

/// The cluster versions that this program knows, or pretends to know.
#[cfg(feature = "mutants")]
pub fn known() -> Versions {
    static PRETENDED: std::sync::OnceLock<Versions> = std::sync::OnceLock::new();
    *PRETENDED.get_or_init(|| {
        let requested = std::env::var("REEVE_PRETEND_VERSION").ok();
        let max = requested.and_then(|text| text.parse().ok());
        max.map_or(Versions::KNOWN, |max| Versions { max, ..Versions::KNOWN })
    })
}

/// Fails if `REEVE_PRETEND_VERSION` is invalid, or is set in a build that does not support it.
pub fn check_pretence(requested: Option<&str>) -> Result<(), String> {
    match requested {
        Some(_) if cfg!(not(feature = "mutants")) => Err(
            "REEVE_PRETEND_VERSION is set, but only a test build supports it; unset it, or build with the \
             feature `mutants`"
                .to_owned(),
        ),
        Some(text) if text.parse::<u32>().is_err() => {
            Err(format!("REEVE_PRETEND_VERSION is {text:?}; it must be a cluster version"))
        }
        _ => Ok(()),
    }
}

/// Fails if this program does not support the cluster version. Version 0, before bootstrap, is always accepted.
pub fn check(version: u32) -> Result<(), String> {
    match version == 0 || known().holds(version) {
        true => Ok(()),
        false => Err(unfit(version)),
    }
}

fn unfit(version: u32) -> String {
    format!(
        "this cluster is at version {version}, and this program ({}) knows versions {}; {NEXT}",
        program(),
        known()
    )
}

/// The advice in errors about an unsupported version.
pub const NEXT: &str =
    "install the program that the other nodes run and restart this node; it resumes where it stopped";

/// Imitates a future release that has a command unknown to this release.
/// If the build pretends to be newer, it creates regions named `next-*` with `Command::Rehearse` instead of
/// `Command::CreateRegion`.
#[cfg(feature = "mutants")]
pub fn rehearsed(command: reeve_domain::Command) -> reeve_domain::Command {
    use reeve_domain::Command;
    match command {
        Command::CreateRegion(region)
            if known().max > Versions::KNOWN.max && region.name.as_str().starts_with("next-") =>
        {
            Command::Rehearse(region)
        }
        command => command,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_cluster_version_is_refused_with_advice() {
        assert_eq!(check_pretence(None), Ok(()));
        assert!(check_pretence(Some("next")).is_err());
        assert_eq!(check(0), Ok(()));
        assert_eq!(check(8), Ok(()));
        assert!(check(7).is_err());
        assert_eq!(check(Versions::KNOWN.max), Ok(()));
        let why = check(Versions::KNOWN.max + 1).unwrap_err();
        assert!(
            why.contains(&format!("at version {}", Versions::KNOWN.max + 1))
                && why.contains(env!("CARGO_PKG_VERSION")),
            "{why}"
        );
        assert!(why.contains("install the program"), "{why}");
    }
}
