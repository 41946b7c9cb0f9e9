//! Notifications from real agents to real receivers.

pub(crate) mod receiver;

use std::{fs, time::Duration};

use anyhow::Result;
use api::v1;
use demo::{
    programs::Released,
    releases::{Defect, Recipe},
};
use rustix::process::{Pid, Signal};
use serde_json::json;
use tests::{
    AgentCommand, TestFleet, WAIT_TIMEOUT, WebServer, cluster_show, policy, poll_until, run_ok,
    service_pid, signal, wait_for_new_cluster, wait_for_output,
};

use self::receiver::Receiver;

const ACCEPT: fn(usize, &str) -> Option<u16> = |_, _| Some(200);

async fn start_fleet(hosts: usize, tables: &str) -> Result<TestFleet> {
    let mut fixture = TestFleet::headless(hosts, tables)?;
    for number in 0..hosts {
        daemon(&fixture, number)
            .replace("[agent]", "[agent]\nlog = 'info,agent=debug,hyper_util=debug'")?;
    }
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    poll_until("all hosts vote", async || {
        cluster_show(&fixture, 0).await.ok().filter(|it| it.voters.len() == hosts)
    })
    .await?;
    // Wait until the leader has added every notification target, because a target gets no message
    // about a rollout that ended before that. A backup has one `dropped_reported` field for
    // each target.
    let targets = tables.matches("[notify.").count();
    poll_until("the targets are known", async || {
        backup(&fixture).await.ok().filter(|it| it.matches("dropped_reported").count() == targets)
    })
    .await?;
    Ok(fixture)
}

fn daemon(fixture: &TestFleet, number: usize) -> AgentCommand {
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[number].config)
}

/// Writes `fleet.backup`, and returns its content.
async fn backup(fixture: &TestFleet) -> Result<String> {
    let file = fixture.dir().join("fleet.backup");
    if file.exists() {
        fs::remove_file(&file)?;
    }
    run_ok(fixture, &[0], &format!("cluster backup --to {}", file.display())).await?;
    Ok(fs::read_to_string(file)?)
}

async fn replace_leader(fixture: &mut TestFleet) -> Result<()> {
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    fixture.wait_for_new_leader(leader).await?;
    fixture.fleet.start(leader)
}

