//! Runs the steps of docs/guide/manifest.md while the first application is under load.

use std::fs;

use anyhow::{Result, ensure};
use tests::{Visitors, code_block, code_blocks, poll_until};

use super::install_docker;
use crate::{
    https::{ACME, DOMAIN, Internet, write_site_release},
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const PAGE: &str = include_str!("../../../../docs/guide/manifest.md");
const BLOG: &str = "https://blog.example.com/";
/// Debian's `redis-server` is a link to `redis-check-rdb`.
const BUILD_REDIS: &str = r"
install -D /usr/bin/redis-check-rdb base/usr/bin/redis-server
for file in $(ldd /usr/bin/redis-check-rdb /usr/bin/redis-cli | grep -o '/[^ :]*'); do install -D $file base$file; done
mkdir base/data
docker import $PWD/base redis:7";

#[tokio::test(flavor = "multi_thread")]
async fn second_application_is_added_and_removed_under_load() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let user = &*user;
        let internet = Internet::start(user, 0).await?;
        write_projects(user).await?;
        user.setup(
            &format!("root@h1 root@h2 --service web --port 8080 --domain {DOMAIN} {ACME} --install"),
            0,
        )
        .await?;
        user.cli("push ./first --wait", 0).await?;
        let shop_pids = user.shell(1, "pgrep -u web")?;
        let load = internet.start_load();

        user.run_script(code_block(PAGE, "Add a second application")?, 0).await?;
        poll_until("the blog answers", async || internet.get(BLOG).ok().filter(|it| it == "blog 200"))
            .await?;
        user.run_script(code_blocks(PAGE, "Add Redis on one host")[1], 0).await?;
        user.shell(0, "redis-cli set key cached-marker; redis-cli save")?;
        load.assert_only_reloads_failed(user, "adding the blog and Redis", 1)?;

        let remove =
            async |heading| user.run_script(&format!("{} --yes", code_block(PAGE, heading)?.trim()), 0).await;
        ensure!(!files_with(user, 1, "blog-marker")?.is_empty());
        remove("Remove a service from one host").await?;
        ensure!(internet.get(BLOG)? == "blog 200");
        ensure!(files_with(user, 1, "blog-marker")?.is_empty(), "h2 still has the blog's secret or code");

        let output = remove("Remove an application").await?;
        assert_contains(
            &output,
            &["last copy of the secrets of blog-web: TOKEN", "h1 keeps /var/lib/deployinator/data/redis"],
        )?;
        ensure!(!internet.get(BLOG).is_ok_and(|it| it == "blog 200"));
        ensure!(files_with(user, 0, "blog-marker")?.is_empty(), "h1 still has the blog");
        // The agent forgets a site's certificate at its next scan.
        poll_until("h1 has forgotten the blog's domain", async || {
            files_with(user, 0, "blog.example.com").ok()?.is_empty().then_some(())
        })
        .await?;
        ensure!(!files_with(user, 0, "cached-marker")?.is_empty(), "the data is gone");

        let mounted = "/var/lib/deployinator/data/blog-web";
        user.shell(
            1,
            &format!("mkdir -p {mounted} /srv/shared/uploads; mount --bind /srv/shared {mounted}"),
        )?;
        assert_contains(
            &remove("Delete its data").await?,
            &[&format!("h2 keeps {mounted} (linked or mounted)")],
        )?;
        user.shell(1, &format!("test -d /srv/shared/uploads && umount {mounted}"))?;
        remove("Delete its data").await?;
        ensure!(files_with(user, 0, "cached-marker")?.is_empty(), "the data is left");
        for host in 0..2 {
            let remaining = user.shell(
                host,
                "set +e; pgrep -af 'services/(blog|redis)|[r]edis-server'; getent passwd blog-web; true",
            )?;
            ensure!(remaining.is_empty(), "{remaining}");
        }
        let status = user.cli("status --check", 0).await?;
        ensure!(!status.contains("blog") && !status.contains("redis"), "{status}");
        ensure!(user.shell(1, "pgrep -u web")? == shop_pids, "the first application was restarted");
        internet.judge(user, Visitors::Served).await?;
        load.assert_only_reloads_failed(user, "removing them", 2)
    })
    .await
}

async fn write_projects(user: &Workstation) -> Result<()> {
    write_site_release(user, "first", Some("version = 1\nname = 'shop'\n[service.web]\n"))?;
    write_site_release(user, "blog", None)?;
    fs::write(user.home.join("blog/Procfile"), "# blog-marker\nweb: bin/serve\n")?;
    fs::write(user.home.join("blog.env"), "TOKEN=blog-marker\n")?;
    fs::write(user.home.join("redis.toml"), code_block(PAGE, "Add Redis on one host")?)?;
    install_docker(user)?;
    user.run_script(BUILD_REDIS, 0).await.map(drop)
}

fn files_with(user: &Workstation, host: usize, pattern: &str) -> Result<String> {
    let folders = "/var/lib/deployinator /etc/deployinator /etc/caddy";
    let files = user.shell(host, &format!("grep -rlsE '{pattern}' {folders} || true"))?;
    print!("{files}");
    Ok(files)
}
