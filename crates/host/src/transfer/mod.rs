//! Saves persistent folders as a tar archive, and replaces them with those of an archive.
//!
//! An archive's entries are named `SERVICE/FOLDER/...`, as in the state directory's `data`. The
//! agent may be root, so below a folder it opens one name at a time, and never follows a link.
//! Everything here does blocking I/O.
//!
//! Out of scope: stopping the services.

mod checksum;
mod copy;
mod folder;
mod layout;
mod pack;
mod restore;
#[cfg(test)]
mod tests;
mod unpack;

pub(crate) use self::restore::{finish_swaps, restored_folder};
pub use self::{
    copy::LocalCopy,
    folder::{DiskProblem, Folder, distinct, folders_with_partners},
    pack::{END_MARKER, Omissions, measure, pack},
    restore::Restore,
};

const BLOCK_BYTES: u64 = 512;
