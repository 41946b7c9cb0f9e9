//! The files of `record-site.sh`. Caddy on h1 serves a domain. Bob has joined, Cat is invited, and
//! Eve was removed.

use std::{fs, net::IpAddr};

use anyhow::Result;
use demo::programs::Released;
use tests::TestFleet;

use super::{
    cli::{self, expect, expect_with, run},
    recording::{listen_address, lock_addresses, relocate, unpack},
    recording_path,
};

tests::for_each_recording!(from level 4: setup_keeps_its_site_and_people);

async fn setup_keeps_its_site_and_people(release: Released) -> Result<()> {
    // The fake `ssh` starts the agents. The fixture only provides a folder, and kills them at the
    // end.
    let fixture = TestFleet::headless(1, "")?;
    unpack(&recording_path(release, "site.tar.gz"), fixture.dir())?;
    for person in ["bob", "eve"] {
        relocate(
            &fixture.dir().join(person).join("deployinator/fleets/released.json"),
            fixture.dir(),
        )?;
    }
    let first = listen_address(&read(&fixture, "h1/etc/deployinator/10-host.toml")?)?;
    let _lock = lock_addresses(first).await?;
    cli::import(&fixture, "root@h1", "https://shop.localhost, through Caddy on h1").await?;

    check_people(&fixture).await?;
    add_host(&fixture, first.ip()).await?;

    run(&fixture, "setup --service web --no-domain").await?;
    assert!(!fixture.dir().join("h1/etc/deployinator/45-https-web.toml").exists());
    assert!(
        !fixture.dir().join("h1/etc/caddy").exists(),
        "setup does not recognise the Caddy that it installed"
    );
    // The agents must release their addresses before the lock is dropped.
    drop(fixture);
    Ok(())
}

async fn check_people(fixture: &TestFleet) -> Result<()> {
    let join = |name| {
        format!("people join config/deployinator/setup/released/people/{name}/released-{name}.json")
    };
    expect(fixture, "people list", (0, "bob: deployer of web; certificate until")).await?;
    expect_as(fixture, "bob", "whoami", (0, "deployer")).await?;
    expect_as(fixture, "eve", "status", (5, "banned")).await?;
    expect_as(fixture, "cat", &join("cat"), (0, "your certificate as cat")).await?;
    expect_as(fixture, "cat", "whoami", (0, "operator")).await?;

    run(fixture, "people remove cat --reason left").await?;
    assert!(!fixture.dir().join("h1/etc/deployinator/25-person-cat.toml").exists());

    let certificate = || read(fixture, "bob/deployinator/credentials/released/tls.crt");
    let before = certificate()?;
    run(fixture, "ca renew").await?;
    expect_as(fixture, "bob", &join("bob"), (0, "your certificate as bob")).await?;
    assert_ne!(certificate()?, before);
    expect_as(fixture, "bob", "whoami", (0, "deployer")).await
}

/// Adds a host, and checks that `setup` regenerates Caddy's site configuration from the recorded
/// settings.
async fn add_host(fixture: &TestFleet, first: IpAddr) -> Result<()> {
    let second = format!("{first}0");
    run(fixture, &format!("setup root@h2 --address {second}")).await?;
    let site = read(fixture, "h1/etc/caddy/deployinator/web.caddy")?;
    let upstreams = format!("{first}:8100 {first}:8200 {second}:8100 {second}:8200");
    for expected in ["shop.localhost {", ":14000/dir\n", "web-acme.crt", &upstreams] {
        assert!(site.contains(expected), "no {expected:?} in {site}");
    }
    assert_eq!(read(fixture, "h1/etc/caddy/deployinator/web.html")?, "<p>Back soon</p>\n");
    for file in ["25-person-bob.toml", "45-https-web.toml"] {
        let on_host = |host| read(fixture, &format!("{host}/etc/deployinator/{file}"));
        assert_eq!(on_host("h2")?, on_host("h1")?);
    }
    Ok(())
}

/// Runs a command as on a colleague's own machine.
async fn expect_as(
    fixture: &TestFleet,
    person: &str,
    arguments: &str,
    expected: (i32, &str),
) -> Result<()> {
    let mut command = cli::command(fixture);
    command.env("XDG_CONFIG_HOME", fixture.dir().join(person));
    expect_with(command, arguments, expected).await.map(drop)
}

fn read(fixture: &TestFleet, file: &str) -> Result<String> {
    Ok(fs::read_to_string(fixture.dir().join(file))?)
}
