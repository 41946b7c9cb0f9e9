//! Connections whose ends know each other: TLS 1.3, a certificate at both.
//!
//! What a key is trusted for is found out in one of two ways. Either a CA has signed a certificate that names its owner: see [`Name`], and
//! [`Authority`] for those who have no CA. Or its owner proves who it is to a [`Notary`], once, and the key is remembered.
//! Agents take connections with [`accept`], and everybody makes them with a [`Connector`].
//!
//! Promise: a server whose certificate does not do is never spoken to. A caller whose certificate does not do can still be answered, with the
//! reason that [`Shown::identity`] gives.
//!
//! Absent on purpose: what each may do. That is the agent's to say.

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
#[cfg(test)]
mod tests;
mod trust;
mod wire;

pub use accept::{Identity, Shown, accept};
pub use authority::{Address, Authority, AuthorityError, Issued};
pub use book::{Book, Entry, Excerpt, wall_time};
pub use connect::{ConnectError, Connector, key_at};
pub use credentials::{Credentials, OwnKey, Renewal, Sources};
pub use expiry::{Expiries, Expiry, WARNING_PERIOD};
pub use files::{FilesError, ca_warning, check_ca};
pub use introduction::{Answer, Binding, Notary, Proof, audience};
pub use key::Purpose;
pub use name::{InvalidName, Kind, Name};
pub use trust::{Distrust, Moment};
pub use wire::{Peer, Wire};
