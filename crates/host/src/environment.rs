//! What the programs of a service find in their environment.

use std::{collections::BTreeMap, path::Path};

use model::{HostId, ServiceName};

/// Where NixOS has what other systems have in `/usr/bin`.
const OF_NIXOS: &str = "/run/current-system/sw/bin";

/// Where programs are found, unless the configuration says otherwise.
fn path(of_nixos: &Path) -> String {
    let usual = "/usr/local/bin:/usr/bin:/bin";
    if of_nixos.is_dir() { format!("{usual}:{}", of_nixos.display()) } else { usual.to_owned() }
}

/// What a service, its migration and the program that probes it find in their environment, whichever the release.
pub(crate) fn of(host: &HostId, service: &ServiceName, mine: &config::Service) -> BTreeMap<String, String> {
    let mut environment = BTreeMap::from([("PATH".to_owned(), path(Path::new(OF_NIXOS)))]);
    environment.extend(mine.environment.clone());
    environment.extend(mine.port().map(|port| ("PORT".into(), port.to_string())));
    environment.insert("DEPLOYINATOR_SERVICE".into(), service.to_string());
    environment.insert("DEPLOYINATOR_HOST".into(), host.to_string());
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_finds_its_programs_on_nixos_too() {
        assert_eq!(path(Path::new("/no/such/folder")), "/usr/local/bin:/usr/bin:/bin");
        assert_eq!(path(Path::new("/proc")), "/usr/local/bin:/usr/bin:/bin:/proc");
    }
}
