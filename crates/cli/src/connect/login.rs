//! Fetches a tenant's addresses, password and CA certificate from the registry.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use reeve_client::v1::watch_response::Event;
use reeve_client::v1::{self, ErrorReason, read_level};
use reeve_domain::ids::TenantId;
use reeve_domain::tenant::credential::readers::SAVED_PREFIX;
use reeve_pki::server_ca::Verify;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::Target;
use crate::args::claim;
use crate::context_file::{self, Contexts, sql_context};
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::shell_word;
use crate::session::{GlobalArgs, NodesArgs, Session};

/// Everything that a driver needs to connect.
pub(crate) struct Login {
    /// Host and port of the primary, then of its standbys.
    pub servers: Vec<(String, u32)>,
    pub database: String,
    pub user: String,
    pub password: Zeroizing<String>,
    pub ca_file: PathBuf,
    pub verify: Verify,
}

/// What a password is fetched for.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// One session, which starts now.
    Session,
    /// A URL, which the user may save.
    Url,
}

pub(crate) async fn fetch(session: &Session, target: &Target, purpose: Purpose) -> Result<Login, Failure> {
    let sql = sql_session(session);
    if let Some(sql) = &sql {
        reeve_installer::sql_identity::replace_if_expired(session, &sql.meant()?).await?;
    }
    let login = fetch_as(session, sql.as_ref(), target, purpose).await?;
    // Certificates are normally renewed after a command ends, but psql will replace this process before then. So
    // renew the certificates of both sessions here. Skip a certificate that has already expired.
    for used in sql.iter().chain([session]).filter(|used| used.api().is_ok()) {
        used.renew().await.unwrap_or_else(|warning| session.print_note(&warning));
    }
    Ok(login)
}

async fn fetch_as(
    session: &Session,
    sql: Option<&Session>,
    target: &Target,
    purpose: Purpose,
) -> Result<Login, Failure> {
    let Some(sql) = sql else {
        return match read(session, target, purpose).await {
            Err(failure) if failure.reason == Some(ErrorReason::PermissionDenied) => {
                Err(needs_service_identity(session, target, failure).await)
            }
            other => other,
        };
    };
    read(sql, target, purpose).await.map_err(|failure| match failure.exit {
        // The `-sql` context may lack access to this tenant. Name that context in the error, because the user did not
        // choose it.
        Exit::Auth | Exit::NotFound => {
            let name = sql.flags().context.as_deref().unwrap_or_default();
            failure.doing(format!("context {name} cannot connect to {}", target.tenant))
        }
        _ => failure,
    })
}

/// Returns a session for the `-sql` context, if that context exists. Returns `None` if the user passed `--cert`,
/// `--key` or `--ca`, or if the `-sql` context belongs to another cluster.
fn sql_session(session: &Session) -> Option<Session> {
    let flags = session.flags();
    if flags.cert.is_some() || flags.key.is_some() || flags.ca.is_some() {
        return None;
    }
    let (name, own) = session.context().ok()?;
    let name = sql_context(&name);
    let sql = Contexts::load(&context_file::path().ok()?).ok()?.contexts.remove(&name)?;
    // The two contexts belong to the same cluster if they share a root certificate. Their CA files need not be equal,
    // because during a CA rotation one file may hold both roots and the other file only one.
    let (own, theirs) = (fs::read_to_string(own.ca).ok()?, fs::read_to_string(sql.ca).ok()?);
    let is_shared = |root: &reeve_pki::Certificate| reeve_pki::bundle::has_pin(&theirs, &root.spki);
    if own.trim() != theirs.trim() && !reeve_pki::bundle::certificates(&own).iter().any(is_shared) {
        return None;
    }
    let globals = GlobalArgs { context: Some(name), ..flags.clone() };
    let nodes = session.meant().ok()?.nodes;
    Some(Session::new(globals, NodesArgs { nodes }))
}

/// How clients verify the tenant's server. Returns `None` if the caller cannot resolve the tenant.
pub(crate) async fn verification(session: &Session, target: &Target) -> Option<Verify> {
    resolve(session, target).await.ok().map(|resolution| Verify::of(&resolution.server_ca_pem))
}

async fn resolve(session: &Session, target: &Target) -> Result<v1::Resolution, Failure> {
    match TenantId::parse(&target.tenant) {
        Ok(_) => resolve_id(session, target).await,
        Err(_) => resolve_claim(session, target).await,
    }
}

async fn read(session: &Session, target: &Target, purpose: Purpose) -> Result<Login, Failure> {
    let resolution = resolve(session, target).await?;
    let Some(primary) = &resolution.write else {
        let what = format!("{} has no database server to connect to", resolution.slug);
        let fix = format!("`reeve tenant status {}` says why", resolution.slug);
        return Err(Failure::new(Exit::Conflict, what, "it is not serving").fix(fix));
    };
    let servers = reeve_cli_core::servers::primary_first(primary, &resolution).into_iter();
    let ca_file = store_ca(&resolution.server_ca_pem)?;
    let credential = read_credential(session, &resolution.tenant_id, purpose).await?;
    Ok(Login {
        servers: servers.map(|server| (server.host.clone(), server.port)).collect(),
        database: resolution.database.clone(),
        user: credential.role,
        password: Zeroizing::new(credential.password),
        ca_file,
        verify: Verify::of(&resolution.server_ca_pem),
    })
}

/// Returns the tenant's id or slug, for calls that do not accept a domain. A domain is resolved to the tenant's id.
pub(crate) async fn id_or_slug(session: &Session, target: &Target) -> Result<String, Failure> {
    match TenantId::parse(&target.tenant).is_ok() || reeve_domain::values::Slug::parse(&target.tenant).is_ok()
    {
        true => Ok(target.tenant.clone()),
        false => Ok(resolve_claim(session, target).await?.tenant_id),
    }
}