/// Crashes the service everywhere. It stays down while the file `broken` exists.
fn break_service(fixture: &TestFleet) -> Result<()> {
    fs::write(fixture.dir().join("broken"), "")?;
    for agent in &fixture.fleet.agents {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).expect("missing pid"), Signal::KILL)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn messages_survive_receiver_outage_and_failover() -> Result<()> {
    let mut late_receiver = Receiver::unstarted()?;
    let live_receiver = Receiver::spawn(ACCEPT)?;
    let mut fixture = start_fleet(
        3,
        &(late_receiver.webhook_config("late") + &live_receiver.webhook_config("live")),
    )
    .await?;
    let prelude = format!("[ ! -e '{}' ] || exit 3", fixture.dir().join("broken").display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    let status =
        wait_for_output(&fixture, "status", "notify.late: connect to the receiver").await?;

    let bad = |name| fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good(name) });
    let failed = fixture.push(&bad("release-2")?, policy()).await?;
    let message = live_receiver.wait_for_message("rolled_back").await?;
    assert_eq!(message.json["data"]["rollout"], format!("r{}", failed.rollout));
    assert!(message.text.contains("exited") && message.text.contains("quarantined"), "{message:?}");

    let pausing = v1::Policy { on_failure: v1::OnFailure::Pause.into(), ..policy() };
    let halted = fixture.push(&bad("release-3")?, pausing).await?;
    let text = live_receiver.wait_for_message("explain halted").await?.text;
    assert!(text.contains("exited") && text.contains("deployinator abort"), "{text}");
    replace_leader(&mut fixture).await?;
    // Cause an outage. By the time the new leader reports it, any duplicate message about the halt
    // would have been sent too. The test checks below that there is none.
    break_service(&fixture)?;
    live_receiver.wait_for_message("web is down: 0 of 3").await?;
    fs::remove_file(fixture.dir().join("broken"))?;
    run_ok(&fixture, &[0, 1, 2], "abort --service web").await?;
    live_receiver.wait_for_message(&format!("rollout r{} of web: ", halted.rollout)).await?;
    let last = fixture.serve(&Recipe::good("release-4")).await?;
    let state = backup(&fixture).await?;
    replace_leader(&mut fixture).await?;
    live_receiver.wait_for_message("web is up again").await?;
    live_receiver.wait_for_message(&format!("r{} of web: completed", last.rollout)).await?;

    late_receiver.start(ACCEPT)?;
    late_receiver.wait_for_message("web is up again").await?;
    poll_until("both have the same messages", async || {
        (late_receiver.distinct_bodies() == live_receiver.distinct_bodies()).then_some(())
    })
    .await?;
    let messages = late_receiver.distinct_bodies();
    let count = |kind| messages.iter().filter(|it| it["type"] == kind).count();
    assert_eq!(
        ["ended", "service_down", "service_recovered"].map(count),
        [4, 1, 1],
        "{messages:#?}"
    );
    assert_eq!(
        messages.iter().filter(|it| it["data"]["holds"] == json!(["halted"])).count(),
        1,
        "{messages:#?}"
    );
    late_receiver.requests().iter().for_each(receiver::ReceivedRequest::assert_signed);
    fixture
        .fleet
        .wait_for("the notice is gone", WAIT_TIMEOUT, |status| status.notices.is_empty())
        .await?;

    assert!(state.contains("web needs action"), "the backup should contain the outbox");
    let logs = fixture.fleet.agents.iter().map(|agent| fs::read_to_string(&agent.log).unwrap());
    logs.chain([status, state]).for_each(|text| late_receiver.assert_not_revealed(&text));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn faulty_receivers_do_not_cause_delays() -> Result<()> {
    let hanging = Receiver::spawn(|_, _| None)?;
    let busy = Receiver::spawn(|number, _| Some(if number == 1 { 429 } else { 200 }))?;
    let strict = Receiver::spawn(|_, body| Some(if body.contains("channel") { 400 } else { 200 }))?;
    let tables = [
        hanging.webhook_config("a"),
        busy.slack_config("b"),
        strict.webhook_config("c"),
        "[service.api]\n[service.jobs]\n".into(),
    ];
    let fixture = start_fleet(1, &tables.concat()).await?;
    let sleeper = fixture.release(&Recipe {
        prelude: "exec sleep 600".into(),
        migrates: false,
        ..Recipe::good("sleeper")
    })?;
    let file = fixture.dir().join("policy.toml");
    fs::write(&file, "soak = '100ms'")?;
    let options = format!(
        "--service api --service jobs --reason <!channel> --policy {} --wait",
        file.display()
    );
    run_ok(&fixture, &[0], &format!("push {sleeper} {options}")).await?;
    hanging.wait_for_message("of api, jobs: completed").await?;
    fixture.serve(&Recipe::good("release-1")).await?;

    busy.wait_for_message("of web: completed").await?;
    let requests = busy.requests();
    assert_eq!(
        (requests.len(), busy.distinct_bodies().len()),
        (3, 2),
        "a joint push should send one message"
    );
    assert!(
        requests[1].at - requests[0].at >= Duration::from_secs(3),
        "Retry-After should be honoured"
    );
    assert!(requests[0].text.contains("&lt;!channel&gt;") && !requests[0].text.contains('<'));

    strict.wait_for_message("of web: completed").await?;
    let kinds: Vec<_> = strict.requests().iter().map(|it| it.json["type"].clone()).collect();
    assert_eq!(kinds, ["ended", "ended", "ended", "dropped", "ended"]);
    wait_for_output(&fixture, "status", "notify.a: no answer within 15 s").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn target_exists_while_any_host_configures_it() -> Result<()> {
    let receiver = Receiver::spawn(ACCEPT)?;
    let table = receiver.webhook_config("team") + "events = ['ended']\n";
    let placeholder = "# no receiver\n";
    let mut fixture = start_fleet(3, placeholder).await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let reload = |fixture: &TestFleet, number, from: &str, to: &str| {
        daemon(fixture, number).replace(from, to)?;
        fixture.fleet.signal(number, Signal::HUP)
    };
    (0..3).try_for_each(|number| reload(&fixture, number, placeholder, &table))?;
    poll_until("the target is known", async || backup(&fixture).await.ok()?.find("outbox")).await?;
    let leader = fixture.leader().await?;
    // The leader must know that the other hosts have the target.
    fixture
        .fleet
        .wait_for("no host lacks the target", WAIT_TIMEOUT, |status| status.notices.is_empty())
        .await?;
    reload(&fixture, leader, &table, placeholder)?;
    wait_for_output(&fixture, "status", "lacks notify.team").await?;
    let push = fixture.serve(&Recipe::good("release-2")).await?;
    replace_leader(&mut fixture).await?;
    assert_eq!(
        receiver.wait_for_message("completed").await?.json["data"]["rollout"],
        format!("r{}", push.rollout)
    );

    (0..3)
        .filter(|number| *number != leader)
        .try_for_each(|number| reload(&fixture, number, &table, placeholder))?;
    poll_until("the target is forgotten", async || {
        backup(&fixture).await.ok().filter(|it| !it.contains("outbox"))
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restore_delivers_pending_messages_with_same_ids() -> Result<()> {
    let mut late_receiver = Receiver::unstarted()?;
    let live_receiver = Receiver::spawn(ACCEPT)?;
    let mut fixture = start_fleet(
        1,
        &(late_receiver.webhook_config("late") + &live_receiver.webhook_config("live")),
    )
    .await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let original = live_receiver.wait_for_message("completed").await?;
    backup(&fixture).await?;
    fixture.fleet.destroy_host(0)?;
    late_receiver.start(ACCEPT)?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    let empty = cluster_show(&fixture, 0).await?.cluster;
    let file = fixture.dir().join("fleet.backup");
    run_ok(
        &fixture,
        &[0],
        &format!("cluster recover --from {} --lost h1 --reason fire --yes", file.display()),
    )
    .await?;
    wait_for_new_cluster(&fixture, 0, &empty).await?;
    assert_eq!(late_receiver.wait_for_message("completed").await?.text, original.text);
    fixture.fleet.wait_until_formed().await?;
    let push = fixture.serve(&Recipe::good("release-2")).await?;
    late_receiver.wait_for_message(&format!("r{} of web: completed", push.rollout)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn older_agent_disables_sending_with_a_notice() -> Result<()> {
    let receiver = Receiver::spawn(ACCEPT)?;
    let mut fixture = TestFleet::headless(3, &receiver.slack_config("team"))?;
    fixture.fleet.agents[0].program = Some(Released::SECOND.agent()?);
    daemon(&fixture, 0).replace(&receiver.slack_config("team"), "")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let why = "sends no notifications below fleet level 3";
    poll_until("the log reports the cause", async || {
        fs::read_to_string(&fixture.fleet.agents[1].log).ok()?.find(why)
    })
    .await?;
    fixture.fleet.stop(0).await?;
    fixture
        .wait_at(1, "the status says why", |it| it.notices.iter().any(|it| it.text.contains(why)))
        .await?;
    assert!(receiver.requests().is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn notify_test_and_check_redact_their_errors() -> Result<()> {
    let receiver = Receiver::spawn(|number, _| Some(if number == 2 { 307 } else { 200 }))?;
    let fixture = TestFleet::headless(1, &receiver.webhook_config("team"))?;
    let run = async |arguments: &str, code, expected: &str| {
        let mut command = tokio::process::Command::new(fixture.agent_program());
        let output = command
            .args(arguments.split(' '))
            .arg("--config")
            .arg(&fixture.fleet.agents[0].config)
            .output()
            .await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{arguments}: {text}"
        );
        receiver.assert_not_revealed(&text);
        anyhow::Ok(())
    };
    run("notify-test", 0, "notify.team: delivered").await?;
    receiver.wait_for_message("test message from h1").await?.assert_signed();
    run("notify-test team", 1, "redirects are not followed").await?;
    run("notify-test teem", 64, "choose one of: team").await?;
    fs::rename(receiver.files.path().join("url"), receiver.files.path().join("secret"))?;
    run("check", 0, "url cannot be read").await?;
    run("notify-test", 1, "secret must contain whsec_").await?;
    assert_eq!(receiver.requests().len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_report_gates_approvals_and_alarms() -> Result<()> {
    let receiver = Receiver::spawn(ACCEPT)?;
    let alarm = WebServer::start().await?;
    let url = alarm.url();
    alarm.set_body("ok");
    let fixture = start_fleet(
        1,
        &format!(
            "{}[alarms]\nallow = ['{url}']\npoll = '100ms'\n",
            receiver.webhook_config("team")
        ),
    )
    .await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let gate = |at| {
        format!("[[gate]]\nname = 'at-{at}'\nat = '{at}'\napprovals = 1\nself_approval = true\n")
    };
    let errors =
        format!("[[alarm]]\nname = 'errors'\nurl = '{url}'\nlasting = '1s'\nthen = 'rollback'");
    fixture.set_policy(&(gate("start") + &gate("done") + &errors)).await?;
    let push = fixture.push_at(0, &fixture.release(&Recipe::good("release-2"))?, None).await??;

    let message = receiver.wait_for_message("at-start has 0 of 1").await?;
    let approve = format!("approve r{}", push.rollout);
    assert!(
        message.text.contains("web needs an approval") && message.text.contains(&approve),
        "{message:?}"
    );
    assert!(message.text.contains("push of dir-"), "{message:?}");
    run_ok(&fixture, &[0], &approve).await?;
    receiver.wait_for_message("at-done has 0 of 1").await?;
    run_ok(&fixture, &[0], "freeze --reason incident-4711").await?;
    receiver.wait_for_message("incident-4711").await?;
    alarm.set_failing(true);
    let text = receiver.wait_for_message("rolled_back").await?.text;
    assert!(
        text.contains("alarm errors fired") && text.contains("at-start approved by engineer"),
        "{text}"
    );
    assert!(!text.contains("is quarantined"), "{text}");
    Ok(())
}
