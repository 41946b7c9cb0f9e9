//! The files of `record-site.sh`. Caddy on h1 serves a domain. Bob has joined, Cat is invited, and Eve was removed.

use std::{fs, net::IpAddr};

use anyhow::Result;
use demo::programs::Released;
use tests::Stage;

use super::{
    cli::{self, expect, expect_with, run},
    recorded,
    recording::{listen_address, relocate, take_turn, unpack},
};

tests::for_each_recording!(from level 4: setup_keeps_its_site_and_people);

async fn setup_keeps_its_site_and_people(release: Released) -> Result<()> {
    // The stand-in for `ssh` starts the agents. The stage only provides a folder, and kills them at the end.
    let stage = Stage::headless(1, "")?;
    unpack(&recorded(release, "site.tar.gz"), stage.dir())?;
    for person in ["bob", "eve"] {
        relocate(&stage.dir().join(person).join("deployinator/fleets/released.json"), stage.dir())?;
    }
    let first = listen_address(&read(&stage, "h1/etc/deployinator/10-host.toml")?)?;
    let _turn = take_turn(first).await?;
    expect(&stage, "setup root@h1", (0, "https://shop.localhost, through Caddy on h1")).await?;

    check_people(&stage).await?;
    add_host(&stage, first.ip()).await?;

    run(&stage, "setup --service web --no-domain").await?;
    assert!(!stage.dir().join("h1/etc/deployinator/45-https-web.toml").exists());
    assert!(
        !stage.dir().join("h1/etc/caddy").exists(),
        "setup does not recognise the Caddy that it installed"
    );
    // The agents must release their addresses before the turn ends.
    drop(stage);
    Ok(())
}

async fn check_people(stage: &Stage) -> Result<()> {
    let join =
        |name| format!("people join config/deployinator/setup/released/people/{name}/released-{name}.json");
    expect(stage, "people list", (0, "bob: deployer of web; certificate until")).await?;
    expect_as(stage, "bob", "whoami", (0, "deployer")).await?;
    expect_as(stage, "eve", "status", (5, "banned")).await?;
    expect_as(stage, "cat", &join("cat"), (0, "your certificate as cat")).await?;
    expect_as(stage, "cat", "whoami", (0, "operator")).await?;

    run(stage, "people remove cat --reason left").await?;
    assert!(!stage.dir().join("h1/etc/deployinator/25-person-cat.toml").exists());

    let certificate = || read(stage, "bob/deployinator/credentials/released/tls.crt");
    let before = certificate()?;
    run(stage, "ca renew").await?;
    expect_as(stage, "bob", &join("bob"), (0, "your certificate as bob")).await?;
    assert_ne!(certificate()?, before);
    expect_as(stage, "bob", "whoami", (0, "deployer")).await
}

/// A new host makes `setup` write the site again, from the recorded settings.
async fn add_host(stage: &Stage, first: IpAddr) -> Result<()> {
    let second = format!("{first}0");
    run(stage, &format!("setup root@h2 --address {second}")).await?;
    let site = read(stage, "h1/etc/caddy/deployinator/web.caddy")?;
    let upstreams = format!("{first}:8100 {first}:8200 {second}:8100 {second}:8200");
    for expected in ["shop.localhost {", ":14000/dir\n", "web-acme.crt", &upstreams] {
        assert!(site.contains(expected), "no {expected:?} in {site}");
    }
    assert_eq!(read(stage, "h1/etc/caddy/deployinator/web.html")?, "<p>Back soon</p>\n");
    for file in ["25-person-bob.toml", "45-https-web.toml"] {
        let on_host = |host| read(stage, &format!("{host}/etc/deployinator/{file}"));
        assert_eq!(on_host("h2")?, on_host("h1")?);
    }
    Ok(())
}

/// Runs a command as on a colleague's own machine.
async fn expect_as(stage: &Stage, person: &str, arguments: &str, expected: (i32, &str)) -> Result<()> {
    let mut command = cli::command(stage);
    command.env("XDG_CONFIG_HOME", stage.dir().join(person));
    expect_with(command, arguments, expected).await.map(drop)
}

fn read(stage: &Stage, file: &str) -> Result<String> {
    Ok(fs::read_to_string(stage.dir().join(file))?)
}
