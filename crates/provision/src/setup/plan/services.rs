//! Adds the services named with `--service` to a host's files.

use api::Failure;
use model::ServiceName;
use toml::Value;

use super::{Host, Planner};
use crate::{
    files::{self, CONFIG_DIR, ConfigFiles},
    options::Setup,
};

impl Planner<'_> {
    pub(super) fn add_services(
        &self,
        host: &Host,
        files: &mut ConfigFiles,
        warnings: &mut Vec<String>,
    ) -> Result<(), Failure> {
        for name in &self.args.service {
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
        let services = if self.args.service.is_empty() {
            self.https.service.as_slice()
        } else {
            &self.args.service
        };
        for name in services.iter().filter(|name| is_named && declared.contains(name.as_str())) {
            for (option, keys, requested) in self.options() {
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
        let Setup { port, probe, user, .. } = self.args;
        let value = |keys: &[&str]| files.value(&[&["service", name.as_str()], keys].concat());
        // On a new host, a user-provided file that sets no account supplements the generated
        // service file.
        let is_partial = host.is_new()
            && host.facts.files.value(&["service", name.as_str()]).is_some()
            && value(&["user"]).is_none();
        if value(&[]).is_none() || is_partial {
            // A domain's balancer checks the port anyway, so a TCP probe would only override the
            // release's better one.
            let default = self.args.https.domains.is_empty().then_some(files::Probe::Tcp);
            let probe = probe.as_deref().map(files::Probe::Http).or(default);
            let generated =
                || files::service(name, user.as_deref().unwrap_or(name.as_str()), *port, probe);
            files
                .0
                .entry(files::service_file(name))
                .or_insert_with(|| self.copy_service(name).unwrap_or_else(generated));
        }
        if files.value(&["service", name.as_str()]).is_none() {
            let text = format!("{CONFIG_DIR}/{} does not define {name}", files::service_file(name));
            return Err(host.refusal(&text, "correct or delete that file"));
        }
        Ok(())
    }

    /// The text of a service file that copies the settings of the oldest host with the service.
    /// `--port`, `--probe` and `--user` override those settings.
    fn copy_service(&self, name: &ServiceName) -> Option<String> {
        let existing = self.hosts.iter().filter(|host| !host.is_new());
        let mut files = existing
            .map(|host| host.facts.files.shared())
            .find(|files| files.services().contains(name.as_str()))?;
        let Setup { port, probe, user, .. } = self.args;
        let differs = |(_, keys, requested): (_, &[&str], Value)| {
            files.value(&[&["service", name.as_str()], keys].concat()) != Some(requested)
        };
        if self.options().any(differs) {
            // Files are merged in name order, and "~" sorts last, so these values win.
            files
                .0
                .insert("~".into(), files::options(name, user.as_deref(), *port, probe.as_deref()));
        }
        Some(files.service_text(name))
    }

    /// The options that were given, each with its key below `service.NAME` and its value.
    fn options(&self) -> impl Iterator<Item = (&'static str, &'static [&'static str], Value)> {
        let Setup { port, probe, user, .. } = self.args;
        let options: [(_, &'static [&'static str], Option<Value>); 3] = [
            ("--port", &["port"], port.map(|port| i64::from(port).into())),
            ("--probe", &["probe", "path"], probe.as_deref().map(Value::from)),
            ("--user", &["user"], user.as_deref().map(Value::from)),
        ];
        options.into_iter().filter_map(|(option, keys, value)| Some((option, keys, value?)))
    }
}
