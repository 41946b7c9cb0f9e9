//! Runs docs/guide/backup.md: a host and the admin's machine are both lost.

use std::fs;

use anyhow::Result;
use tests::{Visitors, code_blocks, poll_until};

use super::SITE;
use crate::{
    https::{ACME, DOMAIN, Internet, point_dns_to},
    machine::Machine,
    system::assert_contains,
    workstation::{Workstation, run_scenario},
};

const PAGE: &str = include_str!("../../../../docs/guide/backup.md");
const RESTIC: &str = "export RESTIC_REPOSITORY=~/repository RESTIC_PASSWORD=test\n";
const APPLICATIONS: &str = r#"
mkdir orders idle cache
cp orders.py orders
echo one > orders/table
cat > orders/deployinator.toml <<'END'
version = 1
name = "orders"
migrate = ["python3", "orders.py", "migrate"]
[service.web]
command = ["python3", "orders.py"]
persistent = ["storage"]
data = "exclusive"
[job.report]
command = ["test", "-s", "storage/db"]
schedule = "0 3 * * *"
END
printf 'version = 1\nname = "idle"\n[service.idle]\ncommand = ["sleep", "9999"]' > idle/deployinator.toml
cp /usr/bin/busybox cache
printf 'version = 1\nname = "cache"\n[service.cache]\npersistent = ["/data"]' > cache/deployinator.toml
cat > cache/Containerfile <<'END'
FROM scratch
COPY busybox /busybox
USER 1000
COPY deployinator.toml /
CMD ["/busybox", "sleep", "9999"]
END
build() { buildah --root ~/images --runroot ~/images-run --storage-driver vfs "$@"; }
build bud --quiet --isolation chroot -t cache cache
build push --quiet cache docker-archive:cache.tar
deployinator setup h1 --service cache --service idle
for name in web db cache idle; do deployinator policy set soak=100ms --service $name --yes; done
deployinator push ./orders --wait
deployinator push ./idle --wait
deployinator stop idle --reason test --yes --wait
deployinator push cache.tar --service cache --wait
deployinator run cache -- /busybox touch /data/entry
deployinator ban add --person eve --reason test --yes
"#;
const NOTES: &str = r#"
mkdir notes
cat > notes/deployinator.toml <<'END'
version = 1
[service.web]
command = ["python3", "-m", "http.server", "8080"]
persistent = ["storage"]
data = "exclusive"
END
echo TOKEN=made-up-value > values
deployinator policy set soak=100ms --service web --yes
deployinator secrets import values --service web
deployinator push ./notes --wait
deployinator run web -- touch storage/note
"#;
/// `orders` and `posts` have one port, and so have the site `web` and `blog`, which is no site.
const TWO_APPLICATIONS: &str = r#"
mkdir alpha beta
cat > alpha/deployinator.toml <<'END'
version = 1
name = "alpha"
[service.web]
command = ["sh", "-c", "printf %s $PLACE > page/index.html; exec python3 -m http.server $PORT -d page"]
writable = ["page"]
[service.orders]
command = ["sh", "-c", "exec python3 -m http.server $PORT -d storage"]
port = 3000
persistent = ["storage"]
data = "one-host"
[service.mail]
command = ["sleep", "9999"]
END
cat > beta/deployinator.toml <<'END'
version = 1
name = "beta"
[service.blog]
command = ["sh", "-c", "exec python3 -m http.server $PORT"]
port = 8080
[service.posts]
command = ["sh", "-c", "exec python3 -m http.server $PORT -d storage"]
port = 3000
persistent = ["storage"]
data = "one-host"
END
deployinator setup h1 --service web --port 8080 --domain shop.example.com --install
deployinator setup h2 --only --service blog --service posts
deployinator setup h3 --only --service orders --service mail
"#;
const CREATE_FILE: &str = "echo A=1 > /etc/mail.env";
const DEPLOY_BOTH: &str = r#"
echo 'service.mail.environment_files = ["/etc/mail.env"]' > mail.toml
deployinator hosts configure mail.toml --service mail
for name in web orders mail blog posts; do deployinator policy set soak=100ms --service $name --yes; done
echo TOKEN=made-up-value > values
deployinator secrets import values --service posts
deployinator push ./alpha --wait
deployinator push ./beta --wait
for name in orders posts; do deployinator run $name -- touch storage/$name-data; done
"#;

