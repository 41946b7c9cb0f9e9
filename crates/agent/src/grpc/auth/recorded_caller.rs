//! Derives the caller to record in events and the audit trail, from the connection alone.

use model::{HostId, fleet::Caller};
use tonic::codegen::http::Extensions;

use super::{
    audit::Subject,
    principal::{Principal, RemoteEnd},
};

/// The caller of a request with these extensions. `host` names a caller on this machine.
pub(crate) fn of(extensions: &Extensions, host: Option<&HostId>) -> Subject {
    let (principal, end) = (Principal::from_extensions(extensions), extensions.get::<RemoteEnd>());
    let address = end.and_then(|end| end.tcp.remote_addr).map(|address| address.ip().to_canonical());
    let caller = match (&principal, address) {
        (Principal::Person(person), _) => Caller::new(person.known_by, &person.name),
        (Principal::Host(host), _) => Caller::agent(host),
        (_, Some(address)) if !address.is_loopback() => Caller::at(address),
        _ => host.map_or_else(|| Caller::new("loopback", "localhost"), Caller::on),
    };
    Subject { caller, identity: principal.identity(), key: end.and_then(|end| end.presented.key()) }
}
