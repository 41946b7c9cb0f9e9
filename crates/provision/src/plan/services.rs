//! Adds the services of `--service`, or of a fleet file, to a host's files.

use std::net::IpAddr;

use api::Failure;
use model::ServiceName;
use toml::Value;

use super::{Host, Planner};
use crate::{
    edit::fleet_file::settings,
    inspect::network::is_public,
    options::Setup,
    record::{
        files::{self, CONFIG_DIR, ConfigFiles},
        is_withheld,
    },
};

impl Planner {
    pub(super) fn named_services(&self, host: &Host) -> Vec<ServiceName> {
        match &self.file {
            Some(file) => file.services_of(&host.name()),
            None => self.args.service.clone(),
        }
    }

    /// Whether this run adds the named services to the host.
    pub(super) fn gets_services(&self, host: &Host) -> bool {
        host.is_new() || self.file.is_some() || self.args.hosts.contains(&host.ssh)
    }

    /// Whether the options or the fleet file add the service to a host.
    pub(super) fn is_named(&self, name: &ServiceName) -> bool {
        let mut hosts = self.hosts.iter().filter(|host| self.gets_services(host));
        hosts.any(|host| self.named_services(host).contains(name))
    }

    pub(super) fn add_services(
        &self,
        host: &Host,
        files: &mut ConfigFiles,
        warnings: &mut Vec<String>,
    ) -> Result<(), Failure> {
        for name in &self.named_services(host) {
            self.add_service(host, name, files, warnings)?;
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
        warnings: &mut Vec<String>,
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
            let mut own = self.recorded_files(name);
            if self.stored().services[name].hosts.is_empty() {
                let is_public_host = files.address().is_some_and(|own| is_public(own.ip()));
                warnings.extend(drop_foreign_addresses(host, is_public_host, name, &mut own));
            }
            for (file, text) in own.0 {
                warnings.extend(add_file(files, name, &file, text));
            }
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

    /// The service's files in the record. `--port`, `--probe` and `--user` override them.
    fn recorded_files(&self, name: &ServiceName) -> ConfigFiles {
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
        own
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

/// Removes the addresses that belonged to the service's lost host. Returns a warning for each.
fn drop_foreign_addresses(
    host: &Host,
    is_public_host: bool,
    name: &ServiceName,
    own: &mut ConfigFiles,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for keys in [&["address"][..], &["balancer", "address"]] {
        let value = own.service_value(name, keys);
        let Some(ip) = value.and_then(|value| value.as_str()?.parse::<IpAddr>().ok()) else {
            continue;
        };
        if ip.is_loopback() || ip.is_unspecified() || host.facts.interface_of(ip).is_some() {
            continue;
        }
        let key = settings::key(&[&["service", name.as_str()], keys].concat());
        // The default is the agent's address, which would put a private socket on the internet.
        let stays_private = is_public_host && !is_public(ip);
        for text in own.0.values_mut() {
            settings::rewrite(text, |values| {
                if values.remove(&key).is_some() && stays_private {
                    values.insert(key.clone(), "127.0.0.1".into());
                }
            });
        }
        let effect = if stays_private { "becomes 127.0.0.1" } else { "is dropped" };
        warnings.push(format!("{} {effect}, because it lacks {ip}", settings::dotted(&key)));
    }
    warnings
}

/// Adds one of a service's files. If the host has a file of that name, both are merged, so that
/// `hosts configure` still finds all of these settings. Returns a warning.
fn add_file(
    files: &mut ConfigFiles,
    name: &ServiceName,
    file: &str,
    text: String,
) -> Option<String> {
    if is_withheld(&text) && files::is_generated(file) {
        return Some(format!(
            "{name} lacks its settings from {file} of its last host, which this machine has never seen"
        ));
    }
    let current = files.0.entry(file.to_owned()).or_insert_with(|| text.clone());
    if *current == text || file == files::service_file(name) {
        return None;
    }
    if is_withheld(&text) {
        // The caller refuses a host that needs such a file.
        *current = text;
        return None;
    }

    let others = crate::join(files::services_of(current));
    settings::add_missing(current, &text);
    (files::is_attachment(file) && !others.is_empty()).then(|| {
        format!("its {file} now has the settings of {name} and of {others}. Keep them all when you replace it")
    })
}
