//! Deduplication of proposals.

use super::*;

fn command(proposer: &str, sequence: u64, mutation: Mutation) -> Command {
    Command { proposer: proposer.into(), sequence, at: WallTime(1), mutation }
}

fn push(name: &str) -> Mutation {
    let request = Request::Push {
        release: release(name),
        policy: None,
        provenance: Default::default(),
        options: Default::default(),
    };
    Mutation::Request { service: web(), by: by(""), request }
}

#[test]
fn duplicate_proposal_returns_the_cached_reply() {
    let mut fixture = Fixture::serving(2);
    let proposal = command("ci", 7, push("b"));
    let first = fixture.send(&proposal);
    assert!(matches!(first, Reply::Accepted(_)), "{first:?}");
    fixture.submit(Request::Abort { leave: false });
    let before = fixture.fleet.clone();
    assert_eq!(fixture.send(&proposal), first);
    assert_eq!(fixture.fleet, Fleet { revision: fixture.fleet.revision, ..before });
}

#[test]
fn refusals_are_cached_too() {
    let mut fixture = Fixture::undeployed(1);
    let proposal = command("ci", 1, Mutation::MarkSilent { host: h(2) });
    let first = fixture.send(&proposal);
    assert_refused(&first, "unknown host");
    fixture.enrol(2);
    assert_eq!(fixture.send(&proposal), first);
}

#[test]
fn proposals_are_keyed_by_proposer_and_sequence() {
    let mut fixture = Fixture::serving(1);
    let first = fixture.send(&command("ci", 1, push("b")));
    let Reply::Accepted(rollout) = first else { panic!("{first:?}") };
    assert_eq!(fixture.send(&command("ci", 2, push("b"))), Reply::Joined(rollout));
    assert_eq!(fixture.send(&command("ann", 1, push("b"))), Reply::Joined(rollout));
}

#[test]
fn proposals_may_arrive_out_of_order() {
    let mut fixture = Fixture::undeployed(1);
    for sequence in [3, 1, 2] {
        assert_eq!(
            fixture.send(&command("ci", sequence, Mutation::MarkSilent { host: h(1) })),
            Reply::Done,
            "{sequence}"
        );
    }
}

#[test]
fn duplicate_with_an_evicted_reply_is_refused() {
    let mut fixture = Fixture::undeployed(1);
    for sequence in 1..=200 {
        fixture.send(&command("ci", sequence, Mutation::MarkSilent { host: h(1) }));
    }
    assert_refused(
        &fixture.send(&command("ci", 3, Mutation::MarkSilent { host: h(1) })),
        "outdated",
    );
    assert_eq!(fixture.send(&command("ci", 200, Mutation::MarkSilent { host: h(1) })), Reply::Done);
}

#[test]
fn proposers_are_forgotten_oldest_first() {
    let mut fixture = Fixture::undeployed(1);
    let proposal = |n: u32| command(&format!("p{n}"), 1, push("b"));
    let Reply::Accepted(rollout) = fixture.send(&proposal(0)) else { panic!("refused") };
    // The fixture enrolled the host, so it is one of the 512 proposers and the first to be evicted.
    for n in 1..=512 {
        assert_eq!(fixture.send(&proposal(0)), Reply::Accepted(rollout), "evicted early, at {n}");
        assert_eq!(fixture.send(&proposal(n)), Reply::Joined(rollout));
    }
    assert_eq!(fixture.send(&proposal(512)), Reply::Joined(rollout));
    assert_eq!(
        fixture.send(&proposal(0)),
        Reply::Joined(rollout),
        "an evicted proposer counts as new"
    );
}
