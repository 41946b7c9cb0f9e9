//! Derives the caller to record in events and the audit trail, from the connection alone.

use model::{HostId, fleet::Caller};
use tonic::codegen::http::Extensions;

use super::{
    audit::Subject,
    principal::{Principal, RemoteEnd},
};

/// The caller of a request with these extensions. `host` is this host's id, under which an unnamed
/// local caller is recorded.
pub(crate) fn from_extensions(extensions: &Extensions, host: Option<&HostId>) -> Subject {
    let principal = Principal::from_extensions(extensions);
    let remote = extensions.get::<RemoteEnd>();
    let address =
        remote.and_then(|remote| remote.tcp.remote_addr).map(|address| address.ip().to_canonical());
    let caller = match (&principal, address) {
        (Principal::Person(person), _) => Caller::new(person.auth_method, &person.name),
        (Principal::Host(host), _) => Caller::agent(host),
        (_, Some(address)) if !address.is_loopback() => Caller::from_address(address),
        _ => host.map_or_else(|| Caller::new("loopback", "localhost"), Caller::loopback),
    };
    Subject {
        caller,
        identity: principal.identity(),
        key: remote.and_then(|remote| remote.auth.key()),
    }
}
