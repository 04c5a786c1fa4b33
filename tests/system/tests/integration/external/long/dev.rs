//! Tests `reeve dev` on an external server after a killed run, and with a persisted fleet.

use anyhow::{Result, ensure};
use reeve_local::provider::{Options, Provider};

use crate::external::dev::{CREATE, INSERT, SELECT, User, expect, laptop};

#[tokio::test]
async fn what_a_killed_run_left_can_be_cleaned_up_without_touching_a_running_fleet() -> Result<()> {
    let options = Options { trust: true, ..Default::default() };
    let server = laptop(options).await?;
    let before = server.objects().await?;
    let user = User::new()?;
    let flag = format!("--postgres postgres://admin@127.0.0.1:{}", server.postgres().port());
    let killed = user.start(&flag)?;
    expect(&killed.output(), &["WARNING: the server asks for no password"])?;
    user.run(CREATE)?;
    let tenant = server.sql("postgres", "SELECT datname FROM pg_database ORDER BY oid DESC LIMIT 1").await?;
    killed.kill()?;

    let next = user.start(&flag)?;
    let clean = format!("reeve dev {flag} --clean");
    expect(&next.output(), &["an earlier run left", &tenant, "--clean"])?;
    user.run(&format!("{CREATE} && {INSERT}"))?;
    expect(&user.run(&clean)?, &["verified that none is left"])?;
    ensure!(!server.objects().await?.iter().any(|line| line.contains(&tenant)), "{tenant} is left");
    expect(&user.run(&clean)?, &["nothing to remove"])?;
    expect(&user.run(SELECT)?, &["Lan"])?;
    next.interrupt()?;
    assert_eq!(server.objects().await?, before);
    Ok(())
}

#[tokio::test]
async fn a_persisted_fleet_restarts_on_a_tls_server_without_a_superuser() -> Result<()> {
    let (server, other) =
        tokio::try_join!(Provider::start(Options::default()), Provider::start(Options::default()))?;
    let before = server.objects().await?;
    let user = User::new()?;
    let flag = format!("--postgres {}", verified_url(&server)?);
    let first = user.start(&format!("{flag} --persist fleet"))?;
    ensure!(!first.output().contains("forwarder"), "{}", first.output());
    user.run(&format!("{CREATE} && {INSERT}"))?;
    let output = first.interrupt()?;
    expect(&output, &["databases and roles stay"])?;
    ensure!(!output.contains(&server.password()?), "{output}");
    user.run(&format!("! grep -r {} fleet dev-runs", server.password()?))?;

    expect(&user.run(&format!("reeve dev {flag} --clean"))?, &["nothing to remove"])?;
    user.refused("--persist fleet", 2, "was started with --postgres")?;
    let elsewhere = format!("--postgres {} --persist fleet", verified_url(&other)?);
    user.refused(&elsewhere, 1, "has none of this fleet's databases")?;

    let second = user.start(&format!("{flag} --persist fleet"))?;
    expect(&user.run(SELECT)?, &["Lan"])?;
    second.interrupt()?;
    user.run("cp -a fleet copy")?;
    user.refused(&format!("{flag} --persist copy"), 2, "moved or copied from")?;
    user.run("mv fleet moved")?;
    user.refused(&format!("{flag} --persist moved"), 2, "moved or copied from")?;
    user.refused(&format!("{flag} --clean"), 2, "add --force")?;
    expect(
        &user.run(&format!("rm -r moved && reeve dev {flag} --clean --force"))?,
        &["verified that none is left"],
    )?;
    assert_eq!(server.objects().await?, before);
    Ok(())
}

fn verified_url(server: &Provider) -> Result<String> {
    let (address, password) = (server.address(), server.password()?);
    let (port, ca) = (address.port, address.ca_file.display());
    Ok(format!("postgres://admin:{password}@127.0.0.1:{port}?sslrootcert={ca}"))
}
