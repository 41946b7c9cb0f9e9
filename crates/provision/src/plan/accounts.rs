//! Chooses the accounts of services.
//!
//! A service has an account of its own name. But a host lets two services share a persistent
//! folder only if they have the same account, so a new service takes that of its partner.

use api::Failure;
use model::ServiceName;
use toml::Value;

use super::{
    Edit, Host, Planner,
    applications::{Partner, defines, partners},
    edit::HostSetup,
};
use crate::{
    edit::fleet_file::settings,
    record::files::{self, ConfigFiles},
};

/// The keys that go with `user`: a numeric one needs the group, and the rule of `metadata` applies
/// to the whole account.
const ACCOUNT_KEYS: [&str; 2] = ["group", "metadata"];

impl Planner {
    /// Edits a host's files, which have all of their other settings.
    pub(super) fn assign_accounts(
        &self,
        host: &Host,
        files: &mut ConfigFiles,
        setup: &mut HostSetup,
    ) -> Result<(), Failure> {
        let requested = files.clone();
        for name in &requested.service_names() {
            if let Some(user) = &self.args.user {
                setup.notes.extend(self.apply_user_option(host, name, user, files)?);
            } else if self.is_new_service(name) && !self.has_stated_user(host, name, &requested) {
                setup.notes.extend(self.choose_account(host, name, &requested, files));
            }
        }
        Ok(())
    }

    /// Returns a line for the summary, unless the service keeps the account of its name.
    fn choose_account(
        &self,
        host: &Host,
        name: &ServiceName,
        requested: &ConfigFiles,
        files: &mut ConfigFiles,
    ) -> Option<String> {
        let mut group = self.sharing_group(name);
        group.retain(|member| !self.is_new_service(&member.name) || self.is_named(&member.name));
        let has_account = |member: &&Partner| {
            !self.is_new_service(&member.name)
                || self.has_stated_user(host, &member.name, requested)
        };
        let settled = group.iter().find(has_account);
        let leader = settled
            .or_else(|| group.iter().find(|member| self.has_former_account(&member.name)))
            .or(group.first())
            .filter(|leader| leader.name != *name && !self.has_former_account(name));

        let file = files::service_file(name);
        let Some(leader) = leader.map(|leader| &leader.name) else {
            let user = self.own_account(name);
            set_account(files, &file, name, &user, |_| None);
            return (user != name.as_str()).then(|| {
                format!("{name} runs as {user}, because another application has the account {name}")
            });
        };
        let value = |key: &str| self.setting(leader, key, requested);
        let user = match value("user") {
            _ if settled.is_none() => self.own_account(leader),
            Some(Value::String(user)) => user,
            _ => "root".to_owned(),
        };
        set_account(files, &file, name, &user, value);

        let folder = &group.iter().find(|member| member.name == *name)?.folder;
        Some(format!(
            "{name} gets the account of {leader}, to share the persistent folder {}",
            folder.display()
        ))
    }

    /// Lets `--user` give an existing service the account of another one of its application, so that
    /// they can share a folder. Any other account could only cut the service off from its data.
    fn apply_user_option(
        &self,
        host: &Host,
        name: &ServiceName,
        user: &str,
        files: &mut ConfigFiles,
    ) -> Result<Option<String>, Failure> {
        let is_selected = self.args.service.contains(name)
            && (self.args.hosts.is_empty() || self.args.hosts.contains(&host.ssh));
        let before = files.clone();
        let has_user = |service: &ServiceName| {
            self.setting(service, "user", &before).is_some_and(|value| value == user.into())
        };
        let manifest = self.manifest_of(name).unwrap_or_default();
        let is_partner = |other: &ServiceName| {
            defines(&manifest, other)
                && (self.belongs_to(other, &manifest) || self.application_of(other).is_none())
        };
        let mut services = self.stored().placed_services();
        let partner = services.find(|other| has_user(other) && is_partner(other));
        let Some(partner) = partner.filter(|_| is_selected && !has_user(name)) else {
            return Ok(None);
        };

        let sets_user = |file: &&String| before.only(file).service_value(name, &["user"]).is_some();
        let file = before.0.keys().rfind(sets_user).cloned();
        let file = file.unwrap_or_else(|| files::service_file(name));
        if files::is_attachment(&file) {
            let next = format!(
                "set user = {} for {name} in your copy of that file, and apply it: `deployinator hosts configure {file} --service {name}`",
                Value::from(user)
            );
            return Err(host.refusal(&format!("{file} sets the account of {name}"), &next));
        }
        set_account(files, &file, name, user, |key| self.setting(partner, key, &before));
        Ok(Some(format!(
            "{name} has the account of {partner} from its next start. If it still has a persistent folder of its own, \
             `deployinator status` prints the steps that remain"
        )))
    }

