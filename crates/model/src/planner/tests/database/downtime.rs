//! Rollouts with downtime, which stop all hosts before migrating.

use super::*;

#[test]
fn the_policy_key_applies_only_when_a_migration_runs() {
    let mut rig = Rig::new();
    rig.ask(WEB, set_policy(|it| it.downtime = true));
    assert_eq!(rig.ask(WEB, push(plain("m"))), "h1 stops, h2 stops, h1 bin/migrate, h1 m, h2 m");
    assert_eq!(rig.ask(WEB, Request::Restart), "h1 m, h2 m");
    assert_eq!(rig.ask(WEB, push(plain("b"))), "h1 b, h2 b");
    assert_eq!(rig.ask(WEB, Request::Rollback), "h1 m, h2 m");
    assert_eq!(rig.ask(WEB, push_with(plain("c"), &[], true)), "h1 stops, h2 stops, h1 c, h2 c");
}

#[test]
fn a_silent_host_holds_it_before_anything_stops() {
    let mut rig = Rig::new();
    rig.silence(2);
    rig.ask(WEB, Request::Exclude { host: h(2) });
    assert_eq!(rig.ask(WEB, push_with(plain("m"), &[], true)), "");
    rig.assert_held("old_release_runs");
    rig.play.silent.clear();
    assert_eq!(rig.run(), "h1 stops, h2 stops, h1 bin/migrate, h1 m");
}

#[test]
fn without_a_schema_only_an_operator_brings_old_code_back() {
    let mut rig = Rig::new();
    rig.fails = "h1 bin/migrate";
    assert_eq!(rig.ask(WEB, push_with(plain("m"), &[], true)), "h1 stops, h2 stops, h1 bin/migrate");
    assert_eq!(rig.phase(WEB), "halted");
    assert_eq!(rig.enrol(4, WEB, false), "");
    rig.fails = "h1 fix";
    assert_eq!(rig.ask(WEB, push(plain("fix"))), "h1 fix");
    assert_eq!(rig.ask(WEB, ABORT), "h1 a, h2 a, h4 a");
}

#[test]
fn old_code_returns_by_itself_only_if_the_schema_tolerates_it() {
    let mut rig = Rig::new();
    rig.fails = "h1 bin/migrate";
    assert_eq!(
        rig.ask(WEB, push_with(schema(1, 0), &[], true)),
        "h1 stops, h2 stops, h1 bin/migrate, h1 a, h2 a"
    );
    rig.ask(WEB, push_with(schema(2, 2), &[], true));
    assert_eq!(rig.refusal(WEB, ABORT).word(), "below floor");
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    assert_eq!(rig.ask(WEB, ABORT), "h1 a, h2 a");
}

#[test]
fn it_cannot_be_aborted_while_its_migration_runs() {
    let mut rig = Rig::new();
    rig.hangs = "h1 bin/migrate";
    rig.ask(WEB, push_with(schema(1, 0), &[], true));
    for request in [ABORT, Request::Abort { leave: true }, Request::Rollback] {
        assert_eq!(rig.refusal(WEB, request).word(), "busy");
    }
}

#[test]
fn a_preview_shows_the_downtime_or_what_holds_it() {
    let mut rig = Rig::new();
    assert_eq!(rig.preview(&schema(1, 1), &[], false).unwrap_err().word(), "not tolerated");
    let ahead = rig.preview(&schema(1, 1), &[], true).unwrap().remove(0).ahead;
    assert_eq!((ahead.downtime, ahead.waves.len(), ahead.end), (true, 2, End::Over(Outcome::Completed)));
    rig.silence(2);
    let held = rig.preview(&schema(1, 1), &[], true).unwrap().remove(0);
    assert_eq!(held.ahead.end, End::Held);
    assert!(held.holds.iter().any(|(hold, _)| hold.why.name() == "old_release_runs"));
}

#[test]
fn an_irreversible_downtime_cannot_be_left() {
    let mut rig = Rig::new();
    rig.fails = "h1 m";
    rig.ask(WEB, push_with(plain("m"), &[], true));
    assert!(rig.refusal(WEB, Request::Abort { leave: true }).to_string().contains("migrated database"));
}

#[test]
fn a_stopped_host_that_was_silent_goes_first_in_the_next_push() {
    let mut rig = Rig::new();
    rig.hangs = "h1 m";
    rig.ask(WEB, push_with(plain("m"), &[], true));
    rig.ask(WEB, Request::Pause);
    rig.hangs = "";
    rig.ask(WEB, push(plain("b")));
    rig.silence(2);
    assert_eq!(rig.ask(WEB, Request::Resume), "");
    rig.assert_held("budget_spent");
    rig.play.silent.clear();
    let availability = Availability::Out;
    let cause = Cause::Surroundings;
    rig.report(
        2,
        Report::Availability { availability, cause, reason: String::new(), tail: "".into(), of: None },
    );
    assert_eq!(rig.run(), "h2 b, h1 b");
}

#[test]
fn adopting_a_host_during_staging_does_not_begin_the_downtime() {
    let mut rig = Rig::new();
    rig.play.ask(&name(WORKER), push_with(plain("m"), &[], true));
    rig.play.ask(&name(WORKER), Request::Exclude { host: h(3) });
    rig.play.ask(&name(WORKER), Request::Include { host: h(3) });
    let planned_at = rig.service(WORKER).changed;
    let steps = vec![Step::Adopt { rollout: rig.service(WORKER).active.unwrap(), host: h(3) }];
    let reply = rig.play.apply(Act::Plan { service: name(WORKER), planned_at, steps });
    assert_eq!((reply, rig.phase(WORKER)), (Reply::Planned(vec![Ok(())]), "staging"));
    assert_eq!(rig.run(), "h3 stops, h3 bin/migrate, h3 m");
}

#[test]
fn a_downtime_that_loses_all_its_hosts_stops_the_next_one() {
    let mut rig = Rig::new();
    rig.ask(WEB, Request::Drain { host: h(1) });
    rig.silence(2);
    rig.ask(WEB, push_with(plain("m"), &[], true));
    rig.report(2, Report::Staged { release: plain("m").id });
    assert_eq!((rig.run().as_str(), rig.phase(WEB)), ("", "migrating"));
    rig.play.apply(Act::Depart { host: h(2), evidence: Evidence::Terminated });
    rig.run();
    assert_eq!(rig.ask(WEB, Request::Admit { host: h(1) }), "h1 stops, h1 bin/migrate, h1 m");
}
