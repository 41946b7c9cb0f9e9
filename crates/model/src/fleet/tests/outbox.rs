//! The outbox of notifications.

use super::*;
use crate::fleet::{MESSAGES_KEPT, Message, OutboxChange, Problem, Subscription};

pub(super) fn subscribe(name: &str) -> Act {
    let all = Subscription { needs_person: true, ended: true, down: true, after_ms: 60_000 };
    Act::Outbox(OutboxChange::Subscribe(name.into(), all))
}

fn message(rollout: Option<RolloutId>) -> Box<Message> {
    Box::new(Message { services: vec![web()], rollout, ..Message::default() })
}

fn open(problem: Problem) -> Act {
    let to = ["a".into(), "b".into()].into();
    Act::Outbox(OutboxChange::Open { to, service: web(), problems: [problem].into(), message: message(None) })
}

fn close() -> Act {
    Act::Outbox(OutboxChange::Close { service: web(), problem: Problem::Down, message: Some(message(None)) })
}

fn halted(rollout: u64) -> Problem {
    Problem::Hold { name: "halted".into(), rollout: Some(RolloutId(rollout)) }
}

fn subscribed() -> Lab {
    let mut lab = Lab::newest(2);
    assert_eq!(lab.apply(subscribe("a")), Reply::Done);
    lab
}

fn pending(lab: &Lab) -> [usize; 2] {
    ["a", "b"].map(|name| lab.fleet.outbox.pending(name).count())
}

/// Sample outbox commands for the golden files.
pub(super) fn every_act() -> Vec<Act> {
    let others = [
        OutboxChange::Ended(message(Some(RolloutId(30)))),
        OutboxChange::Advance("a".into(), Revision(40)),
        OutboxChange::DropsReported("a".into(), 2),
        OutboxChange::Unsubscribe("b".into()),
    ];
    [subscribe("a"), open(halted(30)), close()].into_iter().chain(others.map(Act::Outbox)).collect()
}

#[test]
fn changes_need_level_3_and_the_leader() {
    let mut old = Lab::serving(2);
    let mut new = Lab::newest(2);
    let before = new.fleet.clone();
    for act in every_act() {
        assert_refused(&old.apply(act.clone()), "not now");
        assert_eq!(new.apply(act.clone()), Reply::Done);
        let forwarded = Command { proposer: "h2/run".into(), sequence: 1, at: WallTime(1), act };
        assert!(new.fleet.check_proposer(&forwarded).is_err());
    }
    assert_eq!((&new.fleet.services, &new.fleet.events), (&before.services, &before.events));
    new.completes("b");
    new.apply(Act::Outbox(OutboxChange::Unsubscribe("a".into())));
    assert!(!serde_json::to_string(&new.fleet).unwrap().contains("outbox"));
}

#[test]
fn messages_are_deduplicated_and_not_backfilled() {
    let mut lab = subscribed();
    let ended = Act::Outbox(OutboxChange::Ended(message(Some(lab.completes("b")))));
    for act in [ended, open(Problem::Down), subscribe("b"), subscribe("a"), close()] {
        lab.apply(act.clone());
        lab.apply(act);
    }
    assert_eq!(pending(&lab), [3, 0]);
    lab.apply(open(Problem::Down));
    assert_eq!(pending(&lab), [4, 1]);
    for revision in [lab.fleet.revision, Revision(1)] {
        lab.apply(Act::Outbox(OutboxChange::Advance("a".into(), revision)));
        assert_eq!(pending(&lab), [0, 1]);
    }
}

#[test]
fn overflow_counts_only_for_the_lagging_target() {
    let mut lab = subscribed();
    lab.apply(subscribe("b"));
    for rollout in (0..).take(MESSAGES_KEPT + 3) {
        lab.apply(open(halted(rollout)));
        lab.apply(Act::Outbox(OutboxChange::Advance("b".into(), lab.fleet.revision)));
    }
    assert_eq!(pending(&lab), [MESSAGES_KEPT, 0]);
    assert_eq!(["a", "b"].map(|name| lab.fleet.outbox.targets[name].dropped), [3, 0]);
}

#[test]
fn endings_outlast_the_history_and_are_bounded() {
    let mut lab = subscribed();
    for _ in 0..=MESSAGES_KEPT {
        lab.pushed("b");
        lab.ask(Request::Abort { leave: false });
    }
    assert_eq!((lab.fleet.outbox.endings.len(), lab.fleet.outbox.targets["a"].dropped), (MESSAGES_KEPT, 1));
}
