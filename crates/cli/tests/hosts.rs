//! The `hosts` commands, including `--wait`.

use api::{
    Operation,
    fake::{FakeAgent, Script},
    v1::{Availability, HostPhase, HostStatus, Removal},
};

use crate::support::{
    fleet,
    operators::{agent, agent_with_statuses, assert_contains, operations},
    run,
};

#[tokio::test]
async fn host_list_shows_location_role_and_releases() {
    let output = run(&[&agent().await], &["hosts", "list"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    let line = |host: &str| {
        output.out.lines().find(|line| line.starts_with(host)).unwrap_or_default().to_owned()
    };
    for (host, expected) in [
        ("h1", &["10.0.0.1:7100", "eu-1a", "leader", "yes", "web in dir-2222"][..]),
        ("h2", &["voter", "unreachable for 43 s", "web unknown dir-1111, probing"]),
        ("h3", &["voter", "excluded by ann: broken fan"]),
        ("h4", &["follower", "web out dir-1111, drained by ann: new disk"]),
    ] {
        for part in expected {
            assert!(line(host).contains(part), "{part:?} is not in {:?}", line(host));
        }
    }
}

#[tokio::test]
async fn drain_covers_all_services_and_waits_until_parked() {
    let mut waiting = fleet::status();
    let mut api = waiting.services[0].clone();
    api.service = "api".into();
    waiting.services.push(api);
    let mut draining = waiting.clone();
    waiting.services[0].hosts[3].change = None;
    draining.services[0].hosts[3].change.as_mut().unwrap().phase = HostPhase::Draining.into();
    let mut parked = draining.clone();
    parked.services[0].hosts[3].change.as_mut().unwrap().phase = HostPhase::Parked.into();
    let agent = agent_with_statuses(vec![waiting.clone(), waiting, draining, parked]).await;
    let output = run(&[&agent], &["hosts", "drain", "h4", "--wait", "--reason", "new disk"]).await;
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert_contains(
        &output,
        &[
            "draining h4 (web, api)",
            "h4 web: waiting for its turn",
            "h4 web: draining",
            "h4 is drained",
        ],
    );
    let received = operations(&agent);
    let [Operation::DrainServices(drain)] = &received[..] else { panic!("{received:?}") };
    assert_eq!(drain.services, ["web", "api"]);
}

#[tokio::test]
async fn host_wait_ends_on_timeout_or_opposite_request() {
    let mut waiting = fleet::status();
    waiting.services[0].hosts[3].change = None;
    let arguments = ["hosts", "drain", "h4", "--wait", "--timeout", "300ms"];
    let output = run(&[&agent_with_statuses(vec![waiting.clone()]).await], &arguments).await;
    assert_eq!(output.code, Some(75), "{}", output.err);
    assert!(output.err.contains("stays in effect"), "{}", output.err);

    let mut admitted = waiting.clone();
    admitted.services[0].hosts[3].parked = None;
    let output = run(
        &[&agent_with_statuses(vec![waiting, admitted]).await],
        &["hosts", "drain", "h4", "--wait"],
    )
    .await;
    assert_eq!(output.code, Some(1), "{}", output.err);
    assert!(output.err.contains("reversed the request"), "{}", output.err);
}

#[tokio::test]
async fn host_wait_without_quorum_exits_69() {
    let mut waiting = fleet::status();
    waiting.services[0].hosts[3].change = None;
    let no_quorum = fleet::stale(waiting.clone(), fleet::without_h2("no answer from h2"));
    for verb in ["drain", "admit"] {
        let arguments = ["hosts", verb, "h4", "--wait", "--timeout", "1s"];
        let output = run(
            &[&agent_with_statuses(vec![waiting.clone(), no_quorum.clone()]).await],
            &arguments,
        )
        .await;
        assert_eq!(output.code, Some(69), "{verb}: {}{}", output.out, output.err);
        assert!(
            output.err.contains("no answer from h2") && output.err.contains("stays in effect"),
            "{}",
            output.err
        );
    }
}

#[tokio::test]
async fn unknown_host_is_rejected_before_any_change() {
    let agent = agent().await;
    let output = run(&[&agent], &["hosts", "drain", "h9"]).await;
    assert_eq!(output.code, Some(5), "{}", output.err);
    assert!(
        output.err.contains("h9") && output.err.contains("`deployinator hosts list`"),
        "{}",
        output.err
    );
    assert!(agent.script().operator_requests.is_empty());
}

#[tokio::test]
async fn timeout_during_pending_request_exits_69() {
    let mut waiting = fleet::status();
    waiting.services[0].hosts[3].change = None;
    // The agent responds to the initial status request, and hangs on all later ones.
    let statuses = [waiting].into();
    let silent = FakeAgent::start(Script { statuses, silent: true, ..Script::default() }).await;
    let output = run(&[&silent], &["hosts", "drain", "h4", "--wait", "--timeout", "2s"]).await;
    assert_eq!(output.code, Some(69), "{}{}", output.out, output.err);
    assert!(
        output.err.contains("no answer for") && output.err.contains("stays in effect"),
        "{}",
        output.err
    );
}

#[tokio::test]
async fn return_to_service_prints_no_stale_reason() {
    let with_h4 = |edit: fn(&mut HostStatus)| {
        let mut status = fleet::status();
        status.services[0].hosts.drain(..3);
        let h4 = &mut status.services[0].hosts[0];
        h4.parked = None;
        edit(h4);
        status
    };
    let parked = with_h4(|h4| h4.waits_for = "an operator to end the maintenance".into());
    let idle = with_h4(|h4| (h4.change, h4.trouble) = (None, "out for maintenance".into()));
    let failing = with_h4(|h4| (h4.change, h4.trouble) = (None, "the probe fails".into()));
    let serving = with_h4(|h4| (h4.change, h4.availability) = (None, Availability::In.into()));
    let statuses = vec![parked.clone(), parked.clone(), parked, idle, failing, serving];
    for input in [&["hosts", "admit", "h4", "--wait"][..], &["start", "web", "--wait"]] {
        let output = run(&[&agent_with_statuses(statuses.clone()).await], input).await;
        assert_contains(&output, &["to receive the request", "the probe fails", "is in service"]);
        assert!(!output.out.contains("maintenance"), "{}", output.out);
    }
}

#[tokio::test]
async fn start_without_a_release_does_not_claim_to_be_in_service() {
    let mut status = fleet::status();
    let web = &mut status.services[0];
    (web.completed, web.active) = (None, None);
    web.hosts.iter_mut().for_each(|host| (host.current, host.change) = (None, None));
    let output =
        run(&[&agent_with_statuses(vec![status]).await], &["start", "web", "--wait"]).await;
    assert_contains(&output, &["has no release yet", "deployinator push RELEASE web --wait"]);
    assert!(!output.out.contains("in service"), "{}", output.out);
}

#[tokio::test]
async fn removal_of_a_host_names_the_data_of_removed_services() {
    let mut status = fleet::status();
    status.removals.push(Removal {
        service: "blog".into(),
        host: "h2".into(),
        done: true,
        kept: vec!["/data/blog".into()],
        ..Removal::default()
    });
    let agent = agent().await;
    agent.script().status = Some(Ok(status));

    for (host, has_data) in [("h2", true), ("h3", false)] {
        let output = run(&[&agent], &["hosts", "remove", host, "--reason", "old", "--yes"]).await;
        assert_eq!(output.err.contains("/data/blog"), has_data, "{}", output.err);
    }
}
