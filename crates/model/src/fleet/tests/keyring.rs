//! The keyring and replay protection.

use super::*;
use crate::key::{KeyId, Owner, USER_KEY_TTL_MS, Verified};

fn key(number: u8) -> KeyId {
    KeyId([number; 32])
}

fn trust(number: u8, owner: Owner, at: u64, token: Option<Ticket>) -> Mutation {
    Mutation::Key(KeyChange::Trust {
        key: key(number),
        verified: Verified { owner, at: WallTime(at) },
        token,
    })
}

fn trust_host(number: u8, host: u32) -> Mutation {
    trust(number, Owner::Host { host: h(host), address: [10, 0, 0, 1].into() }, 1, None)
}

fn token_owner(issuer: &str) -> Owner {
    Owner::Token { issuer: issuer.into(), claims: BTreeMap::new() }
}

fn ticket() -> Option<Ticket> {
    Some(Ticket { expires_at: WallTime(9), nonce: "7".into() })
}

/// Sample keyring commands for the golden files.
pub(super) fn sample_mutations() -> Vec<Mutation> {
    let [partition, account, name, session] = ["aws", "1", "Admin", "ann"].map(String::from);
    vec![
        trust_host(1, 1),
        trust(2, token_owner("ci"), 1, ticket()),
        trust(
            3,
            Owner::Aws { partition, account, is_role: true, name, session, is_local: true },
            1,
            None,
        ),
        Mutation::Key(KeyChange::Renew { old: key(1), new: key(4) }),
        Mutation::Key(KeyChange::Contest { host: h(1), key: key(5) }),
        Mutation::RequireTls { required: true, by: by("") }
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
    fixture.apply(Mutation::RaiseLevel { level: 2 });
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
        fixture.apply(Mutation::Key(KeyChange::Contest { host: h(1), key: key(number) }));
    }
    assert_eq!((keys(&fixture), fixture.fleet.events.len()), (vec![1, 2], events + 1));
    fixture.apply(Mutation::Depart { host: h(1), evidence: Evidence::Removed(by("a new disk")) });
    fixture.terminate(2);
    assert!(keys(&fixture).is_empty());
    assert_eq!(fixture.apply(trust_host(3, 1)), Reply::Done);
    assert_eq!(fixture.apply(trust_host(2, 2)), Reply::Refused(Refusal::Terminated { host: h(2) }));
    fixture.apply(trust_host(9, 9));
    assert_eq!([fixture.terminate(1), fixture.terminate(9)], [Reply::Done, Reply::Done]);
    assert!(
        keys(&fixture).is_empty(),
        "termination should also remove the keys of hosts that have not enrolled"
    );
}

#[test]
fn renewal_cannot_take_another_owners_key() {
    let mut fixture = with_host_keys();
    let renew = |old, new| Mutation::Key(KeyChange::Renew { old: key(old), new: key(new) });
    for mutation in [renew(1, 2), renew(9, 3), trust(2, token_owner("ci"), 1, None)] {
        assert_refused(&fixture.apply(mutation), "not allowed");
    }
    fixture.apply(renew(1, 3));
    assert_eq!(keys(&fixture), [1, 2, 3]);
    fixture.apply(renew(3, 3));
    assert_eq!(keys(&fixture), [2, 3]);
}

#[test]
fn eviction_is_per_owner_and_spares_host_keys() {
    let mut fixture = with_host_keys();
    fixture.apply(trust(3, token_owner("quiet"), 1, None));
    for number in 10..=200 {
        fixture.apply(trust(number, token_owner("busy"), number.into(), None));
    }
    assert_eq!(keys(&fixture)[..4], [1, 2, 3, 73]);
    fixture.apply(trust(3, token_owner("another"), 2 * USER_KEY_TTL_MS, None));
    assert_eq!(keys(&fixture), [1, 2, 3], "an expired key is free for another owner");
}

#[test]
fn tickets_are_single_use_across_snapshots() {
    let mut fixture = with_host_keys();
    let restart = Mutation::Request { service: web(), by: by(""), request: Request::Restart };
    let restart =
        restart.with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") });
    assert_eq!(fixture.apply(trust(3, token_owner("ci"), 1, ticket())), Reply::Done);
    assert!(matches!(fixture.apply(restart.clone()), Reply::Accepted(_)));
    fixture.fleet = serde_json::from_str(&serde_json::to_string(&fixture.fleet).unwrap()).unwrap();
    assert_refused(&fixture.apply(trust(4, token_owner("ci"), 1, ticket())), "not allowed");
    assert_refused(&fixture.apply(restart), "not allowed");

    let mut fixture = with_host_keys();
    let pause = Mutation::Request { service: web(), by: by(""), request: Request::Pause };
    let pause =
        pause.with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") });
    assert_eq!(fixture.apply(pause.clone()), Reply::Refused(Refusal::NoRollout));
    fixture.push("b");
    assert_refused(&fixture.apply(pause), "not allowed");
}
