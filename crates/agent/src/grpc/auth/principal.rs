//! Identifies the remote end of a connection, and decides which gRPC services it may call.

use std::sync::Arc;

use crate::{configuration::Configuration, grpc::listener::liveness::Suspendable};
use model::{HostId, Role, key::KeyId};
use tls::{ClientCertificate, Credentials};
use tonic::{Code, Request, Status, codegen::http::Extensions, transport::server::TcpConnectInfo};

use crate::trust::roles::{self, Person};
use host::clock;

const PLAINTEXT_REFUSED: &str = "the connection is plaintext, and this agent accepts only TLS";

/// The identity of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Principal {
    /// Any caller: this agent has no TLS, so it requires no authentication.
    Anyone,
    /// A plaintext caller at a fleet host's address, while the fleet switches to TLS. It may make
    /// agent-to-agent calls.
    Plaintext,
    /// Root on this host, through a Unix socket that other users cannot open.
    Root {
        /// False for another account, for which the socket's permissions were widened.
        is_admin: bool,
    },
    /// The agent of the given host.
    Host(HostId),
    /// A person, or a CI job.
    Person(Person),
    /// An unauthenticated caller, with the reason that authentication failed.
    Unauthenticated(String),
}

/// The remote end of a connection, and the credentials that it presented.
#[derive(Clone)]
pub(crate) struct RemoteEnd {
    pub(crate) tcp: TcpConnectInfo,
    pub(crate) auth: PeerAuth,
    pub(crate) suspendable: Suspendable,
}

/// The credentials that the remote end presented.
#[derive(Clone)]
pub(crate) enum PeerAuth {
    /// No credentials, and none are required.
    NotRequired,
    /// A fleet host's address, which is sufficient until the fleet requires TLS.
    Address(Credentials),
    /// Access to the agent's Unix socket. `is_admin` means that the account is root or the agent's
    /// user.
    Root { is_admin: bool },
    /// No credentials, although they are required.
    Insufficient,
    /// No credentials, which is sufficient until a reload restricts `access.local_accounts`.
    AnyAccount(Configuration),
    /// An account of this machine that `access.local_accounts` excludes.
    OtherAccount,
    /// A TLS connection, with or without a client certificate.
    Certificate(Arc<ClientCertificate>, Configuration),
}

impl PeerAuth {
    /// The caller's current identity. It is not cached, because a certificate can expire while its
    /// connection is open.
    pub(crate) fn principal(&self) -> Principal {
        match self {
            Self::NotRequired => Principal::Anyone,
            Self::Root { is_admin } => Principal::Root { is_admin: *is_admin },
            Self::Address(credentials) if !credentials.is_tls_only() => Principal::Plaintext,
            Self::Address(_) | Self::Insufficient => {
                Principal::Unauthenticated(PLAINTEXT_REFUSED.into())
            }
            Self::AnyAccount(configuration)
                if configuration.settings().access.all_local_accounts != Some(false) =>
            {
                Principal::Anyone
            }
            Self::AnyAccount(_) | Self::OtherAccount => Principal::Unauthenticated(
                "access.local_accounts admits only root and the agent's user: use sudo".into(),
            ),
            Self::Certificate(certificate, configuration) => match certificate.identity() {
                Ok(identity) => identity.host().map(Principal::Host).unwrap_or_else(|| {
                    Person::admit(
                        &configuration.settings(),
                        &identity,
                        |ban| certificate.has_ban(ban),
                        clock::wall(),
                    )
                    .map_or_else(Principal::Unauthenticated, Principal::Person)
                }),
                Err(error) => Principal::Unauthenticated(error.to_string()),
            },
        }
    }

    /// The caller's public key.
    pub(crate) fn key(&self) -> Option<KeyId> {
        if let Self::Certificate(certificate, _) = self { certificate.key() } else { None }
    }
}

impl Principal {
    /// The caller of a request. It is unauthenticated if the request bypassed [`require_agent`] and
    /// [`require_authenticated`].
    pub(crate) fn of<M>(request: &Request<M>) -> Self {
        Self::from_extensions(request.extensions())
    }

    pub(crate) fn from_extensions(extensions: &Extensions) -> Self {
        extensions
            .get()
            .cloned()
            .unwrap_or_else(|| Self::Unauthenticated("the connection was not authenticated".into()))
    }

    /// The presented or proven identity, for display.
    pub(crate) fn identity(&self) -> String {
        if let Self::Person(person) = self { person.identity.clone() } else { self.to_string() }
    }

