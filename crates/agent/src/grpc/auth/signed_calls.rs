//! Authorises calls that arrive through another agent. The agent that handles such a call checks it
//! again, against the caller's signature and its own configuration.

use api::{
    Call, Exit, Push,
    calls::Retry,
    refusal,
    v1::Warrant,
    warrant::{LIFETIME, Signed},
};
use host::clock;
use model::{
    HostId, Release, Role, ServiceName,
    fleet::{Ban, Caller, Fleet, Mutation, Refusal, Request},
    key::KeyId,
    time::WallTime,
};
use tls::{Identity, Notary as _};
use tonic::{Code, Status};

use super::{audit::Subject, principal::Principal, scope};
use crate::{context::Context, trust::roles::Person};

/// An authorised mutation, ready for the Raft log.
struct AuthorisedMutation {
    mutation: Mutation,
    /// The caller's proven identity, for the audit trail.
    identity: String,
    key: Option<KeyId>,
}

/// Checks a mutation that the agent of `proposer` submits on a caller's behalf, and replaces it
/// with the mutation that the caller signed.
pub(crate) fn authorise(
    context: &Context,
    fleet: &Fleet,
    proposer: &HostId,
    is_voter: bool,
    mutation: &mut Mutation,
    warrant: Option<&Warrant>,
) -> Result<(), Refusal> {
    // Skip the check in a fleet that is too old for a keyring: some host there still uses
    // plaintext.
    if !fleet.supports_keyring() {
        return Ok(());
    }
    let subject = |identity, key| Subject { caller: Caller::agent(proposer), identity, key };
    match check(context, fleet, (proposer, is_voter), mutation, warrant) {
        Ok(authorised) => {
            *mutation = authorised.mutation;
            subject(authorised.identity, authorised.key).write_line(
                "Propose",
                Some(mutation),
                None,
                "allowed",
            );
            Ok(())
        }
        Err(why) => {
            subject(String::new(), None).write_line(
                "Propose",
                Some(mutation),
                None,
                &format!("refused: {why}"),
            );
            Err(Refusal::NotAllowed(format!(
                "the leader, {}, refuses: {why}",
                context.settings.agent.host
            )))
        }
    }
}

fn check(
    context: &Context,
    fleet: &Fleet,
    (proposer, is_voter): (&HostId, bool),
    mutation: &Mutation,
    warrant: Option<&Warrant>,
) -> Result<AuthorisedMutation, String> {
    let address = context.settings.agent.advertise;
    if let Mutation::MarkReplaced { .. } = mutation {
        return Err(format!(
            "{proposer} is not a voter; restore the backup on the leader, with `--agent {address}`"
        ));
    }
    let Some(warrant) = warrant.filter(|_| context.trust.is_some()) else {
        let unsigned =
            || format!("the call came through {proposer} without its caller's signature");
        let why = || {
            format!(
                "{}; a client that cannot sign must call the leader directly, at {address}",
                unsigned()
            )
        };
        return check_unsigned(proposer, is_voter, mutation).ok_or_else(why);
    };
    let (signed, person) = signer(context, fleet, warrant).map_err(|why| {
        format!("{why}; you can call the leader directly with `--agent {address}`")
    })?;
    let signed_mutation = signed.to_mutation(|push| matching_release(fleet, mutation, push));
    let signed_mutation = signed_mutation
        .ok_or_else(|| format!("{proposer} proposed a request that its caller has not signed"))?;
    let service = if let Mutation::Request { service, .. } = &signed_mutation {
        Some(service.as_str())
    } else {
        None
    };
    person.check(signed.call.rules().role, service)?;
    for other in scope::of_mutation(&signed_mutation) {
        person.check(signed.call.rules().role, Some(other))?;
    }
    let signed_mutation = scope::with_rights(signed_mutation, |service| {
        person.check(Role::Operator, Some(service)).is_ok()
    });
    let caller =
        Caller { ticket: Some(signed.ticket), ..Caller::new(person.auth_method, person.name) };
    Ok(AuthorisedMutation {
        mutation: signed_mutation.with_default_caller(|| caller),
        identity: person.identity,
        key: Some(signed.key),
    })
}

/// Authenticates a call that another agent forwarded. Returns the signed call and its signer.
pub(crate) fn verify_forwarded(
    context: &Context,
    fleet: &Fleet,
    call: Call,
    forwarder: &Principal,
    warrant: Option<&Warrant>,
) -> Result<(Signed, Person), Status> {
    let config::Agent { host, advertise, .. } = &context.settings.agent;
    let verified = warrant
        .ok_or_else(|| "it is not signed".to_owned())
        .and_then(|warrant| signer(context, fleet, warrant));
    let verified = verified.and_then(|verified| {
        if verified.0.call == call {
            Ok(verified)
        } else {
            Err("its signature is for another call".into())
        }
    });
    verified.map_err(|why| {
        let text =
            format!("{forwarder} forwarded this call, and {host} cannot verify its caller: {why}");
        let text = format!("{text}; call {host} directly, at {advertise}");
        let hint = format!("run it again with `--agent {advertise}`");
        // After `UNAUTHENTICATED` a client tries its next agent, which may be this one. A recovery
        // must never be retried automatically.
        let code = if call.rules().retry == Retry::Never {
            Code::PermissionDenied
        } else {
            Code::Unauthenticated
        };
        refusal::with_redirect(*advertise, refusal::status(code, Exit::Rejected, text, Some(&hint)))
    })
}

