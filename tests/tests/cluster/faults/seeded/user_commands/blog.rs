//! A second application on the first host. Its two services share a folder, and come and go.

use std::{collections::BTreeSet, fs, os::unix::process::CommandExt as _, process::Command};

use anyhow::{Result, ensure};
use rustix::process::{Signal, geteuid};
use tests::poll_until;

use super::User;

/// Each service, with a folder that only it uses.
const SERVICES: [(&str, &str); 2] = [("blog", "drafts"), ("mailer", "outbox")];
const SHARED: &str = "photos";
/// Precedes the services in the host's configuration.
const HEADING: &str = "\n# The blog\n";
/// The account of a third application, which is only declared. It needs root.
const WIKI_UID: u32 = 61002;

#[derive(Default)]
pub(super) struct Blog {
    declared: BTreeSet<&'static str>,
    /// The services whose data the user has not deleted.
    with_data: BTreeSet<&'static str>,
}

impl User {
    pub(super) async fn change_blog(&mut self) -> Result<()> {
        if self.blog.with_data.is_empty() || self.rng.once_in(3) {
            self.push_blog().await
        } else {
            self.remove_from_blog().await
        }
    }

    pub(super) async fn push_blog(&mut self) -> Result<()> {
        self.blog.declared = SERVICES.map(|(service, _)| service).into();
        self.blog.with_data = self.blog.declared.clone();
        self.declare_blog().await?;

        let is_persistent = self.rng.once_in(2);
        let mut manifest = "version = 1\nname = 'blog'\n".to_owned();
        for (service, own) in SERVICES {
            manifest += &format!("[service.{service}]\ncommand = ['sleep', '10000']\n");
            manifest += &if is_persistent {
                format!("persistent = ['{SHARED}', '{own}']\n")
            } else {
                format!("persistent = ['{SHARED}']\nwritable = ['{own}']\n")
            };
        }
        self.counter += 1;
        let name = format!("blog{}", self.counter);
        let source = self.fixture.dir().join(&name);
        fs::create_dir(&source)?;
        fs::write(source.join("NAME"), &name)?;
        fs::write(source.join("deployinator.toml"), manifest)?;
        let policy = source.with_extension("toml");
        fs::write(&policy, "soak = '200ms'")?;
        self.run(&format!("push {} --policy {} --wait", source.display(), policy.display()), 0)
            .await?;

        for (service, own) in SERVICES {
            let root = self.fixture.fleet.agents[0].state.join("current").join(service);
            poll_until("the current link leads to the new release", async || {
                fs::read_to_string(root.join("NAME")).ok().filter(|current| *current == name)
            })
            .await?;
            self.uploads.write_persistent(self.folder(0, SHARED), &root)?;
            if is_persistent {
                self.uploads.write_persistent(self.folder(0, own), &root)?;
            } else {
                self.uploads.write_writable(self.folder(0, own), &root)?;
            }
        }
        Ok(())
    }

    /// Removes one service or both. They may have been removed before.
    async fn remove_from_blog(&mut self) -> Result<()> {
        let removed = self.rng.pick(&[&SERVICES[..1], &SERVICES[1..], &SERVICES[..]]);
        let names: Vec<&str> = removed.iter().map(|(service, _)| *service).collect();
        self.blog.declared.retain(|service| !names.contains(service));
        self.declare_blog().await?;

        let command = format!("remove {} --yes", names.join(" "));
        if self.rng.once_in(2) {
            return self.run(&command, 0).await.map(drop);
        }
        let output = self.run(&format!("{command} --delete-data"), 0).await?;
        for (service, own) in removed {
            self.blog.with_data.remove(service);
            ensure!(self.uploads.forget(&self.folder(0, own)) == 0, "{own} is kept: {output}");
        }
        if self.blog.with_data.is_empty() {
            let kept = self.uploads.forget(&self.folder(0, SHARED));
            ensure!(kept == 0 || output.contains(SHARED), "{SHARED} is kept silently: {output}");
        }
        Ok(())
    }

    /// Checks that the blog's data is closed to another application, also after a removal.
    pub(super) fn check_isolation(&self) -> Result<()> {
        if !geteuid().is_root() {
            return Ok(());
        }
        for service in &self.blog.with_data {
            let folder = self.fixture.fleet.agents[0].state.join("data").join(service);
            let list_as = |uid| Command::new("ls").arg(&folder).uid(uid).gid(uid).output();
            ensure!(!list_as(WIKI_UID)?.status.success(), "{} is open", folder.display());
            ensure!(
                list_as(WIKI_UID + 1)?.status.success(),
                "{} is closed to an account that runs no service",
                folder.display()
            );
        }
        Ok(())
    }

    /// Updates the host's configuration, and waits until the fleet knows.
    async fn declare_blog(&self) -> Result<()> {
        let file = &self.fixture.fleet.agents[0].config;
        let mut text = fs::read_to_string(file)?;
        text.truncate(text.find(HEADING).unwrap_or(text.len()));
        text += HEADING;
        if geteuid().is_root() {
            text += &format!("[service.wiki]\nuser = '{WIKI_UID}'\ngroup = '{WIKI_UID}'\n");
        }
        for service in &self.blog.declared {
            text += &format!("[service.{service}]\n");
        }
        fs::write(file, text)?;
        self.fixture.fleet.signal(0, Signal::HUP)?;

        poll_until("the host declares its services", async || {
            let status = self.fixture.fleet.status_of(0).await.ok()?;
            let is_current = SERVICES.iter().all(|(name, _)| {
                let host = status.service(name).and_then(|service| service.host("h1"));
                host.is_some() == self.blog.declared.contains(name)
            });
            is_current.then_some(())
        })
        .await
    }
}
