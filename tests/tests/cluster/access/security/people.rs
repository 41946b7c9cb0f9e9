//! Roles for some services, the leader's own check, CI tokens, and the audit trail.

use std::fs;

use anyhow::{Context, Result};
use demo::{releases::Recipe, trust};
use oidc::fake::Issuer;
use serde_json::Value;
use tests::{Stage, done, ends_with};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_role_counts_for_its_services_and_only_if_the_leader_gives_it_too() -> Result<()> {
    let mut stage = Stage::headless(3, "[people.bob]\nrole = 'admin'\nservices = ['web']\n")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let leader = stage.leader().await?;
    let door = stage.other_than(&[leader])?;
    stage.fleet.stop(door).await?;
    let config = &stage.fleet.agents[door].config;
    fs::write(config, fs::read_to_string(config)? + "[people.eve]\nrole = 'admin'\n")?;
    stage.fleet.start(door)?;
    let name = stage.fleet.agents[door].host.clone();
    stage.wait_at(door, "its roles differ", |status| status.other_roles == [name.as_str()]).await?;

    for (who, arguments, end) in [
        ("bob", "status", (0, "1 with roles that differ from the leader's")),
        ("bob", "whoami", (0, "bob, admin of web, authenticated by certificate")),
        ("bob", "restart web", (0, "")),
        ("bob", "restart db", (5, "bob is known here as admin of web, and this needs deployer of db")),
        ("bob", "cluster require-tls", (5, "this needs admin of all services")),
        ("eve", "restart web", (5, "refuses: eve is known here as viewer")),
    ] {
        let folder = stage.dir().join(who);
        trust::person(who, &folder)?;
        ends_with(&stage, &[("DEPLOYINATOR_TLS".into(), folder.display().to_string())], door, arguments, end)
            .await?;
    }
    let log = fs::read_to_string(&stage.fleet.agents[door].log)?;
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let restarts = lines.filter(|line| line["audit"] == "Restart");
    let told: Vec<_> = restarts.map(|line| (line["name"].clone(), line["result"] == "done")).collect();
    assert_eq!(told, [("bob".into(), true), ("bob".into(), false), ("eve".into(), false)]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_pushes_with_its_token_which_is_of_no_use_to_anyone_afterwards() -> Result<()> {
    let issuer = Issuer::start().await?;
    let rule = "[people.ci]\nrole = 'deployer'\noidc.claims = { repository_id = '7', ref = 'main' }";
    let mut stage = Stage::headless(3, &format!("{rule}\noidc.issuer = '{}'\n", issuer.url()))?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let leader = stage.leader().await?;
    let door = stage.other_than(&[leader])?;
    let third = stage.other_than(&[leader, door])?;

    let dir = stage.dir().display();
    let job = |machine: &str, source: &str, mut more: Vec<(String, String)>| {
        more.push(("XDG_CONFIG_HOME".into(), format!("{dir}/{machine}")));
        more.push(("DEPLOYINATOR_TLS".into(), format!("ca:demo:{dir}/h1.tls/ca.crt")));
        more.push(("DEPLOYINATOR_OIDC".into(), source.into()));
        more
    };
    let gitlab = |machine: &str, token: &str| job(machine, "env:TOKEN", vec![("TOKEN".into(), token.into())]);
    let main = [("repository_id", "7"), ("ref", "main")];
    let token = issuer.token("deployinator:demo", &main);
    let topic = issuer.token("deployinator:demo", &[("repository_id", "7"), ("ref", "topic")]);
    let of_another_key = issuer.token(&format!("deployinator:demo:{}", "0".repeat(64)), &main);
    let push = format!("push {} --service web --wait", stage.release(&Recipe::good("release-2"))?);
    for (who, at, arguments, end) in [
        (job("runner", "github", issuer.github_environment(&main)), door, &*push, (0, "completed")),
        (gitlab("runner", &token), door, "whoami", (0, "ci, deployer, authenticated by oidc")),
        (gitlab("runner", &token), third, "restart web", (0, "")),
        (gitlab("runner", &token), third, "hosts drain h1", (5, "this needs operator")),
        (gitlab("thief", &token), third, "status", (5, "token was used before")),
        (gitlab("runner", &topic), door, "status", (5, "ref = \"topic\"")),
        (gitlab("runner", &issuer.token("deployinator:staging", &main)), door, "status", (5, "audience")),
        (gitlab("thief", &of_another_key), door, "status", (5, "audience")),
        (gitlab("runner", ""), door, "status", (64, "is not set")),
    ] {
        println!("{}", ends_with(&stage, &who, at, arguments, end).await?);
    }
    done(&stage, &[0], "events").await?.find("by ci (as ann)").context("the job is on record").map(drop)
}
