//! `reeve db-login`: lists and revokes personal and read-only database logins.

use clap::{Args, Subcommand};
use reeve_client::v1::{self, ErrorReason};
use reeve_proto::paging;
use serde::Serialize;

use crate::args::dry_run::{self, DryRunArgs};
use crate::connect::personal;
use crate::failure::{Exit, Failure};
use crate::output::{self, Page, Show, col, cut, table, time, to_the_second, wide};
use crate::session::Session;

#[derive(Debug, Args)]
pub struct DbLogin {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the open logins
    #[command(after_help = "Examples:\n  reeve db-login ls\n  reeve db-login ls cho-ray -o wide")]
    Ls {
        /// List only this tenant's logins
        tenant: Option<String>,
    },
    /// End a login and its sessions
    #[command(
        after_help = "Examples:\n  reeve db-login revoke l_0123456789ab\n\nAnyone may end their own login. Operators and admins may end any login."
    )]
    Revoke {
        /// The login's id
        login: String,
        #[command(flatten)]
        trial: DryRunArgs,
    },
}

#[derive(Serialize)]
struct Logins {
    logins: Vec<Login>,
}

#[derive(Serialize)]
struct Login {
    id: String,
    tenant_id: String,
    slug: String,
    owner: String,
    access: &'static str,
    role: String,
    reason: String,
    create_time: String,
    expire_time: String,
    ready: bool,
    disabled_because: String,
}

#[derive(Serialize)]
struct Revoked {
    revoked: String,
}

impl From<v1::DatabaseLogin> for Login {
    fn from(wire: v1::DatabaseLogin) -> Login {
        let status = wire.status.unwrap_or_default();
        Login {
            id: wire.id,
            tenant_id: wire.tenant_id,
            slug: wire.slug,
            owner: wire.owner,
            access: if wire.read_write { "read-write" } else { "read-only" },
            role: wire.role,
            reason: wire.reason,
            create_time: time(wire.create_time),
            expire_time: time(wire.expire_time),
            ready: status.ready,
            disabled_because: status.disabled_because,
        }
    }
}

impl Show for Logins {
    fn page(&self) -> Page {
        let rows = self.logins.iter().map(|login| {
            let state = match (login.ready, login.disabled_because.is_empty()) {
                (true, _) => "ready",
                (false, true) => "pending",
                (false, false) => "disabled",
            };
            // Drop the scheme and the cluster's name.
            let owner = login.owner.splitn(4, '/').last().unwrap_or_default();
            let expires = to_the_second(&login.expire_time);
            let cells: [&str; 9] = [
                &login.id,
                &login.slug,
                owner,
                login.access,
                state,
                &expires,
                &login.reason,
                &login.role,
                &login.disabled_because,
            ];
            cells.map(str::to_owned).to_vec()
        });
        let head = ["ID", "TENANT", "OWNER", "ACCESS", "STATE", "EXPIRES"].map(col);
        let more = [cut("REASON"), wide("ROLE"), wide("DISABLED_BECAUSE")];
        table(head.into_iter().chain(more), rows).or("no open logins")
    }

    fn lines(&self) -> Vec<String> {
        output::lines(&self.logins)
    }

    fn names(&self) -> Vec<String> {
        self.logins.iter().map(|login| login.id.clone()).collect()
    }
}

impl Show for Revoked {
    fn page(&self) -> Page {
        Page::from(format!(
            "login {} is revoked; each server ends the login's sessions when it receives the revocation",
            self.revoked
        ))
    }
}

pub async fn run(args: DbLogin, session: &Session) -> Result<(), Failure> {
    match args.verb {
        Verb::Ls { tenant } => {
            let mut logins = list(session, tenant.unwrap_or_default()).await?;
            logins.sort_by(|a, b| (&a.slug, &a.create_time).cmp(&(&b.slug, &b.create_time)));
            session.print(&Logins { logins })
        }
        Verb::Revoke { login, trial } => {
            let revoked = login.trim().to_ascii_lowercase();
            revoke(session, &revoked, trial.dry_run).await?;
            match trial.dry_run {
                true => dry_run::print_result(
                    session,
                    format!("login {revoked} would be revoked"),
                    Revoked { revoked },
                ),
                false => session.print(&Revoked { revoked }),
            }
        }
    }
}

async fn list(session: &Session, tenant: String) -> Result<Vec<Login>, Failure> {
    let tenant = &tenant;
    let api = session.api()?;
    let listed = paging::all(|page_token| async move {
        let request = v1::ListLoginsRequest { page_size: 1_000, page_token, tenant: tenant.clone() };
        api.logins().list_logins(session.ask(request)).await
    })
    .await?;
    Ok(listed.logins.into_iter().map(Login::from).collect())
}

/// Ends a login. Tries `ReleaseLogin` first, which needs no permission but works only for the caller's own login.
/// Falls back to `RevokeLogin` for another user's login.
async fn revoke(session: &Session, id: &str, validate_only: bool) -> Result<(), Failure> {
    if !validate_only {
        match personal::release(session, id).await {
            Err(failure) if failure.reason == Some(ErrorReason::BadField) => {}
            released => return released,
        }
    }
    let all = list(session, String::new()).await?;
    let Some(login) = all.into_iter().find(|login| login.id == id) else {
        let failure = Failure::new(Exit::NotFound, format!("no open login {id}"), "it may have ended");
        return Err(failure.fix("`reeve db-login ls` lists the open ones"));
    };
    let request = session.ask(v1::RevokeLoginRequest {
        request_id: session.request_id(),
        tenant: login.tenant_id,
        login: login.id,
        validate_only,
    });
    session.api()?.logins().revoke_login(request).await?;
    Ok(())
}
