//! Authorises calls that arrive through another agent. The agent that handles such a call checks it again, against the
//! caller's signature and its own configuration.

use api::{
    Call, Exit, Push,
    calls::Retry,
    refusal,
    v1::Warrant,
    warrant::{LIFETIME, Signed},
};
use model::{
    HostId, Release, Role, ServiceName,
    fleet::{Act, Ban, Caller, Fleet, Refusal, Request},
    key::KeyId,
    time::WallTime,
};
use tls::{Identity, Notary as _};
use tonic::{Code, Status};

use super::{audit::Subject, principal::Principal, scope};
use crate::{context::Context, trust::roles::Person};
use host::clock;

/// An authorised act, ready for the Raft log.
struct Checked {
    act: Act,
    /// The caller's proven identity, for the audit trail.
    identity: String,
    key: Option<KeyId>,
}

/// Checks an act that the agent of `proposer` submits on a caller's behalf, and replaces it with the act that the
/// caller signed.
pub(crate) fn apply(
    context: &Context,
    fleet: &Fleet,
    proposer: &HostId,
    is_voter: bool,
    act: &mut Act,
    warrant: Option<&Warrant>,
) -> Result<(), Refusal> {
    // Skip the check in a fleet that is too old for a keyring: some host there still uses plaintext.
    if !fleet.supports_keyring() {
        return Ok(());
    }
    let through = |identity, key| Subject { caller: Caller::agent(proposer), identity, key };
    match check(context, fleet, (proposer, is_voter), act, warrant) {
        Ok(checked) => {
            *act = checked.act;
            through(checked.identity, checked.key).write_line("Propose", Some(act), None, "allowed");
            Ok(())
        }
        Err(why) => {
            through(String::new(), None).write_line("Propose", Some(act), None, &format!("refused: {why}"));
            Err(Refusal::NotAllowed(format!("the leader, {}, refuses: {why}", context.settings.agent.host)))
        }
    }
}

fn check(
    context: &Context,
    fleet: &Fleet,
    (proposer, is_voter): (&HostId, bool),
    act: &Act,
    warrant: Option<&Warrant>,
) -> Result<Checked, String> {
    let address = context.settings.agent.advertise;
    if let Act::GiveWay { .. } = act {
        return Err(format!(
            "{proposer} is not a voter; restore the backup on the leader, with `--agent {address}`"
        ));
    }
    let Some(warrant) = warrant.filter(|_| context.trust.is_some()) else {
        let unsigned = || format!("the call came through {proposer} without its caller's signature");
        let why = || {
            format!("{}; a client that cannot sign must call the leader directly, at {address}", unsigned())
        };
        return check_unsigned(proposer, is_voter, act).ok_or_else(why);
    };
    let (signed, person) = signer(context, fleet, warrant)
        .map_err(|why| format!("{why}; you can call the leader directly with `--agent {address}`"))?;
    let signed_act = signed.act(|push| release(fleet, act, push));
    let signed_act =
        signed_act.ok_or_else(|| format!("{proposer} proposed a request that its caller has not signed"))?;
    let service = if let Act::Ask { service, .. } = &signed_act { Some(service.as_str()) } else { None };
    person.check(signed.call.rules().role, service)?;
    for other in scope::of_act(&signed_act) {
        person.check(signed.call.rules().role, Some(other))?;
    }
    let signed_act =
        scope::with_rights(signed_act, |service| person.check(Role::Operator, Some(service)).is_ok());
    let caller = Caller { ticket: Some(signed.ticket), ..Caller::new(person.known_by, person.name) };
    Ok(Checked {
        act: signed_act.with_default_caller(|| caller),
        identity: person.identity,
        key: Some(signed.key),
    })
}

