//! Who may approve, override, freeze, and change a policy with gates.

mod versions;

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use tests::{OneDaemon, Stage, by, client, done, ends_with, says};
use tonic::Code;

use super::fixture::{hosts_on, push, start};

const PEOPLE: &str = "[people.ci]\nrole = 'deployer'\n[people.bob]\nrole = 'deployer'\n[people.eve]\nrole = 'deployer'\n\
                      [people.ops]\nrole = 'operator'\n[people.web-ops]\nrole = 'operator'\nservices = ['web']\n\
                      [people.api-ops]\nrole = 'operator'\nservices = ['api']\n";
const REVIEW: &str = "[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 2\n";
const NEEDS_OPERATOR: (i32, &str) = (5, "the role operator is required");

/// Writes a policy as `Stage::set_policy` does, and returns its path.
fn policy_file(stage: &Stage, name: &str, text: &str) -> Result<String> {
    let file = stage.dir().join(format!("{name}.toml"));
    fs::write(&file, format!("soak = '200ms'\n{text}"))?;
    Ok(file.display().to_string())
}

/// Runs a command as this person, with a key that no earlier command has used.
async fn run_as(stage: &Stage, name: &str, agent: usize, arguments: &str, end: (i32, &str)) -> Result<()> {
    let result = ends_with(stage, &stage.person(name)?, agent, arguments, end).await;
    fs::remove_dir_all(stage.dir().join(name))?;
    result.map(drop).with_context(|| format!("as {name}"))
}

