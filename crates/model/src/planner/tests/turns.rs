//! Tests of single plans: the order of hosts, and the steps that must not be proposed.

use super::{harness::Harness, script::run_commands};
use crate::{
    HostId, Timestamp,
    fleet::{
        Availability, Cause, EventKind, Fleet, Mutation, PartState, PhaseKind, Report, Request,
        RolloutPhase, Step,
    },
    planner::{
        Hold, HoldReason, Plan,
        budget::{CapacityBudget, CapacityLimit},
        plan,
    },
    policy::MigratePer,
};

fn host(name: &str) -> HostId {
    name.parse().unwrap()
}

/// All service steps that the plan proposes.
fn steps(plan: &Plan) -> Vec<Step> {
    let planned = plan.mutations.iter().filter_map(|mutation| match mutation {
        Mutation::Plan { steps, .. } => Some(steps.clone()),
        _ => None,
    });
    planned.flatten().collect()
}

fn plan_now(harness: &Harness) -> Plan {
    plan(&harness.fleet, &harness.sightings, harness.now)
}

fn send_report(harness: &mut Harness, name: &str, report: Report) {
    let service = "web".parse().unwrap();
    harness.apply(Mutation::Report { host: host(name), service, report });
}

fn report_unavailable(harness: &mut Harness, name: &str) {
    let availability = Availability::Out;
    let cause = Cause::Infrastructure;
    send_report(
        harness,
        name,
        Report::Availability {
            availability,
            cause,
            reason: "ill".into(),
            tail: "".into(),
            release: None,
        },
    );
}

fn budget(fleet: &Fleet) -> CapacityBudget {
    let name = "web".parse().unwrap();
    CapacityBudget::new(
        &fleet.hosts_declaring(&name).collect::<Vec<_>>(),
        &fleet.services[&name],
        None,
    )
}

#[test]
fn budget_applies_even_with_free_slots() {
    let harness = run_commands("fleet hosts=3 running=r1 max_unavailable=1");
    let host_service =
        |name: &str| &harness.fleet.hosts[&host(name)].services[&"web".parse().unwrap()];
    let mut budget = budget(&harness.fleet);
    assert_eq!(budget.take(&host("h1"), host_service("h1"), 3), Ok(()));
    assert_eq!(budget.take(&host("h2"), host_service("h2"), 3), Err(CapacityLimit::Budget));
}

#[test]
fn host_that_cannot_read_its_balancer_blocks_only_the_others() {
    let mut harness = run_commands("fleet hosts=3 running=r1 max_unavailable=1");
    let web: crate::ServiceName = "web".parse().unwrap();
    harness.submit(&web, Request::Drain { host: host("h1") });

    for (unverified, is_held) in [("h2", true), ("h1", false)] {
        harness.sightings.unverified.insert(web.clone(), [host(unverified)].into());
        let plan = plan_now(&harness);
        let is_spent = |(hold, _): &(Hold, _)| matches!(hold.why, HoldReason::BudgetSpent { .. });
        assert_eq!(plan.holds.iter().any(is_spent), is_held, "{unverified}");
        assert_eq!(steps(&plan).is_empty(), is_held, "{unverified}");
    }
}

#[test]
fn unavailable_host_does_not_block_itself() {
    let mut harness = run_commands("fleet hosts=3 running=r1 max_unavailable=1");
    harness.apply(Mutation::MarkSilent { host: host("h1") });
    let host_service = &harness.fleet.hosts[&host("h1")].services[&"web".parse().unwrap()];
    assert_eq!(host_service.availability, Availability::Unknown);
    assert_eq!(budget(&harness.fleet).take(&host("h1"), host_service, 1), Ok(()));
}

#[test]
fn hosts_on_the_failed_release_roll_back_first() {
    let mut harness = run_commands("fleet hosts=3 running=r1\npush r2\nadvance 20s");
    let web = "web".parse().unwrap();
    let current = |harness: &Harness, name: &str| {
        harness.fleet.hosts[&host(name)].services[&web].current_id().unwrap().to_string()
    };
    assert_eq!(current(&harness, "h1"), "r2");
    // Another release was started manually on `h0` after it joined.
    harness.enrol(&host("h0"), std::slice::from_ref(&web), 80);
    send_report(
        &mut harness,
        "h0",
        Report::CurrentRelease { release: Some(super::script::release("r0")) },
    );
    let availability = Availability::In;
    let cause = Cause::Infrastructure;
    let in_service = Report::Availability {
        availability,
        cause,
        reason: "reported by its health check".into(),
        tail: "".into(),
        release: None,
    };
    send_report(&mut harness, "h0", in_service);
    harness.sightings.record_report(&host("h0"), harness.now);
    harness.submit(&web, Request::Abort { leave: false });
    for name in ["h0", "h1", "h2", "h3"] {
        send_report(&mut harness, name, Report::Staged { release: "r1".parse().unwrap() });
    }
    let is_changing = |name: &str| harness.fleet.hosts[&host(name)].services[&web].change.is_some();
    let first = steps(&plan_now(&harness)).into_iter().find_map(|step| match step {
        Step::StartWave { hosts, .. } => Some(hosts),
        _ => None,
    });
    let first: Vec<String> =
        first.expect("a wave should be planned").iter().map(ToString::to_string).collect();
    let free: Vec<&str> =
        first.iter().map(String::as_str).filter(|name| !is_changing(name)).collect();
    assert_eq!(free, ["h1", "h0"], "{first:?}");
}

