//! Nix store paths as releases, with real agents and Nix. Run `cargo xtask setup nix`, then `cargo
//! xtask nix`.

#[path = "../../../crates/adapters/nixstore/tests/real/caches.rs"]
#[allow(dead_code)]
mod caches;
mod costs;
mod elixir;
mod nixos;
mod s3;
#[path = "../../../crates/adapters/nixstore/tests/real/test_nix.rs"]
#[allow(dead_code)]
mod test_nix;
mod uploads;

use std::{collections::BTreeSet, fs, ops::Deref};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{fleet::Programs, reaper};
use test_nix::{Recipe, TestNix};
use tests::{TestFleet, WAIT_TIMEOUT, exit_code_of, next_step_of, policy, web, with_own_mounts};

/// On drop, kills the processes that run from this Nix store, which the fleet fixture does not know
/// about. Create it before the fixture, so that agents and keepers are stopped first.
struct NixGuard(TestNix);

impl Deref for NixGuard {
    type Target = TestNix;
    fn deref(&self) -> &TestNix {
        &self.0
    }
}

impl Drop for NixGuard {
    fn drop(&mut self) {
        reaper::kill_using_dir(&self.0.path(""));
    }
}

/// Starts a fleet whose agents fetch store paths from the binary cache of `nix`.
async fn start_fleet(nix: &TestNix, hosts: usize) -> Result<TestFleet> {
    start_fleet_with_cache(nix, hosts, &nix.cache()).await
}

