//! Channels in files and on web servers, archives on web servers, and the format of a channel's pointer.
//!
//! The leader polls a channel, and logs the result with a hash of the content (`mark`). The same content is therefore
//! pushed only once, even across leader changes and restarts. A later push or rollback by an operator stays in effect
//! until CI writes new content.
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
pub use pointer::{InvalidPointer, Pointer, mark};
pub use redirects::Redirects;