/// Authenticates a call that another agent forwarded. Returns the signed call and its signer.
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
        let text = format!("{through} forwarded this call, and {host} cannot verify its caller: {why}");
        let (text, next) = (
            format!("{text}; call {host} directly, at {advertise}"),
            format!("run it again with `--agent {advertise}`"),
        );
        // After `UNAUTHENTICATED` a client tries its next agent, which may be this one. A recovery must never be
        // retried automatically.
        let code =
            if call.rules().retry == Retry::Never { Code::PermissionDenied } else { Code::Unauthenticated };
        refusal::with_redirect(*advertise, refusal::status(code, Exit::Rejected, text, Some(&next)))
    })
}

/// Verifies a signature, and finds its signer in this host's configuration.
fn signer(context: &Context, fleet: &Fleet, warrant: &Warrant) -> Result<(Signed, Person), String> {
    let trust = context.trust.as_ref().ok_or("TLS is not configured there")?;
    let signed = Signed::read(warrant).ok_or("the caller's signature is not valid")?;
    if !trust.credentials.fleets().iter().any(|fleet| fleet.eq_ignore_ascii_case(&signed.fleet)) {
        return Err(format!("the call was signed for the fleet {:?}", signed.fleet));
    }
    // A leader with a wrong clock uses the time of the other hosts.
    let now = context.leadership.profiles(fleet).time(clock::wall());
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
            let known = fleet.keyring.keys.get(&signed.key).filter(|known| known.is_valid(now));
            let remedy = "if the key was proven while there was no leader, run the command again";
            known
                .cloned()
                .map(Identity::Proven)
                .ok_or_else(|| format!("the caller is unknown: {distrust}; {remedy}"))
        })?;
    Ok((signed, Person::admit(&context.configuration.settings(), &identity, is_banned, now)?))
}

/// Authorises the acts that a host may propose without a signature, as its agent or as its root user.
fn check_unsigned(proposer: &HostId, is_voter: bool, act: &Act) -> Option<Checked> {
    use Request::{Admit, Drain, Exclude, Include};
    let is_allowed = match act {
        Act::Ask {
            request: Drain { host } | Admit { host } | Exclude { host } | Include { host },
            by,
            ..
        }
        | Act::DrainHost { host, by, .. } => {
            host == proposer
                && by
                    .caller
                    .as_deref()
                    .is_some_and(|caller| [Caller::agent(proposer), Caller::on(proposer)].contains(caller))
        }
        Act::Ask { request: Request::SetFirstPolicy { .. }, by, .. } => {
            is_voter && by.caller.as_deref() == Some(&Caller::agent(proposer))
        }
        Act::LiftBan { by, .. } => is_voter && by.caller.as_deref() == Some(&Caller::on(proposer)),
        _ => false,
    };
    is_allowed.then(|| Checked { act: act.clone(), identity: format!("host {proposer}"), key: None })
}

/// Whether a signature that expires at `ends` is valid now. Tolerates a clock skew of one `LIFETIME` in either direction.
fn is_timely(ends: WallTime, now: WallTime) -> bool {
    ends.0.checked_sub(now.0).is_some_and(|remaining| u128::from(remaining) <= 2 * LIFETIME.as_millis())
}

/// The release that a signed source resolves to. Only the agent that was called has read the source; hosts verify it
/// against the release id when they fetch it.
fn release(fleet: &Fleet, act: &Act, push: &Push) -> Option<Release> {
    let Act::Ask { request: Request::Push { release, .. }, .. } = act else { return None };
    let source = push.source.as_str();
    let targets = |service: &ServiceName| {
        let rollouts = fleet.services.get(service).into_iter().flat_map(|known| known.rollouts.values());
        rollouts.filter_map(|rollout| rollout.target.as_ref())
    };
    let is_match = if source.contains('/') {
        release.source == source && (!release.is_uploaded() || release.id.upload_source() == source)
    } else {
        release.id.as_str() == source
            && targets(&push.service).any(|target| target.has_same_code(release))
            && push.options.also.iter().all(|other| targets(other).any(|target| target.id == release.id))
    };
    is_match.then(|| release.clone())
}
