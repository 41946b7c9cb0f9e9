//! Userdata scripts, run in a temporary folder. They report each failure, and continue once it is
//! fixed.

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
use tests::{FileServer, poll_until, signal, userdata};

const CONFIG: &str = "[cluster]\nname = \"it's ${one}\"\n";
/// Replaces a program that would change this machine, and records its arguments.
const RECORDING_STUB: &str = "#!/bin/sh\necho \"$(basename \"$0\") $*\" >> \"$DESTDIR/calls\"\n";

/// A fake AWS instance whose root is a temporary folder.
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
        host.install_program("systemctl", RECORDING_STUB)?;
        host.install_program("deployinatord", RECORDING_STUB)?;
        host.install_program("sleep", "#!/bin/sh\nexec /bin/sleep 0.1\n")?;
        Ok(host)
    }

    fn path(&self, path: &str) -> PathBuf {
        self.dir.path().join(path)
    }

    fn install_program(&self, name: &str, text: &str) -> Result<()> {
        let path = self.path("bin").join(name);
        fs::write(&path, text)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).context("create a program")
    }

    fn cloud(&self) -> Control {
        self.cloud.control()
    }

    /// Starts a script as cloud-init does, with its output redirected to a file.
    fn start(&self, script: &str) -> Result<Child> {
        let file = self.path("userdata");
        fs::write(&file, script)?;
        let path = format!("{}:{}", self.path("bin").display(), std::env::var("PATH")?);
        let output = fs::File::options().create(true).append(true).open(self.path("output"))?;
        let mut command = Command::new("timeout");
        command.args(["60", "sh"]).arg(file).env("PATH", path).env("DESTDIR", self.dir.path());
        command.env("TMPDIR", self.dir.path()).env("AWS_ENDPOINT_URL", self.cloud.api_url());
        command.env(
            "AWS_EC2_METADATA_SERVICE_ENDPOINT",
            format!("{}/{}", self.cloud.metadata_url(), self.id),
        );
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        command.spawn().context("run userdata")
    }

    async fn wait_for_output(&self, expected: &str) -> Result<()> {
        poll_until(&format!("userdata prints {expected:?}"), async || {
            self.output().contains(expected).then_some(())
        })
        .await
    }

    fn output(&self) -> String {
        fs::read_to_string(self.path("output")).unwrap_or_default()
    }

    async fn wait_for_success(&self, mut child: Child) -> Result<()> {
        let status = tokio::task::spawn_blocking(move || child.wait()).await??;
        ensure!(status.success(), "{status}: {}", self.output());
        Ok(())
    }

    /// Returns and clears the calls that the stubs have recorded.
    fn take_calls(&self) -> String {
        let calls = fs::read_to_string(self.path("calls")).unwrap_or_default();
        let _ = fs::remove_file(self.path("calls"));
        calls
    }
}

/// Stops a script. The child is the `timeout` command, which forwards the signal to the script.
fn stop(mut child: Child) -> Result<()> {
    signal(Pid::from_child(&child), Signal::TERM)?;
    child.wait().map(drop).context("wait for the script")
}

fn run_checked(command: &mut Command) -> Result<Output> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(output)
}

/// A package with one program, and its SHA-256.
fn package(dir: &Path, program: &str) -> Result<(PathBuf, String)> {
    let bin = dir.join("made/bin");
    let file = dir.join("package.tar.gz");
    fs::create_dir_all(&bin)?;
    fs::write(bin.join("deployinatord"), program)?;
    let mut tar = Command::new("tar");
    tar.args(["-czf"])
        .arg(&file)
        .args(["--transform=s,^,deployinator-1/,", "-C"])
        .arg(dir.join("made"));
    run_checked(tar.arg("bin/deployinatord"))?;
    let sum = String::from_utf8(run_checked(Command::new("sha256sum").arg(&file))?.stdout)?;
    Ok((file, sum[..64].to_owned()))
}

