//! The files of `record-fronts.sh`. The site of `web` is on h1 and h2, and has every feature. That
//! of `blog` is on h2, and has none.

use std::fs;

use anyhow::{Context, Result};
use demo::programs::Released;
use tests::TestFleet;

use super::{
    answers,
    cli::{self, run},
    recording::{listen_address, lock_addresses, unpack},
    recording_path,
};

tests::for_each_recording!(from level 5: sites_keep_their_front_hosts_and_features);

async fn sites_keep_their_front_hosts_and_features(release: Released) -> Result<()> {
    // The fake `ssh` starts the agents. The fixture only provides a folder, and kills them at the
    // end.
    let fixture = TestFleet::headless(1, "")?;
    unpack(&recording_path(release, "fronts.tar.gz"), fixture.dir())?;
    let config = fs::read_to_string(fixture.dir().join("h1/etc/deployinator/10-host.toml"))?;
    let first = listen_address(&config)?;
    let _lock = lock_addresses(first).await?;
    cli::import(&fixture, "root@h1 root@h2", "blog.localhost, through Caddy on h2").await?;
    answers::compare(&fixture, &recording_path(release, "fronts-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;

    // A new host makes `setup` write both sites again, from the recorded settings.
    let third = format!("{}0", first.ip());
    run(&fixture, &format!("setup root@h3 --address {third}")).await?;
    run(&fixture, "setup --service web --front h3 --install").await?;
    for host in ["h1", "h2", "h3"] {
        check_web_site(&fixture, host, &third)?;
        assert_eq!(caddy_file(&fixture, host, "blog.caddy").is_ok(), host == "h2", "{host}");
    }
    let blog = caddy_file(&fixture, "h2", "blog.caddy")?;
    assert!(blog.contains(&format!("{third}:8300 {third}:8400")), "{blog}");
    assert!(!blog.contains("gzip") && !blog.contains("access.log"), "{blog}");

    run(&fixture, "setup --service web --no-front h2").await?;
    assert!(caddy_file(&fixture, "h2", "web.caddy").is_err());
    assert!(caddy_file(&fixture, "h2", "web.directives").is_err());
    assert_eq!(caddy_file(&fixture, "h2", "blog.caddy")?, blog);
    // The agents must release their addresses before the lock is dropped.
    drop(fixture);
    Ok(())
}

fn check_web_site(fixture: &TestFleet, host: &str, new_address: &str) -> Result<()> {
    let (net, _) = new_address.rsplit_once('.').context("not an IPv4 address")?;
    let site = caddy_file(fixture, host, "web.caddy")?;
    for expected in [
        "shop.localhost, www.shop.localhost {",
        "https://shop.localhost{uri} 308",
        "zstd gzip",
        "deployinator-web/access.log",
        "import /etc/caddy/deployinator/web.directives",
        "reverse_proxy /.well-known/acme-challenge/*",
        "health_interval 200ms",
        &format!("remote_ip {net}.0/29"),
        &format!("{new_address}:8100 {new_address}:8200"),
    ] {
        assert!(site.contains(expected), "{host} has no {expected:?} in {site}");
    }
    assert_eq!(caddy_file(fixture, host, "web.directives")?, "header X-Frame-Options DENY\n");
    Ok(())
}

fn caddy_file(fixture: &TestFleet, host: &str, name: &str) -> Result<String> {
    let file = fixture.dir().join(host).join("etc/caddy/deployinator").join(name);
    fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))
}
