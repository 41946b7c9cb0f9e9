//! A framework's project on the user's machine, and the commands that deploy it.

use std::{
    env, fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use tests::poll_until;
use tokio::process::Child;

use super::{docker, printed};
use crate::{
    https::{DOMAIN, Internet},
    workstation::Workstation,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lab/scenarios/frameworks");
const ORDERS: &str = "https://shop.example.com/orders";
/// Without a limit, a release that cannot start keeps a push waiting for ten minutes.
const PUSH_OPTIONS: &str = "--wait --timeout 5m";

pub(crate) struct Framework {
    pub(crate) name: &'static str,
    /// The folder in which `download.sh` has generated the project.
    generated: Option<&'static str>,
    /// The scripts that create the project, or complete it.
    scripts: &'static [&'static str],
    /// The framework's own build command.
    build: Option<&'static str>,
    /// The variable that the project reads its secret key from.
    secret: &'static str,
    /// The file with the text of `/orders`.
    page: &'static str,
    /// A command after which the application still starts, but its pages give 500.
    breakage: &'static str,
    is_image: bool,
}

pub(crate) const DJANGO: Framework = Framework {
    name: "Django",
    generated: None,
    scripts: &["django.sh"],
    build: None,
    secret: "SECRET_KEY",
    page: "orders/views.py",
    breakage: "sed -i 's/{count}/{cuont}/' orders/views.py",
    is_image: false,
};

pub(crate) const FASTAPI: Framework = Framework {
    name: "FastAPI",
    scripts: &["fastapi.sh"],
    page: "main.py",
    breakage: "sed -i 's/FROM orders/FROM missing/' main.py",
    ..DJANGO
};

pub(crate) const EXPRESS: Framework = Framework {
    name: "Express",
    generated: Some("express"),
    scripts: &["express.sh"],
    page: "routes/orders.js",
    breakage: "sed -i 's/{count}/{cuont}/' routes/orders.js",
    ..DJANGO
};

pub(crate) const IMAGE: Framework = Framework {
    name: "Express in an image",
    scripts: &["express.sh", "image.sh"],
    is_image: true,
    ..EXPRESS
};

pub(crate) const NEXTJS: Framework = Framework {
    name: "Next.js",
    generated: Some("nextjs"),
    scripts: &["nextjs.sh"],
    build: Some("node_modules/.bin/next build"),
    page: "app/orders.js",
    breakage: "sed -i 's/{count}/{cuont}/' app/orders.js",
    ..DJANGO
};

pub(crate) const RAILS: Framework = Framework {
    name: "Rails",
    scripts: &["rails.sh"],
    secret: "SECRET_KEY_BASE",
    page: "app/controllers/orders_controller.rb",
    // Rails's own `/up` runs no controller of the application, so only a wider fault shows there.
    breakage: "echo 'Rails.application.config.middleware.use(Rack::Config) { raise \"broken\" }' \
               > config/initializers/broken.rb",
    ..DJANGO
};

pub(crate) struct Project<'a> {
    user: &'a Workstation,
    framework: &'static Framework,
    internet: Internet,
    /// The output of `init`.
    advice: String,
    _docker: Option<Child>,
}

impl<'a> Project<'a> {
    /// Boots the hosts, creates the project, and runs `init` and the installation that it prints.
    pub(crate) async fn create(
        user: &'a mut Workstation,
        framework: &'static Framework,
        hosts: usize,
    ) -> Result<Self> {
        let tools: PathBuf = env::var("LAB_FRAMEWORKS")
            .context("LAB_FRAMEWORKS is not set: run this with `cargo lab`")?
            .into();
        for _ in 0..hosts {
            let host = user.boot_from(Some(tools.join("root")), "env").await?;
            user.trust(host)?;
        }
        let user = &*user;
        let internet = Internet::start(user, 0).await?;
        install_tools(user, &tools)?;
        let docker = if framework.is_image { Some(docker::start(user).await?) } else { None };

        let create = match framework.generated {
            Some(folder) => format!("cp -a tools/downloads/{folder} shop\n"),
            None => "mkdir shop\n".to_owned(),
        };
        user.run_script(&create, 0).await?;
        for script in framework.scripts {
            let run = format!("cp '{SCRIPTS}/{script}' ~; debian ../{script}\n");
            user.run_script(&run, 0).await?;
        }
        let advice = user.run_script("deployinator init\n", 0).await?;
        let project = Self { user, framework, internet, advice, _docker: docker };
        if let Some(install) = printed::command(&project.advice, "pip install") {
            fs::write(user.home.join("install"), &install)?;
            project.run("cat ~/install; echo; debian sh -e ../install").await?;
        }
        Ok(project)
    }