/// Verifies a signature, and finds its signer in this host's configuration.
fn signer(context: &Context, fleet: &Fleet, warrant: &Warrant) -> Result<(Signed, Person), String> {
    let trust = context.trust.as_ref().ok_or("TLS is not configured there")?;
    let signed = Signed::read(warrant).ok_or("the caller's signature is not valid")?;
    if !trust.credentials.fleets().iter().any(|fleet| fleet.eq_ignore_ascii_case(&signed.fleet)) {
        return Err(format!("the call was signed for the fleet {:?}", signed.fleet));
    }
    // Use the median of the hosts' clocks, in case the leader's own clock is wrong.
    let now = context.leadership.profiles(fleet).median_time(clock::wall());
    if !is_timely(signed.ticket.expires_at, now) {
        return Err(
            "the call was signed more than 5 minutes before or after the hosts' time: correct your clock"
                .into(),
        );
    }
    let is_banned =
        |ban: &Ban| fleet.keyring.bans().contains_key(ban) || trust.keys.book().has_ban(ban);
    if is_banned(&Ban::Key(signed.key)) {
        return Err(format!("key {} is banned", signed.key));
    }
    let identity = trust
        .credentials
        .verify_client(&warrant.certificates)
        .map(Identity::Certified)
        .or_else(|error| {
            let known = fleet.keyring.keys.get(&signed.key).filter(|known| known.is_valid(now));
            let remedy = "if the key was proven while there was no leader, run the command again";
            known
                .cloned()
                .map(Identity::Proven)
                .ok_or_else(|| format!("the caller is unknown: {error}; {remedy}"))
        })?;
    Ok((signed, Person::admit(&context.configuration.settings(), &identity, is_banned, now)?))
}

/// Authorises the mutations that a host may propose without a signature, as its agent or as its
/// root user.
fn check_unsigned(
    proposer: &HostId,
    is_voter: bool,
    mutation: &Mutation,
) -> Option<AuthorisedMutation> {
    use Request::{Admit, Drain, Exclude, Include};
    let is_allowed = match mutation {
        Mutation::Request {
            request: Drain { host } | Admit { host } | Exclude { host } | Include { host },
            by,
            ..
        }
        | Mutation::DrainHost { host, by, .. } => {
            host == proposer
                && by.caller.as_deref().is_some_and(|caller| {
                    [Caller::agent(proposer), Caller::loopback(proposer)].contains(caller)
                })
        }
        Mutation::Request { request: Request::SetFirstPolicy { .. }, by, .. } => {
            is_voter && by.caller.as_deref() == Some(&Caller::agent(proposer))
        }
        Mutation::LiftBan { by, .. } => {
            is_voter && by.caller.as_deref() == Some(&Caller::loopback(proposer))
        }
        _ => false,
    };
    is_allowed.then(|| AuthorisedMutation {
        mutation: mutation.clone(),
        identity: format!("host {proposer}"),
        key: None,
    })
}

/// Whether a signature with this expiry is valid now. Tolerates a clock skew of one `LIFETIME` in
/// either direction.
fn is_timely(expires_at: WallTime, now: WallTime) -> bool {
    expires_at
        .0
        .checked_sub(now.0)
        .is_some_and(|remaining| u128::from(remaining) <= 2 * LIFETIME.as_millis())
}

/// Returns the release in the proposed `mutation`, if it matches the source in the signed `push`.
/// The content is not checked here, because only the agent that the client called has read it.
/// Hosts verify it against the release id when they fetch it.
fn matching_release(fleet: &Fleet, mutation: &Mutation, push: &Push) -> Option<Release> {
    let Mutation::Request { request: Request::Push { release, .. }, .. } = mutation else {
        return None;
    };
    let source = push.source.as_str();
    let targets = |service: &ServiceName| {
        let rollouts =
            fleet.services.get(service).into_iter().flat_map(|known| known.rollouts().values());
        rollouts.filter_map(|rollout| rollout.target.as_ref())
    };
    let is_match = if source.contains('/') {
        release.source == source && (!release.is_uploaded() || release.id.upload_source() == source)
    } else {
        release.id.as_str() == source
            && targets(&push.service).any(|target| target.has_same_code(release))
            && push
                .options
                .also
                .iter()
                .all(|other| targets(other).any(|target| target.id == release.id))
    };
    is_match.then(|| release.clone())
}