    /// Warns of the new services that share no account with a partner in the current folder's
    /// manifest, because the fleet's service of that name may be another application's.
    pub(super) fn foreign_partner_warnings(&self, plans: &[Edit]) -> Vec<String> {
        let manifest = &self.args.manifest;
        let account = |name: &ServiceName| {
            plans.iter().find_map(|plan| plan.settings.services.get(name)?.programs.user.as_ref())
        };
        let names = manifest.services.iter().map(|service| &service.name);
        let new = names.filter(|name| self.args.user.is_none() && self.is_new_service(name));
        let warnings = new.filter_map(|name| {
            let own = account(name)?;
            partners(manifest, name).into_iter().find_map(|Partner { name: other, folder }| {
                let user = account(&other)
                    .filter(|user| *user != own && !self.belongs_to(&other, manifest))?;
                let cause = match self.application_of(&other) {
                    Some(owner) => format!("belongs to the application {owner}"),
                    None => format!(
                        "may belong to another application. If it does not, run `deployinator setup --service {name} --user {user}` before the next push"
                    ),
                };
                Some(format!(
                    "{name} gets its own account and its own persistent folder {}, because the fleet's {other} {cause}",
                    folder.display()
                ))
            })
        });
        warnings.collect()
    }

    /// Whether the fleet file or one of the user's files chooses the account of a new service.
    fn has_stated_user(&self, host: &Host, name: &ServiceName, files: &ConfigFiles) -> bool {
        let others = files.filter(|file| file != files::service_file(name));
        [&others, &host.facts.files].iter().any(|set| set.service_value(name, &["user"]).is_some())
            || self.file.as_ref().is_some_and(|file| file.setting(name, "user").is_some())
    }

    /// A key of a service on this host, or else on the hosts that run it.
    fn setting(&self, name: &ServiceName, key: &str, files: &ConfigFiles) -> Option<Value> {
        if files.service_value(name, &[]).is_some() {
            return files.service_value(name, &[key]);
        }
        let stated = self.file.as_ref().and_then(|file| file.setting(name, key));
        stated.cloned().or_else(|| self.stored().service_files(name).service_value(name, &[key]))
    }

    /// The existing services that run as this account.
    fn users_of<'a>(&'a self, account: &'a str) -> impl Iterator<Item = &'a ServiceName> {
        self.stored().current_services().filter(move |name| {
            self.stored().service_files(name).service_value(name, &["user"]) == Some(account.into())
        })
    }

    /// Whether a host has kept the account of a removed service of this name. It may own data.
    fn has_former_account(&self, name: &ServiceName) -> bool {
        let mut accounts = self.hosts.iter().flat_map(|host| &host.facts.own_accounts);
        accounts.any(|account| account == name.as_str())
            && self.users_of(name.as_str()).next().is_none()
    }

    /// The service's name, with a number if another application has that account. That happens
    /// when a service is removed, and its partner stays.
    fn own_account(&self, name: &ServiceName) -> String {
        let manifest = self.manifest_of(name).unwrap_or_default();
        let is_foreign = |other: &ServiceName| {
            (self.application_of(other).is_some() || self.release_of(other).is_some())
                && !(defines(&manifest, other) && self.belongs_to(other, &manifest))
        };
        let mut account = name.to_string();
        let mut number = 1;
        while self.users_of(&account).any(is_foreign) {
            number += 1;
            account = format!("{name}-{number}");
        }
        account
    }
}

/// Sets the service's user in `file`, with those of the partner's [`ACCOUNT_KEYS`] that it lacks.
fn set_account(
    files: &mut ConfigFiles,
    file: &str,
    name: &ServiceName,
    user: &str,
    of_partner: impl Fn(&str) -> Option<Value>,
) {
    let missing =
        ACCOUNT_KEYS.into_iter().filter(|key| files.service_value(name, &[key]).is_none());
    let mut wanted: Vec<_> = missing.filter_map(|key| Some((key, of_partner(key)?))).collect();
    wanted.push(("user", user.into()));
    settings::rewrite(files.0.entry(file.to_owned()).or_default(), |values| {
        for (key, value) in wanted {
            values.insert(settings::key(&["service", name.as_str(), key]), value);
        }
    });
}
