//! Notifications from real agents to real receivers.

pub(crate) mod receiver;

use std::{fs, time::Duration};

use anyhow::Result;
use api::v1;
use demo::{
    programs::Released,
    releases::{Bad, Recipe},
};
use rustix::process::{Pid, Signal};
use serde_json::json;
use tests::{
    OneDaemon, PATIENCE, Stage, Web, done, goes_over, policy, says, service_pid, show, signal, within,
};

use self::receiver::Receiver;

const ACCEPT: fn(usize, &str) -> Option<u16> = |_, _| Some(200);

async fn formed(hosts: usize, tables: &str) -> Result<Stage> {
    let mut stage = Stage::headless(hosts, tables)?;
    for number in 0..hosts {
        daemon(&stage, number).replace("[agent]", "[agent]\nlog = 'info,agent=debug,hyper_util=debug'")?;
    }
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    within("all hosts vote", async || show(&stage, 0).await.ok().filter(|it| it.voters.len() == hosts))
        .await?;
    // A target gets no message for a rollout that ends before the leader has added it.
    let targets = tables.matches("[notify.").count();
    within("the targets are known", async || {
        backup(&stage).await.ok().filter(|it| it.matches("dropped_reported").count() == targets)
    })
    .await?;
    Ok(stage)
}

fn daemon(stage: &Stage, number: usize) -> OneDaemon {
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[number].config)
}

/// Writes `fleet.backup`, and returns its content.
async fn backup(stage: &Stage) -> Result<String> {
    let file = stage.dir().join("fleet.backup");
    if file.exists() {
        fs::remove_file(&file)?;
    }
    done(stage, &[0], &format!("cluster backup --to {}", file.display())).await?;
    Ok(fs::read_to_string(file)?)
}

async fn replace_leader(stage: &mut Stage) -> Result<()> {
    let leader = stage.leader().await?;
    stage.fleet.kill(leader)?;
    stage.another_leads(leader).await?;
    stage.fleet.start(leader)
}

