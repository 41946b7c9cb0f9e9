//! The agent that answers checks again what another agent's door has let through: by the caller's signature, and by its own configuration.

use api::{
    Call, Exit,
    calls::Repeat,
    refusal,
    v1::Warrant,
    warrant::{LIFE, Signed},
};
use model::{
    HostId, Release, ServiceName,
    fleet::{Act, Ban, Caller, Fleet, Refusal, Request},
    key::KeyId,
    time::WallTime,
};
use tls::{Identity, Notary as _};
use tonic::{Code, Status};

use super::{audit::Subject, principal::Principal};
use crate::{context::Context, trust::roles::Person};
use host::clock;

/// What may go into the log.
struct Checked {
    act: Act,
    /// What its caller has proven, for the audit trail.
    identity: String,
    key: Option<KeyId>,
}

/// Checks an act that the agent of `door` proposes in a caller's name. It is replaced by what the caller has signed.
pub(crate) fn apply(
    context: &Context,
    fleet: &Fleet,
    door: &HostId,
    is_voter: bool,
    act: &mut Act,
    warrant: Option<&Warrant>,
) -> Result<(), Refusal> {
    // Before that there is no keyring, and some host still speaks plaintext.
    if !fleet.knows_keys() {
        return Ok(());
    }
    let through = |identity, key| Subject { caller: Caller::agent(door), identity, key };
    match check(context, fleet, (door, is_voter), act, warrant) {
        Ok(checked) => {
            *act = checked.act;
            through(checked.identity, checked.key).note("Propose", Some(act), None, "allowed");
            Ok(())
        }
        Err(why) => {
            through(String::new(), None).note("Propose", Some(act), None, &format!("refused: {why}"));
            Err(Refusal::NotAllowed(format!("the leader, {}, refuses: {why}", context.settings.agent.host)))
        }
    }
}

fn check(
    context: &Context,
    fleet: &Fleet,
    (door, is_voter): (&HostId, bool),
    act: &Act,
    warrant: Option<&Warrant>,
) -> Result<Checked, String> {
    let address = context.settings.agent.advertise;
    if let Act::GiveWay { .. } = act {
        return Err(format!(
            "{door} does not vote; have the leader restore the backup, with `--agent {address}`"
        ));
    }
    let Some(warrant) = warrant.filter(|_| context.trust.is_some()) else {
        let unsigned = || format!("the call came through {door} without its caller's signature");
        let why =
            || format!("{}; a client that cannot sign asks the leader itself, at {address}", unsigned());
        return own(door, is_voter, act).ok_or_else(why);
    };
    let (signed, person) = signer(context, fleet, warrant)
        .map_err(|why| format!("{why}; you can ask the leader itself with `--agent {address}`"))?;
    let asked = signed.act(|service, source| release(fleet, act, service, source));
    let asked = asked.ok_or_else(|| format!("{door} proposes what its caller has not signed"))?;
    let service = if let Act::Ask { service, .. } = &asked { Some(service.as_str()) } else { None };
    person.check(signed.call.rules().role, service)?;
    let caller = Caller { ticket: Some(signed.ticket), ..Caller::new(person.known_by, person.name) };
    Ok(Checked { act: asked.asked_by(|| caller), identity: person.identity, key: Some(signed.key) })
}

/// The caller of a call that another agent has forwarded, and what it has signed.
pub(crate) fn forwarded(
    context: &Context,
    fleet: &Fleet,
    call: Call,
    through: &Principal,
    warrant: Option<&Warrant>,
) -> Result<(Signed, Person), Status> {
    let config::Agent { host, advertise, .. } = &context.settings.agent;
    let proven = warrant
        .ok_or_else(|| "it is not signed".to_owned())
        .and_then(|warrant| signer(context, fleet, warrant));
    let proven = proven.and_then(|proven| {
        if proven.0.call == call { Ok(proven) } else { Err("its signature is for another call".into()) }
    });
    proven.map_err(|why| {
        let text = format!("{through} has passed this call on, and {host} cannot verify its caller: {why}");
        let (text, next) = (
            format!("{text}; ask {host} itself, at {advertise}"),
            format!("run it again with `--agent {advertise}`"),
        );
        // After `UNAUTHENTICATED` a client tries its next agent, which may be this one. A recovery is never repeated unasked.
        let code =
            if call.rules().repeat == Repeat::Never { Code::PermissionDenied } else { Code::Unauthenticated };
        refusal::asking(*advertise, refusal::status(code, Exit::Rejected, text, Some(&next)))
    })
}

/// Verifies a signature, and finds its signer in this host's configuration.
fn signer(context: &Context, fleet: &Fleet, warrant: &Warrant) -> Result<(Signed, Person), String> {
    let trust = context.trust.as_ref().ok_or("it has no TLS")?;
    let signed = Signed::read(warrant).ok_or("the caller's signature is not valid")?;
    if !trust.credentials.fleets().iter().any(|fleet| fleet.eq_ignore_ascii_case(&signed.fleet)) {
        return Err(format!("the call was signed for the fleet {:?}", signed.fleet));
    }
    // A leader with a wrong clock goes by the other hosts.
    let now = context.leadership.setups(fleet).time(clock::wall());
    if !is_timely(signed.ticket.ends, now) {
        return Err(
            "the call was signed more than 5 minutes before or after the hosts' time: correct your clock"
                .into(),
        );
    }
    let is_banned = |ban: &Ban| fleet.keyring.bans.contains_key(ban) || trust.keys.book().has_ban(ban);
    if is_banned(&Ban::Key(signed.key)) {
        return Err(format!("key {} is banned", signed.key));
    }
    let identity =
        trust.credentials.certified(&warrant.certificates).map(Identity::Certified).or_else(|distrust| {
            let known = fleet.keyring.keys.get(&signed.key).filter(|known| known.counts(now));
            let remedy = "if the key was proven while there was no leader, run the command again";
            known
                .cloned()
                .map(Identity::Proven)
                .ok_or_else(|| format!("it does not know the caller: {distrust}; {remedy}"))
        })?;
    Ok((signed, Person::admit(&context.configuration.settings(), &identity, is_banned, now)?))
}

/// What a host may ask without anybody's signature, in its own name or in that of its root.
fn own(door: &HostId, is_voter: bool, act: &Act) -> Option<Checked> {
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
        Act::LiftBan { by, .. } => is_voter && by.caller.as_deref() == Some(&Caller::on(door)),
        _ => false,
    };
    may.then(|| Checked { act: act.clone(), identity: format!("host {door}"), key: None })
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
