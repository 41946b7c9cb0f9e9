//! The agent's gRPC services: the public API, what agents say to each other, and the gate in front of Raft.

pub(crate) mod auth;
mod backend;
pub(crate) mod internal;
pub(crate) mod listener;
pub(crate) mod public;

use std::net::SocketAddr;

use api::limits::Limited;
use api::v1::{agent_server::AgentServer, deployinator_server::DeployinatorServer, peer_server::PeerServer};
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;
use tonic::{Status, codegen::http::Extensions, service::interceptor::InterceptedService, transport::Server};

pub(crate) use self::{
    backend::Backend,
    listener::{
        accept::{bind_local, lower_open_files, raise_open_files},
        connection::Reception,
        handshake_limits::HandshakeLimits,
    },
    public::status_cache::StatusCache,
};

/// Longest request to the services that need no identity.
const OPEN_LIMIT_BYTES: usize = 16 << 10;

/// Why the agent does not listen.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ListenError {
    /// The address is taken, or is not this machine's.
    #[error("listen on {address}; is another agent running there?")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
}

/// Takes the address; nothing is answered yet.
///
/// # Errors
/// It is taken, or is not this machine's.
pub(crate) fn bind(address: SocketAddr) -> Result<TcpListener, ListenError> {
    listener::accept::bind(address).map_err(|source| ListenError::Bind { address, source })
}

fn note_oversized(call: api::Call, extensions: &Extensions, refusal: &Status) {
    auth::recorded_caller::of(extensions, None).note(
        call.rules().name,
        None,
        None,
        &format!("refused: {}", refusal.message()),
    );
}

/// What is told of the services: health is one of them.
fn reflected() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(api::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Answers until it is stopped, and then until what was asked has been answered.
///
/// # Errors
/// The listener failed.
pub(crate) async fn serve(
    listener: TcpListener,
    local: Option<UnixListener>,
    backend: Backend,
    reception: Reception,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_serving::<DeployinatorServer<public::dispatch::Dispatcher>>().await;
    // Python's `grpcio-reflection` and older tools ask the first version of the protocol, all others the last.
    let reflection = reflected().build_v1().expect("the descriptors were made by the compiler");
    let older_reflection = reflected().build_v1alpha().expect("the descriptors were made by the compiler");
    let peer = PeerServer::new(internal::raft::Gate::new(backend.clone()))
        .max_decoding_message_size(api::PEER_LIMIT_BYTES)
        .max_encoding_message_size(api::PEER_LIMIT_BYTES);
    let agents = AgentServer::new(internal::service::InternalService::new(backend.clone()))
        .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES)
        .max_encoding_message_size(api::MESSAGE_LIMIT_BYTES);
    let public = DeployinatorServer::new(public::dispatch::Dispatcher::new(backend))
        .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES)
        .max_encoding_message_size(api::MESSAGE_LIMIT_BYTES);
    Server::builder()
        .http2_keepalive_interval(Some(std::time::Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(std::time::Duration::from_secs(5)))
        .add_service(health_service.max_decoding_message_size(OPEN_LIMIT_BYTES))
        .add_service(reflection.max_decoding_message_size(OPEN_LIMIT_BYTES))
        .add_service(older_reflection.max_decoding_message_size(OPEN_LIMIT_BYTES))
        .add_service(InterceptedService::new(peer, auth::principal::hosts))
        .add_service(InterceptedService::new(agents, auth::principal::hosts))
        .add_service(InterceptedService::new(Limited::new(public, note_oversized), auth::principal::known))
        .serve_with_incoming_shutdown(
            listener::accept::accept(listener, local, reception),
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

    use super::reflected;

    #[tokio::test]
    async fn both_versions_of_reflection_list_the_api_and_its_health() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let server = Server::builder()
            .add_service(reflected().build_v1().unwrap())
            .add_service(reflected().build_v1alpha().unwrap())
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();

        macro_rules! listed {
            ($version:ident) => {{
                use $version::{
                    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
                    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
                };
                let list = Some(MessageRequest::ListServices(String::new()));
                let request = ServerReflectionRequest { message_request: list, ..Default::default() };
                let mut client = ServerReflectionClient::new(channel.clone());
                let mut answers = client.server_reflection_info(once(request)).await.unwrap().into_inner();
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