/// Like [`start_fleet`], with another binary cache.
async fn start_fleet_with_cache(nix: &TestNix, hosts: usize, cache: &str) -> Result<TestFleet> {
    let mut fixture = TestFleet::new(hosts).await?;
    for agent in &fixture.fleet.agents {
        let text = fs::read_to_string(&agent.config)?;
        let store = format!(
            "[store]\nkind = \"nix\"\nstore_dir = {:?}\nsubstituters = [{:?}]\ntrusted_public_keys = [{:?}]\n",
            nix.store_dir(),
            cache,
            nix.key
        );
        let changed = text.replace("[store]\nkind = \"directory\"\n", &store);
        ensure!(changed != text, "no directory store in {text}");
        fs::write(&agent.config, changed)?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    Ok(fixture)
}

/// A release of the demo service. Its migration appends a line to the file `runs`.
fn recipe(runs: &std::path::Path) -> Result<Recipe> {
    let service = Programs::find()?.service;
    Ok(Recipe {
        serve: format!("exec {} --start-ms 100", service.display()),
        migrate: format!("echo run >> {}", runs.display()),
        ..Recipe::default()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn store_path_is_fetched_pinned_migrated_and_served() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let mut fixture = start_fleet(&nix, 2).await?;
    let runs = nix.path("runs");
    let first = nix.build_into_cache(&recipe(&runs)?);
    let push = fixture.push(&first, policy()).await?;
    let release = push.release.clone().context("missing release")?;
    ensure!(first.ends_with(&release.id) && release.migrates, "{release:?} does not match {first}");
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    assert_eq!(fs::read_to_string(&runs)?, "run\n", "the migration should run once");
    fixture.wait_until_all_serve(&release.id).await?;
    let served: BTreeSet<String> = fixture.served_releases().await?.into_iter().collect();
    assert_eq!(served, BTreeSet::from([release.id.clone()]));
    let roots = nix.run("nix-store", &["--query", "--roots", &first]);
    for agent in &fixture.fleet.agents {
        let root = agent.state.join("nix/roots").join(&release.id);
        assert!(
            roots.contains(root.to_str().context("missing path")?),
            "{} is not in {roots}",
            root.display()
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_accepts_result_links_and_build_json() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let mut fixture = start_fleet(&nix, 1).await?;
    let runs = nix.path("runs");
    let first = nix.build_into_cache(&recipe(&runs)?);
    let second = nix.build_into_cache(&recipe(&runs)?);
    let policy = nix.path("policy.toml");
    fs::write(&policy, "soak = \"200ms\"\n")?;
    let link = nix.path("result");
    std::os::unix::fs::symlink(&first, &link)?;
    let mut push = tokio::process::Command::from(fixture.fleet.cli());
    push.arg("push").arg(&link).args(["--service", "web", "--wait", "--policy"]).arg(&policy);
    push.args(["--git-rev", "1a2b3c4", "--ci-run", "https://ci.example.com/77", "--author", "ann"]);
    let output = push.output().await?;
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    fixture.wait_until_all_serve(first.rsplit('/').next().context("missing name")?).await?;

    let built = format!(r#"[{{"drvPath":"/nix/store/x.drv","outputs":{{"out":"{second}"}}}}]"#);
    let json = nix.path("built.json");
    fs::write(&json, built)?;
    let mut push = tokio::process::Command::from(fixture.fleet.cli());
    push.args(["push", "-", "--service", "web", "--wait"]).stdin(fs::File::open(&json)?);
    let output = push.output().await?;
    assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
    fixture.wait_until_all_serve(second.rsplit('/').next().context("missing name")?).await?;

    let git_rev = |provenance: &v1::Provenance| provenance.git_rev.clone();
    let history = fixture.history_at(0).await?;
    let revs: Vec<Option<String>> =
        history.iter().map(|rollout| rollout.provenance.as_ref().map(git_rev)).collect();
    assert_eq!(revs.last(), Some(&Some("1a2b3c4".to_owned())));
    let mut cli = tokio::process::Command::from(fixture.fleet.cli());
    let text = cli.args(["history", "--service", "web", "--details"]).output().await?;
    let text = String::from_utf8_lossy(&text.stdout).into_owned();
    ensure!(text.contains("from git 1a2b3c4 by ann, https://ci.example.com/77"), "{text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unfetchable_source_is_rejected_at_push() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let fixture = start_fleet(&nix, 1).await?;
    let missing_path =
        format!("{}/00000000000000000000000000000000-none", nix.store_dir().display());
    for (source, expected, next) in [
        ("/srv/web", "is not a store path", "./result"),
        (
            missing_path.as_str(),
            "is not in any cache that this host uses (file:///",
            "nix copy --to",
        ),
    ] {
        let refused =
            fixture.push_at(0, source, None).await?.expect_err("the push should be refused");
        assert_eq!(exit_code_of(&refused), Some(5), "{refused:?}");
        assert!(refused.message().contains(expected), "{refused:?}");
        assert!(next_step_of(&refused).is_some_and(|text| text.contains(next)), "{refused:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_shows_staging_progress() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let folder = nix.path("cache");
    let cache = caches::start(caches::Behaviour::Slow { folder, step: 100_000 });
    let mut fixture = start_fleet_with_cache(&nix, 1, &cache).await?;
    let path = nix.build_into_cache(&Recipe { pad: 16, ..recipe(&nix.path("runs"))? });
    let push = fixture.push(&path, policy()).await?;
    let release = push.release.clone().context("missing release")?.id;
    let progress = |status: &v1::StatusResponse| {
        web(status).and_then(|web| web.hosts.first()?.staging.clone())
    };
    let has_begun = |status: &v1::StatusResponse| {
        progress(status).is_some_and(|staging| staging.bytes_done > 0)
    };
    let first =
        fixture.fleet.wait_for("the host reports progress", WAIT_TIMEOUT, has_begun).await?;
    let first = progress(&first).context("missing staging progress")?;
    ensure!(first.release == release && first.paths == 1 && first.bytes >= 16 << 20, "{first:?}");
    let has_advanced = |status: &v1::StatusResponse| {
        progress(status).is_some_and(|staging| staging.bytes_done > first.bytes_done)
    };
    let later_status =
        fixture.fleet.wait_for("staging advances", WAIT_TIMEOUT, has_advanced).await?;
    let text = tokio::process::Command::from(fixture.fleet.cli()).arg("status").output().await?;
    let text = String::from_utf8_lossy(&text.stdout).into_owned();
    ensure!(text.contains("staging 0 of 1 paths, "), "{text}\n{later_status:?}");
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    let status = fixture.wait_until_all_serve(&release).await?;
    assert_eq!(progress(&status), None, "staging should be finished");
    Ok(())
}

/// Fills a disk to the last byte.
fn fill(file: &std::path::Path) -> Result<()> {
    use std::io::Write as _;
    let mut file = fs::File::create(file)?;
    let block = vec![0_u8; 1 << 20];
    while file.write_all(&block).is_ok() {}
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn full_disk_holds_staging_until_space_is_freed() -> Result<()> {
    with_own_mounts(async || {
        let nix = NixGuard(TestNix::new());
        let disk = nix.path("nix");
        let mut mount = std::process::Command::new("mount");
        let mounted =
            mount.args(["-t", "tmpfs", "-o", "size=200m", "tmpfs"]).arg(&disk).status()?;
        ensure!(mounted.success(), "mount exited with {mounted}");
        fs::create_dir_all(nix.store_dir())?;
        let folder = nix.path("cache");
        let cache = caches::start(caches::Behaviour::Slow { folder, step: 100_000 });
        let mut fixture = start_fleet_with_cache(&nix, 1, &cache).await?;
        let path = nix.build_into_cache(&Recipe { pad: 16, ..recipe(&nix.path("runs"))? });
        let push = fixture.push(&path, policy()).await?;
        let begun = |status: &v1::StatusResponse| {
            web(status)
                .and_then(|web| web.hosts.first()?.staging.as_ref())
                .is_some_and(|staging| staging.bytes_done > 0)
        };
        fixture.fleet.wait_for("the fetch has begun", WAIT_TIMEOUT, begun).await?;
        let filler = disk.join("filler");
        fill(&filler)?;
        let reports = |status: &v1::StatusResponse, expected: &str| {
            let error = web(status).and_then(|web| web.hosts.first()?.stage_trouble.clone());
            error.is_some_and(|error| error.contains(expected))
        };
        let reports_full_disk =
            |status: &v1::StatusResponse| reports(status, "ran out of space during the fetch");
        fixture
            .fleet
            .wait_for("the host reports a full disk", WAIT_TIMEOUT, reports_full_disk)
            .await?;
        let reports_needed_space = |status: &v1::StatusResponse| reports(status, "of free space");
        fixture
            .fleet
            .wait_for("the retry reports the space it needs", WAIT_TIMEOUT, reports_needed_space)
            .await?;
        fs::remove_file(&filler)?;
        let ended = fixture.watch(&push).wait_for_end().await?;
        assert_eq!(ended.exit_code, 0, "{ended:#?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn store_paths_share_their_assets() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let fixture = start_fleet(&nix, 1).await?;
    tests::wait_for_output(
        &fixture,
        "cluster show",
        &format!("level {}", model::fleet::SUPPORTED_LEVEL),
    )
    .await?;
    let mut folders = Vec::new();
    for name in ["one", "two"] {
        let script = format!(
            "mkdir $out/assets; echo {name} > $out/assets/{name}.js\n\
             echo 'version = 1\nservice.web.assets = \"assets\"' > $out/deployinator.toml"
        );
        let path = nix.build_into_cache(&Recipe { script, ..recipe(&nix.path("runs"))? });
        let push = fixture.push(&path, policy()).await?;
        assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
        folders.push(fixture.fleet.agents[0].state.join("current/web/assets").canonicalize()?);
    }
    assert_eq!(fs::read_to_string(folders[0].join("two.js"))?, "two\n");
    assert_eq!(fs::read_to_string(folders[1].join("one.js"))?, "one\n");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn job_runs_from_store_path() -> Result<()> {
    let nix = NixGuard(TestNix::new());
    let fixture = start_fleet(&nix, 1).await?;
    tests::wait_for_output(
        &fixture,
        "cluster show",
        &format!("level {}", model::fleet::SUPPORTED_LEVEL),
    )
    .await?;
    let manifest = "version = 1\n[service.web]\n[job.report]\ncommand = [\"cat\", \"text\"]\nschedule = \"0 0 29 2 *\"";
    let script =
        format!("echo from the store > $out/text; echo '{manifest}' > $out/deployinator.toml");
    let path = nix.build_into_cache(&Recipe { script, ..recipe(&nix.path("runs"))? });
    let push = fixture.push(&path, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    tests::expect_exit(&fixture, &[], 0, "run --job report", (0, "from the store")).await.map(drop)
}
