//! A service accepts only the releases of its own application.

use super::*;
use crate::definition::{Definition, ServiceDefinition};

fn named(id: &str, application: &str) -> Release {
    let service =
        ServiceDefinition { name: web(), line: 1, keys: BTreeMap::new(), soak: std::time::Duration::ZERO };
    let name = Some(application.parse().unwrap());
    let definition = Definition { name, services: vec![service], ..Definition::default() };
    Release { definition: Some(Arc::new(definition)), ..release(id) }
}

fn push(lab: &mut Lab, release: Release, rename_from: Option<&str>) -> Reply {
    let rename_from = rename_from.map(|name| name.parse().unwrap());
    let options = PushOptions { rename_from, ..PushOptions::default() };
    lab.ask(Request::Push { release, policy: None, provenance: Provenance::default(), options })
}

fn deploy(lab: &mut Lab, release: &Release, rename_from: Option<&str>) -> RolloutId {
    let reply = push(lab, release.clone(), rename_from);
    let Reply::Accepted(rollout) = reply else { panic!("{reply:?}") };
    lab.stages(release.id.as_str());
    lab.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
    lab.finishes();
    rollout
}

pub(super) fn shop() -> Lab {
    let mut lab = Lab::newest(1);
    deploy(&mut lab, &named("b", "shop"), None);
    lab
}

fn is_foreign(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused(Refusal::Rejected(Rejection::OtherApplication { .. })))
}

#[test]
fn other_application_is_refused() {
    let mut lab = shop();
    assert!(is_foreign(&push(&mut lab, named("c", "wiki"), None)));
    assert!(is_foreign(&push(&mut lab, named("c", "wiki"), Some("blog"))));
    deploy(&mut lab, &named("d", "shop"), None);
}

#[test]
fn first_of_two_racing_pushes_wins() {
    let mut lab = Lab::newest(1);
    assert!(matches!(push(&mut lab, named("b", "shop"), None), Reply::Accepted(_)));
    assert!(is_foreign(&push(&mut lab, named("c", "wiki"), None)));
}

#[test]
fn channel_records_the_refusal() {
    let mut lab = shop();
    let found = Found::Release { release: named("c", "wiki"), provenance: Provenance::default() };
    lab.ask(Request::Follow(ChannelReading {
        channel: "s3://a/b".into(),
        before: None,
        mark: "c".into(),
        found,
    }));
    assert_eq!(lab.service().active, None);
    assert!(lab.service().channels["s3://a/b"].refused.as_ref().unwrap().contains("application shop"));
}

#[test]
fn rollback_undoes_a_rename() {
    let mut lab = shop();
    deploy(&mut lab, &named("c", "store"), Some("shop"));
    assert!(is_foreign(&push(&mut lab, named("d", "shop"), None)));
    assert!(matches!(lab.ask(Request::Rollback), Reply::Accepted(_)));
    assert!(is_foreign(&push(&mut lab, named("e", "store"), None)));
}

#[test]
fn adding_or_dropping_a_name_warns() {
    let mut lab = Lab::newest(1);
    let added = deploy(&mut lab, &named("b", "shop"), None);
    assert!(matches!(lab.rollout(added).warnings[..], [Warning::FirstName { .. }]));
    let kept = deploy(&mut lab, &named("c", "shop"), None);
    assert_eq!(lab.rollout(kept).warnings, []);
    let dropped = deploy(&mut lab, &release("d"), None);
    assert!(matches!(lab.rollout(dropped).warnings[..], [Warning::NameDropped { .. }]));
}

#[test]
fn name_needs_level_5() {
    let mut lab = Lab::serving(1);
    lab.apply(Act::RaiseLevel { level: LEVEL_4 });
    let Reply::Refused(refusal) = push(&mut lab, named("b", "shop"), None) else { panic!("accepted") };
    let text = refusal.to_string();
    assert!(text.contains("the key \"name\"") && text.contains("delete the key"), "{text}");
}
