//! `push --wait` and `watch` return the correct exit code, even if agents fail meanwhile.

use std::time::{Duration, Instant};

use api::{
    fake::{FakeAgent, Play, Script},
    refusal,
    v1::{Cursor, Gap, Outcome, Rollout, RolloutKind, RolloutWord, events_response, watch_response::Item},
};
use model::{
    Revision,
    fleet::{EventKind, Refusal},
};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{agent, command, end, ended, event, failure, fleet, run, start, the_end, wave, waves};

const WATCH: [&str; 4] = ["watch", "r7", "--service", "web"];

#[tokio::test]
async fn a_waited_push_that_completes_ends_with_zero() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().to_str().unwrap();
    let agent = agent(vec![wave(8), the_end(Outcome::Completed)]).await;
    let push = ["push", source, "--service", "web", "--wait", "--by", "ada", "--reason", "as told"];
    let said = run(&[&agent], &push).await;
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    assert!(said.out.contains("completed"), "{}", said.out);
    assert_eq!(waves(&said.out), [8]);

    let asked = agent.script().pushed[0].clone();
    assert_eq!(asked.source, dir.path().canonicalize().unwrap().to_str().unwrap());
    let by = asked.by.unwrap();
    assert_eq!((by.name.as_str(), by.reason.as_str()), ("ada", "as told"));
    let watched = agent.script().watched[0].clone();
    assert_eq!(watched.rollout, Some(7));
    assert_eq!(watched.after, Some(Cursor::end_of(Revision(6))));
}

#[tokio::test]
async fn what_only_newer_agents_say_ends_no_watch() {
    let agent = agent(vec![wave(8), Play::Newer, wave(9), the_end(Outcome::Completed)]).await;
    let said = run(&[&agent], &WATCH).await;
    assert_eq!((said.code, waves(&said.out)), (Some(0), vec![8, 9]), "{}{}", said.out, said.err);
}

#[tokio::test]
async fn a_pipe_gets_plain_lines_with_times_and_no_escapes() {
    let agent = agent(vec![wave(8), the_end(Outcome::Completed)]).await;
    let said = run(&[&agent], &WATCH).await;
    assert!(!said.out.contains('\x1b'), "{:?}", said.out);
    assert!(said.out.starts_with("01:02:03.004"), "{}", said.out);
}

#[tokio::test]
async fn colours_are_those_that_were_asked_for() {
    let play = || vec![wave(8), the_end(Outcome::Completed)];
    let (always, never) = (agent(play()).await, agent(play()).await);
    let said = run(&[&always], &[&WATCH[..], &["--color", "always"]].concat()).await;
    assert!(said.out.contains("\x1b["), "{:?}", said.out);
    let said = run(&[&never], &[&WATCH[..], &["--color", "never"]].concat()).await;
    assert!(!said.out.contains('\x1b'), "{:?}", said.out);
}

#[tokio::test]
async fn a_roll_back_is_followed_and_the_last_lines_of_the_failure_are_shown() {
    let mut last = end(Outcome::RolledBack);
    (last.rollback, last.rollback_outcome) = (Some(9), Some(Outcome::Completed.into()));
    let failed = EventKind::HostFailed { release: None, failure: failure() };
    let agent = agent(vec![event(8, failed), wave(9), Play::Say(Item::Ended(last))]).await;
    let said = run(&[&agent], &WATCH).await;
    assert_eq!(said.code, Some(1), "{}{}", said.out, said.err);
    assert!(said.out.contains("rollback r9: completed"), "{}", said.out);
    assert!(said.out.contains("exited with code 3"), "{}", said.out);
    assert!(said.out.contains("│ line 40") && said.out.contains("│ line 26"), "{}", said.out);
    assert!(!said.out.contains("│ line 25"), "{}", said.out);
}

