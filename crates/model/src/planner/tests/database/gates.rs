//! Gates with joint pushes, downtime and contracts.

use super::*;
use crate::{
    planner::tests::gates::{alarm, approval, person},
    policy::{AlarmAction, GatePoint},
};

fn gated(service: &str, at: GatePoint) -> Rig {
    let mut rig = Rig::partners();
    let policy = Policy { gates: vec![approval(at)], ..rig.service(service).policy.clone() };
    rig.ask(service, Request::SetPolicy { policy });
    rig
}

fn approve(rig: &mut Rig, service: &str) -> String {
    let request = Request::Approve { rollout: rig.service(service).active.unwrap(), gate: None };
    assert_eq!(rig.play.apply(Act::Ask { service: name(service), by: person("bob"), request }), Reply::Done);
    rig.run()
}

#[test]
fn a_joint_push_starts_when_the_gates_of_all_services_are_open() {
    let mut rig = gated(WORKER, GatePoint::Start);
    for release in ["m1", "m2"] {
        assert_eq!(rig.ask(WEB, push_with(plain(release), &[WORKER], false)), "");
    }
    assert_eq!(approve(&mut rig, WORKER), "h1 bin/migrate, h1 m2, h2 m2, h3 m2");
}

#[test]
fn a_joint_push_after_an_earlier_canary_passes_its_start_before_its_wave_gates() {
    let mut rig = gated(WEB, GatePoint::Wave);
    rig.ask(WEB, push(plain("b")));
    let by = Operator { rights: Rights::ALL, ..person("olga") };
    rig.play.apply(Act::Ask { service: name(WEB), by, request: Request::Abort { leave: true } });
    assert_eq!(rig.ask(WEB, push_with(plain("b"), &[WORKER], false)), "");
    rig.assert_held("gate_approval");
    for service in [WEB, WORKER] {
        assert!(rig.service(service).active().unwrap().gating.started, "{service}");
    }
}

#[test]
fn the_last_service_does_not_complete_the_first_past_its_gate() {
    let mut rig = gated(WEB, GatePoint::Done);
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    rig.assert_held("gate_approval");
    approve(&mut rig, WEB);
    assert_eq!(rig.phase(WORKER), "completed");
}

#[test]
fn a_downtime_meets_its_wave_gates_first_and_ends_despite_a_freeze() {
    let mut rig = gated(WEB, GatePoint::Wave);
    assert_eq!(rig.ask(WEB, push_with(plain("m1"), &[WORKER], true)), "");
    rig.hangs = "h1 bin/migrate";
    approve(&mut rig, WEB);
    rig.play.apply(Act::Freeze { by: person("olga") });
    rig.end_task(MigrationEnd::Succeeded);
    assert_eq!(rig.run(), "h1 m1, h2 m1, h3 m1");
    rig.assert_held("frozen");
}

#[test]
fn a_deployer_avoids_no_alarm_by_a_downtime_or_a_shared_database() {
    let mut rig = Rig::new();
    rig.ask(WEB, set_policy(|it| it.alarms = vec![alarm("up", AlarmAction::Halt)]));
    assert_eq!(rig.refusal(WEB, push_with(plain("b"), &[], true)).word(), "not allowed");
    let policy = Some(Policy { schema_of: Some(name(WEB)), ..Policy::default() });
    let request = Request::Push {
        release: plain("m1"),
        policy,
        provenance: Default::default(),
        options: Default::default(),
    };
    assert_eq!(rig.refusal(WORKER, request).word(), "not allowed");
}

#[test]
fn a_freeze_holds_the_contract() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(contracting("m1")));
    rig.play.apply(Act::Freeze { by: person("olga") });
    assert_eq!(rig.ask(WEB, Request::Contract), "");
    rig.assert_held("frozen");
    rig.play.apply(Act::Thaw { by: person("olga") });
    assert_eq!(rig.run(), "h1 bin/contract");
}

#[test]
fn a_new_host_lets_no_push_through_a_freeze_after_a_downtime() {
    let mut rig = Rig::new();
    rig.ask(WEB, set_policy(|it| it.gates = vec![approval(GatePoint::Done)]));
    rig.ask(WEB, push_with(plain("m1"), &[], true));
    rig.play.apply(Act::Freeze { by: person("olga") });
    rig.hangs = "h4 m1";
    rig.enrol(4, WEB, false);
    assert_eq!(rig.ask(WEB, push(plain("m2"))), "");
    assert!(rig.service(WEB).next.is_some());
}