#[test]
fn rollback_uses_a_single_wave() {
    let harness = run_commands(
        "fleet hosts=4 running=r1 max_unavailable=2 wave=1 canary=2\npush r2\nadvance 25s\nabort\nrun",
    );
    let newest_first = harness.fleet.events.iter().rev();
    let events =
        newest_first.take_while(|event| !matches!(event.kind, EventKind::RolloutBegan { .. }));
    let waves = events.filter(|event| matches!(event.kind, EventKind::WaveStarted { .. }));
    let hosts = |kind: &EventKind| match kind {
        EventKind::WaveStarted { hosts, .. } => hosts.len(),
        _ => 0,
    };
    let sizes: Vec<usize> = waves.map(|event| hosts(&event.kind)).collect();
    assert!(matches!(sizes[..], [size] if size > 1), "{sizes:?}");
}

#[test]
fn rollout_without_hosts_is_held() {
    let harness =
        run_commands("fleet hosts=1 running=r1\npush r2\nadvance 5s\nterminate h1\nadvance 1s");
    assert!(
        harness.holds.iter().any(|(hold, _)| hold.why == HoldReason::NoHosts),
        "{:?}",
        harness.holds
    );
}

#[test]
fn rollback_with_a_stuck_host_still_waits_for_budget() {
    let mut harness =
        run_commands("fleet hosts=4 running=r1 max_unavailable=2\nhost h2 fails=r2 stuck\npush r2");
    let web = "web".parse().unwrap();
    let rolls_back = |harness: &Harness| {
        harness.fleet.services[&web].active().is_some_and(|active| active.is_undo())
    };
    while !rolls_back(&harness) {
        assert!(harness.step(Timestamp(600_000)), "r2 did not fail");
    }
    // `h1` serves the release being rolled back, `h2` is stuck, and the unchanged `h4` becomes
    // unhealthy.
    report_unavailable(&mut harness, "h4");
    harness.actors.retain(|actor| actor.host != host("h4"));
    let until = Timestamp(harness.now.0 + 300_000);
    while harness.now < until {
        harness.step(Timestamp(until.0.min(harness.now.0 + 5000)));
        harness.sightings.record_report(&host("h4"), harness.now);
    }
    let service = &harness.fleet.services[&web];
    let rollback = service.active().expect("a rollback should be active");
    assert!(rollback.is_undo());
    assert_eq!(rollback.phase, RolloutPhase::Rolling);
    assert_eq!(rollback.parts[&host("h2")].state, PartState::Failed);
    assert_eq!(rollback.parts[&host("h1")].state, PartState::Pending);
    assert_eq!(
        harness.fleet.hosts[&host("h2")].services[&web].change.as_ref().unwrap().phase,
        PhaseKind::Stuck
    );
    assert!(
        harness.holds.iter().any(|(hold, _)| hold.why.name() == "budget_spent"),
        "{:?}",
        harness.holds
    );
}

#[test]
fn migration_waits_if_all_hosts_are_silent() {
    let harness = run_commands(
        "fleet hosts=1 running=r1\nhost h1 migrate=never\npush m2\nadvance 5s\nhost h1 silent\nadvance 30s",
    );
    let service = &harness.fleet.services[&"web".parse().unwrap()];
    assert_eq!(service.active().unwrap().phase, RolloutPhase::Migrating);
    assert!(
        harness.holds.iter().any(|(hold, _)| hold.why.name() == "host_silent"),
        "{:?}",
        harness.holds
    );
}