/// Crashes the service everywhere. It stays down while the file `broken` exists.
fn break_service(stage: &Stage) -> Result<()> {
    fs::write(stage.dir().join("broken"), "")?;
    for agent in &stage.fleet.agents {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).expect("a pid"), Signal::KILL)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn a_receiver_that_was_down_while_leaders_were_killed_gets_every_message() -> Result<()> {
    let mut late = Receiver::down()?;
    let live = Receiver::up(ACCEPT)?;
    let mut stage = formed(3, &(late.webhook("late") + &live.webhook("live"))).await?;
    let first = format!("[ ! -e '{}' ] || exit 3", stage.dir().join("broken").display());
    stage.serve(&Recipe { first, ..Recipe::good("release-1") }).await?;
    let status = says(&stage, "status", "notify.late: connect to the receiver").await?;

    let bad = |name| stage.release(&Recipe { bad: Some(Bad::Exit), ..Recipe::good(name) });
    let failed = stage.push(&bad("release-2")?, policy()).await?;
    let message = live.gets("rolled_back").await?;
    assert_eq!(message.json["data"]["rollout"], format!("r{}", failed.rollout));
    assert!(message.text.contains("exited") && message.text.contains("quarantined"), "{message:?}");

    let pausing = v1::Policy { on_failure: v1::OnFailure::Pause.into(), ..policy() };
    let halted = stage.push(&bad("release-3")?, pausing).await?;
    let text = live.gets("explain halted").await?.text;
    assert!(text.contains("exited") && text.contains("deployinator abort"), "{text}");
    replace_leader(&mut stage).await?;
    // The new leader reports this outage, so it has also had the time to repeat the halt.
    break_service(&stage)?;
    live.gets("web is down: 0 of 3").await?;
    fs::remove_file(stage.dir().join("broken"))?;
    done(&stage, &[0, 1, 2], "abort --service web").await?;
    live.gets(&format!("rollout r{} of web: ", halted.rollout)).await?;
    let last = stage.serve(&Recipe::good("release-4")).await?;
    let state = backup(&stage).await?;
    replace_leader(&mut stage).await?;
    live.gets("web is up again").await?;
    live.gets(&format!("r{} of web: completed", last.rollout)).await?;

    late.start(ACCEPT)?;
    late.gets("web is up again").await?;
    within("both have the same messages", async || (late.distinct() == live.distinct()).then_some(()))
        .await?;
    let messages = late.distinct();
    let count = |kind| messages.iter().filter(|it| it["type"] == kind).count();
    assert_eq!(["ended", "service_down", "service_recovered"].map(count), [4, 1, 1], "{messages:#?}");
    assert_eq!(
        messages.iter().filter(|it| it["data"]["holds"] == json!(["halted"])).count(),
        1,
        "{messages:#?}"
    );
    late.all().iter().for_each(receiver::Received::assert_signed);
    stage.fleet.wait_for("the notice is gone", PATIENCE, |status| status.notices.is_empty()).await?;

    assert!(state.contains("web needs action"), "the backup has the outbox");
    let logs = stage.fleet.agents.iter().map(|agent| fs::read_to_string(&agent.log).unwrap());
    logs.chain([status, state]).for_each(|text| late.assert_not_revealed(&text));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn receivers_that_hang_throttle_or_reject_delay_nothing_else() -> Result<()> {
    let hanging = Receiver::up(|_, _| None)?;
    let busy = Receiver::up(|number, _| Some(if number == 1 { 429 } else { 200 }))?;
    let strict = Receiver::up(|_, body| Some(if body.contains("channel") { 400 } else { 200 }))?;
    let tables = [
        hanging.webhook("a"),
        busy.slack("b"),
        strict.webhook("c"),
        "[service.api]\n[service.jobs]\n".into(),
    ];
    let stage = formed(1, &tables.concat()).await?;
    let sleeper = stage.release(&Recipe {
        first: "exec sleep 600".into(),
        migrates: false,
        ..Recipe::good("sleeper")
    })?;
    let file = stage.dir().join("policy.toml");
    fs::write(&file, "soak = '100ms'")?;
    let options =
        format!("--service api --service jobs --reason <!channel> --policy {} --wait", file.display());
    done(&stage, &[0], &format!("push {sleeper} {options}")).await?;
    hanging.gets("of api, jobs: completed").await?;
    stage.serve(&Recipe::good("release-1")).await?;

    busy.gets("of web: completed").await?;
    let requests = busy.all();
    assert_eq!((requests.len(), busy.distinct().len()), (3, 2), "a joint push is one message");
    assert!(requests[1].at - requests[0].at >= Duration::from_secs(3), "Retry-After is honoured");
    assert!(requests[0].text.contains("&lt;!channel&gt;") && !requests[0].text.contains('<'));

    strict.gets("of web: completed").await?;
    let kinds: Vec<_> = strict.all().iter().map(|it| it.json["type"].clone()).collect();
    assert_eq!(kinds, ["ended", "ended", "ended", "dropped", "ended"]);
    says(&stage, "status", "notify.a: no answer within 15 s").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_target_starts_when_it_is_added_and_lasts_while_any_host_has_it() -> Result<()> {
    let receiver = Receiver::up(ACCEPT)?;
    let table = receiver.webhook("team") + "events = ['ended']\n";
    let absent = "# no receiver\n";
    let mut stage = formed(3, absent).await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let reload = |stage: &Stage, number, from: &str, to: &str| {
        daemon(stage, number).replace(from, to)?;
        stage.fleet.signal(number, Signal::HUP)
    };
    (0..3).try_for_each(|number| reload(&stage, number, absent, &table))?;
    within("the target is known", async || backup(&stage).await.ok()?.find("outbox")).await?;
    let leader = stage.leader().await?;
    // The leader must have heard that the others have the target.
    stage.fleet.wait_for("no host lacks it", PATIENCE, |status| status.notices.is_empty()).await?;
    reload(&stage, leader, &table, absent)?;
    says(&stage, "status", "lacks notify.team").await?;
    let push = stage.serve(&Recipe::good("release-2")).await?;
    replace_leader(&mut stage).await?;
    assert_eq!(receiver.gets("completed").await?.json["data"]["rollout"], format!("r{}", push.rollout));

    (0..3)
        .filter(|number| *number != leader)
        .try_for_each(|number| reload(&stage, number, &table, absent))?;
    within("the target is forgotten", async || backup(&stage).await.ok().filter(|it| !it.contains("outbox")))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_restored_cluster_delivers_the_backups_messages_with_their_ids() -> Result<()> {
    let mut late = Receiver::down()?;
    let live = Receiver::up(ACCEPT)?;
    let mut stage = formed(1, &(late.webhook("late") + &live.webhook("live"))).await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let original = live.gets("completed").await?;
    backup(&stage).await?;
    stage.fleet.lose(0)?;
    late.start(ACCEPT)?;
    stage.fleet.start(0)?;
    stage.fleet.formed().await?;
    let empty = show(&stage, 0).await?.cluster;
    let file = stage.dir().join("fleet.backup");
    done(&stage, &[0], &format!("cluster recover --from {} --lost h1 --reason fire --yes", file.display()))
        .await?;
    goes_over(&stage, 0, &empty).await?;
    assert_eq!(late.gets("completed").await?.text, original.text);
    stage.fleet.formed().await?;
    let push = stage.serve(&Recipe::good("release-2")).await?;
    late.gets(&format!("r{} of web: completed", push.rollout)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn a_fleet_with_an_older_agent_says_why_it_sends_nothing() -> Result<()> {
    let receiver = Receiver::up(ACCEPT)?;
    let mut stage = Stage::headless(3, &receiver.slack("team"))?;
    stage.fleet.agents[0].program = Some(Released::SECOND.agent()?);
    daemon(&stage, 0).replace(&receiver.slack("team"), "")?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let why = "sends no notifications below fleet level 3";
    within("the log says why", async || fs::read_to_string(&stage.fleet.agents[1].log).ok()?.find(why))
        .await?;
    stage.fleet.stop(0).await?;
    stage.wait_at(1, "the status says why", |it| it.notices.iter().any(|it| it.text.contains(why))).await?;
    assert!(receiver.all().is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_test_message_and_check_find_mistakes_without_revealing_the_files() -> Result<()> {
    let receiver = Receiver::up(|number, _| Some(if number == 2 { 307 } else { 200 }))?;
    let stage = Stage::headless(1, &receiver.webhook("team"))?;
    let run = async |arguments: &str, code, words: &str| {
        let mut command = tokio::process::Command::new(stage.agent_program());
        let output = command
            .args(arguments.split(' '))
            .arg("--config")
            .arg(&stage.fleet.agents[0].config)
            .output()
            .await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(output.status.code() == Some(code) && text.contains(words), "{arguments}: {text}");
        receiver.assert_not_revealed(&text);
        anyhow::Ok(())
    };
    run("notify-test", 0, "notify.team: delivered").await?;
    receiver.gets("test message from h1").await?.assert_signed();
    run("notify-test team", 1, "redirects are not followed").await?;
    run("notify-test teem", 64, "choose one of: team").await?;
    fs::rename(receiver.files.path().join("url"), receiver.files.path().join("secret"))?;
    run("check", 0, "url cannot be read").await?;
    run("notify-test", 1, "secret must contain whsec_").await?;
    assert_eq!(receiver.all().len(), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_gate_asks_for_its_approval_and_the_result_names_the_alarm() -> Result<()> {
    let receiver = Receiver::up(ACCEPT)?;
    let alarm = Web::start().await?;
    let url = alarm.url();
    alarm.say("ok");
    let stage =
        formed(1, &format!("{}[alarms]\nallow = ['{url}']\npoll = '100ms'\n", receiver.webhook("team")))
            .await?;
    stage.serve(&Recipe::good("release-1")).await?;
    let gate = |at| format!("[[gate]]\nname = 'at-{at}'\nat = '{at}'\napprovals = 1\nself_approval = true\n");
    let errors = format!("[[alarm]]\nname = 'errors'\nurl = '{url}'\nlasting = '1s'\nthen = 'rollback'");
    stage.set_policy(&(gate("start") + &gate("done") + &errors)).await?;
    let push = stage.push_at(0, &stage.release(&Recipe::good("release-2"))?, None).await??;

    let message = receiver.gets("at-start has 0 of 1").await?;
    let approve = format!("approve r{}", push.rollout);
    assert!(message.text.contains("web needs an approval") && message.text.contains(&approve), "{message:?}");
    assert!(message.text.contains("push of dir-"), "{message:?}");
    done(&stage, &[0], &approve).await?;
    receiver.gets("at-done has 0 of 1").await?;
    done(&stage, &[0], "freeze --reason incident-4711").await?;
    receiver.gets("incident-4711").await?;
    alarm.fail(true);
    let text = receiver.gets("rolled_back").await?.text;
    assert!(text.contains("alarm errors fired") && text.contains("at-start approved by engineer"), "{text}");
    assert!(!text.contains("is quarantined"), "{text}");
    Ok(())
}
