//! The keyring and replay protection.

use super::*;
use crate::key::{KeyId, Owner, USER_KEY_TTL_MS, Verified};

fn key(number: u8) -> KeyId {
    KeyId([number; 32])
}

fn trust(number: u8, owner: Owner, at: u64, token: Option<Ticket>) -> Act {
    Act::Key(KeyChange::Trust { key: key(number), verified: Verified { owner, at: WallTime(at) }, token })
}

fn of_host(number: u8, host: u32) -> Act {
    trust(number, Owner::Host { host: h(host), address: [10, 0, 0, 1].into() }, 1, None)
}

fn job(issuer: &str) -> Owner {
    Owner::Token { issuer: issuer.into(), claims: BTreeMap::new() }
}

fn ticket() -> Option<Ticket> {
    Some(Ticket { ends: WallTime(9), number: "7".into() })
}

/// Sample keyring commands for the golden files.
pub(super) fn every_act() -> Vec<Act> {
    let [partition, account, name, session] = ["aws", "1", "Admin", "ann"].map(String::from);
    vec![
        of_host(1, 1),
        trust(2, job("ci"), 1, ticket()),
        trust(3, Owner::Aws { partition, account, is_role: true, name, session, is_local: true }, 1, None),
        Act::Key(KeyChange::Renew { old: key(1), new: key(4) }),
        Act::Key(KeyChange::Contest { host: h(1), key: key(5) }),
        Act::RequireTls { required: true, by: by("") }
            .with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") }),
    ]
}

fn keys(lab: &Lab) -> Vec<u8> {
    lab.fleet.keyring.keys.keys().map(|key| key.0[0]).collect()
}

/// Two hosts with the keys 1 and 2.
fn keyed() -> Lab {
    let mut lab = Lab::serving(2);
    assert_refused(&lab.apply(of_host(1, 1)), "not now");
    lab.apply(Act::RaiseLevel { level: 2 });
    lab.apply(of_host(1, 1));
    lab.apply(of_host(2, 2));
    lab
}

#[test]
fn second_host_key_is_accepted_only_after_removal() {
    let mut lab = keyed();
    assert_refused(&lab.apply(of_host(3, 1)), "second key");
    let events = lab.fleet.events.len();
    for number in [3, 4] {
        lab.apply(Act::Key(KeyChange::Contest { host: h(1), key: key(number) }));
    }
    assert_eq!((keys(&lab), lab.fleet.events.len()), (vec![1, 2], events + 1));
    lab.apply(Act::Depart { host: h(1), evidence: Evidence::Removed(by("a new disk")) });
    lab.terminate(2);
    assert!(keys(&lab).is_empty());
    assert_eq!(lab.apply(of_host(3, 1)), Reply::Done);
    assert_eq!(lab.apply(of_host(2, 2)), Reply::Refused(Refusal::Terminated { host: h(2) }));
    lab.apply(of_host(9, 9));
    assert_eq!([lab.terminate(1), lab.terminate(9)], [Reply::Done, Reply::Done]);
    assert!(keys(&lab).is_empty(), "neither has enrolled with its key");
}

#[test]
fn renewal_cannot_take_another_owners_key() {
    let mut lab = keyed();
    let renew = |old, new| Act::Key(KeyChange::Renew { old: key(old), new: key(new) });
    for act in [renew(1, 2), renew(9, 3), trust(2, job("ci"), 1, None)] {
        assert_refused(&lab.apply(act), "not allowed");
    }
    lab.apply(renew(1, 3));
    assert_eq!(keys(&lab), [1, 2, 3]);
    lab.apply(renew(3, 3));
    assert_eq!(keys(&lab), [2, 3]);
}

#[test]
fn eviction_is_per_owner_and_spares_host_keys() {
    let mut lab = keyed();
    lab.apply(trust(3, job("quiet"), 1, None));
    for number in 10..=200 {
        lab.apply(trust(number, job("busy"), number.into(), None));
    }
    assert_eq!(keys(&lab)[..4], [1, 2, 3, 73]);
    lab.apply(trust(3, job("another"), 2 * USER_KEY_TTL_MS, None));
    assert_eq!(keys(&lab), [1, 2, 3], "an expired key is free for another owner");
}

#[test]
fn tickets_are_single_use_across_snapshots() {
    let mut lab = keyed();
    let restart = Act::Ask { service: web(), by: by(""), request: Request::Restart };
    let restart = restart.with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") });
    assert_eq!(lab.apply(trust(3, job("ci"), 1, ticket())), Reply::Done);
    assert!(matches!(lab.apply(restart.clone()), Reply::Accepted(_)));
    lab.fleet = serde_json::from_str(&serde_json::to_string(&lab.fleet).unwrap()).unwrap();
    assert_refused(&lab.apply(trust(4, job("ci"), 1, ticket())), "not allowed");
    assert_refused(&lab.apply(restart), "not allowed");

    let mut lab = keyed();
    let pause = Act::Ask { service: web(), by: by(""), request: Request::Pause };
    let pause = pause.with_default_caller(|| Caller { ticket: ticket(), ..Caller::new("aws", "ann") });
    assert_eq!(lab.apply(pause.clone()), Reply::Refused(Refusal::NoRollout));
    lab.push("b");
    assert_refused(&lab.apply(pause), "not allowed");
}
