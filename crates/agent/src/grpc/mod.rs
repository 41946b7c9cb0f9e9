//! The agent's gRPC services: the public API, the agent-to-agent API, and the gate in front of
//! Raft.

pub(crate) mod auth;
mod backend;
pub(crate) mod internal;
pub(crate) mod listener;
pub(crate) mod public;

use std::net::SocketAddr;

use api::limits::Limited;
use api::v1::{
    agent_server::AgentServer, deployinator_server::DeployinatorServer, peer_server::PeerServer,
    reachability_server::ReachabilityServer, transfer_server::TransferServer,
};
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;
use tonic::{
    Status, codegen::http::Extensions, service::interceptor::InterceptedService, transport::Server,
};

use self::internal::reachability::ReachabilityService;
pub(crate) use self::{
    backend::Backend,
    listener::{
        accept::{bind_local, lower_open_files, raise_open_files},
        connection::Acceptor,
        handshake_limits::HandshakeLimits,
    },
    public::status_cache::StatusCache,
};

/// The size limit of a witness request; enough for hundreds of SSH keys.
const WITNESS_LIMIT_BYTES: usize = 256 << 10;
/// The largest request to the services that require no authentication.
const UNAUTHENTICATED_LIMIT_BYTES: usize = 16 << 10;
/// Bounds the unread data of one request. With the window of OpenSSH, a restore over a slow route
/// is as fast as a copy over SSH.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// Large enough for a command's unread input to fill a whole stream window with one-byte messages.
/// Each such message uses
/// 8 bytes of the stream window, but h2 counts 248 bytes of overhead for it against a budget
/// derived from this window; see [`api::CONNECTION_WINDOW_BYTES`]. The window is no larger, because
/// it also limits a caller's buffered data.
const CONNECTION_WINDOW_BYTES: u32 = 64 * STREAM_WINDOW_BYTES;

/// The agent cannot listen on its address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    /// The address is in use, or does not belong to this machine.
    #[error(
        "cannot listen on {address}; is another agent running there, or has this host lost that address?"
    )]
    Bind { address: SocketAddr, source: std::io::Error },
}

/// Binds the address. Calls are not handled until [`serve`] runs.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, ListenError> {
    listener::accept::bind(address).map_err(|source| ListenError::Bind { address, source })
}

fn audit_oversized(call: api::Call, extensions: &Extensions, refusal: &Status) {
    auth::recorded_caller::from_extensions(extensions, None).write_line(
        call.rules().name,
        None,
        None,
        &format!("refused: {}", refusal.message()),
    );
}

/// The reflection service, which also describes the health service.
fn reflection_builder() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(api::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Serves until `stop` is cancelled, then finishes the calls in progress.
pub(crate) async fn serve(
    listener: TcpListener,
    local: Option<UnixListener>,
    backend: Backend,
    acceptor: Acceptor,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<DeployinatorServer<public::dispatch::Dispatcher>>().await;
    // Python's `grpcio-reflection` and older tools use v1alpha of the protocol; all others use v1.
    let reflection = reflection_builder().build_v1().expect("generated descriptors are valid");
    let alpha_reflection =
        reflection_builder().build_v1alpha().expect("generated descriptors are valid");
    let peer = PeerServer::new(internal::raft::Gate::new(backend.clone()))
        .max_decoding_message_size(api::PEER_LIMIT_BYTES)
        .max_encoding_message_size(api::PEER_LIMIT_BYTES);
    let agents = AgentServer::new(internal::service::InternalService::new(backend.clone()))
        .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES)
        .max_encoding_message_size(api::MESSAGE_LIMIT_BYTES);
    let transfers =
        TransferServer::new(internal::transfer::TransferService(backend.handle.clone()));
    let reachability = ReachabilityServer::new(ReachabilityService::new(backend.handle.clone()))
        .max_decoding_message_size(WITNESS_LIMIT_BYTES);
    let public = DeployinatorServer::new(public::dispatch::Dispatcher::new(backend))
        .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES)
        .max_encoding_message_size(api::RESPONSE_LIMIT_BYTES);
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_keepalive_interval(Some(listener::liveness::PING_INTERVAL))
        // `listener::liveness` closes the connections that do not answer.
        .http2_keepalive_timeout(Some(api::NO_PING_TIMEOUT))
        .add_service(health_service.max_decoding_message_size(UNAUTHENTICATED_LIMIT_BYTES))
        .add_service(reflection.max_decoding_message_size(UNAUTHENTICATED_LIMIT_BYTES))
        .add_service(alpha_reflection.max_decoding_message_size(UNAUTHENTICATED_LIMIT_BYTES))
        .add_service(InterceptedService::new(peer, auth::principal::require_agent))
        .add_service(InterceptedService::new(agents, auth::principal::require_agent))
        .add_service(InterceptedService::new(reachability, auth::principal::require_agent))
        .add_service(InterceptedService::new(transfers, auth::principal::require_agent))
        .add_service(InterceptedService::new(
            Limited::new(public, audit_oversized),
            auth::principal::require_authenticated,
        ))
        .serve_with_incoming_shutdown(
            listener::accept::accept(listener, local, acceptor),
            stop.cancelled_owned(),
        )
        .await
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio_stream::{StreamExt as _, once, wrappers::TcpListenerStream};
    use tonic::transport::{Endpoint, Server};
    use tonic_reflection::pb::{v1, v1alpha};

    use super::reflection_builder;

    #[tokio::test]
    async fn both_versions_of_reflection_list_the_api_and_its_health() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let server = Server::builder()
            .add_service(reflection_builder().build_v1().unwrap())
            .add_service(reflection_builder().build_v1alpha().unwrap())
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();

        macro_rules! listed {
            ($version:ident) => {{
                use $version::{
                    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
                    server_reflection_request::MessageRequest,
                    server_reflection_response::MessageResponse,
                };
                let list = Some(MessageRequest::ListServices(String::new()));
                let request =
                    ServerReflectionRequest { message_request: list, ..Default::default() };
                let mut client = ServerReflectionClient::new(channel.clone());
                let mut answers =
                    client.server_reflection_info(once(request)).await.unwrap().into_inner();
                match answers.next().await.unwrap().unwrap().message_response {
                    Some(MessageResponse::ListServicesResponse(list)) => {
                        list.service.into_iter().map(|service| service.name).collect::<Vec<_>>()
                    }
                    other => panic!("{other:?}"),
                }
            }};
        }
        for names in [listed!(v1), listed!(v1alpha)] {
            for wanted in ["deployinator.v1.Deployinator", "grpc.health.v1.Health"] {
                assert!(names.iter().any(|name| name == wanted), "{wanted} is not in {names:?}");
            }
        }
    }
}
