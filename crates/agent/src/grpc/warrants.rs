//! The leader checks again what another agent's door has let through: by the caller's signature, and by its own configuration.

use api::{
    v1::Warrant,
    warrant::{LIFE, Signed},
};
use model::{
    HostId, Release, ServiceName,
    fleet::{Act, Caller, Fleet, Refusal, Request},
    time::WallTime,
};
use tls::Identity;

use super::audit;
use crate::{clock, core::Parts, people::Person};

/// What may go into the log.
struct Checked {
    act: Act,
    /// What its caller has proven, for the audit trail.
    identity: String,
}

/// Checks an act that the agent of `door` proposes in a caller's name. It is replaced by what the caller has signed.
pub(super) fn apply(
    parts: &Parts,
    fleet: &Fleet,
    door: &HostId,
    act: &mut Act,
    warrant: Option<&Warrant>,
) -> Result<(), Refusal> {
    // Before that there is no keyring, and some host still speaks plaintext.
    if !fleet.knows_keys() {
        return Ok(());
    }
    let through = Caller::agent(door);
    match check(parts, fleet, door, act, warrant) {
        Ok(checked) => {
            *act = checked.act;
            audit::note("Propose", &through, &checked.identity, Some(act), "allowed");
            Ok(())
        }
        Err(why) => {
            audit::note("Propose", &through, "", Some(act), &format!("refused: {why}"));
            Err(Refusal::NotAllowed(format!("the leader, {}, refuses: {why}", parts.settings.agent.host)))
        }
    }
}

fn check(
    parts: &Parts,
    fleet: &Fleet,
    door: &HostId,
    act: &Act,
    warrant: Option<&Warrant>,
) -> Result<Checked, String> {
    let address = parts.settings.agent.advertise;
    if let Act::GiveWay { .. } = act {
        return Err(format!(
            "{door} does not vote; have the leader restore the backup, with `--agent {address}`"
        ));
    }
    let (Some(warrant), Some(trust)) = (warrant, &parts.trust) else {
        return own(door, act).ok_or_else(|| {
            format!("the call came through {door} without its caller's signature; a client that cannot sign asks the leader itself, at {address}")
        });
    };
    let signed = Signed::read(warrant).ok_or("the caller's signature is not valid")?;
    if !trust.credentials.fleets().iter().any(|fleet| fleet.eq_ignore_ascii_case(&signed.fleet)) {
        return Err(format!("the call was signed for the fleet {:?}", signed.fleet));
    }
    // A leader with a wrong clock goes by the other hosts.
    let now = parts.leadership.setups(fleet).time(clock::wall());
    if !is_timely(signed.ticket.ends, now) {
        return Err(format!(
            "the call was signed more than 5 minutes before or after the hosts' time; correct your clock, or ask the leader itself with `--agent {address}`"
        ));
    }
    let identity = trust.credentials.certified(&warrant.certificates).map(Identity::Certified).or_else(|distrust| {
        let known = fleet.keyring.keys.get(&signed.key).filter(|known| known.counts(now));
        known.map(|known| Identity::Proven(known.owner.clone())).ok_or_else(|| {
            format!("it does not know the caller: {distrust}; if the key was proven while there was no leader, run the command again")
        })
    })?;
    let person = Person::recognise(&parts.configuration.settings().people, &identity)?;
    let asked = signed.act(|service, source| release(fleet, act, service, source));
    let asked = asked.ok_or_else(|| format!("{door} proposes what its caller has not signed"))?;
    let service = if let Act::Ask { service, .. } = &asked { Some(service.as_str()) } else { None };
    person.check(signed.call.rules().role, service)?;
    let caller = Caller { ticket: Some(signed.ticket), ..Caller::new(person.known_by, person.name) };
    Ok(Checked { act: asked.asked_by(|| caller), identity: person.identity })
}

/// What a host may ask without anybody's signature, in its own name or in that of its root.
fn own(door: &HostId, act: &Act) -> Option<Checked> {
    use Request::{Admit, Drain, Exclude, Include};
    let may = match act {
        Act::Ask {
            request: Drain { host } | Admit { host } | Exclude { host } | Include { host },
            by,
            ..
        }
        | Act::DrainHost { host, by, .. } => {
            host == door
                && by
                    .caller
                    .as_deref()
                    .is_some_and(|caller| [Caller::agent(door), Caller::on(door)].contains(caller))
        }
        _ => false,
    };
    may.then(|| Checked { act: act.clone(), identity: format!("host {door}") })
}

/// The caller's clock may be ahead by as much as it may be behind.
fn is_timely(ends: WallTime, now: WallTime) -> bool {
    ends.0.checked_sub(now.0).is_some_and(|left| u128::from(left) <= 2 * LIFE.as_millis())
}

/// The release that a signed source stands for. Only the door has looked at the source: hosts compare it with its id when they fetch it.
fn release(fleet: &Fleet, act: &Act, service: &ServiceName, source: &str) -> Option<Release> {
    let Act::Ask { request: Request::Push { release, .. }, .. } = act else { return None };
    let mut rollouts = fleet.services.get(service).into_iter().flat_map(|known| known.rollouts.values());
    let fits = if source.contains('/') {
        release.source == source
    } else {
        release.id.as_str() == source && rollouts.any(|rollout| rollout.target.as_ref() == Some(release))
    };
    fits.then(|| release.clone())
}
