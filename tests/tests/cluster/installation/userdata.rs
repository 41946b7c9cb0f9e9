//! The userdata of hosts, run in a folder instead of on a host: what it says when something is wrong, and that it goes on once it is not.

use std::{
    fs,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use fakeaws::{Control, Fault, FaultKind, NewInstance, Options, Server, Settings};
use rustix::process::{Pid, Signal};
use tests::{Files, signal, userdata, within};

const CONFIG: &str = "[cluster]\nname = \"it's ${one}\"\n";
/// Stands in for a program that would change this machine, and notes how it was called.
const NOTES: &str = "#!/bin/sh\necho \"$(basename \"$0\") $*\" >> \"$DESTDIR/calls\"\n";

/// A host that is a folder, in a stand-in for AWS.
struct Host {
    dir: tempfile::TempDir,
    cloud: Server,
    id: String,
}

impl Host {
    async fn new(role: Option<&str>) -> Result<Self> {
        let settings = Settings { pending: Duration::ZERO, ..Settings::default() };
        let cloud = Server::start(Options { settings, ..Options::default() }).await?;
        let new = NewInstance { role: role.map(str::to_owned), ..NewInstance::default() };
        let id = cloud.control().launch(&new).await?.id;
        let host = Self { dir: tempfile::tempdir()?, cloud, id };
        fs::create_dir(host.path("bin"))?;
        host.program("systemctl", NOTES)?;
        host.program("deployinatord", NOTES)?;
        host.program("sleep", "#!/bin/sh\nexec /bin/sleep 0.1\n")?;
        Ok(host)
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn program(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path("bin").join(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).context("make a program")
    }

    fn cloud(&self) -> Control {
        self.cloud.control()
    }

    /// Starts a script as cloud-init does. What it says goes to a file.
    fn start(&self, script: &str) -> Result<Child> {
        let file = self.path("userdata");
        fs::write(&file, script)?;
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH")?);
        let said = fs::File::options().create(true).append(true).open(self.path("said"))?;
        let mut command = Command::new("timeout");
        command.args(["60", "sh"]).arg(file).env("PATH", path).env("DESTDIR", self.dir.path());
        command.env("TMPDIR", self.dir.path()).env("AWS_ENDPOINT_URL", self.cloud.api_url());
        command
            .env("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("{}/{}", self.cloud.metadata_url(), self.id));
        command.stdin(Stdio::null()).stdout(said.try_clone()?).stderr(said);
        command.spawn().context("run userdata")
    }

    async fn says(&self, words: &str) -> Result<()> {
        within(&format!("userdata to say {words:?}"), async || self.said().contains(words).then_some(()))
            .await
    }

    fn said(&self) -> String {
        fs::read_to_string(self.path("said")).unwrap_or_default()
    }

    async fn ends(&self, mut running: Child) -> Result<()> {
        let status = tokio::task::spawn_blocking(move || running.wait()).await??;
        ensure!(status.success(), "{status}: {}", self.said());
        Ok(())
    }

    /// How the stand-ins were called since the last time.
    fn calls(&self) -> String {
        let calls = fs::read_to_string(self.path("calls")).unwrap_or_default();
        let _ = fs::remove_file(self.path("calls"));
        calls
    }
}

/// Ends a run: `timeout` passes the signal on.
fn stop(mut running: Child) -> Result<()> {
    signal(Pid::from_child(&running), Signal::TERM)?;
    running.wait().map(drop).context("wait for its end")
}

fn done(command: &mut Command) -> Result<Output> {
    let said = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(said.status.success(), "{command:?}: {said:?}");
    Ok(said)
}

/// A package with one program, and its SHA-256.
fn package(dir: &Path, program: &str) -> Result<(PathBuf, String)> {
    let bin = dir.join("made/bin");
    let file = dir.join("package.tar.gz");
    fs::create_dir_all(&bin)?;
    fs::write(bin.join("deployinatord"), program)?;
    let mut tar = Command::new("tar");
    tar.args(["-czf"]).arg(&file).args(["--transform=s,^,deployinator-1/,", "-C"]).arg(dir.join("made"));
    done(tar.arg("bin/deployinatord"))?;
    let sum = String::from_utf8(done(Command::new("sha256sum").arg(&file))?.stdout)?;
    Ok((file, sum[..64].to_owned()))
}

fn script(url: &str, sum: &str) -> Result<String> {
    userdata("package.sh.tftpl", &[("config", CONFIG), ("package_url", url), ("package_sha256", sum)])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn a_package_from_a_web_server_is_installed_once_though_its_first_download_breaks_off() -> Result<()> {
    let host = Host::new(None).await?;
    let files = Files::start().await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let script = script(&files.put(&file)?, &sum)?;
    files.break_off(1);
    host.ends(host.start(&script)?).await?;
    assert!(host.said().contains("tries again in 2 s"), "{}", host.said());
    assert_eq!(fs::read_to_string(host.path("etc/deployinator/20-fleet.toml"))?, format!("{CONFIG}\n"));
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    let started = "deployinatord check\nsystemctl daemon-reload\nsystemctl enable deployinatord\nsystemctl restart deployinatord\n";
    assert_eq!(host.calls(), format!("{started}deployinatord check --help\n"));
    assert!(!host.said().contains("join"), "an agent without --connect cannot tell");

    // What was changed since then stays, and the agent is left alone.
    fs::write(host.path("usr/local/bin/deployinatord"), "newer")?;
    host.ends(host.start(&script)?).await?;
    assert!(host.said().ends_with("this host is set up already\n"), "{}", host.said());
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "newer");
    assert_eq!(host.calls(), "");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn each_reason_why_s3_gives_no_package_is_told_and_ends_with_its_cause() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let fault = Fault::of("imds:api/token", FaultKind::Drop);
    host.cloud().add_fault(&fault).await?;
    let running = host.start(&script("s3://packages/a/package.tar.gz", &sum)?)?;
    host.says("no instance metadata at http://").await?;
    host.says("raise their hop limit to 2").await?;
    host.cloud().clear_faults().await?;
    host.says("answered 404 NoSuchBucket").await?;
    host.cloud().add_fault(&Fault::of("s3:GetObject", FaultKind::Denied)).await?;
    host.cloud().put_object("packages", "a/package.tar.gz", b"another".to_vec()).await?;
    host.says("answered 403 AccessDenied: let this host read it; in S3, its role needs s3:GetObject").await?;
    host.cloud().clear_faults().await?;
    // With another secret key than that of its role.
    host.program("curl", "#!/bin/sh\nPATH=${PATH#*:}\nsed s/not-a-secret/another/ | curl \"$@\"\n")?;
    host.says("answered 403 SignatureDoesNotMatch: offer it by https:// if this stays so").await?;
    fs::remove_file(host.path("bin/curl"))?;
    host.says(&format!("and not {sum}: upload that package again")).await?;
    assert!(!host.path("usr").exists(), "it was installed all the same");
    host.cloud().put_object("packages", "a/package.tar.gz", fs::read(file)?).await?;
    host.ends(running).await?;
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn a_key_in_s3_may_have_characters_that_need_escaping() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let key = "encoded=1/v=1+2/a,b;c@d:(e)!*$&~_-'/package.tar.gz";
    host.cloud().put_object("packages", key, fs::read(file)?).await?;
    host.ends(host.start(&script(&format!("s3://packages/{}", key.replacen('=', "%3D", 1)), &sum)?)?).await?;
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn a_run_that_was_killed_is_finished_by_the_next_boot() -> Result<()> {
    let host = Host::new(None).await?;
    let files = Files::start().await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let each_boot = host.path("var/lib/cloud/scripts/per-boot");
    fs::create_dir_all(&each_boot)?;
    let url = format!("{}/releases/package.tar.gz", files.url());
    let first = host.start(&script(&url, &sum)?)?;
    host.says("answered 404").await?;
    stop(first)?;
    files.put(&file)?;
    let next = each_boot.join("deployinator");
    host.ends(host.start(&fs::read_to_string(&next)?)?).await?;
    assert!(!next.exists(), "it is run at each boot for ever");
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn a_host_reports_failing_steps_until_it_has_joined() -> Result<()> {
    const AGENT: &str = r#"#!/bin/sh
case $2 in
--help) echo "  --connect" ;;
--connect) echo "ok: identity: fine"; [ -e "$DESTDIR/allowed" ] || { echo "failed: inventory: denied"; exit 69; } ;;
esac"#;
    let files = Files::start().await?;
    for is_fixed in [true, false] {
        let host = Host::new(None).await?;
        host.program("deployinatord", AGENT)?;
        let (file, sum) = package(host.dir.path(), "one")?;
        let script = script(&files.put(&file)?, &sum)?;
        let running = host.start(&script)?;
        host.says("deployinator: failed: inventory: denied").await?;
        if is_fixed {
            fs::write(host.path("allowed"), "")?;
        }
        host.ends(running).await?;
        let said = host.said();
        assert_eq!(said.contains("has joined"), is_fixed, "{said}");
        assert!(said.matches("failed: ").count() == 1 && !said.contains("ok: "), "{said}");
        // A failed check must not make the next boot install the package again.
        host.ends(host.start(&script)?).await?;
        assert!(host.said().ends_with("this host is set up already\n"), "{}", host.said());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn what_can_never_work_is_refused_at_once() -> Result<()> {
    let host = Host::new(None).await?;
    let mut running = host.start(&script("https://example.com/deployinator.rpm?x=1", "0")?)?;
    ensure!(running.wait()?.code() == Some(1), "{}", host.said());
    assert!(host.said().contains("deployinator.rpm: package_url must end in .deb or .tar.gz"));
    assert!(!host.path("etc").exists());

    let running = host.start(&script("s3://packages/package.tar.gz", "0")?)?;
    host.says("this instance has no role: give it an instance profile").await?;
    stop(running)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn nixos_is_switched_once_to_the_system_that_an_object_names() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let profiles = host.path("nix/var/nix/profiles");
    let system = host.path("built");
    fs::create_dir_all(&profiles)?;
    fs::create_dir_all(system.join("bin"))?;
    symlink(&system, profiles.join("system"))?;
    host.program("nix-env", &format!("{NOTES}[ -e \"$DESTDIR/cache\" ]\n"))?;
    host.program("switch-to-configuration", NOTES)?;
    fs::rename(host.path("bin/switch-to-configuration"), system.join("bin/switch-to-configuration"))?;
    let variables = [
        ("config", CONFIG),
        ("system", "s3://ci/system"),
        ("substituters", "https://one s3://two"),
        ("trusted_public_keys", "one-1:a= two-1:b="),
    ];
    let script = userdata("nixos.sh.tftpl", &variables)?;
    host.cloud().put_object("ci", "system", b"nothing\n".to_vec()).await?;
    let running = host.start(&script)?;
    host.says("s3://ci/system: names no store path").await?;
    let word = br#"[{"drvPath":"/nix/store/a-system.drv","outputs":{"out":"/nix/store/b-system"}}]"#;
    host.cloud().put_object("ci", "system", word.to_vec()).await?;
    host.says("is it in https://one s3://two, signed by one of one-1:a= two-1:b=").await?;
    fs::write(host.path("cache"), "")?;
    host.ends(running).await?;
    let calls = host.calls();
    let set = format!("nix-env --profile {}/system --set /nix/store/b-system --option", profiles.display());
    assert!(calls.starts_with(&set), "{calls}");
    assert!(
        calls.ends_with(
            "switch-to-configuration switch\ndeployinatord check\nsystemctl restart deployinatord\ndeployinatord check --help\n"
        ),
        "{calls}"
    );
    host.ends(host.start(&script)?).await?;
    assert_eq!(host.calls(), "", "each boot runs it");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn a_system_that_takes_a_boot_is_booted_once() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let profiles = host.path("nix/var/nix/profiles");
    let system = host.path("built");
    fs::create_dir_all(&profiles)?;
    fs::create_dir_all(system.join("bin"))?;
    symlink(&system, profiles.join("system"))?;
    host.program("nix-env", NOTES)?;
    host.program("switch-to-configuration", &format!("{NOTES}[ \"$1\" = boot ]\n"))?;
    fs::rename(host.path("bin/switch-to-configuration"), system.join("bin/switch-to-configuration"))?;
    let variables =
        [("config", CONFIG), ("system", "/nix/store/b"), ("substituters", ""), ("trusted_public_keys", "")];
    let running = host.start(&userdata("nixos.sh.tftpl", &variables)?)?;
    host.says("boots into /nix/store/b").await?;
    // It goes on, as this is no host that boots.
    host.says("tries again in 4 s").await?;
    stop(running)?;
    let calls = host.calls();
    for (call, times) in [("switch-to-configuration boot\n", 1), ("systemctl reboot\n", 1)] {
        assert_eq!(calls.matches(call).count(), times, "{calls}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn changed_userdata_does_not_undo_a_system_release() -> Result<()> {
    let variables =
        [("config", CONFIG), ("system", "s3://ci/system"), ("substituters", ""), ("trusted_public_keys", "")];
    let unused = serde_json::to_string(&model::system::ledger::Ledger::default())?;
    for script in [script("s3://ci/package.tar.gz", "0")?, userdata("nixos.sh.tftpl", &variables)?] {
        for (field, state, setting) in [
            ("current", "var/lib/deployinator", ""),
            ("change", "srv/the state", "[agent]\nstate_dir = '/srv/the state'\n"),
        ] {
            let host = Host::new(Some("host")).await?;
            let etc = host.path("etc/deployinator");
            let system = host.path(state).join("system");
            fs::create_dir_all(&etc)?;
            fs::create_dir_all(&system)?;
            fs::write(etc.join("10-image.toml"), setting)?;
            fs::write(system.join("ledger.json"), &unused)?;
            let retrying = host.start(&script)?;
            host.says("answered 404").await?;
            let released = unused.replace(&format!("\"{field}\":null"), &format!("\"{field}\":{{}}"));
            fs::write(system.join("ledger.json"), released)?;
            host.ends(retrying).await?;

            fs::write(etc.join("20-fleet.toml"), "# released")?;
            host.ends(host.start(&script)?).await?;
            assert_eq!(host.said().matches("system releases manage this host").count(), 2);
            assert_eq!(fs::read_to_string(etc.join("20-fleet.toml"))?, "# released");
            assert_eq!(host.calls(), "");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn a_released_host_that_boots_the_bare_image_returns_to_its_release() -> Result<()> {
    let host = Host::new(None).await?;
    let profile = "nix/var/nix/profiles/system";
    let write = |file: &str, text: &str| {
        let path = host.path(file);
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(&path, text)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))
    };
    host.program("nix-env", NOTES)?;
    write(&format!("{profile}/bin/switch-to-configuration"), NOTES)?;
    write(&format!("{profile}/sw/bin/deployinatord"), "")?;
    write("var/lib/deployinator/system/ledger.json", r#"{"current":{}}"#)?;
    let variables =
        [("config", CONFIG), ("system", "/nix/store/b"), ("substituters", ""), ("trusted_public_keys", "")];
    let script = userdata("nixos.sh.tftpl", &variables)?;
    host.ends(host.start(&script)?).await?;
    let repair = "switch-to-configuration switch\ndeployinatord check\nsystemctl restart deployinatord\n";
    assert_eq!(host.calls(), repair);

    // A release without an agent is left to the guard.
    write("run/current-system/deployinator.json", "{}")?;
    host.ends(host.start(&script)?).await?;
    assert_eq!(host.calls(), "");
    Ok(())
}