    /// Runs the rest of the README's commands. The manifest gains only lines that were printed.
    pub(crate) async fn deploy(&self) -> Result<()> {
        for key in ["persistent", "data", "probe"] {
            if let Some(line) = printed::manifest_line(&self.advice, key) {
                self.set_manifest_line(&line)?;
            }
        }
        self.set_up().await?;
        if let Some(line) = printed::manifest_line(&self.push(0).await?, "probe") {
            self.set_manifest_line(&line)?;
            self.push(0).await?;
        }
        Ok(())
    }

    /// Sets up the hosts and the secret.
    pub(crate) async fn set_up(&self) -> Result<()> {
        let hosts: Vec<_> =
            self.user.hosts.iter().map(|host| format!("h{}", host.number)).collect();
        let hosts = hosts.join(" ");
        self.run("cat deployinator.toml").await?;
        self.run(&format!("deployinator setup {hosts} --domain {DOMAIN} --install")).await?;
        let secret = format!("{}={}\n", self.framework.secret, "0123456789".repeat(6));
        fs::write(self.user.home.join("prod.env"), secret)?;
        self.run("deployinator secrets import ~/prod.env").await?;
        if let Some(set) = printed::command(&self.advice, "deployinator secrets set") {
            self.run(&set).await?;
        }
        Ok(())
    }

    /// Builds and pushes the project, and checks the exit code.
    pub(crate) async fn push(&self, code: i32) -> Result<String> {
        let source = self.build().await?;
        self.user.run_script(&format!("deployinator push {source} {PUSH_OPTIONS}\n"), code).await
    }

    /// Builds the project, and returns the argument for `push`.
    pub(crate) async fn build(&self) -> Result<String> {
        if let Some(build) = self.framework.build {
            self.run(&format!("debian {build}")).await?;
        }
        if !self.framework.is_image {
            return Ok(".".to_owned());
        }
        let printed = |words| printed::command(&self.advice, words).context(words);
        self.run(&printed("docker build")?).await?;
        let push = printed("deployinator push")?;
        Ok(push.split(' ').nth(2).context("the printed push has no source")?.to_owned())
    }

    /// Runs a command in the project's folder. It must succeed.
    pub(crate) async fn run(&self, command: &str) -> Result<String> {
        self.user.run_script(&format!("{command}\n"), 0).await
    }

    /// Changes one line of the code.
    pub(crate) async fn set_version(&self, version: u32) -> Result<()> {
        let page = self.framework.page;
        self.run(&format!("sed -i 's/version [0-9]*,/version {version},/' {page}")).await.map(drop)
    }

    pub(super) async fn break_pages(&self) -> Result<()> {
        self.run(self.framework.breakage).await.map(drop)
    }

    pub(super) fn place_order(&self) -> Result<()> {
        let response = self.internet.post(ORDERS)?;
        ensure!(response.ends_with(" 200"), "the order was refused: {response}");
        Ok(())
    }

    /// Waits until the site shows this version and number of orders over HTTPS.
    pub(crate) async fn wait_for_page(&self, version: u32, orders: u32) -> Result<()> {
        let expected = format!("version {version}, orders: {orders} 200");
        let shows = async || self.internet.get(ORDERS).ok().filter(|page| *page == expected);
        let result = poll_until(&format!("the site says {expected}"), shows).await;
        if result.is_err() {
            self.run("deployinator logs --tail 20").await?;
        }
        result.map(drop).with_context(|| format!("the site says {:?}", self.internet.get(ORDERS)))
    }

    fn set_manifest_line(&self, line: &str) -> Result<()> {
        // The placeholders stand for a path that only the user knows.
        let line = line.replace("/PAGE", "/orders").replace("/ROUTE", "/orders");
        println!("# in deployinator.toml: {line}");
        let file = self.user.home.join("shop/deployinator.toml");
        Ok(fs::write(&file, printed::with_line(&fs::read_to_string(&file)?, &line))?)
    }
}

/// Puts the commands `debian` and `docker` on the user's path.
fn install_tools(user: &Workstation, tools: &Path) -> Result<()> {
    symlink(tools, user.home.join("tools"))?;
    fs::copy(format!("{SCRIPTS}/debian.sh"), user.home.join("debian"))?;
    let docker = user.home.join("docker");
    fs::write(&docker, "#!/bin/sh\nexec debian docker \"$@\"\n")?;
    Ok(fs::set_permissions(docker, fs::Permissions::from_mode(0o755))?)
}
