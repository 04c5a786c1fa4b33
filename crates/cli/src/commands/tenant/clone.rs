//! `reeve tenant clone`: makes or replaces a preview, and prints its URL.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args};
use reeve_client::v1::{self, ErrorReason};
use reeve_convert::time::duration;
use serde::Serialize;

use crate::args::dry_run::{DryRunArgs, unborn};
use crate::commands::mask::rules_file;
use crate::commands::region::given_or_only;
use crate::commands::schema::{self, BranchArgs};
use crate::commands::url::{self, syntax::Format};
use crate::connect::login::Login;
use crate::connect::personal;
use crate::failure::{Exit, Failure};
use crate::output::format::OutputFormat;
use crate::output::{Page, Show, pairs};
use crate::session::{self, Session};
use crate::wait::{self, ExpectedOutcome};

/// Make a preview: a masked copy with a branch's migrations, which expires
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("source").required(true).args(["tenant", "channel"]),
    after_help = "Examples:\n  reeve tenant clone pr-42 --from cho-ray --migrations prisma/migrations\n  reeve tenant clone pr-42 --seeds shop --migrations prisma/migrations --expire-after 2d\n\nThe command prints a connection URL, which holds a password and names only the primary. It works until the preview expires or its group fails over. Repeating the command replaces your own preview of that slug, and its URL. It deletes the earlier preview first, so none is left if a file fails. It never replaces another tenant."
)]
pub struct CloneTenant {
    /// The preview's slug
    slug: String,
    /// Copy this tenant's backup, masked with the rules from `reeve mask approve`
    #[arg(long = "from", value_name = "TENANT")]
    tenant: Option<String>,
    /// Copy no tenant; run this channel's migrations and seeds
    #[arg(long = "seeds", value_name = "CHANNEL")]
    channel: Option<String>,
    /// The region of a preview from seeds [default: the cluster's only region]
    #[arg(long, conflicts_with = "tenant")]
    region: Option<String>,
    /// A migration folder to apply without pushing it [default: the channel's pushed files]
    #[arg(long = "migrations", value_name = "DIR", value_hint = clap::ValueHint::AnyPath)]
    dir: Option<PathBuf>,
    /// Mask with the rules in this file instead of the approved ones; only an admin may
    #[arg(long, conflicts_with = "channel", value_name = "RULES")]
    mask: Option<PathBuf>,
    /// Delete the preview after this long, at most 30d
    #[arg(long, default_value = "7d", value_name = "DURATION", value_parser = session::duration)]
    expire_after: Duration,
    /// IP ranges that may connect [default: the original's, or the fleet's for seeds]
    #[arg(long, value_delimiter = ',', value_name = "CIDRS")]
    allow: Vec<String>,
    /// The driver that will read the URL
    // Prisma accepts libpq's URL without checking the certificate, whereas libpq refuses Prisma's.
    #[arg(long, value_enum, default_value_t = Format::Prisma)]
    format: Format,
    #[command(flatten)]
    branch: BranchArgs,
    #[command(flatten)]
    trial: DryRunArgs,
}

#[derive(Serialize)]
struct Preview {
    tenant_id: String,
    slug: String,
    database_url: String,
}

impl Show for Preview {
    fn page(&self) -> Page {
        pairs([("url", self.database_url.clone())])
    }
}