/// The leader, and an agent that has to forward calls to it.
async fn leader_and_other(stage: &mut Stage) -> Result<[usize; 2]> {
    let leader = stage.leader().await?;
    Ok([leader, stage.other_than(&[leader])?])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn overrides_freezes_and_quarantines_need_an_operator() -> Result<()> {
    let mut stage = Stage::headless(2, PEOPLE)?;
    let first = start(&mut stage).await?;
    let [_, other] = leader_and_other(&mut stage).await?;
    let freeze = "freeze --reason incident";
    run_as(&stage, "ops", other, freeze, (0, "")).await?;
    run_as(&stage, "ci", other, &push(&stage, "second", "--dry-run")?, (3, "incident")).await?;
    let push_second = push(&stage, "second", "--until held")?;
    run_as(&stage, "ci", other, &push_second, (3, "deployinator thaw")).await?;

    let open = "gate open freeze --service web --reason fix --yes";
    let add = &format!("quarantine add {first} --service web --reason bad");
    let back = "rollback web --quarantine --reason wrong-prices --wait";
    for name in ["ci", "api-ops"] {
        for arguments in [freeze, "thaw", open, add] {
            run_as(&stage, name, other, arguments, (5, "needs operator")).await?;
        }
    }
    for arguments in [freeze, "thaw"] {
        run_as(&stage, "web-ops", other, arguments, (5, "needs operator of all services")).await?;
    }
    assert_eq!(hosts_on(&stage, &first).await?, 2);

    for arguments in [open, "watch web"] {
        run_as(&stage, "web-ops", other, arguments, (0, "")).await?;
    }
    let opened = stage.history_at(other).await?.remove(0).overrides.remove(0);
    let caller = opened.by.and_then(|by| by.caller).context("a caller")?;
    assert_eq!((opened.gate.as_str(), caller.name.as_str()), ("freeze", "web-ops"));
    run_as(&stage, "ci", other, back, (5, "operator")).await?;
    assert_eq!(hosts_on(&stage, &first).await?, 0);
    run_as(&stage, "web-ops", other, back, (0, "")).await?;
    run_as(&stage, "ci", other, &push_second, (5, "wrong-prices")).await?;
    run_as(&stage, "ci", other, "restart web --until held", (3, "incident")).await?;
    run_as(&stage, "ops", other, "thaw", (0, "")).await?;
    done(&stage, &[other], "watch web").await?;
    done(&stage, &[other], &push(&stage, "third", "--wait")?).await?;
    run_as(&stage, "web-ops", other, add, (0, "is quarantined")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn approvals_count_other_people_and_not_keys_or_typed_names() -> Result<()> {
    let mut stage = Stage::headless(2, PEOPLE)?;
    let first = start(&mut stage).await?;
    let agents @ [_, other] = leader_and_other(&mut stage).await?;
    stage.set_policy(REVIEW).await?;
    let push_second = push(&stage, "second", "--until held")?;
    run_as(&stage, "ci", other, &push_second, (3, "0 of 2")).await?;
    let hold = stage.held_by("gate_approval").await?;
    let remedy = &hold.remedies[0];
    assert_eq!((hold.gate(), remedy.call.as_str(), remedy.rollout), ("review", "Approve", hold.rollout));
    let approve = remedy.command.trim_start_matches("deployinator ");
    for agent in agents {
        run_as(&stage, "ci", agent, &format!("{approve} --by eve"), (5, "ci is the pusher")).await?;
        run_as(&stage, "guest", agent, approve, (5, "needs deployer")).await?;
        run_as(&stage, "api-ops", agent, approve, (5, "needs deployer of web")).await?;
        run_as(&stage, "bob", agent, &format!("{approve} --by person-{agent}"), (0, "")).await?;
        run_as(&stage, "ci", agent, "abort web --leave", NEEDS_OPERATOR).await?;
    }
    for arguments in ["pause web", "resume web"] {
        run_as(&stage, "ci", other, arguments, (0, "")).await?;
    }
    says(&stage, "status", "1 of 2 approvals").await?;
    assert_eq!(stage.history_at(other).await?[0].approvals.len(), 1);
    assert_eq!(hosts_on(&stage, &first).await?, 1);

    // Another person's push of the same release inherits no approval, and does not make its first pusher an approver.
    run_as(&stage, "ci", other, "abort web", (0, "")).await?;
    stage.all_on(&first).await?;
    run_as(&stage, "eve", other, &push_second, (3, "0 of 2")).await?;
    run_as(&stage, "bob", other, approve, (5, "no longer under way")).await?;
    let approve = format!("approve r{} --service web", stage.held_by("gate_approval").await?.rollout());
    run_as(&stage, "ci", other, &approve, (5, "ci is the pusher")).await?;
    run_as(&stage, "web-ops", other, "abort web --leave", (0, "")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_deployer_may_send_the_stored_policy_but_no_other() -> Result<()> {
    let mut stage = Stage::headless(2, PEOPLE)?;
    let first = start(&mut stage).await?;
    let agents @ [_, other] = leader_and_other(&mut stage).await?;
    let second = push(&stage, "second", "--policy")?;
    let gated = format!("{second} {}", policy_file(&stage, "gated", REVIEW)?);
    let plain = format!("{second} {}", policy_file(&stage, "plain", "")?);
    let wide = format!("{second} {}", policy_file(&stage, "wide", &format!("canary = 10000\n{REVIEW}"))?);
    run_as(&stage, "ci", other, &gated, NEEDS_OPERATOR).await?;
    stage.set_policy(REVIEW).await?;
    for agent in agents {
        for arguments in [&plain, &wide, &format!("{wide} --dry-run")] {
            run_as(&stage, "ci", agent, arguments, NEEDS_OPERATOR).await?;
        }
    }
    run_as(&stage, "ci", other, &format!("{gated} --dry-run"), (3, "review")).await?;
    run_as(&stage, "ci", other, &format!("{gated} --until held"), (3, "0 of 2")).await?;
    // A push that joins a rollout can replace the policy too.
    run_as(&stage, "ci", other, &plain, NEEDS_OPERATOR).await?;

    // The leader goes by its own files, not by those of the agent that was called.
    stage.fleet.stop(other).await?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[other].config)
        .replace("[people.eve]\nrole = 'deployer'", "[people.eve]\nrole = 'operator'")?;
    stage.fleet.start(other)?;
    stage.wait_at(other, "its roles differ", |status| status.other_roles.len() == 1).await?;
    run_as(&stage, "eve", other, &plain, NEEDS_OPERATOR).await?;
    run_as(&stage, "eve", other, "freeze --reason incident", (5, "the leader")).await?;
    assert_eq!(hosts_on(&stage, &first).await?, 1);
    run_as(&stage, "web-ops", other, &format!("{plain} --wait"), (0, "")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_service_without_gates_gives_no_rights_over_one_with_gates() -> Result<()> {
    let mut stage = Stage::headless(1, &format!("{PEOPLE}[service.api]\n"))?;
    start(&mut stage).await?;
    stage.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    let push = format!("push {} --service api", stage.release(&demo::releases::Recipe::good("second"))?);
    let plain = policy_file(&stage, "plain", "")?;
    let shared = policy_file(&stage, "shared", "schema_of = 'web'")?;
    for options in
        ["--service web".to_owned(), format!("--service web --policy {plain}"), format!("--policy {shared}")]
    {
        run_as(&stage, "ci", 0, &format!("{push} {options}"), NEEDS_OPERATOR).await?;
    }
    run_as(&stage, "ops", 0, &format!("{push} --service web --until held"), (3, "review")).await?;
    assert_eq!(stage.migrations_of("second"), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn without_tls_no_caller_is_another_person() -> Result<()> {
    let mut stage = Stage::plaintext(1).await?;
    start(&mut stage).await?;
    stage.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    ends_with(&stage, &[], 0, &push(&stage, "second", "--until held")?, (3, "review")).await?;
    let approve = format!("approve r{} --by bob", stage.held_by("gate_approval").await?.rollout());
    ends_with(&stage, &[], 0, &approve, (5, "needs an authenticated caller")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_large_policy_is_forwarded_and_shown_unchanged_and_invalid_calls_are_refused() -> Result<()> {
    // No rollout begins under this policy, so the alarm is never read.
    let mut stage = Stage::headless(2, &format!("{PEOPLE}[alarms]\nallow = ['http://127.0.0.1:9']\n"))?;
    start(&mut stage).await?;
    let [_, other] = leader_and_other(&mut stage).await?;
    let alarm = |lines| {
        let query = "up{a=\"b\"} +\n".repeat(lines);
        format!("[[alarm]]\nname = 'errors'\nprometheus = 'http://127.0.0.1:9'\nquery = '''{query}0'''")
    };
    for (lines, end) in [(675, (0, "")), (682, (5, "recording rules"))] {
        let arguments = format!("policy set {} web", policy_file(&stage, "large", &alarm(lines))?);
        run_as(&stage, "ops", other, &arguments, end).await?;
    }
    let shown = stage.dir().join("shown.toml");
    fs::write(&shown, done(&stage, &[other], "policy show web").await?)?;
    let preview = push(&stage, "second", &format!("--dry-run --policy {}", shown.display()))?;
    run_as(&stage, "ci", other, &preview, (0, "errors")).await?;
    run_as(&stage, "ci", other, &format!("{preview} --downtime"), NEEDS_OPERATOR).await?;

    let mut client = client(stage.fleet.agents[other].address).await?;
    let refused = client.freeze(v1::FreezeRequest { by: by(" ") }).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let window = Some(v1::Window {
        zone: Some("Mars/Olympus".into()),
        open: vec!["Mon".into()],
        ..Default::default()
    });
    let gates = vec![v1::Gate { name: "hours".into(), window, ..Default::default() }];
    let policy = Some(v1::Policy { gates, ..Default::default() });
    let refused = client
        .set_policy(v1::SetPolicyRequest { service: "web".into(), by: None, policy })
        .await
        .unwrap_err();
    assert!(
        refused.code() == Code::InvalidArgument && refused.message().contains("Mars/Olympus"),
        "{refused}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_ban_revokes_approvals_and_lists_pending_requests() -> Result<()> {
    let mut stage = Stage::headless(2, PEOPLE)?;
    start(&mut stage).await?;
    stage.set_policy(REVIEW).await?;
    run_as(&stage, "ci", 0, &push(&stage, "second", "--until held")?, (3, "0 of 2")).await?;
    let approve = format!("approve r{}", stage.held_by("gate_approval").await?.rollout());
    run_as(&stage, "bob", 0, &approve, (0, "")).await?;
    ends_with(&stage, &[], 0, "ban add --person bob", (0, "approved gate review (revoked)")).await?;
    run_as(&stage, "eve", 0, &approve, (0, "1 of 2")).await?;
    ends_with(&stage, &[], 0, "ban add --person ci", (0, "deployinator abort --service web")).await.map(drop)
}
