//! Who is at the other end of a connection, and which services it may reach.

use std::sync::Arc;

use crate::configuration::Configuration;
use model::{HostId, Role, key::KeyId};
use tls::{Credentials, Shown};
use tonic::{Code, Request, Status, codegen::http::Extensions, transport::server::TcpConnectInfo};

use crate::trust::roles::Person;
use host::clock;

const PLAINTEXT: &str = "it speaks plaintext, and this agent takes TLS only";

/// Who calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Principal {
    /// Nobody has to say: this agent has no TLS.
    Anyone,
    /// Plaintext from the address of a host, while the fleet goes over to TLS. It may do what agents ask of each other.
    Plaintext,
    /// Root on this host, by a socket that nobody else can open.
    Root,
    /// The agent of this host.
    Host(HostId),
    /// A person, or a CI job.
    Person(Person),
    /// Somebody who has not shown who it is, and what is wrong with what it showed.
    Stranger(String),
}

/// The other end of a connection, as it showed itself.
#[derive(Clone)]
pub(crate) struct RemoteEnd {
    pub(crate) tcp: TcpConnectInfo,
    pub(crate) presented: Presented,
}

/// What the other end of a connection showed.
#[derive(Clone)]
pub(crate) enum Presented {
    /// Nothing, and that is enough.
    Nothing,
    /// The address of a host, which is enough until the fleet ends plaintext.
    Address(Credentials),
    /// That it can open the agent's socket.
    Root,
    /// Nothing, where that is not enough.
    TooLittle,
    /// Nothing, which is enough until a reload restricts `access.local_accounts`.
    AnyAccount(Configuration),
    /// An account of this machine that `access.local_accounts` excludes.
    OtherAccount,
    /// A certificate, or none within TLS.
    Certificate(Arc<Shown>, Configuration),
}

impl Presented {
    /// Who it is, as of now: a certificate ends while its connection lasts.
    pub(crate) fn who(&self) -> Principal {
        match self {
            Self::Nothing => Principal::Anyone,
            Self::Root => Principal::Root,
            Self::Address(own) if !own.is_tls_only() => Principal::Plaintext,
            Self::Address(_) | Self::TooLittle => Principal::Stranger(PLAINTEXT.into()),
            Self::AnyAccount(configuration)
                if configuration.settings().access.all_local_accounts != Some(false) =>
            {
                Principal::Anyone
            }
            Self::AnyAccount(_) | Self::OtherAccount => Principal::Stranger(
                "access.local_accounts admits only root and the agent's user: use sudo".into(),
            ),
            Self::Certificate(shown, configuration) => match shown.identity() {
                Ok(identity) => identity.host().map(Principal::Host).unwrap_or_else(|| {
                    Person::admit(
                        &configuration.settings(),
                        &identity,
                        |ban| shown.has_ban(ban),
                        clock::wall(),
                    )
                    .map_or_else(Principal::Stranger, Principal::Person)
                }),
                Err(distrust) => Principal::Stranger(distrust.to_string()),
            },
        }
    }

    /// Its public key.
    pub(crate) fn key(&self) -> Option<KeyId> {
        if let Self::Certificate(shown, _) = self { shown.key() } else { None }
    }
}

impl Principal {
    /// Who makes this call. One that came past [`hosts`] and [`known`] is nobody.
    pub(crate) fn of<M>(request: &Request<M>) -> Self {
        Self::among(request.extensions())
    }

    pub(crate) fn among(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_else(|| Self::Stranger("the connection was not checked".into()))
    }

    /// What it has shown or proven, for people.
    pub(crate) fn identity(&self) -> String {
        if let Self::Person(person) = self { person.identity.clone() } else { self.to_string() }
    }

    /// The most that it may do.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Anyone => Role::Admin,
            Self::Person(person) => person.role,
            Self::Plaintext | Self::Root | Self::Host(_) | Self::Stranger(_) => Role::Viewer,
        }
    }

    /// Refuses a call about this service, or about the cluster itself, that it may not make.
    pub(crate) fn check_role(&self, needs: Role, service: Option<&str>) -> Result<(), Status> {
        let denied = |text, next: &str| {
            api::refusal::status(Code::PermissionDenied, api::Exit::Rejected, text, Some(next))
        };
        match self {
            Self::Stranger(why) => Err(stranger(why)),
            Self::Plaintext => Err(stranger(PLAINTEXT)),
            Self::Person(person) => person.check(needs, service).map_err(|text| {
                denied(text, &format!("on each host, give the role \"{needs}\" under `people` in the agent's configuration, and reload the agent"))
            }),
            _ if needs <= self.role() => Ok(()),
            _ => Err(denied(format!("{self} is known here as viewer, and this needs {needs}"), api::SHOW_WHO_YOU_ARE)),
        }
    }

    /// Refuses those who speak for a host that they are not.
    pub(crate) fn check_is(&self, host: &str) -> Result<(), Status> {
        match self {
            Self::Anyone | Self::Plaintext => Ok(()),
            Self::Host(own) if own.as_str() == host => Ok(()),
            other => {
                Err(Status::permission_denied(format!("this speaks for {host}, and comes from {other}")))
            }
        }
    }
}

impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Anyone => f.write_str("anyone"),
            Self::Plaintext => f.write_str("a caller in plaintext"),
            Self::Root => f.write_str("root on this host"),
            Self::Host(host) => write!(f, "host {host}"),
            Self::Person(person) => f.write_str(&person.name),
            Self::Stranger(_) => f.write_str("a stranger"),
        }
    }
}

/// Lets the agents of the fleet through.
pub(crate) fn hosts(request: Request<()>) -> Result<Request<()>, Status> {
    let request = known(request)?;
    match Principal::of(&request) {
        Principal::Anyone | Principal::Plaintext | Principal::Host(_) => Ok(request),
        other => Err(Status::permission_denied(format!("only agents may ask this, and this is {other}"))),
    }
}

/// Lets everybody through who has shown who it is, and notes that.
pub(crate) fn known(mut request: Request<()>) -> Result<Request<()>, Status> {
    let Some(RemoteEnd { tcp, presented }) = request.extensions().get::<RemoteEnd>().cloned() else {
        return Err(Status::internal("nobody knows where this call came from"));
    };
    let who = presented.who();
    if let Principal::Stranger(why) = &who {
        return Err(stranger(why));
    }
    request.extensions_mut().insert(tcp);
    request.extensions_mut().insert(who);
    Ok(request)
}

/// The answer to those who have not shown who they are.
fn stranger(why: &str) -> Status {
    api::refusal::unknown(format!("this agent does not know who asks: {why}"), api::SHOW_WHO_YOU_ARE)
}
