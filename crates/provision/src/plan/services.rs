//! Adds the services of `--service`, or of a fleet file, to a host's files.

use api::Failure;
use model::ServiceName;
use toml::Value;

use super::{Host, Planner};
use crate::{
    edit::fleet_file::settings,
    options::Setup,
    record::files::{self, CONFIG_DIR, ConfigFiles},
};

impl Planner {
    pub(super) fn named_services(&self, host: &Host) -> Vec<ServiceName> {
        match &self.file {
            Some(file) => file.services_of(&host.name()),
            None => self.args.service.clone(),
        }
    }

    pub(super) fn add_services(
        &self,
        host: &Host,
        files: &mut ConfigFiles,
        warnings: &mut Vec<String>,
    ) -> Result<(), Failure> {
        for name in &self.named_services(host) {
            self.add_service(host, name, files)?;
        }
        let is_unnamed = |name: &String| {
            self.args.only && self.args.service.iter().all(|named| named.as_str() != name)
        };
        let kept: Vec<String> = files.services().into_iter().filter(is_unnamed).collect();
        if !kept.is_empty() {
            warnings.push(format!(
                "it keeps {}, because --only removes nothing from a host's own files",
                kept.join(", ")
            ));
        }
        Ok(())
    }

    /// Warnings about options that the host's files contradict.
    pub(super) fn ignored_options(&self, host: &Host, files: &ConfigFiles) -> Vec<String> {
        let is_named =
            host.is_new() || self.args.hosts.is_empty() || self.args.hosts.contains(&host.ssh);
        let declared = files.services();
        let mut warnings = Vec::new();
        let of_sites =
            self.sites.iter().map(|it| &it.service).filter(|_| self.args.service.is_empty());
        for name in self
            .args
            .service
            .iter()
            .chain(of_sites)
            .filter(|name| is_named && declared.contains(name.as_str()))
        {
            for (option, keys, requested) in self.options(name) {
                let path = [&["service", name.as_str()], keys].concat();
                if files.value(&path).as_ref() != Some(&requested) {
                    warnings.push(format!(
                        "{option} is ignored, because {name} is already configured; set {} in a file, and apply that \
                         with `deployinator hosts configure FILE --service {name}`",
                        path.join(".")
                    ));
                }
            }
        }
        warnings
    }

    fn add_service(
        &self,
        host: &Host,
        name: &ServiceName,
        files: &mut ConfigFiles,
    ) -> Result<(), Failure> {
        let Setup { probe, user, .. } = &self.args;
        let value = |keys: &[&str]| files.value(&[&["service", name.as_str()], keys].concat());
        // On a new host, a user-provided file that sets no account supplements the generated
        // service file.
        let is_partial = host.is_new()
            && host.facts.files.value(&["service", name.as_str()]).is_some()
            && value(&["user"]).is_none();
        let is_missing = value(&[]).is_none() || is_partial;
        if is_missing && self.stored().services.get(name).is_some_and(|it| !it.is_removed()) {
            self.add_recorded_service(name, files);
        } else if is_missing {
            // A domain's balancer checks the port anyway, so a TCP probe would only override the
            // release's better one.
            let default = self.args.https.domains.is_empty().then_some(files::Probe::Tcp);
            let probe = probe.as_deref().map(files::Probe::Http).or(default);
            let generated = || {
                files::service(
                    name,
                    user.as_deref().unwrap_or(name.as_str()),
                    self.port_of(name),
                    probe,
                )
            };
            files.0.entry(files::service_file(name)).or_insert_with(generated);
        }
        if files.value(&["service", name.as_str()]).is_none() {
            let text = format!("{CONFIG_DIR}/{} does not define {name}", files::service_file(name));
            return Err(host.refusal(&text, "correct or delete that file"));
        }
        Ok(())
    }

    /// Adds the service's files from the record. `--port`, `--probe` and `--user` override them.
    fn add_recorded_service(&self, name: &ServiceName, files: &mut ConfigFiles) {
        let mut own = self.stored().service_files(name);
        let has_site = self.stored().site(name).is_some();
        for (option, keys, value) in self.options(name) {
            if own.service_value(name, keys).as_ref() == Some(&value)
                || (option == "--port" && has_site)
            {
                continue;
            }
            let key = |keys: &[&str]| settings::key(&[&["service", name.as_str()], keys].concat());
            if let Some(mut last) = own.0.last_entry() {
                settings::rewrite(last.get_mut(), |values| {
                    values.insert(key(keys), value);
                    values.extend(
                        (option == "--probe").then(|| (key(&["probe", "kind"]), "http".into())),
                    );
                });
            }
        }

        for (mut file, text) in own.0 {
            // The host has a file of that name for its other services.
            while file != files::service_file(name)
                && files.0.get(&file).is_some_and(|other| *other != text)
            {
                file = format!("{}-{name}.toml", file.trim_end_matches(".toml"));
            }
            files.0.entry(file).or_insert(text);
        }
    }

    fn port_of(&self, name: &ServiceName) -> Option<u16> {
        self.args.port.filter(|_| self.request(name).is_some())
    }

    /// The options that were given, each with its key below `service.NAME` and its value.
    fn options(
        &self,
        name: &ServiceName,
    ) -> impl Iterator<Item = (&'static str, &'static [&'static str], Value)> {
        let Setup { probe, user, .. } = &self.args;
        let options: [(_, &'static [&'static str], Option<Value>); 3] = [
            ("--port", &["port"], self.port_of(name).map(|port| i64::from(port).into())),
            ("--probe", &["probe", "path"], probe.as_deref().map(Value::from)),
            ("--user", &["user"], user.as_deref().map(Value::from)),
        ];
        options.into_iter().filter_map(|(option, keys, value)| Some((option, keys, value?)))
    }
}
