//! `reeve cluster enroll`: exchanges a join token for a certificate and a context.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Args;
use reeve_client::{Credentials, JoinToken, KeyRequest, join};
use reeve_domain::machine::frozen_text::OIDC;
use reeve_pki::Kind;
use serde::Serialize;

use crate::context_file::{self, Context, Contexts};
use crate::failure::Failure;
use crate::files;
use crate::output::{Page, Show, pairs};
use crate::session::{GlobalArgs, NodesArgs, Session};

/// Exchange a join token for a certificate, and save it as a context
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  reeve cluster enroll --token-file vera.token --nodes n1.example:7400 --name hospital\n  reeve cluster enroll --token-file kiosk.token --name kiosk --dir /etc/kiosk\n\nWithout --nodes, the nodes of the context NAME or of the current context are used.\nA person's context always becomes the current context. A service's context does so only if no context is current."
)]
pub struct Enroll {
    /// The file that holds the token; a file keeps the token off the command line
    #[arg(long, value_name = "FILE")]
    token_file: PathBuf,
    /// The file with a JWT, for an enrollment token that requires one
    #[arg(long, env = "REEVE_OIDC_TOKEN_FILE", value_name = "FILE")]
    oidc_token_file: Option<PathBuf>,
    /// The context to write
    #[arg(long, value_name = "CONTEXT")]
    name: String,
    /// Folder for the certificate and key; by default next to the context file
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Serialize)]
struct EnrollResult {
    principal_id: String,
    cluster: String,
    context: String,
    nodes: Vec<String>,
    cert: PathBuf,
}

impl Show for EnrollResult {
    fn page(&self) -> Page {
        pairs([
            ("you are", self.principal_id.clone()),
            ("cluster", self.cluster.clone()),
            ("context", self.context.clone()),
            ("nodes", self.nodes.join(", ")),
            ("certificate", self.cert.display().to_string()),
        ])
    }
}

pub async fn run(args: Enroll, session: &Session) -> Result<(), Failure> {
    let seeds = &seeds(session, &args.name)?;
    let token = read_token(&args.token_file)?;
    let dir = match args.dir {
        Some(dir) => dir,
        None => context_file::path()?.with_file_name(&args.name),
    };
    let enrolled = enroll_into(&dir, seeds, &token, args.oidc_token_file.as_deref()).await?;
    let identity = &enrolled.identity;
    let [cert, key, ca] = files_of(&dir);
    // An address that no node advertises may be a tunnel or a load balancer, and the only way to the cluster.
    let others = seeds.iter().filter(|seed| !enrolled.nodes.contains(seed));
    let nodes: Vec<String> = others.chain(&enrolled.nodes).cloned().collect();
    let context = Context::new(&nodes, &ca, &cert, &key)?;
    let (name, is_current) = save_context(args.name, context, identity.credentials.spiffe().kind())?;
    remove_request(&dir)?;
    session.print_note(&match is_current {
        true => format!("{name} is the current context"),
        false => format!("the current context is unchanged; use this one with --context {name}"),
    });
    session.print(&EnrollResult {
        principal_id: enrolled.principal_id,
        cluster: identity.cluster.clone(),
        context: name,
        nodes,
        cert,
    })
}

/// Returns a session for a service, configured by the environment variables that the client libraries use. Enrolls the
/// service first if necessary. Returns `None` if the variables are not set, or if the command's flags choose an
/// identity.
pub(crate) async fn service_from_environment(session: &Session) -> Result<Option<Session>, Failure> {
    let flags = session.flags();
    let (token, token_file) = (variable("REEVE_JOIN_TOKEN"), variable("REEVE_JOIN_TOKEN_FILE"));
    let is_wanted = token.is_some() || token_file.is_some() || variable("REEVE_IDENTITY").is_some();
    if !is_wanted || flags.context.is_some() || flags.cert.is_some() {
        return Ok(None);
    }
    let required = |name: &str| {
        variable(name).ok_or_else(|| {
            Failure::usage(format!("{name} is not set"), "a service needs it to reach the registry")
        })
    };
    let dir = PathBuf::from(required("REEVE_IDENTITY")?);
    let nodes: Vec<String> = match session.nodes() {
        [] => required("REEVE_NODES")?.replace(',', " ").split_whitespace().map(str::to_owned).collect(),
        given => given.to_vec(),
    };
    let [cert, key, ca] = files_of(&dir);
    if !cert.exists() || is_over(&dir) || dir.join("client.csr").exists() {
        let token = match (token, token_file) {
            (None, Some(file)) => read_token(Path::new(&file))?,
            _ => JoinToken::parse(&required("REEVE_JOIN_TOKEN")?)
                .map_err(|error| Failure::usage("REEVE_JOIN_TOKEN is not valid", error.to_string()))?,
        };
        let oidc_file = variable("REEVE_OIDC_TOKEN_FILE").map(PathBuf::from);
        enroll_into(&dir, &nodes, &token, oidc_file.as_deref()).await?;
        remove_request(&dir)?;
    }
    let flags = GlobalArgs { cert: Some(cert), key: Some(key), ca: Some(ca), ..flags.clone() };
    Ok(Some(Session::new(flags, NodesArgs { nodes })))
}