async fn resolve_claim(session: &Session, target: &Target) -> Result<v1::Resolution, Failure> {
    let selector = claim::selector(&target.tenant)?;
    let request = v1::ResolveRequest {
        claim: Some(reeve_convert::claim(selector.claim())),
        network: target.network.clone(),
        // Read linearizably, because a follower may not yet have a tenant that was created a moment ago.
        read: Some(v1::ReadLevel { level: Some(read_level::Level::Linearizable(Default::default())) }),
        ..Default::default()
    };
    let response = session.api()?.resolver().resolve(session.ask(request)).await?;
    response.into_inner().resolution.ok_or_else(|| not_found(target))
}

/// Resolves a tenant id by searching the initial listing of a watch. There is no direct call for this: `Resolve` takes
/// no ids, and a service is not allowed to call `GetTenant`.
async fn resolve_id(session: &Session, target: &Target) -> Result<v1::Resolution, Failure> {
    let request = v1::WatchRequest { network: target.network.clone(), ..Default::default() };
    let response = session.api()?.resolver().watch(session.ask(request)).await?;
    let mut stream = response.into_inner();
    while let Some(message) = stream.message().await? {
        match message.event {
            Some(Event::Initial(found)) if found.tenant_id == target.tenant => return Ok(found),
            Some(Event::InitialDone(_)) => break,
            _ => {}
        }
    }
    Err(not_found(target))
}

fn not_found(target: &Target) -> Failure {
    Failure::new(Exit::NotFound, format!("no tenant {}", target.tenant), "")
        .fix("`reeve tenant ls` lists the tenants that you may see")
}

/// Reads the password, and immediately reports to the registry that this process no longer uses the password.
///
/// A password rotation waits for such a report from every client that has read the old password. This process cannot
/// report later, because by the next rotation it will have exited or been replaced by psql.
async fn read_credential(
    session: &Session,
    tenant_id: &str,
    purpose: Purpose,
) -> Result<v1::GetCredentialResponse, Failure> {
    let mut resolver = session.api()?.resolver();
    let prefix = match purpose {
        Purpose::Session => "cli-",
        Purpose::Url => SAVED_PREFIX,
    };
    let instance = format!("{prefix}{}", uuid::Uuid::new_v4().simple());
    let request = v1::GetCredentialRequest {
        tenant_id: tenant_id.to_owned(),
        instance: instance.clone(),
        ..Default::default()
    };
    let credential = resolver.get_credential(session.ask(request)).await?.into_inner();
    let release = v1::AcknowledgeCredentialRequest {
        tenant_id: tenant_id.to_owned(),
        version: credential.version + 1,
        instance,
    };
    if let Err(status) = resolver.acknowledge_credential(session.ask(release)).await {
        session.print_note(&format!(
            "warning: the next `reeve secret rotate` of this tenant will wait for its whole grace period: {}",
            status.message()
        ));
    }
    Ok(credential)
}

/// Stores the server's CA certificate next to the context file. The file's name is a hash of the certificate. A new
/// certificate therefore gets a new file, and URLs that refer to the old file are not affected.
pub(crate) fn store_ca(pem: &str) -> Result<PathBuf, Failure> {
    let name = format!("{}.crt", hex::encode(&Sha256::digest(pem)[..8]));
    let path = context_file::path()?.with_file_name("server-ca").join(name);
    let store = || {
        if !fs::read(&path).is_ok_and(|stored| stored == pem.as_bytes()) {
            files::write_secret(&path, pem)?;
            // Let all users read the certificate. It is public, and the application may run as another user.
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644))?;
        }
        fs::canonicalize(&path)
    };
    store().map_err(|error| {
        let what = format!("the CA certificate cannot be written to {}", path.display());
        Failure::error(what, error.to_string()).fix("make that folder writable, or set REEVE_CONFIG")
    })
}

/// Rewrites a permission error to explain that only a service identity may read the password. The fix lists the
/// commands that create such an identity.
async fn needs_service_identity(session: &Session, target: &Target, refusal: Failure) -> Failure {
    let person = principal_name(session).await.unwrap_or_else(|| "my".to_owned());
    let slug = match resolve_claim(session, target).await {
        Ok(resolution) => resolution.slug,
        Err(_) => target.tenant.clone(),
    };
    let nodes = session.meant().map(|meant| meant.nodes.join(",")).unwrap_or_default();
    let (new_context, last) = match session.context() {
        Ok((name, _)) if session.flags().cert.is_none() => (sql_context(&name), String::new()),
        _ => ("sql".to_owned(), format!("\n    reeve psql {slug} --context sql")),
    };
    let [nodes, new_context] = [nodes, new_context].map(shell_word);
    let fix = format!(
        "use a login of your own, with --read-only or --read-write and --reason. Or get a service \
         identity: an admin runs the first command (omit --tenant to allow all tenants), and you run the rest\n    \
         reeve cluster join-token --role service --name {person}-sql --tenant {slug} --out sql.token\n    \
         reeve cluster enroll --token-file sql.token --nodes {nodes} --name {new_context}{last}"
    );
    Failure {
        what: format!("you may not read the password of {slug}"),
        why: "only service identities may read tenants' passwords; admins and operators may not".to_owned(),
        fix,
        ..refusal
    }
}

async fn principal_name(session: &Session) -> Option<String> {
    let request = session.ask(v1::WhoAmIRequest {});
    let response = session.api().ok()?.access().who_am_i(request).await.ok()?;
    let id = response.into_inner().principal?.id;
    id.rsplit('/').next().map(str::to_owned)
}
