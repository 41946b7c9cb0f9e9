//! POSIX access control lists (`acl(5)`), in the format of Linux's extended attribute.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use rustix::{fs::XattrFlags, io::Errno};

pub(crate) const XATTR: &str = "system.posix_acl_access";
const VERSION: u32 = 2;
const MAX_BYTES: usize = 64 << 10;
const NO_ID: u32 = u32::MAX;
const USER: u16 = 2;
const OWNER: (u16, u32) = (1, NO_ID);
const GROUP: (u16, u32) = (4, NO_ID);
const MASK: (u16, u32) = (16, NO_ID);
const OTHERS: (u16, u32) = (32, NO_ID);

/// Permission bits, keyed by entry tag and user or group id. The kernel requires the entries in
/// this key order.
pub(crate) struct Acl(BTreeMap<(u16, u32), u8>);

impl Acl {
    /// Gives `users` the owner's permissions.
    pub(crate) fn shared(owner: u8, others: u8, users: &[u32]) -> Self {
        let base = [(OWNER, owner), (GROUP, others), (MASK, owner), (OTHERS, others)];
        Self(users.iter().map(|user| ((USER, *user), owner)).chain(base).collect())
    }

    fn read(path: &Path) -> io::Result<Self> {
        let mut bytes = vec![0; MAX_BYTES];
        let length = match rustix::fs::getxattr(path, XATTR, &mut bytes[..]) {
            Err(Errno::NODATA | Errno::OPNOTSUPP) => {
                let mode = path.metadata()?.mode();
                let classes = [(OWNER, 6), (GROUP, 3), (MASK, 3), (OTHERS, 0)];
                return Ok(Self(
                    classes.map(|(class, shift)| (class, (mode >> shift & 7) as u8)).into(),
                ));
            }
            length => length?,
        };
        let entry = |&[tag, _, permissions, _, id @ ..]: &[u8; 8]| {
            ((tag.into(), u32::from_le_bytes(id)), permissions)
        };
        Ok(Self(bytes.get(4..length).unwrap_or_default().as_chunks().0.iter().map(entry).collect()))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        for ((tag, id), permissions) in &self.0 {
            bytes.extend(tag.to_le_bytes());
            bytes.extend(u16::from(*permissions).to_le_bytes());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }
}

/// The users that the ACL of a directory denies all access.
pub(crate) fn denied(path: &Path) -> io::Result<BTreeSet<u32>> {
    let entries = Acl::read(path)?.0.into_iter();
    Ok(entries
        .filter_map(|((tag, id), permissions)| (tag == USER && permissions == 0).then_some(id))
        .collect())
}

/// Replaces the set of users that are denied access to a directory. Keeps any access that an
/// operator has granted.
///
/// # Errors
/// The ACL cannot be changed, or the file system does not support ACLs.
pub fn deny(path: &Path, users: &BTreeSet<u32>) -> io::Result<()> {
    let mut acl = Acl::read(path)?;
    let before = acl.encode();
    acl.0.retain(|(tag, _), permissions| *tag != USER || *permissions != 0);
    for user in users {
        acl.0.entry((USER, *user)).or_insert(0);
    }
    let after = acl.encode();
    if after != before {
        rustix::fs::setxattr(path, XATTR, &after, XattrFlags::empty())?;
    }
    Ok(())
}