#[test]
fn migration_is_granted_to_one_host_that_has_release() {
    let mut harness = run_commands("fleet hosts=2 running=r1 migrate=host");
    let web = "web".parse().unwrap();
    assert_eq!(harness.fleet.services[&web].policy.migrate, MigratePer::Host);
    let release = super::script::release("m2");
    harness.submit(
        &web,
        Request::Push {
            release: release.clone(),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    );
    for name in ["h1", "h2"] {
        send_report(&mut harness, name, Report::Staged { release: release.id.clone() });
    }
    for mutation in plan_now(&harness).mutations {
        harness.apply(mutation);
    }
    let rollout = harness.fleet.services[&web].active().unwrap();
    assert_eq!(rollout.phase, RolloutPhase::Migrating);
    let granted = |harness: &Harness| -> Vec<Step> {
        steps(&plan_now(harness))
            .into_iter()
            .filter(|step| matches!(step, Step::GrantMigration { .. }))
            .collect()
    };
    assert_eq!(
        granted(&harness),
        [Step::GrantMigration { host: host("h1"), release: release.id.clone() }]
    );
    send_report(
        &mut harness,
        "h1",
        Report::NotStaged { release: release.id.clone(), reason: "damaged".into() },
    );
    assert_eq!(
        granted(&harness),
        [Step::GrantMigration { host: host("h2"), release: release.id.clone() }]
    );
    let staging = |(hold, _): &(Hold, _)| matches!(&hold.why, HoldReason::Staging { host, .. } if host.as_str() == "h1");
    assert!(plan_now(&harness).holds.iter().any(staging));
}

#[test]
fn level_that_every_host_supports_is_proposed() {
    let mut harness = run_commands("fleet hosts=2 running=r1");
    assert_eq!(plan_now(&harness).mutations, []);
    harness.fleet.level = 0;
    assert_eq!(
        plan_now(&harness).mutations,
        [Mutation::RaiseLevel { level: crate::fleet::SUPPORTED_LEVEL }]
    );
}

#[test]
fn level_waits_for_a_voter_that_has_not_enrolled() {
    let mut harness = run_commands("fleet hosts=2 running=r1");
    harness.fleet.level = 0;
    let interval = std::time::Duration::from_secs(10);
    harness.sightings = crate::planner::Sightings::new(interval, harness.now);
    harness.sightings.set_voters(host("h1"), ["h1", "h2", "h3"].map(host).into());
    assert_eq!(plan_now(&harness).mutations, []);
    harness.now = harness.now + interval;
    assert_eq!(
        plan_now(&harness).mutations,
        [Mutation::RaiseLevel { level: crate::fleet::SUPPORTED_LEVEL }]
    );
}

#[test]
fn changing_hold_ends_once_the_host_is_parked() {
    let has_changing_hold = |harness: &Harness| {
        harness.holds.iter().any(|(hold, _)| matches!(hold.why, HoldReason::Changing { .. }))
    };
    assert!(has_changing_hold(&run_commands(
        "fleet hosts=2 running=r1\nhost h1 drain=30s\ndrain h1\nadvance 5s"
    )));
    assert!(!has_changing_hold(&run_commands(
        "fleet hosts=2 running=r1\nhost h1 drain=30s\ndrain h1\nadvance 120s"
    )));
}

#[test]
fn hold_advice_names_the_host_if_unambiguous() {
    let text = |why| {
        let service = "web".parse().unwrap();
        Hold {
            service,
            rollout: None,
            abortable: false,
            restartable: false,
            needs_person: false,
            why,
        }
        .ends_when()
        .to_string()
    };
    let port_advice = |ports: &[&str]| {
        let values =
            ports.iter().zip(1..).map(|(port, n)| (host(&format!("h{n}")), (*port).to_owned()));
        text(HoldReason::ConfigurationDiffers { key: "port".into(), values: values.collect() })
    };
    assert!(
        port_advice(&["80", "80", "81"]).contains("h3"),
        "{}",
        port_advice(&["80", "80", "81"])
    );
    for ambiguous in [&["80", "81"][..], &["80", "81", "82"], &["80", "80", "81", "82"]] {
        assert!(
            port_advice(ambiguous).contains("<exclude a host from web>"),
            "{}",
            port_advice(ambiguous)
        );
    }
    let slot_advice = |holders: &[&str]| {
        let holders = holders.iter().map(|name| (host(name), PhaseKind::Parked)).collect();
        text(HoldReason::NoFreeSlot { limit: 1, holders, drained: vec![host("h1")] })
    };
    assert!(!slot_advice(&["h1"]).contains("another host"));
    assert!(slot_advice(&["h1", "h2"]).contains("another host finishes"));
}

/// Simulates a new leader that has reports from these hosts only.
fn new_leader_with_reports(harness: &mut Harness, reporting: &[&str]) {
    harness.change_leader();
    reporting.iter().for_each(|name| harness.sightings.record_report(&host(name), harness.now));
    harness.sightings.observe(&harness.fleet, harness.now);
}

fn granted(plan: &Plan) -> Vec<String> {
    let hosts = steps(plan).into_iter().filter_map(|step| match step {
        Step::Grant { host, .. }
        | Step::GrantMigration { host, .. }
        | Step::Converge { host }
        | Step::Park { host } => Some(host.to_string()),
        _ => None,
    });
    hosts.collect()
}

fn awaits_reports(plan: &Plan) -> bool {
    plan.holds
        .iter()
        .any(|(hold, ends_in)| hold.why == HoldReason::LeaderLearning && ends_in.is_some())
}

#[test]
fn new_leader_grants_slots_to_reporting_hosts() {
    // `h2` is done, and its slot is free; `h3` to `h5` wait.
    let mut harness =
        run_commands("fleet hosts=5 running=r1\npush r2\nadvance 25s\npause\nadvance 20s");
    harness.submit(&"web".parse().unwrap(), Request::Resume);
    new_leader_with_reports(&mut harness, &[]);
    assert_eq!(granted(&plan_now(&harness)), Vec::<String>::new());
    assert!(awaits_reports(&plan_now(&harness)));
    new_leader_with_reports(&mut harness, &["h5"]);
    assert_eq!(granted(&plan_now(&harness)), ["h5"], "no wait for the other hosts");
    new_leader_with_reports(&mut harness, &["h1", "h2", "h3", "h4", "h5"]);
    assert_eq!(granted(&plan_now(&harness)), ["h3"]);
    assert!(!awaits_reports(&plan_now(&harness)));
}

#[test]
fn canary_wave_includes_only_reporting_hosts() {
    let mut harness = run_commands("fleet hosts=4 running=r1 max_unavailable=2 canary=2");
    let web = "web".parse().unwrap();
    harness.submit(
        &web,
        Request::Push {
            release: super::script::release("r2"),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    );
    for name in ["h1", "h2", "h3", "h4"] {
        send_report(&mut harness, name, Report::Staged { release: "r2".parse().unwrap() });
    }
    for mutation in plan_now(&harness).mutations {
        harness.apply(mutation);
    }
    let wave = |plan: &Plan| {
        steps(plan).into_iter().find_map(|step| match step {
            Step::StartWave { hosts, .. } => Some(hosts),
            _ => None,
        })
    };
    new_leader_with_reports(&mut harness, &["h4"]);
    assert_eq!(wave(&plan_now(&harness)), None, "the canary wave needs two hosts");
    assert!(awaits_reports(&plan_now(&harness)));
    new_leader_with_reports(&mut harness, &["h2", "h4"]);
    assert_eq!(wave(&plan_now(&harness)), Some(vec![host("h2"), host("h4")]));
}

#[test]
fn wave_of_all_hosts_starts_without_all_reports() {
    // All hosts have the new release and must roll back.
    let mut harness = run_commands(
        "fleet hosts=4 running=r1 max_unavailable=2\npush r2\nadvance 40s\npause\nadvance 20s",
    );
    let web = "web".parse().unwrap();
    harness.submit(&web, Request::Abort { leave: false });
    new_leader_with_reports(&mut harness, &["h2"]);
    let plan = plan_now(&harness);
    let is_full_wave =
        |step: &Step| matches!(step, Step::StartWave { hosts, .. } if hosts.len() == 4);
    assert!(steps(&plan).iter().any(is_full_wave), "{plan:?}");
    assert_eq!(granted(&plan), ["h2"]);
}

#[test]
fn new_leader_grants_nothing_to_unreported_hosts() {
    // A migration lock.
    let mut harness = run_commands("fleet hosts=2 running=r1\nhost h1 migrate=never");
    let web = "web".parse().unwrap();
    let release = super::script::release("m2");
    harness.submit(
        &web,
        Request::Push {
            release: release.clone(),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    );
    for name in ["h1", "h2"] {
        send_report(&mut harness, name, Report::Staged { release: release.id.clone() });
    }
    for mutation in plan_now(&harness).mutations {
        harness.apply(mutation);
    }
    new_leader_with_reports(&mut harness, &["h2"]);
    assert_eq!(granted(&plan_now(&harness)), ["h2"]);
    // A slot for maintenance.
    let mut harness = run_commands("fleet hosts=2 running=r1");
    harness.submit(&web, Request::Drain { host: host("h1") });
    new_leader_with_reports(&mut harness, &["h2"]);
    assert_eq!(granted(&plan_now(&harness)), Vec::<String>::new());
    assert!(awaits_reports(&plan_now(&harness)));
    new_leader_with_reports(&mut harness, &["h1"]);
    assert_eq!(granted(&plan_now(&harness)), ["h1"]);
}
