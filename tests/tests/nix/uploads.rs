//! Runs the example *Nix without a cache or a CI service*. Each host has a Nix store of its own.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use demo::fleet::Programs;
use tests::{
    AgentCommand, TestFleet, expect_exit, poll_until, query_release, run_ok, wait_for_output,
    with_own_mounts,
};

use crate::{
    NixGuard,
    test_nix::{Recipe, TestNix},
};

const PAGE: &str = include_str!("../../../docs/examples/nix-without-ci.md");

fn block(language: &str) -> Result<&'static str> {
    let (_, rest) =
        PAGE.split_once(&format!("```{language}\n")).context("missing start of a block")?;
    Ok(rest.split_once("```").context("missing end of the block")?.0)
}

/// Gives a host the page's settings and an empty store, and starts it.
fn start_host(fixture: &mut TestFleet, nix: &TestNix, number: usize) -> Result<()> {
    let signers = nix.path("home/signers").display().to_string();
    let settings = block("toml")?
        .replace("builder-1:…", &nix.key)
        .replace("/etc/deployinator/allowed_signers", &signers);
    let (store, service) = settings.split_once("\n\n").context("expected two tables")?;
    let config = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[number].config);
    config.replace(
        "[store]\nkind = \"directory\"",
        &format!("{store}\nstore_dir = {:?}", nix.store_dir()),
    )?;
    config.replace("[service.web]", service)?;
    let script = format!("mount -t tmpfs tmpfs {:?} && exec \"$@\"", nix.path("nix"));
    fixture.fleet.agents[number].wrapper =
        ["unshare", "--mount", "sh", "-c", &script, "sh"].map(String::from).into();
    fixture.fleet.start(number)
}

/// Runs a script in the home directory of the example's build machine.
async fn on_builder(fixture: &TestFleet, nix: &TestNix, script: &str) -> Result<String> {
    let cli: Command = fixture.fleet.cli();
    let mut shell = tokio::process::Command::from(nix.command("sh"));
    let programs = Path::new(cli.get_program()).parent().context("missing folder")?;
    shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH")?));
    let output = shell.args(["-ec", script]).current_dir(nix.path("home")).output().await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{script}: {text}");
    Ok(text)
}

async fn set_up_builder(fixture: &TestFleet, nix: &TestNix) -> Result<()> {
    fs::write(nix.path("etc/nix.conf"), "sandbox = false\nbuild-users-group =\nsubstituters =\n")?;
    let script = "git init --bare web.git; git init -b main web; cp ../release.nix web; cp ../cache-1.sec nix.secret
        for name in ann bob; do ssh-keygen -q -t ed25519 -N '' -f $name; echo $name $(cat $name.pub) >> signers; done";
    on_builder(fixture, nix, script).await?;
    let hook = nix.path("home/web.git/hooks/post-receive");
    fs::write(&hook, block("sh")?)?;
    Ok(fs::set_permissions(hook, fs::Permissions::from_mode(0o755))?)
}

#[tokio::test(flavor = "multi_thread")]
async fn git_hook_upload_deploys_after_two_signatures() -> Result<()> {
    with_own_mounts(async || {
        let nix = NixGuard(TestNix::new());
        let mut fixture = TestFleet::new(3).await?;
        set_up_builder(&fixture, &nix).await?;
        (0..3).try_for_each(|number| start_host(&mut fixture, &nix, number))?;
        fixture.fleet.wait_until_formed().await?;
        on_builder(&fixture, &nix, "echo 'soak = \"100ms\"' | deployinator policy set - --service web").await?;
        let library = nix.build(&Recipe { pad: 1, ..Recipe::default() });
        expect_exit(&fixture, &[], 0, &format!("push {library}"), (5, "--nix-key")).await?;

        let serve = format!("exec {}", Programs::find()?.service.display());
        let mut served = Vec::new();
        for (name, uploaded) in [("first", "uploaded 2 of 2 store paths"), ("second", "uploaded 1 of 2 store paths")] {
            let arguments = format!(r#"name = "{name}"; serve = "{serve}"; migrate = ""; pad = "0"; dep = "{library}";"#);
            fs::write(nix.path("home/web/default.nix"), format!("import ./release.nix {{ {arguments} }}"))?;
            let push = "cd web; git add .; git -c user.name=ann -c user.email=ann@example.com commit -m next; git push ../web.git main";
            let text = on_builder(&fixture, &nix, push).await?;
            ensure!(text.contains(uploaded) && text.contains("accepted as rollout"), "{text}");
            let rollout = fixture.history_at(0).await?[0].id;
            for (signed, person) in ["ann", "bob"].iter().enumerate() {
                wait_for_output(&fixture, "status", &format!("{signed} of 2 people signed")).await?;
                on_builder(&fixture, &nix, &format!("deployinator sign r{rollout} --service web --key {person} --yes")).await?;
            }
            run_ok(&fixture, &[0], "watch web").await?;
            let answers = fixture.served_releases().await?;
            ensure!(answers.iter().all(|release| release.ends_with(name)), "{answers:?}");
            served.push(answers[0].clone());
        }

        // Empty the builder's store, so that the new host has to get the releases from the other
        // hosts.
        nix.collect_garbage();
        let new_host = fixture.fleet.add()?;
        start_host(&mut fixture, &nix, new_host)?;
        let ip = fixture.fleet.agents[new_host].address.ip();
        assert_eq!(poll_until("the new host serves", async || query_release(ip).await.ok()).await?, served[1]);
        run_ok(&fixture, &[0], "rollback --wait").await?;
        fixture.wait_until_all_serve(&served[0]).await.map(drop)
    })
    .await
}
