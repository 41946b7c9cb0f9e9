//! Permissions to approve, override, freeze, and change a policy with gates.

mod versions;

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use tests::{AgentCommand, TestFleet, client, expect_exit, run_ok, test_operator, wait_for_output};
use tonic::Code;

use super::fixture::{hosts_on, push_command, start};

const PEOPLE: &str = "[people.ci]\nrole = 'deployer'\n[people.bob]\nrole = 'deployer'\n[people.eve]\nrole = 'deployer'\n\
                      [people.ops]\nrole = 'operator'\n[people.web-ops]\nrole = 'operator'\nservices = ['web']\n\
                      [people.api-ops]\nrole = 'operator'\nservices = ['api']\n";
const REVIEW: &str = "[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 2\n";
const NEEDS_OPERATOR: (i32, &str) = (5, "the role operator is required");

/// Writes a policy as `TestFleet::set_policy` does, and returns its path.
fn policy_file(fixture: &TestFleet, name: &str, text: &str) -> Result<String> {
    let file = fixture.dir().join(format!("{name}.toml"));
    fs::write(&file, format!("soak = '200ms'\n{text}"))?;
    Ok(file.display().to_string())
}

/// Runs a command as the person `name`, with a newly generated TLS key, and checks its exit code
/// and output.
async fn run_as(
    fixture: &TestFleet,
    name: &str,
    agent: usize,
    arguments: &str,
    expected: (i32, &str),
) -> Result<()> {
    let result = expect_exit(fixture, &fixture.person(name)?, agent, arguments, expected).await;
    fs::remove_dir_all(fixture.dir().join(name))?;
    result.map(drop).with_context(|| format!("as {name}"))
}

