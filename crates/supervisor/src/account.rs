//! Resolves the user and group that a program runs as, and checks their file permissions.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    unistd::{Gid, Group, Uid, User, getegid, geteuid},
};
use ports::supervisor::Account;

/// An error from resolving or switching to an account.
#[derive(Debug, thiserror::Error)]
pub enum AccountError {
    #[error("there is no user {name} on this host; create it, or change service.NAME.user")]
    NoUser { name: String },
    #[error("there is no group {name} on this host; create it, or change service.NAME.group")]
    NoGroup { name: String },
    #[error("only an agent that runs as root can run a service as {name}; this one runs as {own}")]
    NotRoot {
        /// The requested account.
        name: String,
        /// The agent's uid and gid.
        own: String,
    },
    /// The user or group database could not be read.
    #[error("look up {name}")]
    LookUp { name: String, source: io::Error },
}

/// An account, with the home directory and shell from its passwd entry, if it has one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    pub account: Account,
    pub home: Option<PathBuf>,
    pub shell: Option<PathBuf>,
}

/// Resolves `user` and `group`, each a name or a numeric id. The group defaults to the user's
/// primary group, and the user to the current one. Returns `None` if neither is given.
///
/// # Errors
/// The user or group does not exist, or this process cannot switch to it.
pub fn resolve(user: Option<&str>, group: Option<&str>) -> Result<Option<Login>, AccountError> {
    if user.is_none() && group.is_none() {
        return Ok(None);
    }
    let own = geteuid();
    let found = match user {
        Some(name) => find(name, User::from_name, |number| User::from_uid(Uid::from_raw(number)))?,
        None => {
            find(&own.to_string(), User::from_name, |number| User::from_uid(Uid::from_raw(number)))?
        }
    };
    let uid = match (&found, user) {
        (Some(found), _) => found.uid.as_raw(),
        (None, Some(name)) => {
            // A numeric uid needs no passwd entry, but then the group must be given.
            let number = name.parse().ok().filter(|_| group.is_some());
            number.ok_or_else(|| AccountError::NoUser { name: name.to_owned() })?
        }
        (None, None) => own.as_raw(),
    };
    let gid = match (group, &found) {
        (Some(name), _) => {
            let found =
                find(name, Group::from_name, |number| Group::from_gid(Gid::from_raw(number)))?;
            let number = found.map(|found| found.gid.as_raw()).or_else(|| name.parse().ok());
            number.ok_or_else(|| AccountError::NoGroup { name: name.to_owned() })?
        }
        (None, Some(found)) => found.gid.as_raw(),
        (None, None) => getegid().as_raw(),
    };
    let name = found.as_ref().map_or_else(|| uid.to_string(), |found| found.name.clone());
    let account = Account { user: name, uid, gid };
    check_can_run_as(&account)?;
    let (home, shell) = found.map_or((None, None), |found| (Some(found.dir), Some(found.shell)));
    Ok(Some(Login { account, home, shell }))
}

fn find<T>(
    name: &str,
    by_name: impl FnOnce(&str) -> Result<Option<T>, Errno>,
    by_number: impl FnOnce(u32) -> Result<Option<T>, Errno>,
) -> Result<Option<T>, AccountError> {
    let found = match name.parse() {
        Ok(number) => by_number(number),
        Err(_) => by_name(name),
    };
    found.map_err(|source| AccountError::LookUp { name: name.to_owned(), source: source.into() })
}

/// Whether this process already runs as `account`.
#[must_use]
pub fn is_own(account: &Account) -> bool {
    account.uid == geteuid().as_raw() && account.gid == getegid().as_raw()
}

/// Checks that this process can run programs as `account`.
///
/// # Errors
/// `account` is not the current account, and this process is not root.
pub(crate) fn check_can_run_as(account: &Account) -> Result<(), AccountError> {
    if geteuid().is_root() || is_own(account) {
        return Ok(());
    }
    let name = format!("{} ({}:{})", account.user, account.uid, account.gid);
    Err(AccountError::NotRoot { name, own: format!("{}:{}", geteuid(), getegid()) })
}