#[tokio::test]
async fn every_end_has_its_own_exit_code() {
    let cases = [
        (Outcome::FailedInMigration, 1),
        (Outcome::Failed, 1),
        (Outcome::Aborted, 1),
        (Outcome::RollbackFailed, 2),
        (Outcome::Halted, 3),
        (Outcome::Superseded, 4),
    ];
    for (outcome, code) in cases {
        let agent = agent(vec![the_end(outcome)]).await;
        let said = run(&[&agent], &WATCH).await;
        assert_eq!(said.code, Some(code), "{outcome:?}: {}{}", said.out, said.err);
        assert!(said.out.contains(&outcome.to_string()), "{outcome:?}: {}", said.out);
    }
}

#[tokio::test]
async fn a_halt_says_what_an_operator_can_do_and_a_superseded_rollout_by_whom() {
    let mut halted = end(Outcome::Halted);
    (halted.reason, halted.next) = ("failed on h1".into(), "`resume` or `abort`".into());
    let halted = agent(vec![Play::Say(Item::Ended(halted))]).await;
    let said = run(&[&halted], &WATCH).await;
    assert!(said.out.contains("halted: failed on h1"), "{}", said.out);
    assert!(said.out.contains("`resume` or `abort`"), "{}", said.out);

    let superseded = Outcome::Superseded;
    let superseded = agent(vec![the_end(superseded)]).await;
    assert!(run(&[&superseded], &WATCH).await.out.contains("superseded by r11"));
}

#[tokio::test]
async fn the_timeout_gives_up_and_says_that_the_rollout_goes_on() {
    let agent = agent(vec![wave(8), Play::Stay]).await;
    let said = run(&[&agent], &[&WATCH[..], &["--timeout", "300ms"]].concat()).await;
    assert_eq!(said.code, Some(75), "{}{}", said.out, said.err);
    assert!(said.err.contains("the rollout continues"), "{}", said.err);
}

#[tokio::test]
async fn ctrl_c_leaves_the_rollout_going_and_says_so() {
    let agent = agent(vec![wave(8), Play::Stay]).await;
    let mut child = start(&[&agent], &WATCH);
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    let first = tokio::time::timeout(Duration::from_secs(30), out.read_line(&mut line)).await;
    first.expect("a first line").unwrap();
    let pid = rustix::process::Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let said = ended(child).await;
    assert_eq!(said.code, Some(130), "{}", said.err);
    assert!(said.err.contains("the rollout continues"), "{}", said.err);
}

#[tokio::test]
async fn a_lost_agent_is_replaced_and_no_event_is_missed_or_repeated() {
    let first = agent(vec![wave(8), wave(9), Play::Cut(None)]).await;
    let second = agent(vec![wave(9), wave(10), the_end(Outcome::Completed)]).await;
    let said = run(&[&first, &second], &WATCH).await;
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    assert_eq!(waves(&said.out), [8, 9, 10]);
    assert!(said.out.contains(&first.address().to_string()), "the loss is not said: {}", said.out);
}

#[tokio::test]
async fn a_gap_is_said() {
    let gap = Gap { resumes_at: Some(Cursor { revision: 20, index: 0 }) };
    let play = vec![Play::Say(Item::Gap(gap)), wave(20), the_end(Outcome::Completed)];
    let said = run(&[&agent(play).await], &WATCH).await;
    assert!(said.out.contains("20.0"), "{}", said.out);
    assert_eq!(waves(&said.out), [20]);
}

#[tokio::test]
async fn json_is_one_object_a_line_and_the_last_one_sums_up() {
    let dir = tempfile::tempdir().unwrap();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web", "--wait", "--output", "json"];
    let said = run(&[&agent(vec![wave(8), the_end(Outcome::Halted)]).await], &push).await;
    let lines: Vec<Value> = said.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let items: Vec<&str> = lines.iter().map(|line| line["item"].as_str().unwrap()).collect();
    assert_eq!(items, ["begun", "event", "ended"]);
    assert_eq!((&lines[2]["outcome"], &lines[2]["exit_code"]), (&"halted".into(), &3.into()));
    assert_eq!(lines[1]["cursor"], "8.0");
    assert_eq!(said.code, Some(3));
}

