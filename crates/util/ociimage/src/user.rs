//! Finds the ids of an image's user in its `/etc/passwd` and `/etc/group`.

use std::path::Path;

use crate::{Error, Files, invalid};

/// The highest user or group id in a container.
pub const MAX_ID: u32 = 65_535;
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The ids inside the container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// The supplementary groups.
    pub groups: Vec<u32>,
}

impl User {
    /// Resolves a Dockerfile's `USER`, by the rules of the OCI image specification.
    pub fn find(spec: &str, files: &impl Files) -> Result<Self, Error> {
        let (user, group) = spec.split_once(':').unwrap_or((spec, ""));
        let user = if user.is_empty() { "0" } else { user };
        let passwd = read(files, "/etc/passwd")?;
        let groups = read(files, "/etc/group")?;
        let (uid, account) = find_id(&passwd, user, "/etc/passwd")?;
        let mut ids = Self { uid, gid: 0, groups: Vec::new() };
        if !group.is_empty() {
            ids.gid = find_id(&groups, group, "/etc/group")?.0;
        } else if let Some([name, _, _, gid]) = account {
            ids.gid = gid.parse().unwrap_or_default();
            let memberships =
                records(&groups).filter(|[.., members]| members.split(',').any(|it| it == name));
            ids.groups = memberships
                .filter_map(|[_, _, gid, _]| gid.parse().ok())
                .filter(|gid| *gid <= MAX_ID)
                .collect();
        }
        if ids.uid.max(ids.gid) > MAX_ID {
            return invalid(format!("its USER {spec:?} has an id above {MAX_ID}; use a lower one"));
        }
        Ok(ids)
    }
}

fn read(files: &impl Files, path: &str) -> Result<String, Error> {
    let bytes = files.read(Path::new(path), MAX_FILE_BYTES).map_err(Error::io(Path::new(path)))?;
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
}

/// The first four fields of each line.
fn records(text: &str) -> impl Iterator<Item = [&str; 4]> {
    text.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let mut fields = line.trim().split(':');
        std::array::from_fn(|_| fields.next().unwrap_or_default())
    })
}

/// Looks up a name or a numeric id. A numeric id is valid even if the file has no record for it.
fn find_id<'a>(
    text: &'a str,
    wanted: &str,
    file: &str,
) -> Result<(u32, Option<[&'a str; 4]>), Error> {
    let number = wanted.parse::<u32>().ok();
    let record = records(text)
        .find(|[name, _, id, _]| number.map_or(*name == wanted, |it| id.parse() == Ok(it)));
    match number.or_else(|| record?[2].parse().ok()) {
        Some(id) => Ok((id, record)),
        None => invalid(format!("its USER names {wanted:?}, which is not in the image's {file}")),
    }
}
