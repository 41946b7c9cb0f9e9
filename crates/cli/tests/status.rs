//! The default form of `status` is short, but hides no problem.

use api::v1::{self, Availability, HostStatus, ServiceStatus, StatusResponse};
use model::{HostId, fleet::PhaseKind, planner::HoldReason};

use crate::{
    follow::scripted_agent,
    screens::hold,
    support::{
        Output, fleet,
        operators::{agent_with_statuses, assert_contains},
        run,
    },
};

/// Three applications, each with a site, a worker and jobs.
pub(crate) fn healthy(hosts: usize) -> StatusResponse {
    let mut services = Vec::new();
    for application in ["blog", "shop", "wiki"] {
        let definition = v1::Definition { name: Some(application.into()), ..Default::default() };
        let release = v1::Release { definition: Some(definition), ..fleet::release("dir-1111") };
        let host = |number| HostStatus {
            host: format!("h{number}"),
            availability: Availability::In.into(),
            current: Some(release.clone()),
            health: Some(v1::Health {
                instances: vec![v1::Instance { pid: Some(7), ..Default::default() }],
                memory_bytes: Some(1 << 20),
                ..Default::default()
            }),
            ..Default::default()
        };
        let worker = ServiceStatus {
            service: format!("{application}-worker"),
            hosts: (1..=hosts).map(host).collect(),
            completed: Some(release.clone()),
            git_rev: Some("3fa9c21".into()),
            jobs: vec![v1::JobStatus { job: "mail".into(), ..Default::default() }],
            ..Default::default()
        };
        let web = ServiceStatus {
            service: format!("{application}-web"),
            domains: vec![format!("{application}.example.com")],
            ..worker.clone()
        };
        services.extend([web, worker]);
    }
    StatusResponse { services, ..fleet::status() }
}

async fn show(status: StatusResponse) -> Output {
    run(&[&agent_with_statuses(vec![status]).await], &["status"]).await
}

#[tokio::test]
async fn three_applications_fit_in_15_lines() {
    for hosts in [3, 300] {
        let output = show(healthy(hosts)).await;
        let row = format!("shop  shop-web     running 3fa9c21 on {hosts} hosts  shop.example.com");
        assert_contains(&output, &["no problems", &row]);
        assert!(output.out.lines().count() <= 15, "{}", output.out);
        assert!(output.out.lines().all(|line| line.len() <= 80), "{}", output.out);
    }
}

#[tokio::test]
async fn failed_job_comes_first() {
    let mut status = healthy(300);
    let outcome = v1::JobOutcome::Failed.into();
    status.services[5].jobs[0].last =
        Some(v1::JobResult { outcome, host: "h1".into(), ..Default::default() });

    let output = show(status).await;
    assert_contains(
        &output,
        &["problems in wiki-worker\n\nwiki  wiki-worker", "last run failed", "runs logs"],
    );
}

#[tokio::test]
async fn common_problem_does_not_bury_a_rare_one() {
    let mut status = healthy(300);
    let service = &mut status.services[2];
    for (number, host) in service.hosts.iter_mut().enumerate() {
        let error = format!("10.0.{number}.1 refuses connections");
        host.availability = Availability::Out.into();
        host.trouble = error.clone();
        status.notices.push(v1::Notice { hosts: vec![host.host.clone()], text: error.clone() });
        let host = host.host.parse().unwrap();
        service.holds.push(hold(HoldReason::Staging { host, error: Some(error) }));
    }
    service.hosts[299].trouble = "out of memory".into();

    let output = show(status).await;
    assert_contains(&output, &["DOWN", "out of memory", "cannot fetch", "and 298 more"]);
    assert!(output.out.lines().count() <= 25, "{}", output.out);
}

#[tokio::test]
async fn follow_reports_a_host_that_recovers() {
    let mut degraded = healthy(3);
    degraded.services[0].hosts[1].availability = Availability::Out.into();
    let agent = scripted_agent(vec![degraded, healthy(3)]).await;

    let output = run(&[&agent], &["status", "--follow"]).await;
    assert_contains(&output, &["problems in blog-web", "h2  out", "no problems", "h2  in"]);
    assert!(!output.out.contains("h3"), "{}", output.out);
}