pub async fn run(args: CloneTenant, session: &Session) -> Result<(), Failure> {
    let slug = &args.slug;
    let not_made = |failure: Failure| failure.doing(not_made_text(slug, false));
    let request = prepare(&args, session).await.map_err(not_made)?;
    let old = own_preview(session, slug).await.map_err(not_made)?;
    if old.as_ref() == Some(&request.tenant) {
        return Err(not_made(Failure::usage("a preview cannot replace its own source", "")));
    }
    if args.trial.dry_run {
        let (slug_to_check, would) = match old {
            Some(_) => (spare_slug(slug), format!("preview {slug} would be replaced")),
            None => (slug.clone(), format!("preview {slug} would be made")),
        };
        let planned = check(session, &request, slug_to_check).await.map_err(not_made)?;
        return args.trial.print(
            session,
            would,
            unborn(v1::Operation { tenant_slug: slug.clone(), ..planned }),
        );
    }
    let is_replacing = old.is_some();
    if let Some(old) = old {
        // Keep the old preview if the registry would refuse the new one. Deleting it may free the capacity, though.
        if let Err(failure) = check(session, &request, spare_slug(slug)).await
            && failure.reason != Some(ErrorReason::NoCapacity)
        {
            return Err(not_made(failure));
        }
        session.print_note(&format!("deleting the earlier preview {slug}"));
        delete(session, &old).await.map_err(not_made)?;
    }
    let not_made = |failure: Failure| failure.doing(not_made_text(slug, is_replacing));
    let started = create(session, request).await.map_err(not_made)?;
    session.print_note(&format!("{0}  (reeve op watch {0})", started.id));
    let ended = wait::until_ended(session, &started.id).await?;
    for warning in &ended.warnings {
        session.print_warning(&format!("warning: {warning}"));
    }
    wait::verdict(&ended, ExpectedOutcome::Done).map_err(not_made)?;

    let login = create_login(session, &ended.tenant_id, args.expire_after).await.map_err(|failure| {
        let failure = failure.doing(format!("preview {slug} was made, but its login was not"));
        failure.fix(format!("run `reeve url {slug} --read-write --reason preview`"))
    })?;
    let database_url = url::of_login(session, &login, args.format)
        .map_err(|failure| failure.doing(format!("preview {slug} was made, but its URL was not")))?;
    match session.form() {
        OutputFormat::Table | OutputFormat::Wide => session.out(&database_url),
        _ => session.print(&Preview { tenant_id: ended.tenant_id, slug: slug.clone(), database_url }),
    }
}

fn not_made_text(slug: &str, has_deleted_earlier: bool) -> String {
    match has_deleted_earlier {
        true => format!("the earlier preview {slug} was deleted, and the new one was not made"),
        false => format!("preview {slug} was not made"),
    }
}

/// Reads the rules and the folder, uploads the folder's new files, and builds the request.
async fn prepare(args: &CloneTenant, session: &Session) -> Result<v1::CreatePreviewRequest, Failure> {
    let rules = args.mask.as_deref().map(rules_file::read).transpose()?;
    let seeds = args.channel.clone().unwrap_or_default();
    let (tenant, channel, region) = match &args.tenant {
        Some(named) => {
            let (original, _) = super::get(session, named).await?;
            (original.id, original.schema.unwrap_or_default().channel, String::new())
        }
        None => (String::new(), seeds.clone(), given_or_only(args.region.as_deref(), session).await?),
    };
    let branch = match &args.dir {
        Some(dir) => {
            let channel = schema::get(session, &channel).await?;
            Some(args.branch.upload(session, &channel, dir, args.trial.dry_run).await?)
        }
        None => None,
    };
    Ok(v1::CreatePreviewRequest {
        // Not --request-id: a repeated command deletes the preview, so the registry must make it again.
        request_id: reeve_client::request_id(),
        slug: args.slug.clone(),
        tenant,
        channel: seeds,
        branch,
        rules,
        expire_after: Some(duration(args.expire_after)),
        allowlist_cidrs: args.allow.clone(),
        region,
        validate_only: false,
    })
}

/// The id of the caller's own preview with this slug. The registry refuses a slug that any other tenant has.
async fn own_preview(session: &Session, slug: &str) -> Result<Option<String>, Failure> {
    let caller = session.api()?.access().who_am_i(session.ask(v1::WhoAmIRequest {})).await?;
    let caller = caller.into_inner().principal.map(|principal| principal.id);
    let mut copies = super::copies::fetch(session).await?.into_iter();
    let own = copies.find(|copy| copy.slug == slug && caller.as_ref() == Some(&copy.preview_owner));
    Ok(own.map(|copy| copy.tenant_id))
}

/// An unused slug, for checking a request while the old preview still has `slug`. It begins like `slug`, because a
/// policy may allow only some slugs.
fn spare_slug(slug: &str) -> String {
    let start: String = slug.chars().take(20).collect();
    format!("{}-{:08x}", start.trim_end_matches('-'), uuid::Uuid::new_v4().as_fields().0)
}

