//! Gates with joint pushes, downtime and contracts.

use super::*;
use crate::{
    planner::tests::gates::{alarm, approval, person},
    policy::{AlarmAction, GatePoint},
};

fn gated(service: &str, at: GatePoint) -> Fixture {
    let mut fixture = Fixture::partners();
    let policy = Policy { gates: vec![approval(at)], ..fixture.service(service).policy.clone() };
    fixture.submit(service, Request::SetPolicy { policy });
    fixture
}

fn approve(fixture: &mut Fixture, service: &str) -> String {
    let request =
        Request::Approve { rollout: fixture.service(service).active_id().unwrap(), gate: None };
    assert_eq!(
        fixture.harness.apply(Mutation::Request {
            service: name(service),
            by: person("bob"),
            request
        }),
        Reply::Done
    );
    fixture.run()
}

#[test]
fn joint_push_waits_for_all_start_gates() {
    let mut fixture = gated(WORKER, GatePoint::Start);
    for release in ["m1", "m2"] {
        assert_eq!(fixture.submit(WEB, push_with(plain_release(release), &[WORKER], false)), "");
    }
    assert_eq!(approve(&mut fixture, WORKER), "h1 bin/migrate, h1 m2, h2 m2, h3 m2");
}

#[test]
fn joint_push_passes_start_before_wave_gates() {
    let mut fixture = gated(WEB, GatePoint::Wave);
    fixture.submit(WEB, push(plain_release("b")));
    let by = Operator { rights: Rights::ALL, ..person("olga") };
    fixture.harness.apply(Mutation::Request {
        service: name(WEB),
        by,
        request: Request::Abort { leave: true },
    });
    assert_eq!(fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false)), "");
    fixture.assert_held("gate_approval");
    for service in [WEB, WORKER] {
        assert!(fixture.service(service).active().unwrap().gating.started, "{service}");
    }
}

#[test]
fn joint_push_waits_for_every_done_gate() {
    let mut fixture = gated(WEB, GatePoint::Done);
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    fixture.assert_held("gate_approval");
    approve(&mut fixture, WEB);
    assert_eq!(fixture.phase(WORKER), "completed");
}

#[test]
fn downtime_checks_wave_gates_first_and_ignores_freeze() {
    let mut fixture = gated(WEB, GatePoint::Wave);
    assert_eq!(fixture.submit(WEB, push_with(plain_release("m1"), &[WORKER], true)), "");
    fixture.hanging_action = "h1 bin/migrate";
    approve(&mut fixture, WEB);
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    fixture.end_task(MigrationEnd::Succeeded);
    assert_eq!(fixture.run(), "h1 m1, h2 m1, h3 m1");
    fixture.assert_held("frozen");
}

#[test]
fn deployer_cannot_bypass_alarms_with_database_options() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.alarms = vec![alarm("up", AlarmAction::Halt)]));
    assert_eq!(
        fixture.expect_refusal(WEB, push_with(plain_release("b"), &[], true)).label(),
        "not allowed"
    );
    let policy = Some(Policy { schema_of: Some(name(WEB)), ..Policy::default() });
    let request = Request::Push {
        release: plain_release("m1"),
        policy,
        provenance: Default::default(),
        options: Default::default(),
    };
    assert_eq!(fixture.expect_refusal(WORKER, request).label(), "not allowed");
}

#[test]
fn freeze_holds_the_contract() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    assert_eq!(fixture.submit(WEB, Request::Contract), "");
    fixture.assert_held("frozen");
    fixture.harness.apply(Mutation::Thaw { by: person("olga") });
    assert_eq!(fixture.run(), "h1 bin/contract");
}

#[test]
fn new_host_does_not_let_a_push_bypass_a_freeze() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.gates = vec![approval(GatePoint::Done)]));
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    fixture.hanging_action = "h4 m1";
    fixture.enrol(4, WEB, false);
    assert_eq!(fixture.submit(WEB, push(plain_release("m2"))), "");
    assert!(fixture.service(WEB).next_id().is_some());
}

