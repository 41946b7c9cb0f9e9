//! The fleet's record, and `setup --export` and `--file`.

use std::fs;

use anyhow::{Result, ensure};
use tests::Visitors;

use super::{SITE, manifest};
use crate::{
    https::{ACME, DOMAIN, Internet, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const BLOG: &str = "https://blog.example.com/";

#[tokio::test(flavor = "multi_thread")]
async fn exported_file_builds_the_same_fleet_on_bare_hosts() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        build_with_flags(user).await?;
        assert_directives_are_private(user).await?;
        let exported = export(user, "prod.toml").await?;
        ensure!(!exported.contains("sesame"), "{exported}");
        let settings = effective_settings(user)?;
        assert_contains(&user.setup("--file prod.toml", 0).await?, &["already matches"])?;

        user.cli_over_ssh("hosts uninstall --all --yes --delete-data", 0).await?;
        let bare = user.snapshot()?;
        assert_contains(
            &user.setup("--file prod.toml --install --yes", 5).await?,
            &["acme.crt: it is missing"],
        )?;
        for name in ["web-acme.crt", "blog-acme.crt"] {
            fs::copy(user.home.join("pebble.crt"), user.home.join(name))?;
        }
        assert_contains(&user.setup("--file prod.toml --install", 64).await?, &["--yes"])?;
        ensure!(user.snapshot()? == bare, "a host was changed");

        ensure!(!user.setup("--file prod.toml --install --yes", 0).await?.contains("sesame"));
        assert_eq!(
            export(user, "again.toml").await?,
            fs::read_to_string(user.home.join("prod.toml"))?
        );
        assert_eq!(effective_settings(user)?, settings);
        for (service, url) in [("web", SITE), ("blog", BLOG)] {
            write_site_release(user, service, None)?;
            user.cli(&format!("push ./{service} --service {service} --wait"), 0).await?;
            assert_eq!(internet.get(url)?, format!("{service} 200"));
        }

        assert_stale_file_is_refused(user).await?;
        internet.judge(user, Visitors::Served).await?;
        user.cli_over_ssh("remove web --reason test --yes", 0).await?;
        user.setup(&format!("h1 --service web --domain {DOMAIN} {ACME}"), 0).await?;
        assert_contains(&internet.get(&format!("{SITE}sesame"))?, &[" 401"])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_loads_a_replaced_certificate() -> Result<()> {
    run_scenario(1, async |user: &mut Workstation| {
        let _internet = Internet::start(user, 0).await?;
        let site = format!("h1 --service web --port 8080 --domain {DOMAIN} {ACME} --install");
        user.setup(&site, 0).await?;

        fs::write(user.home.join("own.caddy"), "tls /etc/own.crt /etc/own.key\n")?;
        let site = format!("{site} --directives own.caddy");
        for issuer in ["first-issuer", "second-issuer"] {
            let create = format!(
                "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={issuer} -addext subjectAltName=DNS:{DOMAIN} \
                 -out /etc/own.crt -keyout /etc/own.key && chown caddy /etc/own.key"
            );
            user.shell(0, &create)?;
            assert_contains(&user.setup(&site, 0).await?, &[issuer])?;
        }
        ensure!(!user.setup(&site, 0).await?.contains("configuring Caddy"));
        Ok(())
    })
    .await
}

async fn build_with_flags(user: &Workstation) -> Result<()> {
    for (name, text) in [
        ("deployinator.toml", manifest(8080).as_str()),
        ("web.directives", "respond /sesame 401\n"),
        ("private.toml", "service.web.environment.TOKEN = 'sesame'"),
        ("policy.toml", "soak = '1s'\n[[gate]]\nname = 'always'\nopen = ['Mon-Sun']"),
    ] {
        fs::write(user.home.join(name), text)?;
    }
    user.setup(&format!("h1 --domain {DOMAIN} {ACME} --install --directives web.directives"), 0)
        .await?;
    user.setup(
        &format!("h2 --only --service blog --port 9000 --domain blog.example.com {ACME}"),
        0,
    )
    .await?;
    user.cli_over_ssh("hosts configure private.toml --service web", 0).await?;
    user.cli("policy set policy.toml --service blog --yes", 0).await.map(drop)
}

async fn assert_directives_are_private(user: &Workstation) -> Result<()> {
    let readers = || {
        ["caddy", "web"].map(|account| {
            let read = format!("runuser -u {account} cat /etc/caddy/deployinator/web.directives");
            user.shell(0, &read).is_ok()
        })
    };
    assert_eq!(readers(), [true, false]);

    for command in ["setup", "hosts upgrade"] {
        // The mode of 0.6.0.
        user.shell(0, "chmod 755 /etc/caddy/deployinator")?;
        user.cli_over_ssh(command, 0).await?;
        assert_eq!(readers(), [true, false], "{command}");
    }
    Ok(())
}

async fn export(user: &Workstation, file: &str) -> Result<String> {
    user.run_script(&format!("\"$CLI\" setup --export > {file}; cat {file}\n"), 0).await?;
    Ok(fs::read_to_string(user.home.join(file))?)
}

/// Caddy's files, and the hosts' files that an export does not show.
fn effective_settings(user: &Workstation) -> Result<[String; 2]> {
    Ok([
        user.shell(
            0,
            "cat /etc/caddy/deployinator/* /etc/deployinator/45-* /etc/deployinator/private.toml",
        )?,
        user.shell(1, "ls /etc/deployinator; cat /etc/deployinator/45-*")?,
    ])
}

async fn assert_stale_file_is_refused(user: &Workstation) -> Result<()> {
    let path = user.home.join("prod.toml");
    fs::write(&path, fs::read_to_string(&path)?.replace("soak = \"1s\"", "soak = \"2s\""))?;
    user.cli("policy set soak=2s --service blog --yes", 0).await?;
    user.setup("--file prod.toml --yes", 0).await?;
    assert_contains(
        &user.setup("--file again.toml --yes", 5).await?,
        &["again.toml:5", "policy.soak"],
    )?;

    user.shell(1, "echo 'run = false' >> /etc/deployinator/40-service-blog.toml")?;
    assert_contains(
        &user.setup("--file prod.toml", 0).await?,
        &["made on the hosts", "+ service.blog.run = false", "--unset"],
    )
}
