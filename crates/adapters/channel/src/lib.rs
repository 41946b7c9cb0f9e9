//! Channels in files and on web servers, archives on web servers, and the format of a channel's pointer.
//!
//! The leader reads a channel. What it found becomes one entry of the log, with a hash of the text (`mark`), so the
//! same text is pushed once, also when the leader changes or the fleet restarts. An operator's later push or roll back
//! is left alone until CI writes something new.
//!
//! Absent on purpose: S3, which is in the crate `aws`; and the decision what to do with a pointer
//! (`model::fleet::channel`).

mod archive;
mod file;
mod http;
mod pointer;
mod redirects;

pub use archive::Arriving;
pub use file::File;
pub use http::Http;
pub use pointer::{Pointer, Unfit, mark};
pub use redirects::Redirects;