#[test]
fn held_restart_does_not_block_a_joiners_migration() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.migrate = crate::policy::MigratePer::Host));
    fixture.submit(WEB, push(plain_release("m1")));
    fixture.harness.submit(&name(WEB), Request::Restart);
    for mutation in
        plan(&fixture.harness.fleet, &fixture.harness.sightings, fixture.harness.now).mutations
    {
        fixture.harness.apply(mutation);
    }
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    assert_eq!(fixture.enrol(4, WEB, false), "h4 bin/migrate, h4 m1");
    let restart = fixture.service(WEB).active().unwrap();
    assert_eq!(
        (restart.phase.label(), restart.waves, restart.gating.started),
        ("rolling", 0, false)
    );
}

#[test]
fn push_does_not_replace_a_rollout_during_shared_downtime() {
    let mut fixture = Fixture::new();
    fixture.enrol(4, "wiki", false);
    let gates = vec![approval(GatePoint::Done)];
    fixture.submit("wiki", set_policy(|it| (it.schema_of, it.gates) = (Some(name(WEB)), gates)));
    fixture.hanging_action = "h1 stops";
    // `wiki` joins the downtime after its start, and has no host to stop.
    let request = push_with(plain_release("m1"), &[], true);
    fixture.submit(WEB, request.clone());
    assert!(fixture.expect_refusal("wiki", request.clone()).is_denial());
    fixture.harness.apply(Mutation::Request {
        service: name("wiki"),
        by: Operator { rights: Rights::ALL, ..person("olga") },
        request,
    });
    fixture.run();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.run();
    assert!(fixture.service(WEB).migration_lock().is_some());
    assert_eq!(fixture.submit("wiki", push(plain_release("b"))), "");
}

#[test]
fn partners_agree_on_the_gates_of_a_shared_downtime() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h1 stops";
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    fixture.harness.submit(&name(WORKER), push_with(plain_release("m1"), &[], true));
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    let rollout = fixture.service(WORKER).active().unwrap();
    for (name, service) in &fixture.harness.fleet.services {
        let conditions =
            fixture.harness.fleet.view(name, service).conditions(rollout, Advance::Start);
        assert!(conditions.freeze.is_none(), "{name} would keep the stopped hosts down");
    }
}

#[test]
fn deployer_cannot_alter_a_gated_service_via_partner() {
    let mut fixture = gated(WEB, GatePoint::Start);
    fixture.enrol(4, "api", false);
    let edits: [fn(&mut Policy); 4] = [
        |policy| policy.schema_of = Some(name("api")),
        |policy| policy.schema_of = Some(name(WORKER)),
        |policy| policy.downtime = true,
        |policy| policy.contract_after = crate::policy::ContractAfter::Manual,
    ];
    for edit in edits {
        let mut policy = fixture.service(WORKER).policy.clone();
        edit(&mut policy);
        let request = Request::Push {
            release: plain_release("b"),
            policy: Some(policy),
            provenance: Provenance::default(),
            options: PushOptions::default(),
        };
        assert!(fixture.expect_refusal(WORKER, request).is_denial());
    }
}

#[test]
fn freeze_holds_the_fix_of_a_failed_downtime() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    fixture.failing_action = "";
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    assert_eq!(fixture.submit(WEB, push(plain_release("m2"))), "");
    fixture.assert_held("frozen");
    let open = Request::OpenGate {
        rollout: fixture.service(WEB).next_id().unwrap(),
        gate: "freeze".into(),
    };
    assert_eq!(fixture.submit(WEB, open), "h1 bin/migrate, h1 m2, h2 m2");
}

#[test]
fn earlier_release_replaces_a_push_frozen_after_its_backup() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    fixture.hanging_action = "h1 before_migrate";
    fixture.submit(WEB, push(plain_release("m1")));
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    fixture.hanging_action = "";
    fixture.run();
    fixture.assert_held("frozen");
    assert_eq!(fixture.submit(WEB, push(plain_release("a"))), "");
    assert_eq!(fixture.service(WEB).active_id(), None);
}

#[test]
fn held_contract_also_reports_its_other_obstacles() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, push(contract_release("m1")));
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    fixture.submit(WEB, Request::Contract);
    fixture.assert_held("frozen");
    fixture.assert_held("old_release_runs");
}