#[tokio::test]
async fn no_agent_at_all_is_said_within_five_seconds() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let nobody = listener.local_addr().unwrap().to_string();
    drop(listener);
    let dir = tempfile::tempdir().unwrap();
    let began = Instant::now();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web", "--wait"];
    let said = ended(command(std::slice::from_ref(&nobody), &push).spawn().unwrap()).await;
    assert_eq!(said.code, Some(69), "{}", said.err);
    assert!(began.elapsed() < Duration::from_secs(5), "deadline has elapsed: took {:?}", began.elapsed());
    assert!(said.err.contains(&nobody) && said.err.contains("next: "), "{}", said.err);
}

#[tokio::test]
async fn no_quorum_names_who_is_missing() {
    let stale = fleet::without_h2("h2 and h3 do not answer");
    let script = Script { push: Some(Err(refusal::no_quorum(&stale))), ..Script::default() };
    let dir = tempfile::tempdir().unwrap();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web"];
    let said = run(&[&FakeAgent::start(script).await], &push).await;
    assert_eq!(said.code, Some(69), "{}", said.err);
    assert!(said.err.contains("h2 and h3 do not answer"), "{}", said.err);
}

#[tokio::test]
async fn what_is_refused_ends_with_five_and_the_next_step() {
    let no = Refusal::Quarantined { release: "abc".parse().unwrap(), reason: "exited".into() };
    let script = Script { push: Some(Err(refusal::refused(&no))), ..Script::default() };
    let agent = FakeAgent::start(script).await;
    let dir = tempfile::tempdir().unwrap();
    let said = run(&[&agent], &["push", dir.path().to_str().unwrap(), "--service", "web", "--wait"]).await;
    assert_eq!(said.code, Some(5), "{}", said.err);
    assert!(said.err.contains("release abc is quarantined: exited"), "{}", said.err);
    assert!(said.err.contains("quarantine lift abc"), "{}", said.err);

    let missing = dir.path().join("missing");
    let said = run(&[&agent], &["push", missing.to_str().unwrap(), "--service", "web"]).await;
    assert_eq!(said.code, Some(5), "{}", said.err);
    assert!(said.err.contains("missing"), "{}", said.err);
    assert_eq!(agent.script().pushed.len(), 1, "a directory that is not there was pushed");
}

#[tokio::test]
async fn wrong_usage_ends_with_64_and_asks_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let policy = dir.path().join("policy.toml");
    std::fs::write(&policy, "max_unavailable = 0\n").unwrap();
    let agent = agent(Vec::new()).await;
    let source = dir.path().to_str().unwrap();
    for arguments in [
        &["push"][..],
        &["no-such-verb"],
        &["watch", "r7x", "--service", "web"],
        &["push", source, "--service", "web", "--policy", policy.to_str().unwrap()],
    ] {
        let said = run(&[&agent], arguments).await;
        assert_eq!(said.code, Some(64), "{arguments:?}: {}", said.err);
    }
    assert!(agent.script().pushed.is_empty() && agent.script().watched.is_empty());
}

#[tokio::test]
async fn events_are_followed_through_the_loss_of_an_agent() {
    let item = |play| match play {
        Play::Say(Item::Event(event)) => Play::Say(events_response::Item::Event(event)),
        _ => panic!("no event"),
    };
    let first = vec![item(wave(8)), Play::Cut(None)];
    let first = FakeAgent::start(Script { events: [first].into(), ..Script::default() }).await;
    let second = vec![item(wave(9))];
    let second = FakeAgent::start(Script { events: [second].into(), ..Script::default() }).await;
    let said = run(&[&first, &second], &["events", "--after", "7.0"]).await;
    assert_eq!(said.code, Some(0), "{}", said.err);
    assert_eq!(waves(&said.out), [8, 9]);
    assert_eq!(first.script().followed[0].after, Some(Cursor { revision: 7, index: 0 }));
}

/// A status in which r7 is in the given phase, after its canary wave has soaked.
fn past_canary(word: RolloutWord) -> Play<Item> {
    let mut picture = fleet::status();
    picture.services[0].active = Some(Rollout { id: 7, phase: fleet::in_phase(word), ..fleet::rollout() });
    Play::Say(Item::Picture(picture))
}