/// The leader, and an agent that has to forward calls to it.
async fn leader_and_follower(fixture: &mut TestFleet) -> Result<[usize; 2]> {
    let leader = fixture.leader().await?;
    Ok([leader, fixture.other_than(&[leader])?])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn overrides_freezes_and_quarantines_need_an_operator() -> Result<()> {
    let mut fixture = TestFleet::headless(2, PEOPLE)?;
    let first = start(&mut fixture).await?;
    let [_, follower] = leader_and_follower(&mut fixture).await?;
    let freeze = "freeze --reason incident";
    run_as(&fixture, "ops", follower, freeze, (0, "")).await?;
    run_as(
        &fixture,
        "ci",
        follower,
        &push_command(&fixture, "second", "--dry-run")?,
        (3, "incident"),
    )
    .await?;
    let push_second = push_command(&fixture, "second", "--until held")?;
    run_as(&fixture, "ci", follower, &push_second, (3, "deployinator thaw")).await?;

    let open = "gate open freeze --service web --reason fix --yes";
    let add = &format!("quarantine add {first} --service web --reason bad");
    let rollback = "rollback web --quarantine --reason wrong-prices --wait";
    for name in ["ci", "api-ops"] {
        for arguments in [freeze, "thaw", open, add] {
            run_as(&fixture, name, follower, arguments, (5, "needs operator")).await?;
        }
    }
    for arguments in [freeze, "thaw"] {
        run_as(&fixture, "web-ops", follower, arguments, (5, "needs operator of all services"))
            .await?;
    }
    assert_eq!(hosts_on(&fixture, &first).await?, 2);

    for arguments in [open, "watch web"] {
        run_as(&fixture, "web-ops", follower, arguments, (0, "")).await?;
    }
    let opened = fixture.history_at(follower).await?.remove(0).overrides.remove(0);
    let caller = opened.by.and_then(|by| by.caller).context("missing caller")?;
    assert_eq!((opened.gate.as_str(), caller.name.as_str()), ("freeze", "web-ops"));
    run_as(&fixture, "ci", follower, rollback, (5, "operator")).await?;
    assert_eq!(hosts_on(&fixture, &first).await?, 0);
    run_as(&fixture, "web-ops", follower, rollback, (0, "")).await?;
    run_as(&fixture, "ci", follower, &push_second, (5, "wrong-prices")).await?;
    run_as(&fixture, "ci", follower, "restart web --until held", (3, "incident")).await?;
    run_as(&fixture, "ops", follower, "thaw", (0, "")).await?;
    run_ok(&fixture, &[follower], "watch web").await?;
    run_ok(&fixture, &[follower], &push_command(&fixture, "third", "--wait")?).await?;
    run_as(&fixture, "web-ops", follower, add, (0, "is quarantined")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn approvals_count_distinct_authenticated_users() -> Result<()> {
    let mut fixture = TestFleet::headless(2, PEOPLE)?;
    let first = start(&mut fixture).await?;
    let agents @ [_, follower] = leader_and_follower(&mut fixture).await?;
    fixture.set_policy(REVIEW).await?;
    let push_second = push_command(&fixture, "second", "--until held")?;
    run_as(&fixture, "ci", follower, &push_second, (3, "0 of 2")).await?;
    let hold = fixture.wait_for_hold("gate_approval").await?;
    let remedy = &hold.remedies[0];
    assert_eq!(
        (hold.gate(), remedy.call.as_str(), remedy.rollout),
        ("review", "Approve", hold.rollout)
    );
    let approve = remedy.command.trim_start_matches("deployinator ");
    for agent in agents {
        run_as(&fixture, "ci", agent, &format!("{approve} --by eve"), (5, "ci is the pusher"))
            .await?;
        run_as(&fixture, "guest", agent, approve, (5, "needs deployer")).await?;
        run_as(&fixture, "api-ops", agent, approve, (5, "needs deployer of web")).await?;
        run_as(&fixture, "bob", agent, &format!("{approve} --by person-{agent}"), (0, "")).await?;
        run_as(&fixture, "ci", agent, "abort web --leave", NEEDS_OPERATOR).await?;
    }
    for arguments in ["pause web", "resume web"] {
        run_as(&fixture, "ci", follower, arguments, (0, "")).await?;
    }
    wait_for_output(&fixture, "status", "1 of 2 approvals").await?;
    assert_eq!(fixture.history_at(follower).await?[0].approvals.len(), 1);
    assert_eq!(hosts_on(&fixture, &first).await?, 1);

    // When eve pushes the same release again, the earlier approval does not count. The original
    // pusher, ci, still may not approve it.
    run_as(&fixture, "ci", follower, "abort web", (0, "")).await?;
    fixture.wait_until_all_serve(&first).await?;
    run_as(&fixture, "eve", follower, &push_second, (3, "0 of 2")).await?;
    run_as(&fixture, "bob", follower, approve, (5, "no longer under way")).await?;
    let approve = format!(
        "approve r{} --service web",
        fixture.wait_for_hold("gate_approval").await?.rollout()
    );
    run_as(&fixture, "ci", follower, &approve, (5, "ci is the pusher")).await?;
    run_as(&fixture, "web-ops", follower, "abort web --leave", (0, "")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn deployer_may_send_the_stored_policy_but_no_other() -> Result<()> {
    let mut fixture = TestFleet::headless(2, PEOPLE)?;
    let first = start(&mut fixture).await?;
    let agents @ [_, follower] = leader_and_follower(&mut fixture).await?;
    let second = push_command(&fixture, "second", "--policy")?;
    let gated = format!("{second} {}", policy_file(&fixture, "gated", REVIEW)?);
    let plain = format!("{second} {}", policy_file(&fixture, "plain", "")?);
    let wide = format!(
        "{second} {}",
        policy_file(&fixture, "wide", &format!("canary = 10000\n{REVIEW}"))?
    );
    run_as(&fixture, "ci", follower, &gated, NEEDS_OPERATOR).await?;
    fixture.set_policy(REVIEW).await?;
    for agent in agents {
        for arguments in [&plain, &wide, &format!("{wide} --dry-run")] {
            run_as(&fixture, "ci", agent, arguments, NEEDS_OPERATOR).await?;
        }
    }
    run_as(&fixture, "ci", follower, &format!("{gated} --dry-run"), (3, "review")).await?;
    run_as(&fixture, "ci", follower, &format!("{gated} --until held"), (3, "0 of 2")).await?;
    // A push that joins a rollout can replace the policy too.
    run_as(&fixture, "ci", follower, &plain, NEEDS_OPERATOR).await?;

    // The leader uses its own configuration, not that of the agent that was called.
    fixture.fleet.stop(follower).await?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[follower].config)
        .replace("[people.eve]\nrole = 'deployer'", "[people.eve]\nrole = 'operator'")?;
    fixture.fleet.start(follower)?;
    fixture
        .wait_at(follower, "the agent's roles differ", |status| status.other_roles.len() == 1)
        .await?;
    run_as(&fixture, "eve", follower, &plain, NEEDS_OPERATOR).await?;
    run_as(&fixture, "eve", follower, "freeze --reason incident", (5, "the leader")).await?;
    assert_eq!(hosts_on(&fixture, &first).await?, 1);
    run_as(&fixture, "web-ops", follower, &format!("{plain} --wait"), (0, "")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn joint_push_cannot_bypass_gates() -> Result<()> {
    let mut fixture = TestFleet::headless(1, &format!("{PEOPLE}[service.api]\n"))?;
    start(&mut fixture).await?;
    fixture.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    let push =
        format!("push {} --service api", fixture.release(&demo::releases::Recipe::good("second"))?);
    let plain = policy_file(&fixture, "plain", "")?;
    let shared = policy_file(&fixture, "shared", "schema_of = 'web'")?;
    for options in [
        "--service web".to_owned(),
        format!("--service web --policy {plain}"),
        format!("--policy {shared}"),
    ] {
        run_as(&fixture, "ci", 0, &format!("{push} {options}"), NEEDS_OPERATOR).await?;
    }
    run_as(&fixture, "ops", 0, &format!("{push} --service web --until held"), (3, "review"))
        .await?;
    assert_eq!(fixture.migration_count("second"), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn approval_requires_an_authenticated_caller() -> Result<()> {
    let mut fixture = TestFleet::plaintext(1).await?;
    start(&mut fixture).await?;
    fixture.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "second", "--until held")?,
        (3, "review"),
    )
    .await?;
    let approve =
        format!("approve r{} --by bob", fixture.wait_for_hold("gate_approval").await?.rollout());
    expect_exit(&fixture, &[], 0, &approve, (5, "needs an authenticated caller")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn large_policy_round_trips_and_bad_calls_fail() -> Result<()> {
    // No rollout begins under this policy, so the alarm is never read.
    let mut fixture =
        TestFleet::headless(2, &format!("{PEOPLE}[alarms]\nallow = ['http://127.0.0.1:9']\n"))?;
    start(&mut fixture).await?;
    let [_, follower] = leader_and_follower(&mut fixture).await?;
    let alarm = |lines| {
        let query = "up{a=\"b\"} +\n".repeat(lines);
        format!(
            "[[alarm]]\nname = 'errors'\nprometheus = 'http://127.0.0.1:9'\nquery = '''{query}0'''"
        )
    };
    for (lines, expected) in [(675, (0, "")), (682, (5, "recording rules"))] {
        let arguments =
            format!("policy set {} web", policy_file(&fixture, "large", &alarm(lines))?);
        run_as(&fixture, "ops", follower, &arguments, expected).await?;
    }
    let shown = fixture.dir().join("shown.toml");
    fs::write(&shown, run_ok(&fixture, &[follower], "policy show web").await?)?;
    let preview =
        push_command(&fixture, "second", &format!("--dry-run --policy {}", shown.display()))?;
    run_as(&fixture, "ci", follower, &preview, (0, "errors")).await?;
    run_as(&fixture, "ci", follower, &format!("{preview} --downtime"), NEEDS_OPERATOR).await?;

    let mut client = client(fixture.fleet.agents[follower].address).await?;
    let refused = client.freeze(v1::FreezeRequest { by: test_operator(" ") }).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument);
    let window = Some(v1::Window {
        zone: Some("Mars/Olympus".into()),
        open: vec!["Mon".into()],
        ..Default::default()
    });
    let gates = vec![v1::Gate { name: "hours".into(), window, ..Default::default() }];
    let policy = Some(v1::Policy { gates, ..Default::default() });
    let request = v1::SetPolicyRequest { service: "web".into(), by: None, policy, expected: None };
    let refused = client.set_policy(request).await.unwrap_err();
    assert!(
        refused.code() == Code::InvalidArgument && refused.message().contains("Mars/Olympus"),
        "{refused}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn ban_revokes_approvals_and_lists_pending_requests() -> Result<()> {
    let mut fixture = TestFleet::headless(2, PEOPLE)?;
    start(&mut fixture).await?;
    fixture.set_policy(REVIEW).await?;
    run_as(&fixture, "ci", 0, &push_command(&fixture, "second", "--until held")?, (3, "0 of 2"))
        .await?;
    let approve = format!("approve r{}", fixture.wait_for_hold("gate_approval").await?.rollout());
    run_as(&fixture, "bob", 0, &approve, (0, "")).await?;
    expect_exit(&fixture, &[], 0, "ban add --person bob", (0, "approved gate review (revoked)"))
        .await?;
    run_as(&fixture, "eve", 0, &approve, (0, "1 of 2")).await?;
    expect_exit(&fixture, &[], 0, "ban add --person ci", (0, "deployinator abort --service web"))
        .await
        .map(drop)
}
