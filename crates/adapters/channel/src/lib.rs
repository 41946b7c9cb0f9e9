//! Reads channels from files and web servers, and downloads archives from web servers. A channel is
//! a location where CI writes a [`Pointer`] to the release to deploy.
//!
//! The leader polls a channel, and records the result in the replicated log with the content's
//! `fingerprint`. The same content is therefore pushed only once, even across leader changes and
//! restarts. A later push or rollback by an operator stays in effect until CI writes new content.
//!
//! Out of scope: S3 (see the crate `aws`), and acting on a pointer (see `model::fleet::channel`).

mod archive;
mod file;
mod http;
mod pointer;
mod redirects;

pub use archive::ArchiveBody;
pub use file::File;
pub use http::{Http, POINTER_TIMEOUT};
pub use pointer::{InvalidPointer, Pointer, fingerprint};
pub use redirects::Redirects;
