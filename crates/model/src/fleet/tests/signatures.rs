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
    Request::Sign {
        release: id(release),
        signature: Signature { content: release.into(), armored },
    }
}

fn pushed() -> Fixture {
    let mut fixture = Fixture::serving(1);
    fixture.apply(Mutation::RaiseLevel { level: 2 });
    fixture.push_accepted("b");
    fixture
}

fn sign_via(agent: u32, caller: u32, text: &str, sequence: u64) -> Command {
    let mutation = Mutation::Request { service: web(), by: by(""), request: sign("b", text) }
        .with_default_caller(|| Caller::loopback(&h(caller)));
    Command { proposer: format!("h{agent}/run"), sequence, at: WallTime(1), mutation }
}

#[test]
fn signatures_need_level_2() {
    let mut fixture = Fixture::serving(1);
    fixture.push_accepted("b");
    for level in [1, 2] {
        fixture.apply(Mutation::RaiseLevel { level });
        let command = sign_via(1, 1, "x", level.into());
        assert_eq!(fixture.fleet.check_proposer(&command).is_ok(), level == 2);
        assert_eq!(fixture.send(&command) == Reply::Done, level == 2);
    }
}

#[test]
fn signatures_are_kept_once_and_only_for_releases_in_use() {
    let mut fixture = pushed();
    for refused in [sign("c", "x"), sign("b", &"x".repeat(4096))] {
        assert!(matches!(fixture.submit(refused), Reply::Refused(_)));
    }
    fixture.submit(sign("b", "x"));
    fixture.submit(sign("b", "x"));
    assert_eq!(fixture.service().signatures()[&id("b")].len(), 1);
    fixture.submit(Request::Abort { leave: false });
    fixture.submit(sign("a", "x"));
    assert_eq!(fixture.service().signatures().keys().collect::<Vec<_>>(), [&id("a")]);
}

#[test]
fn signature_flood_evicts_only_its_sender() {
    // Each function maps a request's number to its (agent, caller): both fixed, varying agents,
    // varying callers.
    let floods: [fn(u32) -> (u32, u32); 3] = [|_| (1, 9), |n| (n, 9), |n| (9, n)];
    for sender_of in floods {
        let mut fixture = pushed();
        for n in 1..100 {
            let ((agent, caller), text) = match n {
                1 | 50 => ((1, n), format!("good {n}")),
                _ => (sender_of(n), n.to_string()),
            };
            assert_eq!(fixture.send(&sign_via(agent, caller, &text, n.into())), Reply::Done);
        }
        let stored = &fixture.fleet.assignment(&h(1)).services[&web()].signatures[&id("b")];
        assert_eq!(stored.len(), SIGNATURES_KEPT);
        assert_eq!(stored.iter().filter(|one| one.armored.contains("good")).count(), 2);
    }
}

#[test]
fn signature_wait_has_no_staging_deadline() {
    let unsigned = "too few signatures: 1 of 2 people signed (ann)";
    for (reason, name, halts) in [(unsigned, "unsigned", false), ("no space", "staging", true)] {
        let mut fixture = pushed();
        for n in 0..20 {
            fixture.report(
                1,
                Report::NotStaged { release: id(&format!("z{n}")), reason: unsigned.into() },
            );
        }
        fixture.report(1, Report::NotStaged { release: id("b"), reason: reason.into() });
        let mut sightings = Sightings::new(Duration::from_secs(5), Timestamp(0));
        sightings.observe(&fixture.fleet, Timestamp(0));
        let now = Timestamp(0) + Duration::from_secs(86_400);
        sightings.record_report(&h(1), now);
        let plan = plan(&fixture.fleet, &sightings, now);
        assert_eq!(plan.holds[0].0.why.name(), name);
        assert_eq!(
            plan.mutations.iter().any(|mutation| matches!(mutation, Mutation::Plan { .. })),
            halts,
            "the staging timer stops while unsigned: {plan:?}"
        );
    }
}
