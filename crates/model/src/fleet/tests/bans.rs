//! Bans, and how callers are named.

use super::*;
use crate::key::KeyId;

fn subjects() -> [Ban; 3] {
    [Ban::Person("ann".into()), Ban::Host(h(1)), Ban::Key(KeyId([7; 32]))]
}

/// Sample ban commands for the golden files.
pub(super) fn sample_mutations() -> Vec<Mutation> {
    let bans = subjects().map(|ban| Mutation::Ban { ban, by: by("lost") });
    bans.into_iter().chain([Mutation::LiftBan { ban: Ban::Host(h(1)), by: by("") }]).collect()
}

fn apply(fleet: &mut Fleet, mutation: Mutation) -> Reply {
    let revision = Revision(fleet.revision.0 + 1);
    let command =
        Command { proposer: "h1/run".into(), sequence: revision.0, at: WallTime(5), mutation };
    crate::test_log::save(revision, &command);
    fleet.apply(revision, &command)
}

#[test]
fn bans_need_level_3_and_survive_key_loss() {
    let mut fleet = Fleet { level: 2, ..Fleet::default() };
    for mutation in sample_mutations() {
        assert!(matches!(apply(&mut fleet, mutation), Reply::Refused(Refusal::NotNow(_))));
    }
    fleet.level = LEVEL_3;
    for mutation in sample_mutations().into_iter().flat_map(|mutation| [mutation.clone(), mutation])
    {
        assert_eq!(apply(&mut fleet, mutation), Reply::Done);
    }
    assert_eq!(fleet.events.len(), 4, "a repeated request adds no event");
    let mut fleet: Fleet = serde_json::from_str(&serde_json::to_string(&fleet).unwrap()).unwrap();
    fleet.forget_keys();
    let [person, _, key] = subjects();
    assert_eq!(fleet.keyring.bans().keys().collect::<Vec<_>>(), [&person, &key]);
}

#[test]
fn list_of_bans_is_bounded() {
    let mut fleet = Fleet { level: LEVEL_3, ..Fleet::default() };
    let ban = |number: u32| Mutation::Ban { ban: Ban::Person(number.to_string()), by: by("") };
    let added = (0..1100).filter(|number| apply(&mut fleet, ban(*number)) == Reply::Done).count();
    assert_eq!(added, 1024);
}

#[test]
fn attribution_prefers_the_verified_caller() {
    for (caller, claimed_name, expected) in [
        (Some(Caller::new("certificate", "bob")), "ann", "bob (as ann)"),
        (Some(Caller::new("oidc", "ci")), "ci", "ci"),
        (Some(Caller::new("aws", "bob")), "a spot interruption", "bob (as a spot interruption)"),
        (Some(Caller::loopback(&h(1))), "ann", "a user on h1 (as ann)"),
        (Some(Caller::agent(&h(1))), "ann", "the agent of h1 (as ann)"),
        (Some(Caller::agent(&h(1))), "a spot interruption", "a spot interruption"),
        (None, "ann", "ann"),
    ] {
        assert_eq!(
            Operator { caller: caller.map(Box::new), ..Operator::new(claimed_name, "") }
                .attribution(),
            expected
        );
    }
}
