//! Finds the services of a directory release that list the same persistent folder, but cannot use
//! the same files. Works out the steps after which they do.
//!
//! Such services share a folder if they have the same account, and only one of them had the folder
//! at their start. So the steps give them one account, and rename the other folders. They delete
//! and merge nothing. The services stop first, because a running program could confuse the files
//! that it has open with those that appear under their names.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::BTreeSet,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use config::{Definition, Programs, Settings};
use model::{Release, ServiceName};
use supervisor::account;

use super::ledger_of;
use crate::data::{self, Data};

/// The leader cuts longer notices, which must not happen in the middle of a command.
const MAX_NOTICE_CHARS: usize = 1000;

/// Warns of the folders that will be separate after a push. The warning is printed after the host's
/// name.
#[must_use]
pub fn warning(settings: &Settings, service: &ServiceName, release: &Release) -> Option<String> {
    let repair = Repair::find(settings, service, release, true)?;
    repair.is_reported_by(service).then(|| {
        format!(
            "keeps {} apart, so each gets its own folder {}. Once this push has ended, {}",
            repair.services(),
            repair.folder.display(),
            repair.advice()
        )
    })
}

/// Names the folders that are separate now. The notice is printed after the host's name.
#[must_use]
pub fn notice(settings: &Settings, service: &ServiceName, release: &Release) -> Option<String> {
    let repair = Repair::find(settings, service, release, false)?;
    let problem = format!(
        "does not give {} the same persistent folder {}",
        repair.services(),
        repair.folder.display()
    );
    let text = format!("{problem}. To fix that, {}", repair.advice());
    repair.is_reported_by(service).then(|| match text.chars().count() > MAX_NOTICE_CHARS {
        true => format!("{problem}. A dry run of your next push prints the steps that fix that"),
        false => text,
    })
}

/// Why the service cannot start, if one of the folders belongs to another account.
pub(super) fn obstacle(
    settings: &Settings,
    service: &ServiceName,
    release: &Release,
) -> Option<String> {
    let repair = Repair::find(settings, service, release, false)?;
    let own = repair.members.iter().find(|member| member.name == service)?;
    let folder = own.folders.iter().find(|folder| !own.can_use(&own.path(folder)))?;
    // A service cannot be stopped during its rollout.
    Some(format!(
        "its folder {} belongs to another account. End a restart that waits for it with `deployinator abort {service}`. Then {}",
        folder.display(),
        repair.advice()
    ))
}

/// A service of this host that lists persistent folders.
struct Member<'a> {
    name: &'a ServiceName,
    programs: &'a Programs,
    uid: u32,
    has_port: bool,
    folders: Vec<PathBuf>,
    data: Data<'a>,
}

impl<'a> Member<'a> {
    fn read(settings: &'a Settings, name: &'a ServiceName, release: &Release) -> Option<Self> {
        let state = &settings.agent.state_dir;
        let service = settings.services.get(name)?;
        let definition = Definition::of(release, name, &BTreeSet::new()).ok()?;
        definition.persistent.first()?;

        // The manifest can name a service of another application. After an image, the agent changes
        // the owners itself.
        let ledger = ledger_of(state, name);
        let is_apart = ledger.front_release().is_some_and(|current| {
            let names = current.application().zip(release.application());
            current.id.is_image() || names.is_some_and(|(theirs, ours)| theirs != ours)
        });
        if is_apart {
            return None;
        }

        let programs = &service.programs;
        let login = account::resolve(programs.user.as_deref(), programs.group.as_deref()).ok()?;
        Some(Self {
            name,
            programs,
            uid: login.map_or(rustix::process::geteuid().as_raw(), |login| login.account.uid),
            has_port: definition.port.or(service.port()).is_some(),
            folders: definition.persistent,
            data: Data::of(state, name),
        })
    }

    fn path(&self, folder: &Path) -> PathBuf {
        self.data.locate(&self.folders, folder)
    }

    fn can_use(&self, path: &Path) -> bool {
        let Ok(metadata) = path.metadata() else { return true };
        self.uid == 0 || metadata.uid() == self.uid || metadata.mode() & 0o022 != 0
    }

    fn shares_with(&self, other: &Self) -> bool {
        self.folders.iter().any(|folder| other.folders.contains(folder))
    }

    fn user(&self) -> &str {
        self.programs.user.as_deref().unwrap_or("root")
    }
}

/// The steps for the services that share folders with each other on this host.
struct Repair<'a> {
    /// The first one keeps its account, and the others get it.
    members: Vec<Member<'a>>,
    /// The first folder that they do not share, and the service whose copy stays in use.
    folder: PathBuf,
    keeper: &'a ServiceName,
    /// The services that get another account or folder.
    affected: BTreeSet<&'a ServiceName>,
    /// The commands for a root shell.
    commands: Vec<String>,
    /// `setup` manages this host's configuration.
    is_managed: bool,
}

