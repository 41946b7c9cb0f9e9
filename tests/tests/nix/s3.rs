//! A cache in SeaweedFS, a real S3 server. Run `cargo verify --only debian-testing`, which provides
//! the server, a Nix with `s3://`, and a network of its own for the server's fixed ports.
//!
//! Out of scope: credentials. Debian's Nix sends none, so the bucket is open to everyone.

use std::{fs, process::Stdio, time::Duration};

use anyhow::{Context, Result, ensure};
use tests::{expect_exit, policy, poll_with_timeout, run_ok, wait_for_output};
use tokio::process::{Child, Command};

use crate::{
    NixGuard, recipe, start_fleet_with_cache,
    test_nix::{Recipe, TestNix, advised_commands, path_str},
};

const CACHE: &str = "s3://cache?endpoint=127.0.0.1:8333&scheme=http&region=eu-west-1";
const BUCKET_URL: &str = "http://127.0.0.1:8333/cache";
const ACCESS: &str = r#"{"identities": [{"name": "anonymous", "actions": ["Admin"]}]}"#;
const PUBLISHER: &str = include_str!("../../../nixos/publish.sh");
/// The server accepts objects only after it has elected itself and created its volumes.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts the server with an empty cache. Dropping the result stops it.
async fn start_server(nix: &TestNix) -> Result<Child> {
    fs::create_dir(nix.path("s3"))?;
    fs::write(nix.path("s3/access.json"), ACCESS)?;
    let mut command = Command::new("weed");
    command.args(["server", "-dir=.", "-ip=127.0.0.1", "-s3", "-s3.config=access.json"]);
    command.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=16", "-volume.max=30"]);
    command.current_dir(nix.path("s3")).stdout(Stdio::null()).stderr(Stdio::null());
    let server = command.kill_on_drop(true).spawn().context("start SeaweedFS")?;

    for (url, body) in [(BUCKET_URL.to_owned(), ""), (format!("{BUCKET_URL}/ready"), "yes")] {
        poll_with_timeout(&format!("SeaweedFS creates {url}"), START_TIMEOUT, async || {
            let mut curl = Command::new("curl");
            curl.args(["--fail", "--max-time", "60", "--request", "PUT", "--data", body, &url]);
            curl.output().await.ok().filter(|output| output.status.success())
        })
        .await?;
    }
    Ok(server)
}

/// Publishes as the builder does, which signs the paths that it copies.
fn publish(nix: &TestNix, path: &str) -> Result<()> {
    let mut command = nix.command("bash");
    command.args(["-euo", "pipefail", "-c", PUBLISHER, "publish", "--no-channel", path]);
    let output =
        command.env("CACHE", CACHE).env("SIGNING_KEY", nix.path("cache-1.sec")).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Builds a release with a migration, and its dependency. The same name gives the same paths.
fn build(nix: &TestNix, name: &'static str) -> Result<(String, String)> {
    let script = format!("echo {name} > $out/index.html");
    let dependency = nix.build(&Recipe { name: Some("www"), script, ..Recipe::default() });
    let needs = Some(dependency.clone());
    Ok((nix.build(&Recipe { name: Some(name), needs, ..recipe(&nix.path("runs"))? }), dependency))
}

/// Builds the release again, signs it as the message advises, and deletes it from the store.
fn sign_as_advised(nix: &TestNix, name: &'static str, message: &str) -> Result<()> {
    let (release, _) = build(nix, name)?;
    for command in advised_commands(message).get(..2).context(message.to_owned())? {
        nix.run_advised(command, CACHE, &release);
    }
    nix.collect_garbage();
    Ok(())
}

fn id(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS, and Nix with S3"]
async fn published_releases_are_deployed_and_rolled_back() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let _server = start_server(&nix).await?;
    let mut fixture = start_fleet_with_cache(&nix, 2, CACHE).await?;

    let mut releases = Vec::new();
    for name in ["first", "second"] {
        let (release, dependency) = build(&nix, name)?;
        publish(&nix, &release)?;
        nix.collect_garbage();
        ensure!(!nix.is_valid(&dependency), "the hosts would not need the cache");
        let push = fixture.push(&release, policy()).await?;
        assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
        fixture.wait_until_all_serve(id(&release)).await?;
        releases.push(release);
    }
    assert_eq!(fs::read_to_string(nix.path("runs"))?, "run\nrun\n");

    nix.collect_garbage();
    run_ok(&fixture, &[0], "rollback --wait").await?;
    fixture.wait_until_all_serve(id(&releases[0])).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS, and Nix with S3"]
async fn advice_repairs_unsigned_paths() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let _server = start_server(&nix).await?;
    let mut fixture = start_fleet_with_cache(&nix, 1, CACHE).await?;

    let (release, _) = build(&nix, "first")?;
    nix.run("nix", &["copy", "--to", CACHE, &release]);
    nix.collect_garbage();
    let push = format!("push {release}");
    let refusal = expect_exit(&fixture, &[], 0, &push, (5, "it has no signature")).await?;
    sign_as_advised(&nix, "first", &refusal)?;
    let push = fixture.push(&release, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);

    // Without `-r`, the dependency stays unsigned.
    let (release, dependency) = build(&nix, "second")?;
    nix.run("nix", &["store", "sign", "-k", path_str(&nix.path("cache-1.sec")), &release]);
    nix.run("nix", &["copy", "--to", CACHE, &release]);
    nix.collect_garbage();
    run_ok(&fixture, &[0], &format!("push {release}")).await?;
    let status =
        wait_for_output(&fixture, "status", &format!("{dependency} is not signed")).await?;
    sign_as_advised(&nix, "second", &status)?;
    run_ok(&fixture, &[0], &format!("push {release} --wait")).await?;
    fixture.wait_until_all_serve(id(&release)).await.map(drop)
}
