//! The step of `action.yml`, run as GitHub's runner would run it.

use std::{
    collections::BTreeMap, env, fs, os::unix::fs::PermissionsExt as _, path::Path,
    process::Command, time::Duration,
};

use anyhow::{Context, Result, ensure};
use demo::releases::{Defect, Recipe};
use tests::{FileServer, TestFleet};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[derive(Clone, Default)]
struct Job {
    inputs: BTreeMap<&'static str, String>,
    environment: Vec<(String, String)>,
}

impl Job {
    fn with(&self, input: &'static str, value: &str) -> Self {
        let mut job = self.clone();
        job.inputs.insert(input, value.to_owned());
        job
    }

    fn with_download(&self, files: &FileServer, file: &Path) -> Result<Self> {
        let sum = String::from_utf8(Command::new("sha256sum").arg(file).output()?.stdout)?;
        Ok(self.with("cli-url", &files.put(file)?).with("cli-sha256", &sum[..64]))
    }

    /// Runs the step, and expects this exit code and these words in its summary.
    async fn expect_exit(&self, code: i32, expected: &[&str]) -> Result<()> {
        let action = fs::read_to_string(Path::new(ROOT).join("action.yml"))?;
        let script = action
            .lines()
            .find_map(|line| line.trim().strip_prefix("run: "))
            .context("missing step")?;
        let dir = tempfile::tempdir()?;
        let summary = dir.path().join("summary");
        let outputs = dir.path().join("outputs");
        let mut step = tokio::process::Command::new("bash");
        step.args(["-ec", script]).current_dir(&dir).kill_on_drop(true);
        step.env_clear().env("PATH", env::var("PATH")?).envs(self.environment.clone());
        step.env("GITHUB_ACTION_PATH", ROOT).env("RUNNER_TEMP", dir.path());
        step.env("GITHUB_STEP_SUMMARY", &summary).env("GITHUB_OUTPUT", &outputs);
        for (variable, input) in action.lines().filter_map(|line| line.split_once(": ${{ inputs."))
        {
            let input = input.trim_end_matches(" }}");
            ensure!(action.contains(&format!("\n  {input}:\n")), "{input} is not declared");
            step.env(variable.trim(), self.inputs.get(input).map_or("", String::as_str));
        }
        let output = tokio::time::timeout(Duration::from_secs(120), step.output()).await??;
        ensure!(output.status.code() == Some(code), "expected exit code {code}: {output:?}");
        assert_eq!(fs::read_to_string(outputs)?, format!("exit-code={code}\n"));
        let summary = fs::read_to_string(summary)?;
        ensure!(
            expected.iter().all(|expected| summary.contains(expected)),
            "{expected:?} are not all in {summary}"
        );
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn action_verifies_download_pushes_and_reports() -> Result<()> {
    let issuer = oidc::fake::Issuer::start().await?;
    let rule = "[people.ci]\nrole = 'deployer'\noidc.claims.repository_id = '7'";
    let mut fixture =
        TestFleet::headless(1, &format!("{rule}\noidc.issuer = '{}'\n", issuer.url()))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let files = FileServer::start().await?;
    let cli = fixture.fleet.cli();
    let tls = cli.get_envs().find(|(name, _)| *name == "DEPLOYINATOR_TLS");
    let tls =
        tls.and_then(|(_, folder)| folder?.to_str()).context("missing person's certificate")?;

    // Serve a wrapper script instead of the CLI itself, because packing a debug build would take
    // seconds.
    let program = fixture.dir().join("deployinator");
    let tarball = fixture.dir().join("package.tar.gz");
    fs::write(&program, format!("#!/bin/sh\nexec '{}' \"$@\"\n", cli.get_program().display()))?;
    let mut tar = Command::new("tar");
    tar.arg("-czf").arg(&tarball).args(["--transform=s,^,deployinator-1/bin/,", "deployinator"]);
    ensure!(tar.current_dir(fixture.dir()).status()?.success());

    let job = Job::default()
        .with_download(&files, &tarball)?
        .with("agents", &fixture.fleet.agents[0].address.to_string())
        .with("tls", tls)
        .with("service", "web")
        .with("timeout", "100s")
        .with("release", &fixture.release(&Recipe::good("release-2"))?);

    job.with("cli-sha256", &"0".repeat(64)).expect_exit(64, &["the download's SHA-256 is"]).await?;
    job.with("cli-sha256", "").expect_exit(64, &["64 hexadecimal digits"]).await?;
    job.with("cli-url", &format!("{}/missing", files.url()))
        .expect_exit(69, &["check cli-url"])
        .await?;
    job.with("release", "").expect_exit(64, &["release is required"]).await?;
    job.with("timeout", "$(echo 1m) --help").expect_exit(64, &["$(echo 1m) --help"]).await?;
    assert_eq!(fixture.history_at(0).await?.len(), 1, "nothing should be pushed");

    let oidc_job = Job {
        environment: issuer.github_environment(&[("repository_id", "7")]),
        ..job.with("oidc", "github")
    };
    issuer.fail_with(&[503, 403]);
    oidc_job
        .with("tls", &format!("ca:demo:{tls}/ca.crt"))
        .expect_exit(0, &["### Deployinator: completed", "retrying in 2 s", "ci, deployer"])
        .await?;
    let bad =
        fixture.release(&Recipe { bad: Some(Defect::Migrate), ..Recipe::good("release-3") })?;
    job.with_download(&files, &program)?
        .with("release", &bad)
        .expect_exit(1, &["### Deployinator: failed", "migration"])
        .await?;
    assert_eq!(fixture.history_at(0).await?.len(), 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn github_outage_fails_only_jobs_that_need_a_token() -> Result<()> {
    let issuer = oidc::fake::Issuer::start().await?;
    let rule = "[people.ci]\nrole = 'deployer'\noidc.claims.repository_id = '7'";
    let mut fixture =
        TestFleet::headless(1, &format!("{rule}\noidc.issuer = '{}'\n", issuer.url()))?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let tls = format!("ca:demo:{}/h1.tls/ca.crt", fixture.dir().display());
    let variables = || issuer.github_environment(&[("repository_id", "7")]);
    let mut whoami = tokio::process::Command::from(fixture.fleet.cli());
    whoami.args(["whoami", "--oidc", "github", "--tls", &tls]).envs(variables());
    whoami.env("XDG_CONFIG_HOME", fixture.dir().join("job"));
    ensure!(whoami.output().await?.status.success());

    issuer.fail_with(&[503; 100]);
    let output = whoami.output().await?;
    ensure!(output.status.success() && output.stderr.is_empty(), "{output:?}");

    // Delete the job's key. The agent does not know the new key, so the job needs a token in the
    // middle of its call.
    for file in fs::read_dir(fixture.dir().join("job/deployinator/keys/demo"))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "key") {
            fs::remove_file(path)?;
        }
    }
    let with_new_key = tokio::spawn(whoami.output());

    let files = FileServer::start().await?;
    let program = fixture.dir().join("deployinator");
    fs::write(
        &program,
        format!("#!/bin/sh\nexec '{}' \"$@\"\n", fixture.fleet.cli().get_program().display()),
    )?;
    Job { environment: variables(), ..Job::default() }
        .with_download(&files, &program)?
        .with("agents", &fixture.fleet.agents[0].address.to_string())
        .with("tls", &tls)
        .with("oidc", "github")
        .with("release", "/unused")
        .expect_exit(69, &["### Deployinator: unavailable", "6 attempts failed", "503"])
        .await?;
    let output = with_new_key.await??;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(69) && stderr.contains("retrying in 8 s"), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn action_passes_services_and_downtime() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "[service.worker]\nport = 8180\n")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    tests::wait_for_output(
        &fixture,
        "cluster show",
        &format!("level {}", model::fleet::SUPPORTED_LEVEL),
    )
    .await?;
    let files = FileServer::start().await?;
    let cli = fixture.fleet.cli();
    let tls = cli.get_envs().find(|(name, _)| *name == "DEPLOYINATOR_TLS");
    let tls =
        tls.and_then(|(_, folder)| folder?.to_str()).context("missing person's certificate")?;
    let program = fixture.dir().join("deployinator");
    let policy = fixture.dir().join("policy.toml");
    fs::write(
        &program,
        format!("#!/bin/sh\necho \"$*\"\nexec '{}' \"$@\"\n", cli.get_program().display()),
    )?;
    fs::write(&policy, "soak = '200ms'")?;
    for service in ["web", "worker"] {
        tests::run_ok(&fixture, &[0], &format!("policy set {} {service}", policy.display()))
            .await?;
    }
    let job = Job::default()
        .with_download(&files, &program)?
        .with("agents", &fixture.fleet.agents[0].address.to_string())
        .with("tls", tls);

    for (name, services, downtime, options) in [
        ("one", "web, worker", "false", "--service=web --service=worker -- "),
        ("two", "worker\nweb\n", "true", "--service=worker --service=web --downtime -- "),
    ] {
        let job = job.with("release", &fixture.release(&Recipe::good(name))?);
        job.with("service", services).with("downtime", downtime).expect_exit(0, &[options]).await?;
        assert_eq!(fixture.migration_count(name), 1);
    }
    let job = job.with("release", &fixture.release(&Recipe::good("three"))?);
    job.with("downtime", "yes").expect_exit(64, &["downtime must be true or false"]).await?;
    // The action accepts `@system` as a service. The fleet refuses it, because its configuration
    // has no [system] table.
    job.with("service", "@system").expect_exit(5, &["--service=@system -- "]).await
}

#[tokio::test]
async fn action_uses_cli_on_path_with_release_options() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let job = |path: String| {
        Job { environment: vec![("PATH".to_owned(), path)], ..Job::default() }
            .with("agents", "ec2:shop")
            .with("release", "./result")
    };
    let program = dir.path().join("deployinator");
    let key = dir.path().join("key");
    fs::write(&program, "#!/bin/sh\necho \"$DEPLOYINATOR_AGENTS $*\"\n[ $1 = whoami ]\n")?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    fs::write(&key, "")?;
    let key = key.to_str().context("missing path")?;

    let job_with_cli = job(format!("{}:{}", dir.path().display(), env::var("PATH")?));
    let expected_command = format!(
        "ec2:shop push --wait --nix-key={key} --manifest=a b --platform=linux/arm64 -- ./result"
    );
    job_with_cli
        .with("nix-key", key)
        .with("manifest", "a b")
        .with("platform", "linux/arm64")
        .expect_exit(1, &[&expected_command])
        .await?;
    job_with_cli
        .with("nix-key", "cache-1:secret")
        .expect_exit(64, &["must name a readable file"])
        .await?;
    job_with_cli.with("cli-sha256", &"0".repeat(64)).expect_exit(64, &["set cli-url too"]).await?;

    let path_without_cli = env::split_paths(&env::var("PATH")?)
        .filter(|folder| !folder.join("deployinator").exists())
        .collect::<Vec<_>>();
    job(env::join_paths(path_without_cli)?.to_string_lossy().into_owned())
        .expect_exit(64, &["is not on the PATH"])
        .await
}