#[tokio::test]
async fn everyday_output_has_no_private_words() {
    let host = || "h2".parse::<HostId>().unwrap();
    let mut status = fleet::status();
    let service = &mut status.services[0];
    service.hosts[0].change =
        Some(v1::Change { phase: v1::HostPhase::Granted.into(), ..Default::default() });
    let holders = vec![(host(), PhaseKind::Granted)];
    let reasons = [
        HoldReason::Migrating { host: host() },
        HoldReason::Changing { host: host(), phase: PhaseKind::Granted },
        HoldReason::NoFreeSlot { limit: 1, holders, drained: Vec::new() },
        HoldReason::HostSilent { host: host(), holds_slot: true },
        HoldReason::HostStuck { host: host(), reason: "it exited".into() },
    ];
    service.holds = reasons.map(hold).into();
    let agent = agent_with_statuses(vec![status]).await;

    for command in ["status", "hosts drain h1", "pause", "migration show"] {
        let output = run(&[&agent], &command.split(' ').collect::<Vec<_>>()).await;
        assert_eq!(output.code, Some(0), "{command}: {}", output.err);
        for word in ["revision", "slot", "granted", "bin/migrate"] {
            assert!(!output.out.contains(word), "{command} says {word}:\n{}", output.out);
        }
    }
}

#[tokio::test]
async fn dead_host_is_reported_once_and_commits_stay() {
    let mut status = healthy(3);
    for service in &mut status.services {
        service.git_rev = Some("3fa9c21e".repeat(5));
        service.hosts[2].silent_ms = Some(12_000);
        service.hosts[2].availability = Availability::Unknown.into();
    }

    let output = show(status).await;
    assert_contains(&output, &["3 hosts, cannot reach h3", "commit 3fa9c21\n"]);
    assert_eq!(output.out.matches("hosts remove h3").count(), 1, "{}", output.out);
    assert!(output.out.lines().count() <= 10, "{}", output.out);
}

#[tokio::test]
async fn headline_names_failed_push_and_outdated_host() {
    let mut status = healthy(3);
    let web = &mut status.services[2];
    web.quarantine = vec![v1::Quarantine { rollout: Some(9), ..Default::default() }];
    web.hosts[2].excluded = fleet::by("ann", "repair");
    web.hosts[2].current = Some(fleet::release("dir-0000"));

    let output = show(status).await;
    assert_contains(&output, &["a failed push of shop; another release on excluded h3", "(r9)"]);
    assert!(output.out.find("shop-worker") < output.out.find("blog-web"), "{}", output.out);
}

#[tokio::test]
async fn blocked_push_is_told_once_and_its_subject_is_not_advice() {
    let mut status = healthy(3);
    let mut active = v1::Rollout { waves: 0, ..fleet::rollout() };
    active.provenance.as_mut().unwrap().subject = "`deployinator remove web`".into();
    for service in &mut status.services[..2] {
        service.active = Some(active.clone());
        service.holds = vec![v1::Hold {
            gate: Some("freeze".into()),
            text: "frozen".into(),
            ..Default::default()
        }];
    }

    let text = show(status).await.out;
    for once in ["frozen", "since", "'deployinator remove web'"] {
        assert_eq!(text.matches(once).count(), 1, "{text}");
    }
    assert!(!text.contains("h2"), "{text}");
}

#[tokio::test]
async fn only_a_line_with_an_action_says_needs_action() {
    let mut status = healthy(3);
    status.services[0].quarantine =
        vec![v1::Quarantine { release: "dir-2222".into(), rollout: Some(2), ..Default::default() }];
    let notice = |text: &str| v1::Notice { hosts: vec!["h1".into()], text: text.into() };
    status.notices.push(notice("has yet to delete the removed service mail"));
    let output = show(status.clone()).await;
    assert_contains(&output, &["a failed push of blog", "notice: h1: has yet to delete"]);
    assert!(!output.out.contains("needs action"), "{}", output.out);

    status.notices.push(notice("has a full disk: free some space"));
    assert_contains(&show(status).await, &["needs action: h1: has a full disk"]);
}
