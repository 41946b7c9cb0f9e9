//! The outbox of notifications.

use super::*;
use crate::fleet::{MESSAGES_KEPT, Message, OutboxChange, Problem, Subscription};

pub(super) fn subscribe(name: &str) -> Mutation {
    let all = Subscription { needs_person: true, ended: true, down: true, after_ms: 60_000 };
    Mutation::Outbox(OutboxChange::Subscribe(name.into(), all))
}

fn message(rollout: Option<RolloutId>) -> Box<Message> {
    Box::new(Message { services: vec![web()], rollout, ..Message::default() })
}

fn open(problem: Problem) -> Mutation {
    let to = ["a".into(), "b".into()].into();
    Mutation::Outbox(OutboxChange::Open {
        to,
        service: web(),
        problems: [problem].into(),
        message: message(None),
    })
}

fn close() -> Mutation {
    Mutation::Outbox(OutboxChange::Close {
        service: web(),
        problem: Problem::Down,
        message: Some(message(None)),
    })
}

fn halted(rollout: u64) -> Problem {
    Problem::Hold { name: "halted".into(), rollout: Some(RolloutId(rollout)) }
}

fn subscribed() -> Fixture {
    let mut fixture = Fixture::at_newest_level(2);
    assert_eq!(fixture.apply(subscribe("a")), Reply::Done);
    fixture
}

fn pending(fixture: &Fixture) -> [usize; 2] {
    ["a", "b"].map(|name| fixture.fleet.outbox.pending(name).count())
}

/// Sample outbox commands for the golden files.
pub(super) fn sample_mutations() -> Vec<Mutation> {
    let others = [
        OutboxChange::Ended(message(Some(RolloutId(30)))),
        OutboxChange::Advance("a".into(), Revision(40)),
        OutboxChange::DropsReported("a".into(), 2),
        OutboxChange::Unsubscribe("b".into()),
    ];
    [subscribe("a"), open(halted(30)), close()]
        .into_iter()
        .chain(others.map(Mutation::Outbox))
        .collect()
}

#[test]
fn changes_need_level_3_and_the_leader() {
    let mut old = Fixture::serving(2);
    let mut new = Fixture::at_newest_level(2);
    let before = new.fleet.clone();
    for mutation in sample_mutations() {
        assert_refused(&old.apply(mutation.clone()), "not now");
        assert_eq!(new.apply(mutation.clone()), Reply::Done);
        let forwarded =
            Command { proposer: "h2/run".into(), sequence: 1, at: WallTime(1), mutation };
        assert!(new.fleet.check_proposer(&forwarded).is_err());
    }
    assert_eq!((&new.fleet.services, &new.fleet.events), (&before.services, &before.events));
    new.deploy("b");
    new.apply(Mutation::Outbox(OutboxChange::Unsubscribe("a".into())));
    assert!(!serde_json::to_string(&new.fleet).unwrap().contains("outbox"));
}

#[test]
fn messages_are_deduplicated_and_not_backfilled() {
    let mut fixture = subscribed();
    let ended = Mutation::Outbox(OutboxChange::Ended(message(Some(fixture.deploy("b")))));
    for mutation in [ended, open(Problem::Down), subscribe("b"), subscribe("a"), close()] {
        fixture.apply(mutation.clone());
        fixture.apply(mutation);
    }
    assert_eq!(pending(&fixture), [3, 0]);
    fixture.apply(open(Problem::Down));
    assert_eq!(pending(&fixture), [4, 1]);
    for revision in [fixture.fleet.revision, Revision(1)] {
        fixture.apply(Mutation::Outbox(OutboxChange::Advance("a".into(), revision)));
        assert_eq!(pending(&fixture), [0, 1]);
    }
}

#[test]
fn overflow_counts_only_for_the_lagging_target() {
    let mut fixture = subscribed();
    fixture.apply(subscribe("b"));
    for rollout in (0..).take(MESSAGES_KEPT + 3) {
        fixture.apply(open(halted(rollout)));
        fixture.apply(Mutation::Outbox(OutboxChange::Advance("b".into(), fixture.fleet.revision)));
    }
    assert_eq!(pending(&fixture), [MESSAGES_KEPT, 0]);
    assert_eq!(["a", "b"].map(|name| fixture.fleet.outbox.targets[name].dropped), [3, 0]);
}

#[test]
fn ended_rollouts_outlast_the_history_and_are_bounded() {
    let mut fixture = subscribed();
    for _ in 0..=MESSAGES_KEPT {
        fixture.push_accepted("b");
        fixture.submit(Request::Abort { leave: false });
    }
    assert_eq!(
        (fixture.fleet.outbox.endings.len(), fixture.fleet.outbox.targets["a"].dropped),
        (MESSAGES_KEPT, 1)
    );
}
