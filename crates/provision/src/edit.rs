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
