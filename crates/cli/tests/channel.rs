//! The result of `watch` for a service with a channel, and of `watch --release`.

use api::{
    fake::{FakeAgent, StreamStep},
    v1::{Channel, Outcome, Rollout, ServiceStatus, StatusResponse, watch_response::Item},
};
use model::fleet::{Obstacle, Refusal};

use crate::support::{agent, fleet, run, send_end};

/// The service `web` with no active rollout. It runs dir-1111, but its channel changed to dir-2222
/// after rollout r7.
fn idle(refused: Option<&str>, delayed: bool) -> ServiceStatus {
    let mut web = ServiceStatus { active: None, ..fleet::service() };
    let refused = refused.map(str::to_owned);
    let delayed = Some(delayed);
    web.channel = web.channel.map(|channel| Channel { refused, delayed, ..channel });
    web
}

fn status(web: ServiceStatus) -> StatusResponse {
    StatusResponse { services: vec![web], ..fleet::status() }
}

/// An agent that streams these states, and then the success of r7.
async fn completing_agent(states: Vec<ServiceStatus>) -> FakeAgent {
    let statuses = states.into_iter().map(|web| StreamStep::Send(Item::Picture(status(web))));
    agent(statuses.chain([send_end(Outcome::Completed)]).collect()).await
}

#[tokio::test]
async fn watch_exits_5_on_retryable_channel_refusal() {
    let service = || "web".parse().unwrap();
    let release = || "dir-1111".parse().unwrap();
    for refusal in [
        Refusal::NotTolerated {
            tolerates: 7,
            host: "h1".parse().unwrap(),
            service: service(),
            running: release(),
        },
        Obstacle::ContractDue { service: service(), release: release(), generation: 7 }.into(),
    ] {
        let why = refusal.to_string();
        let output =
            run(&[&completing_agent(vec![idle(Some(&why), true)]).await], &["watch", "web"]).await;
        assert!(
            output.code == Some(5) && output.err.contains(&why),
            "{}{}",
            output.out,
            output.err
        );
    }
}

#[tokio::test]
async fn later_channel_refusal_does_not_fail_watch() {
    let rolling =
        ServiceStatus { active: Some(Rollout { id: 7, ..fleet::rollout() }), ..fleet::service() };
    for is_retried in [false, true] {
        let agent =
            completing_agent(vec![rolling.clone(), idle(Some("no reason"), is_retried)]).await;
        let output = run(&[&agent], &["watch", "web"]).await;
        assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
        assert!(
            output.err.contains("warning: the channel's release was refused: no reason"),
            "{}",
            output.err
        );
    }
}

#[tokio::test]
async fn channel_refusal_is_ignored_after_manual_push() {
    let refused = idle(Some("no reason"), false);
    let completed =
        ServiceStatus { completed: Some(fleet::release("dir-2222")), ..refused.clone() };
    let queued = ServiceStatus { next: Some(fleet::rollout()), ..refused.clone() };
    for (web, code) in [(refused, 5), (completed, 0), (queued, 0)] {
        let output = run(&[&completing_agent(vec![web]).await], &["watch", "web"]).await;
        assert_eq!(output.code, Some(code), "{}{}", output.out, output.err);
    }
}

#[tokio::test]
async fn watch_fails_while_host_runs_quarantined_release() {
    // h3 is excluded and h4 is drained.
    for (host, code) in [(0, 2), (2, 0), (3, 0)] {
        let mut web = idle(None, false);
        web.hosts[host].current = Some(fleet::release("dir-0bad"));
        let agent = completing_agent(vec![web.clone()]).await;
        agent.script().status = Some(Ok(status(web)));
        agent.script().history.rollouts = vec![Rollout {
            id: 7,
            target: Some(fleet::release("dir-1111")),
            phase: fleet::ended_phase(Outcome::Completed, 0),
            ..fleet::failed()
        }];
        let output = run(&[&agent], &["watch", "web", "--release", "dir-1111"]).await;
        assert_eq!(output.code, Some(code), "{}{}", output.out, output.err);
        assert_eq!(
            output.err.contains("still runs a quarantined release"),
            code == 2,
            "{}",
            output.err
        );
    }
}

#[tokio::test]
async fn watch_waits_until_hosts_have_left_a_superseded_push() {
    let ended = |id, release, outcome, code| Rollout {
        id,
        target: Some(fleet::release(release)),
        phase: fleet::ended_phase(outcome, code),
        ..fleet::failed()
    };
    // h4 is drained.
    for (host, code) in [(0, 75), (3, 0)] {
        let mut web = idle(None, false);
        web.hosts.iter_mut().for_each(|it| it.current = Some(fleet::release("dir-1111")));
        web.hosts[host].current = Some(fleet::release("dir-3333"));
        let agent = completing_agent(vec![web.clone()]).await;
        agent.script().status = Some(Ok(status(web)));
        agent.script().history.rollouts = vec![
            ended(8, "dir-3333", Outcome::Superseded, 4),
            ended(7, "dir-1111", Outcome::Completed, 0),
        ];

        let output =
            run(&[&agent], &["watch", "web", "--release", "dir-1111", "--timeout", "3s"]).await;
        assert_eq!(output.code, Some(code), "{}{}", output.out, output.err);
        assert_eq!(output.err.contains("h1 has not returned"), code == 75, "{}", output.err);
    }
}
