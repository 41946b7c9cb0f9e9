//! Each change of a channel is handled once.

use super::*;
use crate::fleet::CHANNELS_KEPT;

const CHANNEL: &str = "s3://releases/web";

impl Fixture {
    fn mark(&self) -> Option<String> {
        self.service().channels.get(CHANNEL).map(|channel| channel.mark.clone())
    }

    fn follow(&mut self, mark: &str, found: Found) -> Reply {
        let reading =
            ChannelReading { channel: CHANNEL.into(), before: self.mark(), mark: mark.into(), found };
        self.ask(Request::Follow(reading))
    }

    fn point_to(&mut self, name: &str) -> Reply {
        let provenance = Provenance { git_rev: name.into(), ..Provenance::default() };
        self.follow(name, Found::Release { release: release(name), provenance })
    }

    /// Points the channel at a release, and stages the resulting push.
    fn point_to_and_stage(&mut self, name: &str) {
        let Reply::Accepted(rollout) = self.point_to(name) else { panic!("{name} is not pushed") };
        self.report_staged(name);
        self.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    }

    fn refusals(&self) -> usize {
        let refusals = |event: &&Arc<Event>| matches!(event.kind, EventKind::ChannelRefused { .. });
        self.fleet.events.iter().filter(refusals).count()
    }
}

fn unfit() -> Found {
    Found::Unfit { reason: "it is in no cache".into() }
}

#[test]
fn new_pointer_is_pushed_once_with_provenance() {
    let mut fixture = Fixture::serving(2);
    let reply = fixture.point_to("b");
    let rollout = fixture.active();
    assert_eq!(reply, Reply::Accepted(rollout));
    assert_eq!(fixture.service().rollouts[&rollout].provenance.git_rev, "b");
    assert_eq!(fixture.point_to("b"), Reply::Done);
    assert_eq!(fixture.service().rollouts.len(), 2);
    assert_eq!(fixture.service().channels[CHANNEL].release, Some(id("b")));
}

#[test]
fn unchanged_pointer_does_not_override_operators() {
    let mut fixture = Fixture::serving(2);
    fixture.point_to_and_stage("b");
    fixture.finish_rollout();
    fixture.deploy("c");
    assert_eq!(fixture.point_to("b"), Reply::Done, "an operator has pushed something else");
    assert!(matches!(fixture.ask(Request::Rollback), Reply::Accepted(_)));
    assert_eq!(fixture.point_to("b"), Reply::Done, "an operator is rolling back");
    let count = fixture.service().rollouts.len();
    assert!(matches!(fixture.point_to("d"), Reply::Accepted(_)), "a new pointer is pushed");
    assert_eq!(fixture.service().rollouts.len(), count + 1);
}

#[test]
fn pointer_to_a_pushed_release_joins_its_rollout() {
    let mut fixture = Fixture::serving(2);
    assert!(matches!(fixture.point_to("a"), Reply::Joined(_)));
    let Reply::Accepted(pushed) = fixture.push("b") else { panic!("not pushed") };
    assert_eq!(fixture.point_to("b"), Reply::Joined(pushed));
}

#[test]
fn stale_reading_is_refused() {
    let mut fixture = Fixture::serving(2);
    let reading = |before: Option<&str>, name: &str| {
        let found = Found::Release { release: release(name), provenance: Provenance::default() };
        ChannelReading {
            channel: CHANNEL.into(),
            before: before.map(str::to_owned),
            mark: name.into(),
            found,
        }
    };
    assert!(matches!(fixture.ask(Request::Follow(reading(None, "c"))), Reply::Accepted(_)));
    assert_refused(&fixture.ask(Request::Follow(reading(None, "b"))), "outdated");
    assert_eq!(fixture.mark().as_deref(), Some("c"));
}

#[test]
fn quarantined_release_is_refused_with_one_event() {
    let mut fixture = Fixture::serving(2);
    fixture.point_to_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.report_failed(1);
    fixture.report_reverted(1);
    let rollback = fixture.active();
    fixture.step(Step::Complete { rollout: rollback }).unwrap();
    assert_eq!(
        (fixture.point_to("b"), fixture.refusals()),
        (Reply::Done, 0),
        "it was pushed, and failed: nothing new"
    );
    let again = Found::Release { release: release("b"), provenance: Provenance::default() };
    let rollouts = fixture.service().rollouts.len();
    for _ in 0..2 {
        assert_eq!(fixture.follow("b, of another run", again.clone()), Reply::Done);
        assert_eq!((fixture.refusals(), fixture.service().rollouts.len()), (1, rollouts));
    }
    assert!(fixture.service().channels[CHANNEL].refused.as_ref().unwrap().contains("quarantined"));
    fixture.ask(Request::ReleaseQuarantine { release: id("b") });
    assert_eq!(fixture.follow("b, of another run", again), Reply::Done, "lifting a quarantine does not push");
}

#[test]
fn unfit_release_is_pushed_once_it_becomes_fit() {
    let mut fixture = Fixture::serving(2);
    for _ in 0..2 {
        assert_eq!((fixture.follow("b", unfit()), fixture.refusals()), (Reply::Done, 1));
    }
    assert!(matches!(fixture.point_to("b"), Reply::Accepted(_)), "it was published");
    assert_eq!(fixture.service().channels[CHANNEL].refused, None);
    assert_eq!((fixture.follow("c", unfit()), fixture.refusals()), (Reply::Done, 2));
}

#[test]
fn unfit_release_is_dropped_after_a_newer_push() {
    let mut fixture = Fixture::serving(2);
    fixture.follow("b", unfit());
    fixture.deploy("c");
    assert_eq!((fixture.point_to("b"), fixture.refusals()), (Reply::Done, 2), "the refusal is recorded");
    assert_eq!(fixture.service().last_completed(), Some(&release("c")));
    assert!(!fixture.service().channels[CHANNEL].open);
}

#[test]
fn unfit_release_survives_an_automatic_rollback() {
    let mut fixture = Fixture::serving(2);
    fixture.point_to_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.follow("c", unfit());
    fixture.report_failed(1);
    fixture.report_reverted(1);
    let rollback = fixture.active();
    fixture.step(Step::Complete { rollout: rollback }).unwrap();
    assert!(matches!(fixture.point_to("c"), Reply::Accepted(_)), "the fix from CI is pushed");
}

#[test]
fn channel_records_are_bounded() {
    let mut fixture = Fixture::serving(2);
    for number in 0..10 {
        let channel = format!("file:/{number}");
        fixture.ask(Request::Follow(ChannelReading {
            channel,
            before: None,
            mark: "m".into(),
            found: unfit(),
        }));
    }
    assert_eq!(fixture.service().channels.len(), CHANNELS_KEPT);
    assert!(fixture.service().channels.contains_key("file:/9"));
}

#[test]
fn unchanged_pointer_is_not_pushed_again_after_error_pages() {
    let mut fixture = Fixture::at_newest_level(1);
    fixture.point_to_and_stage("b");
    fixture.ask(Request::Abort { leave: false });
    fixture.follow("maintenance", unfit());
    fixture.follow("login", unfit());
    assert_eq!(fixture.point_to("b"), Reply::Done);
    assert_eq!(fixture.service().channels[CHANNEL].refused, None);
    assert!(matches!(fixture.point_to("c"), Reply::Accepted(_)));
}
