//! The git revision of a release.

use super::*;

pub(super) fn push_from(fixture: &mut Fixture, name: &str, git_rev: &str) -> Reply {
    let provenance = Provenance { git_rev: git_rev.into(), ..Provenance::default() };
    fixture.submit(Request::Push {
        release: release(name),
        policy: None,
        provenance,
        options: PushOptions::default(),
    })
}

#[test]
fn clean_commit_replaces_a_dirty_one() {
    let mut fixture = Fixture::at_newest_level(1);
    for (pushed, expected) in
        [("1-dirty", "1-dirty"), ("2", "2"), ("2-dirty", "2"), ("", "2"), ("3", "3")]
    {
        assert!(matches!(push_from(&mut fixture, "a", pushed), Reply::Joined(_)));
        assert_eq!(fixture.service().git_rev(&id("a")), Some(expected));
    }
}

#[test]
fn only_completed_revisions_outlast_the_history() {
    let mut fixture = Fixture::at_newest_level(1);
    push_from(&mut fixture, "a", "live");
    for number in 0..ROLLOUTS_KEPT + 5 {
        assert!(matches!(
            push_from(&mut fixture, &format!("b{number}"), "other"),
            Reply::Accepted(_)
        ));
    }
    assert_eq!(fixture.service().git_rev(&id("a")), Some("live"));
    assert_eq!(fixture.service().git_rev(&id("b1")), None);
}

#[test]
fn older_fleet_reads_revisions_from_its_rollouts() {
    let mut fixture = Fixture::serving(1);
    push_from(&mut fixture, "b", "1a2b");
    assert!(StoredService::from(fixture.service().clone()).git_revs.is_empty());
    assert_eq!(fixture.service().git_rev(&id("b")), Some("1a2b"));
    assert_eq!(fixture.service().git_rev(&id("a")), None);
}

#[test]
fn subject_is_stored_only_if_all_voters_know_it() {
    for (mut fixture, stored) in [(Fixture::at_newest_level(1), "Fix"), (Fixture::serving(1), "")] {
        let reply = fixture.submit(Request::Push {
            release: release("b"),
            policy: None,
            provenance: Provenance { subject: "Fix".into(), ..Provenance::default() },
            options: PushOptions::default(),
        });
        let Reply::Accepted(id) = reply else { panic!("{reply:?}") };
        assert_eq!(fixture.rollout(id).provenance.subject, stored);
    }
}
