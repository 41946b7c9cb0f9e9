//! Edits of the record. Those of `setup` are requests, which the planner carries out.

pub(crate) mod fleet_file;
pub(crate) mod from_file;
pub(crate) mod site_request;

use model::{HostId, ServiceName};

use crate::record::{
    FleetRecord, HostRecord,
    files::{self, ConfigFiles, FLEET_FILE},
};

impl FleetRecord {
    /// Without a `text`, the file is removed.
    pub fn set_file(&mut self, hosts: &[HostId], name: &str, text: Option<&str>) {
        self.edit_files(hosts, |files| {
            files.0.remove(name);
            files.0.extend(text.map(|text| (name.to_owned(), text.to_owned())));
        });
    }

    /// Removes the copies that earlier releases made of a service's part of the file `name`, as
    /// `NAME-SERVICE.toml`. Call it before that file is removed, or replaced with `new`.
    ///
    /// A copy must still equal its part of `source`, or of the file on some host. Any other may be
    /// the user's own work, so it stays, and gets one of the returned warnings.
    pub fn remove_copies(
        &mut self,
        hosts: &[HostId],
        name: &str,
        (source, new): (Option<&str>, Option<&str>),
    ) -> Vec<String> {
        let on_hosts =
            self.expanded_hosts().into_iter().filter_map(|mut host| host.files.0.remove(name));
        let versions = ConfigFiles(
            on_hosts.chain(source.map(str::to_owned)).map(|text| (text.clone(), text)).collect(),
        );

        let mut warnings = Vec::new();
        for host in hosts {
            for service in self.services_of(host) {
                let copy = format!("{}-{service}.toml", name.trim_end_matches(".toml"));
                let Some(text) = self.files_of(host).0.remove(&copy) else { continue };
                let is_left_out =
                    new.is_some_and(|new| !files::services_of(new).contains(&service.to_string()));
                if is_left_out || !files::is_attachment(&copy) {
                    continue;
                }
                if versions.part_of(&service).0.values().any(|part| *part == text) {
                    self.set_file(std::slice::from_ref(host), &copy, None);
                } else {
                    warnings.push(format!(
                        "{host} keeps {copy}, which may be an edited copy of {name}. Unless you need it: `deployinator hosts configure {copy} --remove --host {host}`"
                    ));
                }
            }
        }
        warnings
    }

    pub fn remove_person(&mut self, hosts: &[HostId], name: &HostId) {
        self.edit_files(hosts, |files| {
            files.0.remove(&files::person_file(name));
            if let Some(text) = files.0.get_mut(FLEET_FILE) {
                *text = text.replace(&files::first_admin_line(name), "");
            }
        });
    }

    pub fn remove_from(&mut self, hosts: &[HostId], services: &[ServiceName]) {
        self.edit_files(hosts, |files| {
            let mut others = files.service_names();
            others.retain(|name| !services.contains(name));
            *files = files.clone().with_only(&others);
        });
    }

    /// Drops a service that has no hosts left, with its site. Its directives go only with its data.
    pub fn remove_service(&mut self, name: &ServiceName, deletes_data: bool) {
        let Some(service) = self.services.get_mut(name).filter(|it| it.hosts.is_empty()) else {
            return;
        };
        service.remove();
        service.site.iter_mut().for_each(|site| site.fronts.clear());
        if deletes_data {
            self.services.remove(name);
        }
    }

    fn edit_files(&mut self, names: &[HostId], edit: impl Fn(&mut ConfigFiles)) {
        let mut hosts: Vec<HostRecord> = self.expanded_hosts();
        hosts.retain(|host| names.contains(&host.name));
        hosts.iter_mut().for_each(|host| edit(&mut host.files));
        self.set_hosts(hosts);
    }
}
