//! Python and Node clients send no password to a database whose certificate has the wrong host or CA.

use std::time::SystemTime;

use anyhow::{Result, ensure};
use reeve_interop::{Language, Program, TestFleet, Toolchain};
use reeve_pki::ca;
use tokio::net::{TcpListener, TcpStream};

use super::{DOMAIN, connection_args, service_config};

/// A second loopback address, which is not in any certificate.
const OTHER_HOST: &str = "127.0.0.2";

/// Checks that a database gets no password if its certificate has the wrong host or an untrusted root.
pub(super) async fn verifies(world: &TestFleet, tools: &Toolchain, language: Language) -> Result<()> {
    let port = world.fleet.postgres("vn-1")?.advertised_port();
    let detour = TcpListener::bind((OTHER_HOST, 0)).await?;
    let (other_port, root) = (detour.local_addr()?.port(), world.identities().join("other.crt"));
    std::fs::write(&root, ca::root("elsewhere", SystemTime::now())?.cert_pem)?;
    let leading = tokio::spawn(async move {
        while let Ok((mut from, _)) = detour.accept().await {
            let mut to = TcpStream::connect(("127.0.0.1", port)).await?;
            // Either side may close the connection, so ignore errors.
            let _ = tokio::io::copy_bidirectional(&mut from, &mut to).await;
        }
        std::io::Result::Ok(())
    });
    let mut command = tools.command(language, "walls");
    command.args(connection_args(world, language, &world.identity("ehr"), &service_config()));
    command.args([DOMAIN, OTHER_HOST, &other_port.to_string()]).arg(root);
    let output = Program::start(command)?.leave().await?;
    leading.abort();
    let line_for = |what: &str| output.iter().find(|line| line["what"] == what);
    let refused = |what: &str, why: &str| {
        let line = line_for(what).filter(|line| line["event"] == "refused");
        line.is_some_and(|line| line["told"].as_str().is_some_and(|line_for| line_for.contains(why)))
    };
    ensure!(
        line_for("nothing").is_some_and(|line| line["event"] == "let in")
            && refused("host", "does not match")
            && refused("root", "is not the one named with the credential"),
        "{language:?}: {output:?}"
    );
    Ok(())
}