    /// The caller's highest role.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Anyone => Role::Admin,
            Self::Person(person) => person.role,
            Self::Plaintext | Self::Root { .. } | Self::Host(_) | Self::Unauthenticated(_) => {
                Role::Viewer
            }
        }
    }

    /// Refuses a call that the caller's role does not allow for `service`, or for the cluster
    /// itself if there is no service.
    pub(crate) fn check_role(&self, required: Role, service: Option<&str>) -> Result<(), Status> {
        let denied = |text, hint: &str| {
            api::refusal::status(Code::PermissionDenied, api::Exit::Rejected, text, Some(hint))
        };
        match self {
            Self::Unauthenticated(why) => Err(unauthenticated(why)),
            Self::Plaintext => Err(unauthenticated(PLAINTEXT_REFUSED)),
            Self::Person(person) => person.check(required, service).map_err(|text| {
                let scope = if service == Some(api::SYSTEM) { " for \"@system\"" } else { "" };
                let hint = format!(
                    "on each host, grant the role \"{required}\"{scope} under `people` in the agent's \
                     configuration, and reload the agent. In a fleet from setup, an admin does that with \
                     `deployinator people add NAME --role {required}`, which keeps a limit to services unless it has --service or --all-services"
                );
                denied(text, &hint)
            }),
            _ if required <= self.role() => Ok(()),
            _ => Err(denied(
                format!("{self} is known here as viewer, and this needs {required}"),
                api::AUTHENTICATION_HINT,
            )),
        }
    }

    pub(crate) fn is_operator_of(&self, service: &str) -> bool {
        self.check_role(Role::Operator, Some(service)).is_ok()
    }

    /// Refuses a caller that acts on behalf of another host.
    pub(crate) fn check_is_host(&self, host: &str) -> Result<(), Status> {
        match self {
            Self::Anyone | Self::Plaintext => Ok(()),
            Self::Host(caller) if caller.as_str() == host => Ok(()),
            other => Err(Status::permission_denied(format!(
                "the request is on behalf of {host}, but was sent by {other}"
            ))),
        }
    }
}

impl std::fmt::Display for Principal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Anyone => f.write_str("anyone"),
            Self::Plaintext => f.write_str("a caller in plaintext"),
            Self::Root { .. } => f.write_str("root on this host"),
            Self::Host(host) => write!(f, "host {host}"),
            Self::Person(person) => f.write_str(&person.name),
            Self::Unauthenticated(_) => f.write_str("a stranger"),
        }
    }
}

/// Refuses a call about secrets that arrives without TLS, except on loopback.
pub(crate) fn require_private<M>(request: &Request<M>) -> Result<(), Status> {
    let is_local = request.remote_addr().is_none_or(|from| from.ip().to_canonical().is_loopback());
    match Principal::of(request) {
        Principal::Anyone if is_local => Ok(()),
        Principal::Anyone | Principal::Plaintext => Err(api::refusal::rejected(
            "secrets need TLS, except on loopback",
            Some("set transport.tls on all hosts"),
        )),
        _ => Ok(()),
    }
}

/// An interceptor that accepts only the fleet's agents.
pub(crate) fn require_agent(request: Request<()>) -> Result<Request<()>, Status> {
    let request = require_authenticated(request)?;
    match Principal::of(&request) {
        Principal::Anyone | Principal::Plaintext | Principal::Host(_) => Ok(request),
        other => Err(Status::permission_denied(format!(
            "only agents may make this call, and the caller is {other}"
        ))),
    }
}

/// An interceptor that accepts any authenticated caller, and attaches its [`Principal`] to the
/// request.
pub(crate) fn require_authenticated(mut request: Request<()>) -> Result<Request<()>, Status> {
    let Some(RemoteEnd { tcp, auth, .. }) = request.extensions().get::<RemoteEnd>().cloned() else {
        return Err(Status::internal("the call has no connection information"));
    };
    let principal = auth.principal();
    if let Principal::Unauthenticated(why) = &principal {
        return Err(unauthenticated(why));
    }
    request.extensions_mut().insert(tcp);
    request.extensions_mut().insert(principal);
    Ok(request)
}

fn unauthenticated(why: &str) -> Status {
    let hint = match why.ends_with(roles::UNLISTED) {
        true => {
            "ask an admin to add you to `people` on each host. In a fleet from setup: `deployinator people add NAME --role viewer`"
        }
        false => api::AUTHENTICATION_HINT,
    };
    api::refusal::unauthenticated(format!("this agent cannot authenticate the caller: {why}"), hint)
}