fn script(url: &str, sum: &str) -> Result<String> {
    userdata(
        "package.sh.tftpl",
        &[("config", CONFIG), ("package_url", url), ("package_sha256", sum)],
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn package_installs_once_despite_truncated_download() -> Result<()> {
    let host = Host::new(None).await?;
    let files = FileServer::start().await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let script = script(&files.put(&file)?, &sum)?;
    files.truncate_responses(1);
    host.wait_for_success(host.start(&script)?).await?;
    assert!(host.output().contains("tries again in 2 s"), "{}", host.output());
    assert_eq!(
        fs::read_to_string(host.path("etc/deployinator/20-fleet.toml"))?,
        format!("{CONFIG}\n")
    );
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    let startup_calls = "deployinatord check\nsystemctl daemon-reload\nsystemctl enable deployinatord\nsystemctl restart deployinatord\n";
    assert_eq!(host.take_calls(), format!("{startup_calls}deployinatord check --help\n"));
    assert!(
        !host.output().contains("join"),
        "without --connect, the script should not report on joining"
    );

    // A second run keeps files that have changed since the first, and does not restart the agent.
    fs::write(host.path("usr/local/bin/deployinatord"), "newer")?;
    host.wait_for_success(host.start(&script)?).await?;
    assert!(host.output().ends_with("this host is set up already\n"), "{}", host.output());
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "newer");
    assert_eq!(host.take_calls(), "");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn s3_errors_are_reported_and_retried() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let fault = Fault::new("imds:api/token", FaultKind::Drop);
    host.cloud().add_fault(&fault).await?;
    let child = host.start(&script("s3://packages/a/package.tar.gz", &sum)?)?;
    host.wait_for_output("no instance metadata at http://").await?;
    host.wait_for_output("raise their hop limit to 2").await?;
    host.cloud().clear_faults().await?;
    host.wait_for_output("answered 404 NoSuchBucket").await?;
    host.cloud().add_fault(&Fault::new("s3:GetObject", FaultKind::Denied)).await?;
    host.cloud().put_object("packages", "a/package.tar.gz", b"another".to_vec()).await?;
    host.wait_for_output(
        "answered 403 AccessDenied: let this host read it; in S3, its role needs s3:GetObject",
    )
    .await?;
    host.cloud().clear_faults().await?;
    // fakeaws ignores the region of a signature, so this gives S3's answer to a wrong one.
    host.install_program(
        "curl",
        r#"#!/bin/sh
PATH=${PATH#*:}
[ "$1" = --config ] || exec curl "$@"
while [ "$1" != --output ]; do shift; done
echo '<Error><Code>AuthorizationHeaderMalformed</Code></Error>' > "$2"
printf 400
"#,
    )?;
    host.wait_for_output("answered 400 AuthorizationHeaderMalformed: set ?region=").await?;
    // Sign the request with the wrong secret key.
    host.install_program(
        "curl",
        "#!/bin/sh\nPATH=${PATH#*:}\nsed s/not-a-secret/another/ | curl \"$@\"\n",
    )?;
    host.wait_for_output(
        "answered 403 SignatureDoesNotMatch: offer it by https:// if this stays so",
    )
    .await?;
    fs::remove_file(host.path("bin/curl"))?;
    host.wait_for_output(&format!("and not {sum}: upload that package again")).await?;
    assert!(!host.path("usr").exists(), "the package was installed despite a wrong checksum");
    host.cloud().put_object("packages", "a/package.tar.gz", fs::read(file)?).await?;
    host.wait_for_success(child).await?;
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn s3_keys_are_escaped() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let key = "encoded=1/v=1+2/a,b;c@d:(e)!*$&~_-'/package.tar.gz";
    host.cloud().put_object("packages", key, fs::read(file)?).await?;
    host.wait_for_success(
        host.start(&script(&format!("s3://packages/{}", key.replacen('=', "%3D", 1)), &sum)?)?,
    )
    .await?;
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn interrupted_install_finishes_on_next_boot() -> Result<()> {
    let host = Host::new(None).await?;
    let files = FileServer::start().await?;
    let (file, sum) = package(host.dir.path(), "one")?;
    let per_boot_dir = host.path("var/lib/cloud/scripts/per-boot");
    fs::create_dir_all(&per_boot_dir)?;
    let url = format!("{}/releases/package.tar.gz", files.url());
    let first = host.start(&script(&url, &sum)?)?;
    host.wait_for_output("answered 404").await?;
    stop(first)?;
    files.put(&file)?;
    let per_boot_script = per_boot_dir.join("deployinator");
    host.wait_for_success(host.start(&fs::read_to_string(&per_boot_script)?)?).await?;
    assert!(!per_boot_script.exists(), "the per-boot script was not removed");
    assert_eq!(fs::read_to_string(host.path("usr/local/bin/deployinatord"))?, "one");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn host_reports_failing_steps_until_it_has_joined() -> Result<()> {
    const AGENT: &str = r#"#!/bin/sh
case $2 in
--help) echo "  --connect" ;;
--connect) echo "ok: identity: fine"; [ -e "$DESTDIR/allowed" ] || { echo "failed: inventory: denied"; exit 69; } ;;
esac"#;
    let files = FileServer::start().await?;
    for is_fixed in [true, false] {
        let host = Host::new(None).await?;
        host.install_program("deployinatord", AGENT)?;
        let (file, sum) = package(host.dir.path(), "one")?;
        let script = script(&files.put(&file)?, &sum)?;
        let child = host.start(&script)?;
        host.wait_for_output("deployinator: failed: inventory: denied").await?;
        if is_fixed {
            fs::write(host.path("allowed"), "")?;
        }
        host.wait_for_success(child).await?;
        let output = host.output();
        assert_eq!(output.contains("has joined"), is_fixed, "{output}");
        assert!(output.matches("failed: ").count() == 1 && !output.contains("ok: "), "{output}");
        // A failed check must not make the next boot install the package again.
        host.wait_for_success(host.start(&script)?).await?;
        assert!(host.output().ends_with("this host is set up already\n"), "{}", host.output());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn bad_package_type_and_missing_role_are_reported() -> Result<()> {
    let host = Host::new(None).await?;
    let mut child = host.start(&script("https://example.com/deployinator.rpm?x=1", "0")?)?;
    ensure!(child.wait()?.code() == Some(1), "{}", host.output());
    assert!(host.output().contains("deployinator.rpm: package_url must end in .deb or .tar.gz"));
    assert!(!host.path("etc").exists());

    let child = host.start(&script("s3://packages/package.tar.gz", "0")?)?;
    host.wait_for_output("this instance has no role: give it an instance profile").await?;
    stop(child)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn nixos_switches_once_to_system_named_in_s3() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let profiles = host.path("nix/var/nix/profiles");
    let system = host.path("built");
    fs::create_dir_all(&profiles)?;
    fs::create_dir_all(system.join("bin"))?;
    symlink(&system, profiles.join("system"))?;
    host.install_program("nix-env", &format!("{RECORDING_STUB}[ -e \"$DESTDIR/cache\" ]\n"))?;
    host.install_program("switch-to-configuration", RECORDING_STUB)?;
    fs::rename(
        host.path("bin/switch-to-configuration"),
        system.join("bin/switch-to-configuration"),
    )?;
    let variables = [
        ("config", CONFIG),
        ("system", "s3://ci/system"),
        ("substituters", "https://one s3://two"),
        ("trusted_public_keys", "one-1:a= two-1:b="),
    ];
    let script = userdata("nixos.sh.tftpl", &variables)?;
    host.cloud().put_object("ci", "system", b"nothing\n".to_vec()).await?;
    let child = host.start(&script)?;
    host.wait_for_output("s3://ci/system: names no store path").await?;
    let build_result =
        br#"[{"drvPath":"/nix/store/a-system.drv","outputs":{"out":"/nix/store/b-system"}}]"#;
    host.cloud().put_object("ci", "system", build_result.to_vec()).await?;
    host.wait_for_output("is it in https://one s3://two, signed by one of one-1:a= two-1:b=")
        .await?;
    fs::write(host.path("cache"), "")?;
    host.wait_for_success(child).await?;
    let calls = host.take_calls();
    let set = format!(
        "nix-env --profile {}/system --set /nix/store/b-system --option",
        profiles.display()
    );
    assert!(calls.starts_with(&set), "{calls}");
    assert!(
        calls.ends_with(
            "switch-to-configuration switch\ndeployinatord check\nsystemctl restart deployinatord\ndeployinatord check --help\n"
        ),
        "{calls}"
    );
    host.wait_for_success(host.start(&script)?).await?;
    assert_eq!(host.take_calls(), "", "a second run must change nothing");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn system_that_needs_a_reboot_reboots_once() -> Result<()> {
    let host = Host::new(Some("host")).await?;
    let profiles = host.path("nix/var/nix/profiles");
    let system = host.path("built");
    fs::create_dir_all(&profiles)?;
    fs::create_dir_all(system.join("bin"))?;
    symlink(&system, profiles.join("system"))?;
    host.install_program("nix-env", RECORDING_STUB)?;
    host.install_program(
        "switch-to-configuration",
        &format!("{RECORDING_STUB}[ \"$1\" = boot ]\n"),
    )?;
    fs::rename(
        host.path("bin/switch-to-configuration"),
        system.join("bin/switch-to-configuration"),
    )?;
    let variables = [
        ("config", CONFIG),
        ("system", "/nix/store/b"),
        ("substituters", ""),
        ("trusted_public_keys", ""),
    ];
    let child = host.start(&userdata("nixos.sh.tftpl", &variables)?)?;
    host.wait_for_output("boots into /nix/store/b").await?;
    // The reboot is a stub, so the script keeps retrying.
    host.wait_for_output("tries again in 4 s").await?;
    stop(child)?;
    let calls = host.take_calls();
    for (call, times) in [("switch-to-configuration boot\n", 1), ("systemctl reboot\n", 1)] {
        assert_eq!(calls.matches(call).count(), times, "{calls}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn changed_userdata_does_not_undo_a_system_release() -> Result<()> {
    let variables = [
        ("config", CONFIG),
        ("system", "s3://ci/system"),
        ("substituters", ""),
        ("trusted_public_keys", ""),
    ];
    let empty_ledger = serde_json::to_string(&model::system::ledger::Ledger::default())?;
    for script in [script("s3://ci/package.tar.gz", "0")?, userdata("nixos.sh.tftpl", &variables)?]
    {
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
            fs::write(system.join("ledger.json"), &empty_ledger)?;
            let retrying = host.start(&script)?;
            host.wait_for_output("answered 404").await?;
            let ledger_with_release =
                empty_ledger.replace(&format!("\"{field}\":null"), &format!("\"{field}\":{{}}"));
            fs::write(system.join("ledger.json"), ledger_with_release)?;
            host.wait_for_success(retrying).await?;

            fs::write(etc.join("20-fleet.toml"), "# released")?;
            host.wait_for_success(host.start(&script)?).await?;
            assert_eq!(host.output().matches("system releases manage this host").count(), 2);
            assert_eq!(fs::read_to_string(etc.join("20-fleet.toml"))?, "# released");
            assert_eq!(host.take_calls(), "");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl"]
async fn bare_image_boot_restores_the_system_release() -> Result<()> {
    let host = Host::new(None).await?;
    let profile = "nix/var/nix/profiles/system";
    let write = |file: &str, text: &str| {
        let path = host.path(file);
        fs::create_dir_all(path.with_file_name(""))?;
        fs::write(&path, text)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))
    };
    host.install_program("nix-env", RECORDING_STUB)?;
    write(&format!("{profile}/bin/switch-to-configuration"), RECORDING_STUB)?;
    write(&format!("{profile}/sw/bin/deployinatord"), "")?;
    write("var/lib/deployinator/system/ledger.json", r#"{"current":{}}"#)?;
    let variables = [
        ("config", CONFIG),
        ("system", "/nix/store/b"),
        ("substituters", ""),
        ("trusted_public_keys", ""),
    ];
    let script = userdata("nixos.sh.tftpl", &variables)?;
    host.wait_for_success(host.start(&script)?).await?;
    let repair =
        "switch-to-configuration switch\ndeployinatord check\nsystemctl restart deployinatord\n";
    assert_eq!(host.take_calls(), repair);

    // If a system release has no agent, the script changes nothing: the rollback guard handles that
    // case.
    write("run/current-system/deployinator.json", "{}")?;
    host.wait_for_success(host.start(&script)?).await?;
    assert_eq!(host.take_calls(), "");
    Ok(())
}