impl<'a> Repair<'a> {
    /// With `is_pushed`, this includes the folders that the release is about to create.
    fn find(
        settings: &'a Settings,
        service: &ServiceName,
        release: &'a Release,
        is_pushed: bool,
    ) -> Option<Self> {
        let members = group(settings, service, release)?;
        let first = members.first()?;
        let mut affected = BTreeSet::new();
        let mut commands = Vec::new();
        let mut problem = None;

        let folders: BTreeSet<_> = members.iter().flat_map(|member| &member.folders).collect();
        for folder in folders {
            let mut users: Vec<_> = members.iter().collect();
            users.retain(|user| {
                user.folders.contains(folder) && (is_pushed || user.path(folder).exists())
            });
            let Some(keeper) = choose_keeper(&users, folder, first.uid) else { continue };
            let kept = keeper.path(folder);
            let owner = kept.metadata().map_or(keeper.uid, |metadata| metadata.uid());

            for user in &users {
                let path = user.path(folder);
                let is_separate = match path.canonicalize() {
                    Ok(real) => kept.canonicalize().ok() != Some(real),
                    Err(_) => user.name != keeper.name && user.uid != owner,
                };
                if is_separate {
                    commands.push(format!("mv -T {} {}", quote(&path), quote(&free_name(&path))));
                }
                if is_separate || !user.can_use(&path) {
                    affected.insert(user.name);
                    if users.len() > 1 {
                        problem.get_or_insert((folder.clone(), keeper.name));
                    }
                }
            }
            if owner != first.uid {
                let group = first.programs.group.as_deref().unwrap_or_default();
                let account = format!("{}:{group}", first.user());
                // The slash makes chown follow a link to another disk.
                let path = kept.join("");
                commands.push(format!("chown -R {} {}", quote(Path::new(&account)), quote(&path)));
                affected.insert(keeper.name);
            }
        }

        let (folder, keeper) = problem?;
        let others = members.iter().filter(|member| member.uid != first.uid);
        affected.extend(others.map(|member| member.name));
        let is_managed = settings.agent.state_dir.join(crate::sites::FILE).exists();
        Some(Self { members, folder, keeper, affected, commands, is_managed })
    }

    /// Only one of the services reports the steps, so that they are printed once.
    fn is_reported_by(&self, service: &ServiceName) -> bool {
        self.affected.first() == Some(&service)
    }

    fn services(&self) -> String {
        let users = self.members.iter().filter(|member| member.folders.contains(&self.folder));
        users.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" and ")
    }

    fn advice(&self) -> String {
        let first = &self.members[0];
        let user = first.user();
        let stop = |name| format!("`deployinator stop {name} --reason sharing --yes --wait`");
        let mut steps: Vec<String> = self.affected.iter().map(stop).collect();
        for Member { name, .. } in self.members.iter().filter(|member| member.uid != first.uid) {
            steps.push(match self.is_managed {
                true => format!("`deployinator setup --service {name} --user {user}`"),
                false => format!(
                    "set user = \"{user}\" for {name} in the hosts' files, NixOS or Terraform, and apply that"
                ),
            });
        }
        if !self.commands.is_empty() {
            steps.push(format!("as root on each such host, `{}`", self.commands.join(" && ")));
        }
        steps
            .extend(self.affected.iter().map(|name| format!("`deployinator start {name} --wait`")));
        format!("share the files of {}: {}", self.keeper, steps.join("; "))
    }
}

/// `service` and, transitively, the services that list one of its folders. The first one has the
/// account for all. That choice ignores the disk, so that all hosts agree, and avoids root.
fn group<'a>(
    settings: &'a Settings,
    service: &ServiceName,
    release: &'a Release,
) -> Option<Vec<Member<'a>>> {
    let mut names: Vec<_> = release
        .services()
        .filter(|other| other.persistent().is_some())
        .map(|other| &other.name)
        .collect();
    names.retain(|name| settings.services.contains_key(*name));
    if release.id.is_image() || names.len() < 2 {
        return None;
    }

    let mut others: Vec<_> =
        names.iter().filter_map(|name| Member::read(settings, name, release)).collect();
    let mut members = vec![others.remove(others.iter().position(|other| other.name == service)?)];
    while let Some(index) =
        others.iter().position(|other| members.iter().any(|member| member.shares_with(other)))
    {
        members.push(others.remove(index));
    }
    members.sort_by_key(|member| {
        (member.uid == 0, !member.has_port, names.iter().position(|name| *name == member.name))
    });
    Some(members)
}

/// The service whose copy of the folder stays in use. One with files goes first, and of several,
/// one that serves visitors.
fn choose_keeper<'m, 'a>(
    users: &[&'m Member<'a>],
    folder: &Path,
    uid: u32,
) -> Option<&'m Member<'a>> {
    users.iter().copied().min_by_key(|user| {
        let path = user.path(folder);
        let has_files = path.exists() && data::has_more_than_placeholders(&path);
        let is_usable = path.metadata().is_ok_and(|metadata| metadata.uid() == uid);
        Reverse((has_files, has_files && user.has_port, !has_files && is_usable))
    })
}

/// An unused name beside the folder. `status` lists the data there until the user deletes it.
fn free_name(path: &Path) -> PathBuf {
    let mut name = path.with_added_extension("old");
    while name.symlink_metadata().is_ok() {
        name.add_extension("old");
    }
    name
}

/// A folder's name comes from a release, and ends up in a root shell.
pub(crate) fn quote(path: &Path) -> String {
    shlex::try_quote(&path.to_string_lossy()).map_or_else(|_| "''".to_owned(), Cow::into_owned)
}