#[test]
fn a_held_restart_does_not_hold_the_migration_of_a_new_host() {
    let mut rig = Rig::new();
    rig.ask(WEB, set_policy(|it| it.migrate = crate::policy::MigratePer::Host));
    rig.ask(WEB, push(plain("m1")));
    rig.play.ask(&name(WEB), Request::Restart);
    for act in plan(&rig.play.fleet, &rig.play.sightings, rig.play.now).acts {
        rig.play.apply(act);
    }
    rig.play.apply(Act::Freeze { by: person("olga") });
    assert_eq!(rig.enrol(4, WEB, false), "h4 bin/migrate, h4 m1");
    let restart = rig.service(WEB).active().unwrap();
    assert_eq!((restart.phase.word(), restart.waves, restart.gating.started), ("rolling", 0, false));
}

#[test]
fn a_push_does_not_replace_a_downtime_that_a_partner_is_migrating_for() {
    let mut rig = Rig::new();
    rig.enrol(4, "wiki", false);
    let gates = vec![approval(GatePoint::Done)];
    rig.ask("wiki", set_policy(|it| (it.schema_of, it.gates) = (Some(name(WEB)), gates)));
    rig.hangs = "h1 stops";
    // `wiki` joins the downtime after its start, and has no host to stop.
    let request = push_with(plain("m1"), &[], true);
    rig.ask(WEB, request.clone());
    assert!(rig.refusal("wiki", request.clone()).is_denial());
    rig.play.apply(Act::Ask {
        service: name("wiki"),
        by: Operator { rights: Rights::ALL, ..person("olga") },
        request,
    });
    rig.run();
    rig.hangs = "h1 bin/migrate";
    rig.run();
    assert!(rig.service(WEB).migration_lock.is_some());
    assert_eq!(rig.ask("wiki", push(plain("b"))), "");
}

#[test]
fn partners_agree_on_the_gates_of_a_shared_downtime() {
    let mut rig = Rig::partners();
    rig.hangs = "h1 stops";
    rig.ask(WEB, push_with(plain("m1"), &[], true));
    rig.play.ask(&name(WORKER), push_with(plain("m1"), &[], true));
    rig.play.apply(Act::Freeze { by: person("olga") });
    let rollout = rig.service(WORKER).active().unwrap();
    for (name, service) in &rig.play.fleet.services {
        let conditions = rig.play.fleet.view(name, service).conditions(rollout, Advance::Start);
        assert!(conditions.freeze.is_none(), "{name} would keep the stopped hosts down");
    }
}

#[test]
fn a_deployer_changes_nothing_of_a_gated_service_through_its_partner() {
    let mut rig = gated(WEB, GatePoint::Start);
    rig.enrol(4, "api", false);
    let edits: [fn(&mut Policy); 4] = [
        |policy| policy.schema_of = Some(name("api")),
        |policy| policy.schema_of = Some(name(WORKER)),
        |policy| policy.downtime = true,
        |policy| policy.contract_after = crate::policy::ContractAfter::Manual,
    ];
    for edit in edits {
        let mut policy = rig.service(WORKER).policy.clone();
        edit(&mut policy);
        let request = Request::Push {
            release: plain("b"),
            policy: Some(policy),
            provenance: Provenance::default(),
            options: PushOptions::default(),
        };
        assert!(rig.refusal(WORKER, request).is_denial());
    }
}

#[test]
fn a_freeze_holds_the_fix_of_a_failed_downtime() {
    let mut rig = Rig::new();
    rig.fails = "h1 bin/migrate";
    rig.ask(WEB, push_with(plain("m1"), &[], true));
    rig.fails = "";
    rig.play.apply(Act::Freeze { by: person("olga") });
    assert_eq!(rig.ask(WEB, push(plain("m2"))), "");
    rig.assert_held("frozen");
    let open = Request::OpenGate { rollout: rig.service(WEB).next.unwrap(), gate: "freeze".into() };
    assert_eq!(rig.ask(WEB, open), "h1 bin/migrate, h1 m2, h2 m2");
}

#[test]
fn an_earlier_release_replaces_a_push_that_is_frozen_after_its_backup() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    rig.hangs = "h1 before_migrate";
    rig.ask(WEB, push(plain("m1")));
    rig.play.apply(Act::Freeze { by: person("olga") });
    rig.hangs = "";
    rig.run();
    rig.assert_held("frozen");
    assert_eq!(rig.ask(WEB, push(plain("a"))), "");
    assert_eq!(rig.service(WEB).active, None);
}

#[test]
fn a_held_contract_also_reports_its_other_obstacles() {
    let mut rig = Rig::partners();
    rig.ask(WEB, push(contracting("m1")));
    rig.play.apply(Act::Freeze { by: person("olga") });
    rig.ask(WEB, Request::Contract);
    rig.assert_held("frozen");
    rig.assert_held("old_release_runs");
}
