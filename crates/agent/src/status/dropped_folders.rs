//! Warns if a push or a rollback stops listing a persistent folder that contains data. Hosts are
//! asked about their data only if the new release drops such a folder.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

use api::v1;
use config::Definition;
use futures_util::{StreamExt as _, stream};
use host::{data::Data, sharing::Sharing};
use model::{Release, ServiceName, secrets::list};
use tokio::time::{Instant, timeout_at};

use crate::cluster::link::{Link, VERSION};

/// Timeout for querying the hosts. A host that does not answer in time gets a warning, because it
/// may have data.
const TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENT_CALLS: usize = 32;

pub(crate) async fn warnings_for(
    link: &Link,
    service: &ServiceName,
    status: v1::ServiceStatus,
    release: &Release,
) -> Vec<String> {
    let names = |release: &Release| -> Vec<String> {
        let definition = Definition::of(release, service, &BTreeSet::new()).unwrap_or_default();
        definition.persistent.iter().map(|name| text(name)).collect()
    };
    let running = status.hosts.iter().filter_map(|host| host.current.clone());
    let current =
        running.chain(status.completed).chain(status.active.and_then(|active| active.target));
    let current: BTreeMap<String, v1::Release> = current.map(|it| (it.id.clone(), it)).collect();
    let current: Vec<Release> =
        current.into_values().filter_map(|it| Release::try_from(it).ok()).collect();
    let before: BTreeSet<String> = current.iter().flat_map(names).collect();
    let definition = Definition::of(release, service, &BTreeSet::new()).unwrap_or_default();
    let unshared = current
        .iter()
        .filter(|_| !definition.container)
        .find_map(|old| unshared_warning(service, old));
    let after = names(release);
    let dropped: Vec<&String> = before.iter().filter(|name| !after.contains(name)).collect();
    if dropped.is_empty() {
        return unshared.into_iter().collect();
    }
    let request = &v1::DroppedFoldersRequest {
        version: VERSION,
        cluster: link.cluster().to_string(),
        service: service.to_string(),
        before: before.iter().cloned().collect(),
        after,
    };
    let deadline = Instant::now() + TIMEOUT;
    let query_host = |host: v1::HostStatus| async move {
        let call = async {
            link.client(host.address.parse().ok()?).dropped_folders(request.clone()).await.ok()
        };
        let answer = timeout_at(deadline, call).await.ok().flatten();
        (host.host, answer.map(|answer| answer.into_inner().folders))
    };
    let answers: BTreeMap<_, _> = stream::iter(status.hosts)
        .map(query_host)
        .buffer_unordered(CONCURRENT_CALLS)
        .collect()
        .await;
    let mut hosts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (host, folders) in answers {
        let texts = match folders {
            Some(folders) => folders.iter().map(|folder| describe(service, folder)).collect(),
            None => vec![format!(
                "{service} no longer lists {} as persistent, and the host could not be checked for data. Any data stays in \
                 data/{service} in its state directory. To go on using it, keep the entry",
                list(&dropped)
            )],
        };
        texts.into_iter().for_each(|text| hosts.entry(text).or_default().push(host.clone()));
    }
    let is_writable = |name: &&&String| {
        definition.container
            || definition
                .writable
                .iter()
                .any(|folder| host::data::overlaps(folder, Path::new(name)))
    };
    let writable_warnings = dropped.iter().filter(is_writable).filter(|_| !hosts.is_empty()).map(|name| {
        if definition.container {
            return format!("with container = {{}}, {service} loses what it writes to {name} at each start");
        }
        format!(
            "{name} of {service} becomes writable, so each release starts without its files. Hosts keep what is \
             written there, in data/{service}/.deployinator-writable"
        )
    });
    hosts
        .iter()
        .map(|(text, hosts)| format!("{}: {text}", list(hosts)))
        .chain(writable_warnings)
        .chain(unshared)
        .collect()
}

fn unshared_warning(service: &ServiceName, old: &Release) -> Option<String> {
    let sharing = Sharing::of(old);
    let (folder, other) = sharing.partners(service).into_iter().next()?;
    Some(format!(
        "without container = {{}}, {service} returns to the persistent folder {} that it had before sharing one with \
         {other}. The shared data stays with the service that had it first",
        folder.display()
    ))
}

fn describe(service: &ServiceName, folder: &v1::DroppedFolder) -> String {
    let v1::DroppedFolder { name, path, successor, successor_exists } = folder;
    let quote = |path: &str| format!("'{}'", path.replace('\'', r"'\''"));
    let alternative = match successor {
        Some(new) if *successor_exists => {
            format!(
                ". The release uses {new}, which exists too; folders are never merged, so copy the files that it needs"
            )
        }
        Some(new) => format!(
            "; or, to rename it, first run this on these hosts: `ln -sT {} {}`. Once the release has started, copy the files instead",
            quote(path),
            quote(new)
        ),
        None => String::new(),
    };
    format!(
        "{service} will no longer see the data of its persistent folder {name}, which stays in {path}. To go on using it, \
         keep {name} under persistent{alternative}"
    )
}

/// Lists the dropped folders that have data on this host. Performs blocking I/O.
pub(crate) fn list_local(
    state: &Path,
    service: &ServiceName,
    request: &v1::DroppedFoldersRequest,
) -> v1::DroppedFoldersResponse {
    let paths = |names: &[String]| names.iter().map(PathBuf::from).collect::<Vec<_>>();
    let own_data = Data::of(state, service);
    let dropped = [own_data.shared(), own_data]
        .map(|data| data.dropped(&paths(&request.before), &paths(&request.after)));
    let folders = dropped.into_iter().flatten().map(|folder| v1::DroppedFolder {
        name: text(&folder.name),
        path: text(&folder.path),
        successor_exists: folder.successor.as_deref().is_some_and(Path::exists),
        successor: folder.successor.as_deref().map(text),
    });
    v1::DroppedFoldersResponse { folders: folders.collect() }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}