/// Reads an environment variable. An empty variable counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Enrolls with `token`, then writes the identity's files to `dir`. The signing request stays on disk until
/// [`remove_request`] is called, so a retry can send the same request with the same token.
async fn enroll_into(
    dir: &Path,
    nodes: &[String],
    token: &JoinToken,
    oidc_file: Option<&Path>,
) -> Result<join::Enrolled, Failure> {
    let oidc_token = oidc_file.map_or(Ok(String::new()), files::read_text)?;
    refuse_foreign_certificates(dir, token)?;
    let enrolled = join::enroll_with_oidc(nodes, token, &oidc_token, &request(dir)?).await;
    let enrolled = enrolled.map_err(|error| match error.to_string().contains(OIDC) {
        true => Failure::from(error)
            .fix("ask an admin to compare the JWT with the output of `reeve enrollment-token ls -o yaml`"),
        false => error.into(),
    })?;
    let [cert, _, ca] = files_of(dir);
    keep(&ca, &enrolled.identity.root_pem)?;
    keep(&cert, &enrolled.identity.chain_pem)?;
    Ok(enrolled)
}

fn remove_request(dir: &Path) -> Result<(), Failure> {
    let csr = dir.join("client.csr");
    fs::remove_file(&csr).map_err(|error| wrote(&csr, &error))
}

/// The nodes to contact: from --nodes, or else from the existing context `name`, or else from the current context.
fn seeds(session: &Session, name: &str) -> Result<Vec<String>, Failure> {
    // Read the context file even if --nodes is given, so that a broken file is reported before the token is used.
    let replaced = Contexts::load(&context_file::path()?)?.contexts.remove(name);
    if !session.nodes().is_empty() {
        return Ok(session.nodes().to_vec());
    }
    let known = replaced.or_else(|| session.context().ok().map(|(_, current)| current));
    known.map(|context| context.nodes).ok_or_else(|| {
        let why = "the token holds no node address, and no context has one";
        Failure::usage("no registry node is known", why).fix("name a node with --nodes host:port")
    })
}

/// Saves the context. Returns the name under which it was saved, and whether it is the current context. A service's
/// context never overwrites a person's context: if the names clash, the service's name is appended to `name`.
fn save_context(mut name: String, context: Context, kind: &Kind) -> Result<(String, bool), Failure> {
    let path = context_file::path()?;
    let mut contexts = Contexts::load(&path)?;
    let is_person = |context: &Context| {
        let held = Credentials::from_files(&context.cert, &context.key, &context.ca);
        held.is_ok_and(|held| matches!(held.spiffe().kind(), Kind::Person(_)))
    };
    if let Kind::Service(service) = kind {
        while contexts.contexts.get(&name).is_some_and(is_person) {
            name = format!("{name}-{service}");
        }
        contexts.current.get_or_insert_with(|| name.clone());
    } else {
        contexts.current = Some(name.clone());
    }
    contexts.contexts.insert(name.clone(), context);
    contexts.save(&path)?;
    let is_current = contexts.current.as_ref() == Some(&name);
    Ok((name, is_current))
}

fn read_token(file: &Path) -> Result<JoinToken, Failure> {
    let what = || format!("{} does not hold a valid join token", file.display());
    let text = files::read_text(file)?;
    let bad = |error: &dyn std::fmt::Display| {
        Failure::usage(what(), error.to_string()).fix("ask an admin for a new join token")
    };
    JoinToken::parse(&text).map_err(|error| bad(&error))
}

/// Fails if enrolling would overwrite unrelated certificates in `dir`. Checks nothing if `dir` holds a private key,
/// because [`request`] then decides whether the existing identity may be replaced.
fn refuse_foreign_certificates(dir: &Path, token: &JoinToken) -> Result<(), Failure> {
    let [cert, key, ca] = files_of(dir);
    if key.exists() {
        return Ok(());
    }
    let is_our_root =
        |pem: &[u8]| token.pins().any(|pin| reeve_pki::bundle::has_pin(&String::from_utf8_lossy(pem), &pin));
    files::ensure_replaceable(&ca, "this cluster's root certificate", is_our_root)
        .map_err(|error| wrote(&ca, &error))?;
    // If the folder holds this cluster's root certificate, a client certificate in the folder is left over from an
    // earlier identity and may be replaced.
    files::ensure_replaceable(&cert, "part of an identity", |_| ca.exists())
        .map_err(|error| wrote(&cert, &error))
}

