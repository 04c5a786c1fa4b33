//! `reeve login`: signs in with OIDC's device flow, and saves the session's certificate as a context.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use reeve_client::grpc::Api;
use reeve_client::{Credentials, KeyRequest, v1};
use reeve_convert::time;
use reeve_pki::{Certificate, Kind, Tuning, bundle};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::time::{Instant, sleep};

use crate::commands::console::open_browser;
use crate::commands::session::SignIn;
use crate::context_file::{self, Context, Contexts};
use crate::failure::{Exit, Failure};
use crate::files;
use crate::session::Session;

/// The default polling interval. Each `slow_down` response also lengthens the interval by this much (RFC 8628).
const INTERVAL: Duration = Duration::from_secs(5);

/// Sign in with your organization's identity provider
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve login --nodes n1.example:7400 --ca root.crt --name hospital\n  reeve login\n\nWithout --nodes and --ca, their values come from the context that --name names, or else from the current context.\nThe saved context becomes the current context. An enrolled identity is never replaced."
)]
pub struct Login {
    /// The context to write
    ///
    /// The default is the current context, if an earlier `reeve login` created that context. Otherwise a separate
    /// context is written.
    #[arg(long, value_name = "CONTEXT")]
    name: Option<String>,
    /// Print the URL of the sign-in page, but do not start a browser
    #[arg(long)]
    no_browser: bool,
}

/// The cluster to sign in to, and the place to save the session's certificate.
struct Target {
    name: String,
    nodes: Vec<String>,
    root_pem: String,
    dir: PathBuf,
}

pub async fn run(args: Login, session: &Session) -> Result<(), Failure> {
    let target = target(args.name, session)?;
    let connector = reeve_pki::connector::trusting(&target.root_pem);
    let connector =
        connector.map_err(|error| Failure::error("TLS could not be set up", error.to_string()))?;
    let api = Api::over(&target.nodes, &connector, &Tuning::default())?;
    let own = KeyRequest::generate()
        .map_err(|error| Failure::error("could not generate a key", error.to_string()))?;

    let request = session.ask(v1::StartDeviceSignInRequest {});
    let started = api.identities().start_device_sign_in(request).await?.into_inner();
    session.print_warning(&format!("Open {} and confirm the code {}", started.url, started.user_code));
    if !args.no_browser {
        open_browser(&started.url, session);
    }
    let finished = wait(&api, &started, &own, session).await?;

    let roots = bundle::updated(&target.root_pem, &finished.certificate_chain_pem);
    Credentials::from_pem(&finished.certificate_chain_pem, &own.key_pem, &roots).map_err(|error| {
        Failure::error("the certificate that the registry issued cannot be used", error.to_string())
    })?;
    let [cert, key, ca] = files_of(&target.dir);
    // Write the certificate first, so that an interrupted login can be repeated. A login overwrites existing files
    // only if the folder holds a certificate from an earlier login.
    for (path, text) in [
        (&cert, finished.certificate_chain_pem.as_str()),
        (&key, own.key_pem.as_str()),
        (&ca, roots.as_str()),
    ] {
        files::write_secret(path, text).map_err(|error| {
            Failure::error(format!("{} was not written", path.display()), error.to_string())
        })?;
    }
    context_file::write(&target.name, &finished.api_addresses, &ca, &cert, &key)?;
    session.print_note(&format!("{} is the current context", target.name));
    session.print(&SignIn::from(finished.session.unwrap_or_default()))
}

/// Polls until the user has confirmed or refused the sign-in, or until the code expires.
async fn wait(
    api: &Api,
    started: &v1::StartDeviceSignInResponse,
    own: &KeyRequest,
    session: &Session,
) -> Result<v1::FinishDeviceSignInResponse, Failure> {
    let mut interval = started.interval.as_ref().and_then(time::length).unwrap_or(INTERVAL);
    let ttl = started.ttl.as_ref().and_then(time::length).unwrap_or_default();
    let deadline = Instant::now() + ttl.min(session.wait_timeout());
    while Instant::now() < deadline {
        sleep(interval).await;
        let request = session.ask(v1::FinishDeviceSignInRequest {
            token: started.token.clone(),
            csr_pem: own.csr_pem.clone(),
        });
        let answer = api.identities().finish_device_sign_in(request).await?.into_inner();
        if answer.session.is_some() {
            return Ok(answer);
        }
        if answer.slow_down {
            interval += INTERVAL;
        }
    }
    let failure = Failure::new(Exit::TimedOut, "you are not signed in", "the code was not confirmed in time");
    Err(failure.fix("run `reeve login` again"))
}

fn target(name: Option<String>, session: &Session) -> Result<Target, Failure> {
    let path = context_file::path()?;
    let contexts = Contexts::load(&path)?.contexts;
    let current = session.context().ok();
    let name = match (name, &current) {
        (Some(name), _) => name,
        (None, Some((name, context))) if is_from_login(&context.cert) => name.clone(),
        (None, Some((name, _))) => format!("{name}-sso"),
        (None, None) => session.flags().context.clone().unwrap_or_else(|| "sso".to_owned()),
    };
    if Path::new(&name).file_name().is_none_or(|last| last != name.as_str()) {
        return Err(Failure::usage(
            format!("{name:?} cannot name a context"),
            "a context's name must also be a valid folder name",
        ));
    }
    let dir = path.with_file_name(&name);
    let [cert, key, ca] = files_of(&dir);
    let replaced = contexts.get(&name);
    let has_files = cert.exists() || key.exists() || ca.exists();
    if (has_files && !is_from_login(&cert)) || replaced.is_some_and(|context| !is_from_login(&context.cert)) {
        let what = format!("context {name} was not replaced");
        let why = format!(
            "the context or the folder {} holds an identity that is not from `reeve login`",
            dir.display()
        );
        return Err(Failure::usage(what, why).fix("choose another --name"));
    }
    let known: Option<&Context> = replaced.or(current.as_ref().map(|(_, context)| context));
    let nodes = match session.nodes() {
        [] => known.map(|context| context.nodes.clone()),
        given => Some(given.to_vec()),
    };
    let root = session.flags().ca.as_ref().or(known.map(|context| &context.ca));
    let Some((nodes, root)) = nodes.zip(root) else {
        let failure =
            Failure::usage("no cluster is selected", "a first sign-in needs a node and the root certificate");
        return Err(failure.fix("ask an admin for both, and pass --nodes host:port --ca FILE"));
    };
    let root_pem = fs::read_to_string(root)
        .map_err(|error| Failure::error(format!("{} cannot be read", root.display()), error.to_string()))?;
    Ok(Target { name, nodes, root_pem, dir })
}

/// The paths of the certificate, its key and the root certificate.
fn files_of(dir: &Path) -> [PathBuf; 3] {
    ["client.crt", "client.key", "root.crt"].map(|name| dir.join(name))
}

fn is_from_login(cert: &Path) -> bool {
    let leaf = CertificateDer::from_pem_file(cert).ok();
    let id = leaf.and_then(|leaf| Certificate::read(&leaf).ok()?.spiffe().ok());
    id.is_some_and(|id| matches!(id.kind(), Kind::Sso(_)))
}
