//! Who is let in by what AWS says of him, and who is not; and what goes on while AWS says nothing.

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use fakeaws::{AccessKey, Fault, FaultKind, NewKey};
use tokio::process::Command;

use super::{POLICY, expect, has, play};
use crate::{
    fleet::{AGENT, Lab, instance},
    machine::Make,
};

/// An account that nobody here knows.
const ELSEWHERE: &str = "999999999999";

/// Runs the command line with this key of AWS, by somebody whom no agent has met.
async fn asked(lab: &Lab, key: &AccessKey, mut command: Command) -> Result<(i32, String)> {
    let home = tempfile::tempdir_in(lab.dir()).context("make a home")?;
    command.env("HOME", home.path());
    command.env("AWS_ACCESS_KEY_ID", &key.id).env("AWS_SECRET_ACCESS_KEY", &key.secret);
    command.envs(key.token.iter().map(|token| ("AWS_SESSION_TOKEN", token)));
    let said = command.output().await.context("run the CLI")?;
    let text = [said.stdout, said.stderr].concat();
    Ok((said.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned()))
}

/// A program on a host has its address and its credentials, but does not listen at the agent's port.
async fn a_service_gets_nothing(lab: &Lab) -> Result<()> {
    let key = lab.cloud.make_key(&NewKey::session("host", &instance(lab.hosts[0].number))).await?;
    let typed = lab.cli(&[]).into_std();
    let mut command = Command::from(lab.hosts[0].command(typed.get_program().as_ref())?);
    command.envs(typed.get_envs().filter_map(|(name, value)| Some((name, value?)))).arg("whoami");
    let (ended, said) = asked(lab, &key, command).await?;
    let why = format!("{}:{AGENT} has another key", lab.hosts[0].address);
    ensure!(ended == 5 && said.contains(&why), "`whoami` ended with {ended}: {said}");

    let said = lab.cli(&["status"]).env_remove("DEPLOYINATOR_TLS").output().await.context("run the CLI")?;
    ensure!(String::from_utf8_lossy(&said.stderr).contains("accepts only TLS"), "{said:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn s17_only_people_of_the_account_and_instances_of_the_fleet_are_let_in() -> Result<()> {
    play(async |lab: &mut Lab| {
        let first = instance(lab.hosts[0].number);
        // An instance says what it is by the name of its session, which whoever assumes the role chooses.
        let thief = || NewKey::session("host", &first);
        for (who, words, code, says) in [
            (NewKey::user("engineer"), "whoami", 0, "engineer, admin"),
            (NewKey::user("guest"), "status", 0, "rollout slots"),
            (NewKey::user("guest"), "restart web", 5, "aws.guest is known here as viewer"),
            (thief(), "status", 5, "but the connection comes from"),
            (thief().of_account(ELSEWHERE), "status", 5, ELSEWHERE),
            (NewKey::user("engineer").of_account(ELSEWHERE), "status", 5, ELSEWHERE),
        ] {
            let key = lab.cloud.make_key(&who).await.context("make a key")?;
            let (ended, said) = asked(lab, &key, lab.cli(&words.split(' ').collect::<Vec<_>>())).await?;
            ensure!(ended == code && said.contains(says), "`{words}` as {who:?} ended with {ended}: {said}");
        }
        a_service_gets_nothing(lab).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn s17_while_sts_is_silent_who_is_known_goes_on_and_a_new_host_waits() -> Result<()> {
    play(async |lab: &mut Lab| {
        lab.cloud.add_fault(&Fault::of("sts:*", FaultKind::Unavailable)).await.context("make a fault")?;
        let new = lab.launch(Make::default()).await?;
        lab.boot(new)?;
        // Who knows each other by keys needs no proof, not even after a new start.
        lab.hosts[1].kill_agent()?;
        lab.start_agent(1)?;
        let path = lab.release(&Recipe::good("release-2"))?;
        expect(lab, &path, POLICY, 0).await?;
        let id = instance(lab.hosts[new].number);
        ensure!(!has(lab, &id).await?, "nobody knows {id}, and it was let in");
        lab.cloud.clear_faults().await.context("end the fault")?;
        lab.wait("the new host in the fleet", async |lab: &Lab| has(lab, &id).await).await
    })
    .await
}