fn canary_soaked() -> Play<Item> {
    event(8, EventKind::WaveSoaked { wave: 0 })
}

#[tokio::test]
async fn until_canary_ends_with_zero_while_the_rollout_goes_on() {
    let dir = tempfile::tempdir().unwrap();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web", "--until", "canary"];
    let agent = agent(vec![canary_soaked(), past_canary(RolloutWord::Rolling), Play::Stay]).await;
    let said = run(&[&agent], &push).await;
    assert_eq!(said.code, Some(0), "{}{}", said.out, said.err);
    assert!(
        said.out.contains("r7 continues; follow it: `deployinator watch r7 --service web`"),
        "{}",
        said.out
    );

    let failed = self::agent(vec![the_end(Outcome::RolledBack)]).await;
    assert_eq!(run(&[&failed], &push).await.code, Some(1), "it failed before the canary wave had soaked");
}

#[tokio::test]
async fn until_canary_of_what_is_over_or_halted_ends_with_its_own_code() {
    let cases = [
        (None, Outcome::Completed, 0),
        (None, Outcome::RolledBack, 1),
        (None, Outcome::Aborted, 1),
        (None, Outcome::RollbackFailed, 2),
        (None, Outcome::Superseded, 4),
        (Some(RolloutWord::Halted), Outcome::Halted, 3),
        (Some(RolloutWord::RollingBack), Outcome::RolledBack, 1),
    ];
    for (phase, outcome, code) in cases {
        // The event stream shows that the canary wave had soaked.
        let mut play = vec![canary_soaked()];
        play.extend(phase.map(past_canary));
        play.push(the_end(outcome));
        let said = run(&[&agent(play).await], &[&WATCH[..], &["--until", "canary"]].concat()).await;
        assert_eq!(said.code, Some(code), "{outcome:?}: {}{}", said.out, said.err);
    }
}

#[tokio::test]
async fn a_watch_without_a_number_goes_on_with_what_a_roll_back_takes_back() {
    let (kind, rollback_of) = (RolloutKind::RollbackOf.into(), Some(7));
    let mut picture = fleet::status();
    picture.services[0].active = Some(Rollout { id: 9, kind, rollback_of, ..fleet::rollout() });
    let picture = Play::Say(Item::Picture(picture));
    let first = agent(vec![picture, Play::Cut(None)]).await;
    let second = agent(vec![the_end(Outcome::RolledBack)]).await;
    let said = run(&[&first, &second], &["watch", "--service", "web"]).await;
    assert_eq!(said.code, Some(1), "{}{}", said.out, said.err);
    let asked: Vec<_> = [&first, &second].iter().map(|agent| agent.script().watched[0].rollout).collect();
    assert_eq!(asked, [None, Some(7)], "the roll back itself would end with 0");
}

#[tokio::test]
async fn a_time_out_without_a_quorum_names_who_is_missing_and_is_no_time_out() {
    let picture = fleet::old(fleet::status(), fleet::without_h2("no answer from h2"));
    let agent = agent(vec![Play::Say(Item::Picture(picture)), Play::Stay]).await;
    let said = run(&[&agent], &["watch", "r42", "--service", "web", "--timeout", "1s"]).await;
    assert_eq!(said.code, Some(69), "{}{}", said.out, said.err);
    assert!(said.out.contains("no answer from h2"), "{}", said.out);
    assert!(said.err.contains("no answer from h2") && said.err.contains("watch r42"), "{}", said.err);
}

#[tokio::test]
async fn a_time_out_before_any_agent_has_answered_is_no_word_that_the_rollout_goes_on() {
    // Accepts connections but never responds, like the kernel of a hung agent.
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = mute.local_addr().unwrap().to_string();
    let watch = [&WATCH[..], &["--timeout", "500ms"]].concat();
    let said = ended(command(std::slice::from_ref(&address), &watch).spawn().unwrap()).await;
    assert_eq!(said.code, Some(69), "{}{}", said.out, said.err);
    assert!(said.err.contains("no agent has answered"), "{}", said.err);
    drop(mute);
}
