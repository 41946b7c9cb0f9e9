//! Storing signatures, and waiting for missing ones.

use std::time::Duration;

use super::*;
use crate::{
    Timestamp,
    fleet::SIGNATURES_KEPT,
    planner::{Sightings, plan},
    signature::Signature,
};

pub(super) fn sign(release: &str, text: &str) -> Request {
    let armored = format!("-----BEGIN SSH SIGNATURE-----{text}").into();
    Request::Sign { release: id(release), signature: Signature { content: release.into(), armored } }
}

fn pushed() -> Fixture {
    let mut fixture = Fixture::serving(1);
    fixture.apply(Act::RaiseLevel { level: 2 });
    fixture.push_accepted("b");
    fixture
}

fn sign_via(agent: u32, caller: u32, text: &str, sequence: u64) -> Command {
    let act = Act::Ask { service: web(), by: by(""), request: sign("b", text) }
        .with_default_caller(|| Caller::on(&h(caller)));
    Command { proposer: format!("h{agent}/run"), sequence, at: WallTime(1), act }
}

#[test]
fn signatures_need_level_2() {
    let mut fixture = Fixture::serving(1);
    fixture.push_accepted("b");
    for level in [1, 2] {
        fixture.apply(Act::RaiseLevel { level });
        let command = sign_via(1, 1, "x", level.into());
        assert_eq!(fixture.fleet.check_proposer(&command).is_ok(), level == 2);
        assert_eq!(fixture.send(&command) == Reply::Done, level == 2);
    }
}

#[test]
fn signatures_are_kept_once_and_only_for_releases_in_use() {
    let mut fixture = pushed();
    for refused in [sign("c", "x"), sign("b", &"x".repeat(4096))] {
        assert!(matches!(fixture.ask(refused), Reply::Refused(_)));
    }
    fixture.ask(sign("b", "x"));
    fixture.ask(sign("b", "x"));
    assert_eq!(fixture.service().signatures[&id("b")].len(), 1);
    fixture.ask(Request::Abort { leave: false });
    fixture.ask(sign("a", "x"));
    assert_eq!(fixture.service().signatures.keys().collect::<Vec<_>>(), [&id("a")]);
}

#[test]
fn signature_flood_evicts_only_its_sender() {
    let floods: [fn(u32) -> (u32, u32); 3] = [|_| (1, 9), |n| (n, 9), |n| (9, n)];
    for from in floods {
        let mut fixture = pushed();
        for n in 1..100 {
            let ((agent, caller), text) = match n {
                1 | 50 => ((1, n), format!("good {n}")),
                _ => (from(n), n.to_string()),
            };
            assert_eq!(fixture.send(&sign_via(agent, caller, &text, n.into())), Reply::Done);
        }
        let kept = &fixture.fleet.assignment(&h(1)).services[&web()].signatures[&id("b")];
        assert_eq!(kept.len(), SIGNATURES_KEPT);
        assert_eq!(kept.iter().filter(|one| one.armored.contains("good")).count(), 2);
    }
}

#[test]
fn signature_wait_has_no_staging_deadline() {
    let unsigned = "too few signatures: 1 of 2 people signed (ann)";
    for (reason, name, halts) in [(unsigned, "unsigned", false), ("no space", "staging", true)] {
        let mut fixture = pushed();
        for n in 0..20 {
            fixture.report(1, Report::NotStaged { release: id(&format!("z{n}")), reason: unsigned.into() });
        }
        fixture.report(1, Report::NotStaged { release: id("b"), reason: reason.into() });
        let mut sightings = Sightings::new(Duration::from_secs(5), Timestamp(0));
        sightings.observe(&fixture.fleet, Timestamp(0));
        let now = Timestamp(0) + Duration::from_secs(86_400);
        sightings.hear(&h(1), now);
        let plan = plan(&fixture.fleet, &sightings, now);
        assert_eq!(plan.holds[0].0.why.name(), name);
        assert_eq!(
            plan.acts.iter().any(|act| matches!(act, Act::Plan { .. })),
            halts,
            "the staging timer stops while unsigned: {plan:?}"
        );
    }
}
