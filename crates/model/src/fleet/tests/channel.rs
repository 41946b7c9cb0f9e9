//! A release channel contains a pointer to a release. Each change of that pointer is handled once.

use super::*;
use crate::fleet::CHANNELS_KEPT;

const CHANNEL: &str = "s3://releases/web";

impl Fixture {
    fn last_fingerprint(&self) -> Option<String> {
        self.service().channels().get(CHANNEL).map(|channel| channel.fingerprint.clone())
    }

    fn follow(&mut self, fingerprint: &str, content: ResolvedContent) -> Reply {
        let reading = ChannelReading {
            channel: CHANNEL.into(),
            before: self.last_fingerprint(),
            fingerprint: fingerprint.into(),
            content,
        };
        self.submit(Request::Follow(reading))
    }

    fn point_to(&mut self, name: &str) -> Reply {
        let provenance = Provenance { git_rev: name.into(), ..Provenance::default() };
        self.follow(name, ResolvedContent::Release { release: release(name), provenance })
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

fn unusable() -> ResolvedContent {
    ResolvedContent::Unusable { reason: "it is in no cache".into() }
}

#[test]
fn new_pointer_is_pushed_once_with_provenance() {
    let mut fixture = Fixture::serving(2);
    let reply = fixture.point_to("b");
    let rollout = fixture.active();
    assert_eq!(reply, Reply::Accepted(rollout));
    assert_eq!(fixture.service().rollouts()[&rollout].provenance.git_rev, "b");
    assert_eq!(fixture.point_to("b"), Reply::Done);
    assert_eq!(fixture.service().rollouts().len(), 2);
    assert_eq!(fixture.service().channels()[CHANNEL].release, Some(id("b")));
}

#[test]
fn unchanged_pointer_does_not_override_operators() {
    let mut fixture = Fixture::serving(2);
    fixture.point_to_and_stage("b");
    fixture.finish_rollout();
    fixture.deploy("c");
    assert_eq!(fixture.point_to("b"), Reply::Done, "an operator has pushed something else");
    assert!(matches!(fixture.submit(Request::Rollback), Reply::Accepted(_)));
    assert_eq!(fixture.point_to("b"), Reply::Done, "an operator is rolling back");
    let count = fixture.service().rollouts().len();
    assert!(matches!(fixture.point_to("d"), Reply::Accepted(_)), "a new pointer is pushed");
    assert_eq!(fixture.service().rollouts().len(), count + 1);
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
        let content =
            ResolvedContent::Release { release: release(name), provenance: Provenance::default() };
        ChannelReading {
            channel: CHANNEL.into(),
            before: before.map(str::to_owned),
            fingerprint: name.into(),
            content,
        }
    };
    assert!(matches!(fixture.submit(Request::Follow(reading(None, "c"))), Reply::Accepted(_)));
    assert_refused(&fixture.submit(Request::Follow(reading(None, "b"))), "outdated");
    assert_eq!(fixture.last_fingerprint().as_deref(), Some("c"));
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
        "an unchanged pointer to a failed release should be ignored"
    );
    let same_release =
        ResolvedContent::Release { release: release("b"), provenance: Provenance::default() };
    let rollouts = fixture.service().rollouts().len();
    for _ in 0..2 {
        assert_eq!(fixture.follow("b, of another run", same_release.clone()), Reply::Done);
        assert_eq!((fixture.refusals(), fixture.service().rollouts().len()), (1, rollouts));
    }
    assert!(
        fixture.service().channels()[CHANNEL].refused.as_ref().unwrap().contains("quarantined")
    );
    fixture.submit(Request::ReleaseQuarantine { release: id("b") });
    assert_eq!(
        fixture.follow("b, of another run", same_release),
        Reply::Done,
        "lifting a quarantine does not push"
    );
}

#[test]
fn unusable_release_is_pushed_once_usable() {
    let mut fixture = Fixture::serving(2);
    for _ in 0..2 {
        assert_eq!((fixture.follow("b", unusable()), fixture.refusals()), (Reply::Done, 1));
    }
    assert!(matches!(fixture.point_to("b"), Reply::Accepted(_)), "it was published");
    assert_eq!(fixture.service().channels()[CHANNEL].refused, None);
    assert_eq!((fixture.follow("c", unusable()), fixture.refusals()), (Reply::Done, 2));
}

#[test]
fn unusable_release_is_dropped_after_a_newer_push() {
    let mut fixture = Fixture::serving(2);
    fixture.follow("b", unusable());
    fixture.deploy("c");
    assert_eq!(
        (fixture.point_to("b"), fixture.refusals()),
        (Reply::Done, 2),
        "the refusal is recorded"
    );
    assert_eq!(fixture.service().last_completed(), Some(&release("c")));
    assert!(!fixture.service().channels()[CHANNEL].retryable);
}

#[test]
fn unusable_release_survives_an_automatic_rollback() {
    let mut fixture = Fixture::serving(2);
    fixture.point_to_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    fixture.follow("c", unusable());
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
        fixture.submit(Request::Follow(ChannelReading {
            channel,
            before: None,
            fingerprint: "m".into(),
            content: unusable(),
        }));
    }
    assert_eq!(fixture.service().channels().len(), CHANNELS_KEPT);
    assert!(fixture.service().channels().contains_key("file:/9"));
}

#[test]
fn unchanged_pointer_is_not_pushed_again_after_error_pages() {
    let mut fixture = Fixture::at_newest_level(1);
    fixture.point_to_and_stage("b");
    fixture.submit(Request::Abort { leave: false });
    fixture.follow("maintenance", unusable());
    fixture.follow("login", unusable());
    assert_eq!(fixture.point_to("b"), Reply::Done);
    assert_eq!(fixture.service().channels()[CHANNEL].refused, None);
    assert!(matches!(fixture.point_to("c"), Reply::Accepted(_)));
}

#[test]
fn a_channels_releases_do_not_end_the_report_of_a_lost_cluster() {
    assert_lost_despite_channel(Origin::Unknown);
    assert_lost_despite_channel(Origin::Replacement);
}

fn assert_lost_despite_channel(origin: Origin) {
    let mut fixture = Fixture::undeployed(1);
    assert_eq!(fixture.apply(Mutation::RaiseLevel { level: SUPPORTED_LEVEL }), Reply::Done);
    fixture.fleet.origin = origin;
    // The history then no longer has the first release.
    for number in 0..=ROLLOUTS_KEPT {
        let name = &format!("v{number}");
        let reading = ChannelReading {
            channel: CHANNEL.into(),
            before: fixture.last_fingerprint(),
            fingerprint: name.into(),
            content: ResolvedContent::Release {
                release: release(name),
                provenance: Provenance::default(),
            },
        };
        let by = Operator::new(format!("channel {CHANNEL}"), "");
        fixture.apply(Mutation::Request { service: web(), by, request: Request::Follow(reading) });
        fixture.report_staged(name);
        fixture.step(Step::EndStaging { rollout: fixture.active(), dropped: Vec::new() }).unwrap();
        fixture.finish_rollout();
        assert_eq!(fixture.service().last_completed().map(|last| &last.id), Some(&id(name)));
        assert_eq!(fixture.fleet.possibly_lost_services(), [&web()]);
    }

    assert!(matches!(fixture.submit(Request::Restart), Reply::Accepted(_)));
    assert!(fixture.fleet.possibly_lost_services().is_empty());
}
