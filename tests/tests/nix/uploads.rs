//! Runs the example *Nix without a cache or a CI service*. Each host has a Nix store of its own.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use demo::fleet::Programs;
use tests::{OneDaemon, Stage, answer, done, ends_with, says, with_own_mounts, within};

use crate::{
    Home,
    nixery::{Nixery, Recipe},
};

const PAGE: &str = include_str!("../../../docs/examples/nix-without-ci.md");

fn block(language: &str) -> Result<&'static str> {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).context("the start of a block")?;
    Ok(rest.split_once("```").context("its end")?.0)
}

/// Gives a host the page's settings and an empty store, and starts it.
fn start_host(stage: &mut Stage, nixery: &Nixery, number: usize) -> Result<()> {
    let signers = nixery.path("home/signers").display().to_string();
    let settings = block("toml")?
        .replace("builder-1:…", &nixery.key)
        .replace("/etc/deployinator/allowed_signers", &signers);
    let (store, service) = settings.split_once("\n\n").context("two tables")?;
    let config = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[number].config);
    config.replace(
        "[store]\nkind = \"directory\"",
        &format!("{store}\nstore_dir = {:?}", nixery.store_dir()),
    )?;
    config.replace("[service.web]", service)?;
    let script = format!("mount -t tmpfs tmpfs {:?} && exec \"$@\"", nixery.path("nix"));
    stage.fleet.agents[number].under =
        ["unshare", "--mount", "sh", "-c", &script, "sh"].map(String::from).into();
    stage.fleet.start(number)
}

/// Runs a script in the home directory of the spare host.
async fn on_builder(stage: &Stage, nixery: &Nixery, script: &str) -> Result<String> {
    let cli: Command = stage.fleet.cli();
    let mut shell = tokio::process::Command::from(nixery.command("sh"));
    let programs = Path::new(cli.get_program()).parent().context("a folder")?;
    shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH")?));
    let output = shell.args(["-ec", script]).current_dir(nixery.path("home")).output().await?;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{script}: {said}");
    Ok(said)
}

async fn set_up_builder(stage: &Stage, nixery: &Nixery) -> Result<()> {
    fs::write(nixery.path("etc/nix.conf"), "sandbox = false\nbuild-users-group =\nsubstituters =\n")?;
    let script = "git init --bare web.git; git init -b main web; cp ../release.nix web; cp ../cache-1.sec nix.secret
        for name in ann bob; do ssh-keygen -q -t ed25519 -N '' -f $name; echo $name $(cat $name.pub) >> signers; done";
    on_builder(stage, nixery, script).await?;
    let hook = nixery.path("home/web.git/hooks/post-receive");
    fs::write(&hook, block("sh")?)?;
    Ok(fs::set_permissions(hook, fs::Permissions::from_mode(0o755))?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_git_hook_uploads_a_closure_and_two_signatures_release_it() -> Result<()> {
    with_own_mounts("nix_uploads::a_git_hook_uploads_a_closure_and_two_signatures_release_it", async || {
        let nixery = Home(Nixery::new());
        let mut stage = Stage::set(3).await?;
        set_up_builder(&stage, &nixery).await?;
        (0..3).try_for_each(|number| start_host(&mut stage, &nixery, number))?;
        stage.fleet.formed().await?;
        on_builder(&stage, &nixery, "echo 'soak = \"100ms\"' | deployinator policy set - --service web").await?;
        let library = nixery.build(&Recipe { pad: 1, ..Recipe::default() });
        ends_with(&stage, &[], 0, &format!("push {library}"), (5, "--nix-key")).await?;

        let serve = format!("exec {}", Programs::find()?.service.display());
        let mut served = Vec::new();
        for (name, uploaded) in [("first", "uploaded 2 of 2 store paths"), ("second", "uploaded 1 of 2 store paths")] {
            let arguments = format!(r#"name = "{name}"; serve = "{serve}"; migrate = ""; pad = "0"; dep = "{library}";"#);
            fs::write(nixery.path("home/web/default.nix"), format!("import ./release.nix {{ {arguments} }}"))?;
            let push = "cd web; git add .; git -c user.name=ann -c user.email=ann@example.com commit -m next; git push ../web.git main";
            let said = on_builder(&stage, &nixery, push).await?;
            ensure!(said.contains(uploaded) && said.contains("accepted as rollout"), "{said}");
            let rollout = stage.history_at(0).await?[0].id;
            for (signed, person) in ["ann", "bob"].iter().enumerate() {
                says(&stage, "status", &format!("{signed} of 2 people signed")).await?;
                on_builder(&stage, &nixery, &format!("deployinator sign r{rollout} --service web --key {person} --yes")).await?;
            }
            done(&stage, &[0], "watch web").await?;
            let answers = stage.answers().await?;
            ensure!(answers.iter().all(|release| release.ends_with(name)), "{answers:?}");
            served.push(answers[0].clone());
        }

        nixery.forget();
        let late = stage.fleet.add()?;
        start_host(&mut stage, &nixery, late)?;
        let ip = stage.fleet.agents[late].address.ip();
        assert_eq!(within("the new host serves", async || answer(ip).await.ok()).await?, served[1]);
        done(&stage, &[0], "rollback --wait").await?;
        stage.all_on(&served[0]).await.map(drop)
    })
    .await
}
