//! Tests of single plans: the order of hosts, and the steps that must not be proposed.

use super::{play::Harness, script::run_commands};
use crate::{
    HostId, Timestamp,
    fleet::{
        Act, Availability, Cause, EventKind, Fleet, PartState, PhaseKind, Report, Request, RolloutPhase, Step,
    },
    planner::{
        Hold, Plan, Why,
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
    let planned = plan.acts.iter().filter_map(|act| match act {
        Act::Plan { steps, .. } => Some(steps.clone()),
        _ => None,
    });
    planned.flatten().collect()
}

fn now(play: &Harness) -> Plan {
    plan(&play.fleet, &play.sightings, play.now)
}

fn send_report(play: &mut Harness, name: &str, report: Report) {
    let service = "web".parse().unwrap();
    play.apply(Act::Report { host: host(name), service, report });
}

fn report_unavailable(play: &mut Harness, name: &str) {
    let availability = Availability::Out;
    let cause = Cause::Surroundings;
    send_report(
        play,
        name,
        Report::Availability { availability, cause, reason: "ill".into(), tail: "".into(), of: None },
    );
}

fn budget(fleet: &Fleet) -> CapacityBudget {
    let name = "web".parse().unwrap();
    CapacityBudget::new(&fleet.declaring(&name).collect::<Vec<_>>(), &fleet.services[&name])
}

#[test]
fn a_host_in_service_takes_from_the_budget_when_there_are_more_slots_than_that() {
    let play = run_commands("fleet hosts=3 running=r1 max_unavailable=1");
    let here = |name: &str| &play.fleet.hosts[&host(name)].services[&"web".parse().unwrap()];
    let mut budget = budget(&play.fleet);
    assert_eq!(budget.take(&host("h1"), here("h1"), 3), Ok(()));
    assert_eq!(budget.take(&host("h2"), here("h2"), 3), Err(CapacityLimit::Budget));
}

#[test]
fn a_host_that_counts_as_out_already_is_not_in_its_own_way() {
    let mut play = run_commands("fleet hosts=3 running=r1 max_unavailable=1");
    play.apply(Act::Silent { host: host("h1") });
    let here = &play.fleet.hosts[&host("h1")].services[&"web".parse().unwrap()];
    assert_eq!(here.availability, Availability::Unknown);
    assert_eq!(budget(&play.fleet).take(&host("h1"), here, 1), Ok(()));
}

#[test]
fn who_is_on_the_failed_release_goes_back_before_who_is_on_another() {
    let mut play = run_commands("fleet hosts=3 running=r1\npush r2\nadvance 20s");
    let web = "web".parse().unwrap();
    let current = |play: &Harness, name: &str| {
        play.fleet.hosts[&host(name)].services[&web].current_id().unwrap().to_string()
    };
    assert_eq!(current(&play, "h1"), "r2");
    // Another release was started manually on `h0` after it joined.
    play.enrol(&host("h0"), std::slice::from_ref(&web), 80);
    send_report(&mut play, "h0", Report::Runs { release: Some(super::script::release("r0")) });
    let availability = Availability::In;
    let cause = Cause::Surroundings;
    let serves =
        Report::Availability { availability, cause, reason: "it was seen".into(), tail: "".into(), of: None };
    send_report(&mut play, "h0", serves);
    play.sightings.hear(&host("h0"), play.now);
    play.ask(&web, Request::Abort { leave: false });
    for name in ["h0", "h1", "h2", "h3"] {
        send_report(&mut play, name, Report::Staged { release: "r1".parse().unwrap() });
    }
    let change = |name: &str| play.fleet.hosts[&host(name)].services[&web].change.is_some();
    let first = steps(&now(&play)).into_iter().find_map(|step| match step {
        Step::StartWave { hosts, .. } => Some(hosts),
        _ => None,
    });
    let first: Vec<String> = first.expect("a wave").iter().map(ToString::to_string).collect();
    let free: Vec<&str> = first.iter().map(String::as_str).filter(|name| !change(name)).collect();
    assert_eq!(free, ["h1", "h0"], "{first:?}");
}

#[test]
fn a_roll_back_has_one_wave_however_large_waves_are() {
    let play = run_commands(
        "fleet hosts=4 running=r1 max_unavailable=2 wave=1 canary=2\npush r2\nadvance 25s\nabort\nrun",
    );
    let waves = play
        .fleet
        .events
        .iter()
        .rev()
        .take_while(|event| !matches!(event.kind, EventKind::RolloutBegan { .. }));
    let waves = waves.filter(|event| matches!(event.kind, EventKind::WaveStarted { .. }));
    let hosts = |kind: &EventKind| match kind {
        EventKind::WaveStarted { hosts, .. } => hosts.len(),
        _ => 0,
    };
    let sizes: Vec<usize> = waves.map(|event| hosts(&event.kind)).collect();
    assert!(matches!(sizes[..], [size] if 1 < size), "{sizes:?}");
}

#[test]
fn a_rollout_that_everybody_has_left_is_held_for_want_of_hosts() {
    let play = run_commands("fleet hosts=1 running=r1\npush r2\nadvance 5s\nterminate h1\nadvance 1s");
    assert!(play.holds.iter().any(|(hold, _)| hold.why == Why::NoHosts), "{:?}", play.holds);
}

#[test]
fn a_roll_back_waits_for_a_sick_host_that_may_get_well_although_another_is_stuck() {
    let mut play =
        run_commands("fleet hosts=4 running=r1 max_unavailable=2\nhost h2 fails=r2 stuck\npush r2");
    let web = "web".parse().unwrap();
    let rolls_back =
        |play: &Harness| play.fleet.services[&web].active().is_some_and(|active| active.is_undo());
    while !rolls_back(&play) {
        assert!(play.step(Timestamp(600_000)), "r2 does not fail");
    }
    // `h1` serves the release being rolled back, `h2` is stuck, and the unchanged `h4` becomes unhealthy.
    report_unavailable(&mut play, "h4");
    play.actors.retain(|actor| actor.host != host("h4"));
    let until = Timestamp(play.now.0 + 300_000);
    while play.now < until {
        play.step(Timestamp(until.0.min(play.now.0 + 5000)));
        play.sightings.hear(&host("h4"), play.now);
    }
    let service = &play.fleet.services[&web];
    let rollback = service.active().expect("a roll back under way");
    assert!(rollback.is_undo());
    assert_eq!(rollback.phase, RolloutPhase::Rolling);
    assert_eq!(rollback.parts[&host("h2")].state, PartState::Failed);
    assert_eq!(rollback.parts[&host("h1")].state, PartState::Pending);
    assert_eq!(play.fleet.hosts[&host("h2")].services[&web].change.as_ref().unwrap().phase, PhaseKind::Stuck);
    assert!(play.holds.iter().any(|(hold, _)| hold.why.name() == "budget_spent"), "{:?}", play.holds);
}

#[test]
fn a_migration_waits_for_silent_hosts_when_no_other_is_left() {
    let play = run_commands(
        "fleet hosts=1 running=r1\nhost h1 migrate=never\npush m2\nadvance 5s\nhost h1 silent\nadvance 30s",
    );
    let service = &play.fleet.services[&"web".parse().unwrap()];
    assert_eq!(service.active().unwrap().phase, RolloutPhase::Migrating);
    assert!(play.holds.iter().any(|(hold, _)| hold.why.name() == "host_silent"), "{:?}", play.holds);
}

#[test]
fn a_migration_is_granted_to_one_host_that_has_the_release() {
    let mut play = run_commands("fleet hosts=2 running=r1 migrate=host");
    let web = "web".parse().unwrap();
    assert_eq!(play.fleet.services[&web].policy.migrate, MigratePer::Host);
    let release = super::script::release("m2");
    play.ask(
        &web,
        Request::Push {
            release: release.clone(),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    );
    for name in ["h1", "h2"] {
        send_report(&mut play, name, Report::Staged { release: release.id.clone() });
    }
    for act in now(&play).acts {
        play.apply(act);
    }
    let rollout = play.fleet.services[&web].active().unwrap();
    assert_eq!(rollout.phase, RolloutPhase::Migrating);
    let granted = |play: &Harness| -> Vec<Step> {
        steps(&now(play)).into_iter().filter(|step| matches!(step, Step::GrantMigration { .. })).collect()
    };
    assert_eq!(granted(&play), [Step::GrantMigration { host: host("h1"), release: release.id.clone() }]);
    send_report(&mut play, "h1", Report::NotStaged { release: release.id.clone(), reason: "damaged".into() });
    assert_eq!(granted(&play), [Step::GrantMigration { host: host("h2"), release: release.id.clone() }]);
    let staging =
        |(hold, _): &(Hold, _)| matches!(&hold.why, Why::Staging { host, .. } if host.as_str() == "h1");
    assert!(now(&play).holds.iter().any(staging));
}

#[test]
fn a_level_that_every_host_supports_is_proposed() {
    let mut play = run_commands("fleet hosts=2 running=r1");
    assert_eq!(now(&play).acts, []);
    play.fleet.level = 0;
    assert_eq!(now(&play).acts, [Act::RaiseLevel { level: crate::fleet::SUPPORTED_LEVEL }]);
}

#[test]
fn the_level_waits_for_a_voter_that_has_not_enrolled() {
    let mut play = run_commands("fleet hosts=2 running=r1");
    play.fleet.level = 0;
    let interval = std::time::Duration::from_secs(10);
    play.sightings = crate::planner::Sightings::new(interval, play.now);
    play.sightings.set_voters(host("h1"), ["h1", "h2", "h3"].map(host).into());
    assert_eq!(now(&play).acts, []);
    play.now = play.now + interval;
    assert_eq!(now(&play).acts, [Act::RaiseLevel { level: crate::fleet::SUPPORTED_LEVEL }]);
}

#[test]
fn a_host_that_is_on_its_way_to_maintenance_is_named_and_one_that_rests_is_not() {
    let named = |play: &Harness| play.holds.iter().any(|(hold, _)| matches!(hold.why, Why::Changing { .. }));
    assert!(named(&run_commands("fleet hosts=2 running=r1\nhost h1 drain=30s\ndrain h1\nadvance 5s")));
    assert!(!named(&run_commands("fleet hosts=2 running=r1\nhost h1 drain=30s\ndrain h1\nadvance 120s")));
}

#[test]
fn a_hold_names_the_host_to_act_on_where_there_is_one() {
    let text = |why| {
        let service = "web".parse().unwrap();
        Hold { service, rollout: None, abortable: false, restartable: false, needs_person: false, why }
            .ends_when()
            .to_string()
    };
    let differ = |ports: &[&str]| {
        let values = ports.iter().zip(1..).map(|(port, n)| (host(&format!("h{n}")), (*port).to_owned()));
        text(Why::ConfigurationDiffers { key: "port".into(), values: values.collect() })
    };
    assert!(differ(&["80", "80", "81"]).contains("h3"), "{}", differ(&["80", "80", "81"]));
    for nobody in [&["80", "81"][..], &["80", "81", "82"], &["80", "80", "81", "82"]] {
        assert!(differ(nobody).contains("<exclude a host from web>"), "{}", differ(nobody));
    }
    let slots = |holders: &[&str]| {
        let holders = holders.iter().map(|name| (host(name), PhaseKind::Parked)).collect();
        text(Why::NoFreeSlot { limit: 1, holders, drained: vec![host("h1")] })
    };
    assert!(!slots(&["h1"]).contains("another host"));
    assert!(slots(&["h1", "h2"]).contains("another host releases"));
}

/// Simulates a new leader that has reports from these hosts only.
fn new_leader_with_reports(play: &mut Harness, heard: &[&str]) {
    play.change_leader();
    heard.iter().for_each(|name| play.sightings.hear(&host(name), play.now));
    play.sightings.observe(&play.fleet, play.now);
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

fn is_learning(plan: &Plan) -> bool {
    plan.holds.iter().any(|(hold, ends_in)| hold.why == Why::LeaderLearning && ends_in.is_some())
}

#[test]
fn a_new_leader_gives_the_slot_to_whom_it_has_heard() {
    // `h2` is done, and its slot is free; `h3` to `h5` wait.
    let mut play = run_commands("fleet hosts=5 running=r1\npush r2\nadvance 25s\npause\nadvance 20s");
    play.ask(&"web".parse().unwrap(), Request::Resume);
    new_leader_with_reports(&mut play, &[]);
    assert_eq!(granted(&now(&play)), Vec::<String>::new());
    assert!(is_learning(&now(&play)));
    new_leader_with_reports(&mut play, &["h5"]);
    assert_eq!(granted(&now(&play)), ["h5"], "as soon as it is heard, and whoever is not");
    new_leader_with_reports(&mut play, &["h1", "h2", "h3", "h4", "h5"]);
    assert_eq!(granted(&now(&play)), ["h3"]);
    assert!(!is_learning(&now(&play)));
}

#[test]
fn a_canary_wave_has_none_that_may_be_dead() {
    let mut play = run_commands("fleet hosts=4 running=r1 max_unavailable=2 canary=2");
    let web = "web".parse().unwrap();
    play.ask(
        &web,
        Request::Push {
            release: super::script::release("r2"),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    );
    for name in ["h1", "h2", "h3", "h4"] {
        send_report(&mut play, name, Report::Staged { release: "r2".parse().unwrap() });
    }
    for act in now(&play).acts {
        play.apply(act);
    }
    let wave = |plan: &Plan| {
        steps(plan).into_iter().find_map(|step| match step {
            Step::StartWave { hosts, .. } => Some(hosts),
            _ => None,
        })
    };
    new_leader_with_reports(&mut play, &["h4"]);
    assert_eq!(wave(&now(&play)), None, "two were asked for");
    assert!(is_learning(&now(&play)));
    new_leader_with_reports(&mut play, &["h2", "h4"]);
    assert_eq!(wave(&now(&play)), Some(vec![host("h2"), host("h4")]));
}

#[test]
fn a_wave_that_takes_everybody_waits_for_nobody() {
    // All hosts have the new release and must roll back.
    let mut play =
        run_commands("fleet hosts=4 running=r1 max_unavailable=2\npush r2\nadvance 40s\npause\nadvance 20s");
    let web = "web".parse().unwrap();
    play.ask(&web, Request::Abort { leave: false });
    new_leader_with_reports(&mut play, &["h2"]);
    let plan = now(&play);
    let all = |step: &Step| matches!(step, Step::StartWave { hosts, .. } if hosts.len() == 4);
    assert!(steps(&plan).iter().any(all), "{plan:?}");
    assert_eq!(granted(&plan), ["h2"]);
}

#[test]
fn nothing_is_given_to_a_host_that_a_new_leader_has_not_heard() {
    // A migration lock.
    let mut play = run_commands("fleet hosts=2 running=r1\nhost h1 migrate=never");
    let web = "web".parse().unwrap();
    let release = super::script::release("m2");
    play.ask(
        &web,
        Request::Push {
            release: release.clone(),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    );
    for name in ["h1", "h2"] {
        send_report(&mut play, name, Report::Staged { release: release.id.clone() });
    }
    for act in now(&play).acts {
        play.apply(act);
    }
    new_leader_with_reports(&mut play, &["h2"]);
    assert_eq!(granted(&now(&play)), ["h2"]);
    // A slot for maintenance.
    let mut play = run_commands("fleet hosts=2 running=r1");
    play.ask(&web, Request::Drain { host: host("h1") });
    new_leader_with_reports(&mut play, &["h2"]);
    assert_eq!(granted(&now(&play)), Vec::<String>::new());
    assert!(is_learning(&now(&play)));
    new_leader_with_reports(&mut play, &["h1"]);
    assert_eq!(granted(&now(&play)), ["h1"]);
}