/// Describes the first component of `path` whose mode bits deny `account` execute permission, if
/// any.
#[must_use]
pub fn access_problem(account: &Account, path: &Path) -> Option<String> {
    if account.uid == 0 {
        return None;
    }
    let path = fs::canonicalize(path).ok()?;
    let mut ancestors: Vec<&Path> = path.ancestors().collect();
    ancestors.reverse();
    ancestors.into_iter().find_map(|ancestor| {
        let metadata = fs::metadata(ancestor).ok().filter(|_| !has_acl(ancestor))?;
        let bits = if metadata.uid() == account.uid {
            0o100
        } else if metadata.gid() == account.gid {
            0o010
        } else {
            0o001
        };
        let mode = metadata.permissions().mode() & 0o7777;
        (mode & bits == 0).then(|| {
            let user = &account.user;
            let uid = account.uid;
            let gid = account.gid;
            let verb = if metadata.is_dir() { "enter" } else { "run" };
            let ancestor = ancestor.display();
            let owner = metadata.uid();
            let group = metadata.gid();
            format!("user {user} ({uid}:{gid}) may not {verb} {ancestor}, which has mode {mode:o} and belongs to {owner}:{group}")
        })
    })
}

/// Whether the file has a POSIX ACL, in which case its mode bits are not conclusive.
fn has_acl(path: &Path) -> bool {
    rustix::fs::getxattr(path, "system.posix_acl_access", &mut [0; 4096]).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_no_account_and_own_account() {
        assert_eq!(resolve(None, None).unwrap(), None);
        let uid = geteuid().to_string();
        let gid = getegid().to_string();
        let own = resolve(Some(&uid), Some(&gid)).unwrap().unwrap().account;
        assert!(is_own(&own));
        assert_eq!(resolve(None, Some(&gid)).unwrap().unwrap().account, own);
    }

    #[test]
    fn unknown_user_or_group_is_reported() {
        let error = resolve(Some("no-such-user"), None).unwrap_err().to_string();
        assert!(error.starts_with("there is no user no-such-user on this host"), "{error}");
        let error = resolve(None, Some("no-such-group")).unwrap_err().to_string();
        assert!(error.starts_with("there is no group no-such-group on this host"), "{error}");
        let error = resolve(Some("3999999999"), None).unwrap_err().to_string();
        assert!(error.starts_with("there is no user 3999999999"), "its group is unknown: {error}");
    }

    #[test]
    fn switching_user_requires_root() {
        let other = Account { user: "other".to_owned(), uid: geteuid().as_raw() + 1, gid: 1 };
        match check_can_run_as(&other) {
            Ok(()) => assert!(geteuid().is_root()),
            Err(error) => {
                assert!(!geteuid().is_root());
                assert!(error.to_string().contains("runs as root"), "{error}");
            }
        }
    }

    #[test]
    fn inaccessible_path_is_reported_with_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let set = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        };
        let program = dir.path().join("serve");
        fs::write(&program, "").unwrap();
        let other = Account { user: "www".to_owned(), uid: 3_999_999_999, gid: 3_999_999_999 };
        set(dir.path(), 0o711);
        set(&program, 0o644);
        let problem = access_problem(&other, &program).unwrap();
        let path = fs::canonicalize(&program).unwrap();
        assert!(
            problem.contains(&format!("may not run {}, which has mode 644", path.display())),
            "{problem}"
        );
        set(&program, 0o755);
        assert_eq!(access_problem(&other, &program), None);
        set(dir.path(), 0o700);
        let problem = access_problem(&other, &program).unwrap();
        assert!(problem.contains("may not enter") && problem.contains("mode 700"), "{problem}");
        let owner = Account { user: "me".to_owned(), uid: geteuid().as_raw(), gid: 1 };
        assert_eq!(access_problem(&owner, &program), None);
    }
}