#[tokio::test(flavor = "multi_thread")]
async fn one_backup_brings_everything_back() -> Result<()> {
    run_scenario(2, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        user.setup(&format!("h1 --service web --port 8080 --domain {DOMAIN} {ACME} --install"), 0)
            .await?;
        fs::write(user.home.join("orders.py"), include_str!("orders.py"))?;
        let [postgres, _] = super::data::blocks("Run PostgreSQL on one of the hosts")?;
        user.run_script(&(postgres + APPLICATIONS), 0).await?;
        let post = format!("curl -fsS --noproxy '*' -d order {SITE}\n");
        user.run_script(&post.repeat(3), 0).await?;
        back_up_during_a_push(user).await?;

        user.hosts[0].power_off();
        point_dns_to(user, &[1])?;
        user.cli("cluster backup --folder failed --yes", 69).await?;
        fs::remove_dir_all(user.home.join(".config"))?;
        let recipe = code_blocks(PAGE, "Come back").concat().replace("root@", "");
        let (fetch, recover) = recipe.trim().split_once("deployinator ").unwrap();
        user.run_script(&format!("{RESTIC}{fetch}"), 0).await?;
        check_refusals(user, recover).await?;

        // Without its runtime, the database cannot start.
        user.shell(1, "mount --bind /usr/bin/false /usr/bin/pg_config")?;
        assert_contains(&user.cli_over_ssh(recover, 1).await?, &["these do not run: db, web"])?;
        user.shell(1, "umount /usr/bin/pg_config")?;
        user.cli("run cache -- /busybox mv /data/entry /data/newer", 0).await?;
        assert_contains(&user.cli_over_ssh(recover, 0).await?, &["idle stays stopped"])?;

        assert_eq!(internet.get(SITE)?, "two [0, 0] [3, 3] 200");
        internet.judge(user, Visitors::Served).await?;
        for command in
            ["run cache -- /busybox rm /data/newer", "run web --job report", "status --check"]
        {
            user.cli(command, 0).await?;
        }
        assert_contains(&user.cli("ban list", 0).await?, &["eve"])?;
        user.cli_over_ssh(recover, 5).await?;

        assert_contains(
            &user.cli("data restore db --empty --yes", 0).await?,
            &["if web uses db as its database"],
        )
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_with_the_ca_comes_back_without_saved_secrets() -> Result<()> {
    run_scenario(3, async |user: &mut Workstation| {
        // A rebuild installs packages.
        let _internet = Internet::start(user, 0).await?;
        user.setup("h1 --service web --port 8080", 0).await?;
        user.run_script(NOTES, 0).await?;
        let stage = "echo made-up-value | deployinator secrets set LATER --stage --service web";
        user.run_script(stage, 0).await?;
        let saved = user.cli("cluster backup --folder nightly --live", 0).await?;
        assert_contains(&saved, &["it holds passwords", "it lacks the secrets of web"])?;
        assert!(saved.lines().count() <= 5, "{saved}");
        user.run_script("mv nightly/* backup; test $(stat -c %a backup) = 700", 0).await?;
        user.setup("h1 --service late", 0).await?;

        // A host that only SSH cannot reach must keep its fleet, and this machine its CA.
        let recover = "recover h2 --lost h1 --from backup --yes";
        assert_contains(&user.cli_over_ssh(recover, 5).await?, &["h1"])?;
        user.shell(0, "systemctl stop lab-sshd")?;
        user.run_script("mv .config/deployinator/setup/prod/ca/ca.key offline.key", 0).await?;
        let refusal = user.cli_over_ssh(&format!("{recover} --replace-ca"), 5).await?;
        assert_contains(&refusal, &["still answers"])?;
        user.run_script("mv offline.key .config/deployinator/setup/prod/ca/ca.key", 0).await?;
        user.cli("status --check", 0).await?;

        user.hosts[0].power_off();
        let plan = user.cli_over_ssh(&format!("{recover} --dry-run"), 1).await?;
        assert_contains(&plan, &["late is newer than the backup", "secrets of web: TOKEN"])?;
        assert_contains(
            &user.cli_over_ssh(recover, 1).await?,
            &["lacks the secrets of web: TOKEN", "late is newer than the backup"],
        )?;
        user.cli_over_ssh("remove late --yes", 0).await?;
        user.cli("secrets import values --service web --wait", 0).await?;
        let recovered = user.cli_over_ssh(recover, 0).await?;
        assert_contains(&recovered, &["web runs", "lacks the staged secrets of web: LATER"])?;
        user.run_script(stage, 0).await?;
        user.cli("run web -- test -e storage/note", 0).await?;

        // Without any backup, the log has no trace of the loss.
        user.hosts[1].power_off();
        user.cli_over_ssh("recover h3 --lost h2 --yes", 0).await?;
        assert_contains(
            &user.cli("push ./notes --dry-run", 0).await?,
            &["starts with empty folders"],
        )
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_hosts_with_two_applications_come_back_on_one() -> Result<()> {
    run_scenario(4, async |user: &mut Workstation| {
        let internet = Internet::start(user, 0).await?;
        user.run_script(TWO_APPLICATIONS, 0).await?;
        user.shell(0, r#"printf '[service.web]\nenvironment.PLACE = "own"\n' >> /etc/deployinator/10-host.toml; systemctl reload deployinatord"#)?;
        user.shell(2, CREATE_FILE)?;
        user.run_script(DEPLOY_BOTH, 0).await?;
        assert_eq!(internet.get(SITE)?, "own 200");
        let saved = user.cli("cluster backup --folder nightly --secrets --yes", 0).await?;
        assert_contains(&saved, &["/etc/mail.env"])?;
        user.run_script("mv nightly/* backup", 0).await?;

        let recover = "recover h4 --lost h1 h2 h3 --from backup/fleet.backup --yes";
        let before = user.snapshot()?;
        assert_contains(
            &user.cli_over_ssh(&format!("{recover} --dry-run"), 5).await?,
            &["is intact", "these stay stopped: blog, posts", "/etc/mail.env", "would stop"],
        )?;
        assert_eq!(user.snapshot()?, before);

        user.hosts[..3].iter_mut().for_each(Machine::power_off);
        point_dns_to(user, &[3])?;
        assert_contains(
            &user.cli_over_ssh(recover, 1).await?,
            &["web gets port", "posts stays stopped", "blog stays stopped", "these do not run: posts, blog, mail"],
        )?;
        assert_eq!(internet.get(SITE)?, "own 200");
        let listing = |port: u16| user.shell(3, &format!("curl -fsS --noproxy '*' localhost:{port}"));
        assert_contains(&listing(3000)?, &["orders-data"])?;
        assert!(listing(3001).is_err() && listing(8080).is_err());

        user.shell(3, CREATE_FILE)?;
        user.run_script("deployinator start posts --wait; deployinator start blog --wait", 0).await?;
        assert_contains(&user.cli_over_ssh(recover, 0).await?, &["mail runs", "posts runs"])?;
        assert_contains(&listing(3001)?, &["posts-data"])?;
        assert_contains(&user.cli("run posts -- printenv TOKEN", 0).await?, &["made-up-value"])?;
        internet.judge(user, Visitors::Served).await?;
        user.cli("status --check", 0).await.map(drop)
    })
    .await
}

/// The push migrates `db` after that was saved.
async fn back_up_during_a_push(user: &Workstation) -> Result<()> {
    assert_contains(&user.cli("cluster backup --folder unasked", 64).await?, &["--live"])?;
    let script =
        format!("{RESTIC}restic init\n{}", code_blocks(PAGE, "Every night, with restic").concat());
    let push = async {
        let is_saving = async || {
            user.cli("events --service web", 0)
                .await
                .ok()
                .filter(|it| it.contains("save requested"))
        };
        poll_until("web is being saved", is_saving).await?;
        user.run_script("echo two > orders/table; deployinator push ./orders --wait", 0).await
    };
    tokio::try_join!(user.run_script(&script, 0), push).map(drop)
}

async fn check_refusals(user: &Workstation, recover: &str) -> Result<()> {
    let refuse = async |command: &str, cause| {
        assert_contains(&user.cli_over_ssh(command, 5).await?, &[cause])
    };
    user.run_script("cp -a restored cut; truncate -s -512 cut/data-db@h1.tar", 0).await?;
    refuse(&recover.replace("restored", "cut --dry-run"), "truncated").await?;
    refuse(&recover.replace(" --replace-ca", ""), "--replace-ca").await?;
    refuse(&recover.replace(" --lost h1", ""), "--lost h1").await?;

    let other = "~/.config/deployinator/setup/other/ca";
    user.run_script(&format!("deployinator ca new prod --ca {other}"), 0).await?;
    refuse(&format!("{recover} --fleet other"), "another CA").await?;

    user.shell(1, "mount -t tmpfs -o size=100m none /var/lib/deployinator")?;
    refuse(recover, "too small").await?;
    user.shell(1, "mkdir /var/lib/deployinator/data; touch /var/lib/deployinator/data/newer")?;
    refuse(recover, "may be newer").await?;
    user.shell(1, "umount /var/lib/deployinator; test ! -e /usr/local/bin/deployinatord").map(drop)
}
