//! Runs docs/examples/dockerfile.md. A script stands in for `docker`: it builds with buildah, and
//! saves an archive.

mod applications;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    process::{Child, Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use tests::{Visitors, code_block, code_blocks, poll_until};

use crate::{
    https::Internet,
    net,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const PAGE: &str = include_str!("../../../docs/examples/dockerfile.md");
const SMALL_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/lab/scenarios/small-root.sh");
const SITE: &str = "https://shop.example.com/";
const DOCKER: &str = r#"#!/bin/sh -e
buildah="buildah --root $HOME/images --runroot $HOME/images/run --storage-driver vfs"
case $1 in
    import) base=$($buildah from scratch); $buildah add --quiet "$base" "$2" /; $buildah commit --quiet --rm "$base" "$3" ;;
    build) shift; $buildah build --quiet --layers --pull-never --isolation chroot "$@" ;;
    save) rm -f ~/saved.tar; $buildah push --quiet "$3" "docker-archive:$HOME/saved.tar" >&2; cat ~/saved.tar ;;
esac
"#;

#[tokio::test(flavor = "multi_thread")]
async fn dockerfile_example_deploys_and_fails_no_request() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        let user = &*user;
        let internet = Internet::start(user, 0).await?;
        let _database = Database::start(user).await?;
        write_project(user)?;
        let base = user.home.join("base").display().to_string();
        net::run(&[SMALL_ROOT, &base])?;
        user.run_script(&format!("docker import {base} base"), 0).await?;
        let run_section =
            async |heading, code| user.run_script(code_block(PAGE, heading)?, code).await;
        let wait_for_title = async |title: &str| {
            let has_shipped =
                |page: &String| page.starts_with(title) && !page.contains(": 0 shipped");
            poll_until(&format!("the site says {title}"), async || {
                internet.get(SITE).ok().filter(has_shipped)
            })
            .await
        };

        assert_contains(
            &run_section("Set up the hosts", 0).await?,
            &["h1: installing runc", "h3: installing runc"],
        )?;
        run_section("Deploy", 0).await?;
        wait_for_title("Shop").await?;
        let load = internet.start_load();
        assert_contains(
            &run_section("Update with a migration", 0).await?,
            &["uploaded 1 of 3 layers"],
        )?;
        wait_for_title("Better shop").await?;
        Database::query("SELECT note FROM orders")?;
        user.run_script("sed -i s/PORT/PROT/ shop.py", 0).await?;
        assert_contains(&run_section("Deploy", 1).await?, &["KeyError: 'PROT'"])?;
        wait_for_title("Better shop").await?;
        user.run_script("deployinator rollback --wait", 0).await?;
        wait_for_title("Shop").await?;
        load.assert_no_failures("an update, a bad image and a rollback")?;
        internet.judge(user, Visitors::Served).await?;
        drop(load);

        let worker_pid = || user.shell(2, "pgrep -xf 'python3 shop.py work'");
        let before = worker_pid()?;
        user.shell(2, "systemctl restart deployinatord")?;
        let cgroup = user.shell(2, &format!("cat /proc/{}/cgroup", before.trim()))?;
        ensure!(worker_pid()? == before && cgroup.contains("deployinator"), "{cgroup}");
        user.cli_over_ssh("hosts uninstall --all --yes --delete-data", 0).await?;
        let remaining = crate::https::leftovers(user, 2)?;
        ensure!(remaining.is_empty(), "{remaining}");
        Ok(())
    })
    .await
}

/// Writes the example project from the page's code blocks. The first line of each block names its
/// file.
fn write_project(user: &Workstation) -> Result<()> {
    let project = user.home.join("shop");
    fs::create_dir(&project)?;
    fs::write(project.join("shop.py"), include_str!("../../../docs/examples/shop.py"))?;
    for text in code_blocks(PAGE, "The project") {
        let name = text
            .lines()
            .next()
            .and_then(|line| line.strip_prefix("# "))
            .context("missing file name")?;
        fs::write(project.join(name), text)?;
    }
    fs::write(user.home.join("prod.env"), format!("DATABASE_URL={}\n", Database::url()))?;
    install_docker(user)
}

fn install_docker(user: &Workstation) -> Result<()> {
    let docker = user.home.join("docker");
    fs::write(&docker, DOCKER)?;
    Ok(fs::set_permissions(docker, fs::Permissions::from_mode(0o755))?)
}

/// A PostgreSQL server on the user's machine.
struct Database(Child);

impl Database {
    fn url() -> String {
        format!("postgresql://shop@{}/postgres", net::LAB_ADDRESS)
    }

    async fn start(user: &Workstation) -> Result<Self> {
        let script = "install -d -o postgres \"$1\"; cd \"$1\"; PATH=$(ls -d /usr/lib/postgresql/*/bin | tail -n 1):$PATH
            setpriv --reuid postgres --regid postgres --clear-groups initdb --username shop --auth trust --no-sync .
            echo 'host all all samenet trust' > pg_hba.conf
            exec setpriv --reuid postgres --regid postgres --clear-groups postgres -D . -h \"$2\" -k '' -F";
        let mut server = Command::new("sh");
        server
            .args(["-ec", script, "sh"])
            .arg(user.shared_dir().join("database"))
            .arg(net::LAB_ADDRESS.to_string());
        let database = Self(server.stdout(Stdio::null()).spawn().context("start PostgreSQL")?);
        poll_until("PostgreSQL answers", async || Self::query("SELECT 1").ok()).await?;
        Ok(database)
    }

    fn query(sql: &str) -> Result<String> {
        net::run(&["psql", &Self::url(), "-c", sql])
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // On SIGQUIT, PostgreSQL also stops its child processes.
        let _ = net::run(&["kill", "-QUIT", &self.0.id().to_string()]);
        let _ = self.0.wait();
    }
}
