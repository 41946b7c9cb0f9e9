//! The keyring and replay protection.

use super::*;
use crate::key::{KeyId, Owner, USER_KEY_TTL_MS, Verified};

fn key(number: u8) -> KeyId {
    KeyId([number; 32])
}

fn trust(number: u8, owner: Owner, at: u64, token: Option<Ticket>) -> Act {
    Act::Key(KeyChange::Trust { key: key(number), verified: Verified { owner, at: WallTime(at) }, token })
}

fn trust_host(number: u8, host: u32) -> Act {
    trust(number, Owner::Host { host: h(host), address: [10, 0, 0, 1].into() }, 1, None)
}

fn job(issuer: &str) -> Owner {
    Owner::Token { issuer: issuer.into(), claims: BTreeMap::new() }
}

fn ticket() -> Option<Ticket> {
    Some(Ticket { ends: WallTime(9), number: "7".into() })
}

/// Sample keyring commands for the golden files.
pub(super) fn sample_acts() -> Vec<Act> {
    let [partition, account, name, session] = ["aws", "1", "Admin", "ann"].map(String::from);
    vec![
        trust_host(1, 1),
        trust(2, job("ci"), 1, ticket()),
        trust(3, Owner::Aws { partition, account, is_role: true, name, session, is_local: true }, 1, None),
        Act::Key(KeyChange::Renew { old: key(1), new: key(4) }),
        Act::Key(KeyChange::Contest { host: h(1), key: key(5) }),
        Act::RequireTls { required: true, by: by("") }
            .with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") }),
    ]
}

fn keys(fixture: &Fixture) -> Vec<u8> {
    fixture.fleet.keyring.keys.keys().map(|key| key.0[0]).collect()
}

/// Two hosts with the keys 1 and 2.
fn with_host_keys() -> Fixture {
    let mut fixture = Fixture::serving(2);
    assert_refused(&fixture.apply(trust_host(1, 1)), "not now");
    fixture.apply(Act::RaiseLevel { level: 2 });
    fixture.apply(trust_host(1, 1));
    fixture.apply(trust_host(2, 2));
    fixture
}

#[test]
fn second_host_key_is_accepted_only_after_removal() {
    let mut fixture = with_host_keys();
    assert_refused(&fixture.apply(trust_host(3, 1)), "second key");
    let events = fixture.fleet.events.len();
    for number in [3, 4] {
        fixture.apply(Act::Key(KeyChange::Contest { host: h(1), key: key(number) }));
    }
    assert_eq!((keys(&fixture), fixture.fleet.events.len()), (vec![1, 2], events + 1));
    fixture.apply(Act::Depart { host: h(1), evidence: Evidence::Removed(by("a new disk")) });
    fixture.terminate(2);
    assert!(keys(&fixture).is_empty());
    assert_eq!(fixture.apply(trust_host(3, 1)), Reply::Done);
    assert_eq!(fixture.apply(trust_host(2, 2)), Reply::Refused(Refusal::Terminated { host: h(2) }));
    fixture.apply(trust_host(9, 9));
    assert_eq!([fixture.terminate(1), fixture.terminate(9)], [Reply::Done, Reply::Done]);
    assert!(keys(&fixture).is_empty(), "neither has enrolled with its key");
}

#[test]
fn renewal_cannot_take_another_owners_key() {
    let mut fixture = with_host_keys();
    let renew = |old, new| Act::Key(KeyChange::Renew { old: key(old), new: key(new) });
    for act in [renew(1, 2), renew(9, 3), trust(2, job("ci"), 1, None)] {
        assert_refused(&fixture.apply(act), "not allowed");
    }
    fixture.apply(renew(1, 3));
    assert_eq!(keys(&fixture), [1, 2, 3]);
    fixture.apply(renew(3, 3));
    assert_eq!(keys(&fixture), [2, 3]);
}

#[test]
fn eviction_is_per_owner_and_spares_host_keys() {
    let mut fixture = with_host_keys();
    fixture.apply(trust(3, job("quiet"), 1, None));
    for number in 10..=200 {
        fixture.apply(trust(number, job("busy"), number.into(), None));
    }
    assert_eq!(keys(&fixture)[..4], [1, 2, 3, 73]);
    fixture.apply(trust(3, job("another"), 2 * USER_KEY_TTL_MS, None));
    assert_eq!(keys(&fixture), [1, 2, 3], "an expired key is free for another owner");
}

#[test]
fn tickets_are_single_use_across_snapshots() {
    let mut fixture = with_host_keys();
    let restart = Act::Ask { service: web(), by: by(""), request: Request::Restart };
    let restart = restart.with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") });
    assert_eq!(fixture.apply(trust(3, job("ci"), 1, ticket())), Reply::Done);
    assert!(matches!(fixture.apply(restart.clone()), Reply::Accepted(_)));
    fixture.fleet = serde_json::from_str(&serde_json::to_string(&fixture.fleet).unwrap()).unwrap();
    assert_refused(&fixture.apply(trust(4, job("ci"), 1, ticket())), "not allowed");
    assert_refused(&fixture.apply(restart), "not allowed");

    let mut fixture = with_host_keys();
    let pause = Act::Ask { service: web(), by: by(""), request: Request::Pause };
    let pause = pause.with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") });
    assert_eq!(fixture.apply(pause.clone()), Reply::Refused(Refusal::NoRollout));
    fixture.push("b");
    assert_refused(&fixture.apply(pause), "not allowed");
}
