//! Mutually authenticated TLS 1.3 connections.
//!
//! A key's owner is established in one of two ways:
//!
//! - A CA-signed certificate names the owner (see [`Name`]). [`Authority`] provides a built-in CA.
//! - The owner proves its identity to a [`Notary`] once, and the key is recorded.
//!
//! Servers use [`accept`], and clients use a [`Connector`].
//!
//! Guarantees: no request is sent to a server with an untrusted certificate. A client with an
//! untrusted certificate can still receive an error response, with the reason from
//! [`ClientCertificate::identity`].
//!
//! Out of scope: authorization, which the agent handles.

mod accept;
mod authority;
mod book;
mod connect;
mod credentials;
mod expiry;
mod files;
mod handshake;
mod introduction;
mod key;
mod name;
mod presented;
mod public_key;
#[cfg(test)]
mod tests;
mod trust;
mod wire;

pub use accept::{ClientCertificate, Identity, accept};
pub use authority::{Address, Authority, AuthorityError, IssuedCertificate};
pub use book::{BanSource, Book, Entry, KeyringExcerpt, wall_time};
pub use connect::{ConnectError, Connector, certified_key_at, key_at};
pub use credentials::{Credentials, Renewal, SelfSignedKey, Sources};
pub use expiry::{CA_WARNING_PERIOD, Expiries, Expiry, Stage, WARNING_PERIOD};
pub use files::{FilesError, ca_warning, check_ca};
pub use introduction::{Binding, Notary, NotaryFuture, Proof, audience};
pub use key::Purpose;
pub use name::{InvalidName, Kind, Name};
pub use presented::presented_expiry;
pub use public_key::PublicKey;
pub use trust::{CertificateTime, TrustError};
pub use wire::{Peer, Wire};