/// The paths of the client certificate, its key and the root certificate.
fn files_of(dir: &Path) -> [PathBuf; 3] {
    ["client.crt", "client.key", "root.crt"].map(|name| dir.join(name))
}

/// Whether the certificate in `dir` has expired. False if it cannot be read.
fn is_over(dir: &Path) -> bool {
    let [cert, key, ca] = files_of(dir);
    let held = Credentials::from_files(&cert, &key, &ca);
    held.is_ok_and(|held| held.not_after() <= SystemTime::now())
}

/// Returns a key and its signing request. Both are saved before use, so that a retry after a lost response reuses them.
fn request(dir: &Path) -> Result<KeyRequest, Failure> {
    let (key, csr) = (dir.join("client.key"), dir.join("client.csr"));
    if let (Ok(key_pem), Ok(csr_pem)) = (fs::read_to_string(&key), fs::read_to_string(&csr)) {
        return Ok(KeyRequest { key_pem: key_pem.into(), csr_pem });
    }
    if is_over(dir) {
        // Remove the old key first, so that a crash cannot leave it paired with the new request.
        fs::remove_file(&key).map_err(|error| wrote(&key, &error))?;
    }
    if key.exists() {
        let failure = Failure::usage(
            format!("{} already exists", key.display()),
            "the identity in it would be overwritten",
        );
        return Err(failure.fix("name another folder with --dir"));
    }
    let own = KeyRequest::generate()
        .map_err(|error| Failure::error("could not generate a key", error.to_string()))?;
    keep(&csr, &own.csr_pem)?;
    keep(&key, &own.key_pem)?;
    Ok(own)
}

fn keep(path: &Path, text: &str) -> Result<(), Failure> {
    files::write_secret(path, text).map_err(|error| wrote(path, &error))
}

fn wrote(path: &Path, error: &std::io::Error) -> Failure {
    Failure::error(format!("{} was not written", path.display()), error.to_string())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use reeve_pki::{Issuer, SpiffeId, Usage, ca};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Writes an identity that was enrolled a day ago.
    fn enrolled(dir: &Path, ttl: Duration) {
        let (founded, then) = (SystemTime::now() - 240 * HOUR, SystemTime::now() - 24 * HOUR);
        let root = ca::root("hospital", founded).unwrap();
        let issuing = ca::issuing(&root, "hospital", founded).unwrap();
        let issuer = Issuer::new(&issuing.cert_pem, &issuing.key_pem, &root.cert_pem).unwrap();
        let own = KeyRequest::generate().unwrap();
        let who = SpiffeId::parse("spiffe://hospital/person/vera").unwrap();
        let issued = issuer.issue(&own.csr_pem, &who, &Usage::Client, ttl, then);
        let [cert, key, ca] = files_of(dir);
        keep(&cert, &issued.unwrap().chain_pem).unwrap();
        keep(&key, &own.key_pem).unwrap();
        keep(&ca, &root.cert_pem).unwrap();
    }

    #[test]
    fn an_expired_identity_can_enroll_again_in_the_same_folder() {
        for (ttl, has_ended) in [(8 * HOUR, true), (48 * HOUR, false)] {
            let dir = tempfile::tempdir().unwrap();
            enrolled(dir.path(), ttl);
            let [_, key, _] = files_of(dir.path());
            let before = fs::read_to_string(&key).unwrap();
            assert_eq!(request(dir.path()).is_ok(), has_ended, "{ttl:?}");
            assert_eq!(fs::read_to_string(&key).unwrap() != before, has_ended, "{ttl:?}");
        }
    }

    #[test]
    fn a_retry_reuses_the_key_and_an_existing_identity_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let first = request(dir.path()).unwrap();
        let second = request(dir.path()).unwrap();
        assert_eq!(first.csr_pem, second.csr_pem);
        assert_eq!(*first.key_pem, *second.key_pem);
        fs::remove_file(dir.path().join("client.csr")).unwrap();
        let refused = request(dir.path()).unwrap_err();
        assert!(refused.to_string().contains("name another folder"), "{refused}");
    }

    #[test]
    fn a_file_without_a_token_is_named_in_the_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("vera.token");
        assert!(read_token(&file).is_err());
        fs::write(&file, "jt_short").unwrap();
        let refused = read_token(&file).unwrap_err().to_string();
        assert!(refused.contains("vera.token does not hold a valid join token"), "{refused}");
    }
}