async fn check(
    session: &Session,
    request: &v1::CreatePreviewRequest,
    slug: String,
) -> Result<v1::Operation, Failure> {
    let request_id = reeve_client::request_id();
    create(session, v1::CreatePreviewRequest { request_id, slug, validate_only: true, ..request.clone() })
        .await
}

async fn create(session: &Session, request: v1::CreatePreviewRequest) -> Result<v1::Operation, Failure> {
    let response = session.api()?.masks().create_preview(session.ask(request)).await;
    let response = response.map_err(|status| Failure::from(status).without_generic_fix())?;
    wait::started(response.into_inner().operation)
}

/// Deletes a preview. First waits for its operation, which an interrupted command may have left running.
async fn delete(session: &Session, id: &str) -> Result<(), Failure> {
    if let Some(busy) = find(session, id).await?.filter(|preview| !preview.current_operation.is_empty()) {
        wait::quietly(session, &busy.current_operation).await?;
    }
    let Some(preview) = find(session, id).await? else {
        return Ok(());
    };
    let request = v1::DeleteTenantRequest {
        request_id: reeve_client::request_id(),
        tenant: preview.id,
        etag: preview.etag,
        confirm: preview.slug,
        ..Default::default()
    };
    let response = session.api()?.tenants().delete_tenant(session.ask(request)).await?;
    let started = wait::started(response.into_inner().operation)?;
    wait::verdict(&wait::quietly(session, &started.id).await?, ExpectedOutcome::Done)
}

/// The tenant with this id, unless it has been deleted.
async fn find(session: &Session, id: &str) -> Result<Option<v1::Tenant>, Failure> {
    match super::get(session, id).await {
        Ok((tenant, _)) => Ok((tenant.state() != v1::tenant::State::Deleted).then_some(tenant)),
        Err(failure) if failure.exit == Exit::NotFound => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Makes a read-write login that lasts as long as the preview. It names only the primary, because node-postgres cannot
/// read a URL with several hosts.
async fn create_login(session: &Session, id: &str, lifetime: Duration) -> Result<Login, Failure> {
    let reason = session.flags().reason.as_str();
    let request = v1::CreateReadOnlyLoginRequest {
        tenant: id.to_owned(),
        reason: if reason.is_empty() { "preview" } else { reason }.to_owned(),
        duration: Some(duration(lifetime)),
        ..Default::default()
    };
    let mut login = personal::read_write(session, request).await?.login;
    login.servers.truncate(1);
    Ok(login)
}

#[cfg(test)]
mod tests {
    use reeve_domain::values::Slug;

    use super::*;

    #[test]
    fn a_spare_slug_is_valid_and_begins_like_the_previews() {
        for (slug, start) in
            [("pr-42", "pr-42-"), ("pr-a-very-long-name-of-a-branch", "pr-a-very-long-name-")]
        {
            let spare = spare_slug(slug);
            assert!(Slug::parse(&spare).is_ok(), "{spare}");
            assert_eq!((&spare[..start.len()], spare.len()), (start, start.len() + 8));
        }
    }

    #[test]
    fn a_failed_replacement_says_that_the_earlier_preview_is_gone() {
        assert!(not_made_text("pr-1", true).starts_with("the earlier preview pr-1 was deleted"));
        assert_eq!(not_made_text("pr-1", false), "preview pr-1 was not made");
    }

    #[test]
    fn a_preview_has_one_source_and_only_that_sources_flags() {
        for (flags, is_valid) in [
            ("--from hue --mask mask.toml", true),
            ("--seeds shop --region vn --format prisma", true),
            ("--expire-after 1d", false),
            ("--from hue --seeds shop", false),
            ("--from hue --region vn", false),
            ("--seeds shop --mask mask.toml", false),
        ] {
            let words = format!("reeve tenant clone pr-1 {flags}");
            assert_eq!(
                crate::app::command().try_get_matches_from(words.split(' ')).is_ok(),
                is_valid,
                "{flags}"
            );
        }
    }
}
