//! A service accepts only the releases of its own application.

use super::*;
use crate::definition::{Definition, ServiceDefinition};

fn app_release(id: &str, application: &str) -> Release {
    let service = ServiceDefinition {
        name: web(),
        line: 1,
        keys: BTreeMap::new(),
        soak: std::time::Duration::ZERO,
    };
    let name = Some(application.parse().unwrap());
    let definition = Definition { name, services: vec![service], ..Definition::default() };
    Release { definition: Some(Arc::new(definition)), ..release(id) }
}

fn push(fixture: &mut Fixture, release: Release, rename_from: Option<&str>) -> Reply {
    let rename_from = rename_from.map(|name| name.parse().unwrap());
    let options = PushOptions { rename_from, ..PushOptions::default() };
    fixture.submit(Request::Push {
        release,
        policy: None,
        provenance: Provenance::default(),
        options,
    })
}

fn deploy(fixture: &mut Fixture, release: &Release, rename_from: Option<&str>) -> RolloutId {
    let reply = push(fixture, release.clone(), rename_from);
    let Reply::Accepted(rollout) = reply else { panic!("{reply:?}") };
    fixture.report_staged(release.id.as_str());
    fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    fixture.finish_rollout();
    rollout
}

pub(super) fn shop() -> Fixture {
    let mut fixture = Fixture::at_newest_level(1);
    deploy(&mut fixture, &app_release("b", "shop"), None);
    fixture
}

fn is_wrong_application(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(Refusal::Rejected(Rejection::OtherApplication { .. })))
}

#[test]
fn other_application_is_refused() {
    let mut fixture = shop();
    assert!(is_wrong_application(&push(&mut fixture, app_release("c", "wiki"), None)));
    assert!(is_wrong_application(&push(&mut fixture, app_release("c", "wiki"), Some("blog"))));
    deploy(&mut fixture, &app_release("d", "shop"), None);
}

#[test]
fn first_of_two_racing_pushes_wins() {
    let mut fixture = Fixture::at_newest_level(1);
    assert!(matches!(push(&mut fixture, app_release("b", "shop"), None), Reply::Accepted(_)));
    assert!(is_wrong_application(&push(&mut fixture, app_release("c", "wiki"), None)));
}

#[test]
fn channel_records_the_refusal() {
    let mut fixture = shop();
    let content = ResolvedContent::Release {
        release: app_release("c", "wiki"),
        provenance: Provenance::default(),
    };
    fixture.submit(Request::Follow(ChannelReading {
        channel: "s3://a/b".into(),
        before: None,
        fingerprint: "c".into(),
        content,
    }));
    assert_eq!(fixture.service().active_id(), None);
    assert!(
        fixture.service().channels()["s3://a/b"]
            .refused
            .as_ref()
            .unwrap()
            .contains("application shop")
    );
}

#[test]
fn rollback_undoes_a_rename() {
    let mut fixture = shop();
    deploy(&mut fixture, &app_release("c", "store"), Some("shop"));
    assert!(is_wrong_application(&push(&mut fixture, app_release("d", "shop"), None)));
    assert!(matches!(fixture.submit(Request::Rollback), Reply::Accepted(_)));
    assert!(is_wrong_application(&push(&mut fixture, app_release("e", "store"), None)));
}

#[test]
fn adding_or_dropping_a_name_warns() {
    let mut fixture = Fixture::at_newest_level(1);
    let added = deploy(&mut fixture, &app_release("b", "shop"), None);
    assert!(matches!(fixture.rollout(added).warnings[..], [Warning::FirstName { .. }]));
    let same_name = deploy(&mut fixture, &app_release("c", "shop"), None);
    assert_eq!(fixture.rollout(same_name).warnings, []);
    let dropped = deploy(&mut fixture, &release("d"), None);
    assert!(matches!(fixture.rollout(dropped).warnings[..], [Warning::NameDropped { .. }]));
}

#[test]
fn name_needs_level_5() {
    let mut fixture = Fixture::serving(1);
    fixture.apply(Mutation::RaiseLevel { level: LEVEL_4 });
    let Reply::Refused(refusal) = push(&mut fixture, app_release("b", "shop"), None) else {
        panic!("accepted")
    };
    let text = refusal.to_string();
    assert!(text.contains("the key \"name\"") && text.contains("delete the key"), "{text}");
}
