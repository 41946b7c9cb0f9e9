//! Switches between fake systems in a folder, with a fake `systemctl` for which every unit is
//! active, unless the file `inactive` exists.

use std::{fs, os::unix::fs::symlink, path::PathBuf, process::Command};

use anyhow::{Context, Result};
use tests::{common_script, templates, userdata};

use super::{LISTEN, NixosFixture, STORE, WEB, host, stdout_of};

/// A fake `systemctl` that appends state-changing calls to the file `calls`. `reboot` also kills
/// its caller.
const SYSTEMCTL: &str = r#"case $1 in
is-active) exec test ! -e "$DESTDIR/inactive" ;;
is-failed) exec test -e "$DESTDIR/failed" ;;
esac
echo "$*" >> "$DESTDIR/calls"
[ "$1" != reboot ] || kill $PPID"#;

const BOOT_PARTS: [&str; 4] = ["kernel", "initrd", "kernel-modules", "kernel-params"];
const KERNEL_WARNING: &str = "still differ";
/// The `systemctl` calls of a first boot that needs no reboot.
const SWITCH_AND_START: &str = "daemon-reload\nstart multi-user.target\nrestart deployinatord\n";

/// A fake host, rooted in a temporary folder.
struct Host {
    fixture: NixosFixture,
    root: PathBuf,
    path: String,
    reboot_for_kernel: bool,
}

impl Host {
    fn new() -> Result<Self> {
        let fixture = NixosFixture::new()?;
        let root = fixture.nix.path("host");
        for folder in ["run", "dev", "nix/var/nix/profiles"] {
            fs::create_dir_all(root.join(folder))?;
        }
        fixture.fake("systemctl", SYSTEMCTL)?;
        fixture.fake("deployinatord", "")?;
        let path = fixture.fake("nix-env", r#"ln -sfn "$DESTDIR/wanted" "$2""#)?;
        Ok(Self { fixture, root, path, reboot_for_kernel: false })
    }

    /// A new host with `reboot_for_kernel`. Also returns its system, and an image that differs from
    /// it in the given parts.
    fn with_other_kernel(parts: &[&str]) -> Result<(Self, String, String)> {
        let host = Self { reboot_for_kernel: true, ..Self::new()? };
        host.fixture.fake("sleep", "")?;
        fs::write(host.root.join("inactive"), "")?;
        let files = format!("for part in {}; do echo new > $out/$part; done", BOOT_PARTS.join(" "));
        let system = host.system("", &format!("system.systemBuilderCommands = {files:?};"))?;
        symlink(&system, host.root.join("wanted"))?;

        let image = host.image("{ }")?;
        for part in BOOT_PARTS {
            if parts.contains(&part) {
                fs::write(format!("{image}/{part}"), "old")?;
            } else {
                symlink(format!("{system}/{part}"), format!("{image}/{part}"))?;
            }
        }
        Ok((host, system, image))
    }

    fn system(&self, settings: &str, extra: &str) -> Result<String> {
        self.fixture.system(&host(&[LISTEN, STORE, WEB, settings].concat(), extra))
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("timeout");
        command
            .args(["60", program])
            .env("PATH", &self.path)
            .env("DESTDIR", &self.root)
            .env("TMPDIR", &self.root);
        command
    }

    /// Returns the exit code of the switch.
    fn switch(&self, system: &str) -> Result<i32> {
        let switched = self
            .command(&format!("{system}/bin/switch-to-configuration"))
            .arg("switch")
            .output()?;
        switched.status.code().context("missing exit code")
    }

    /// Makes `system` the running system, and runs the EC2 user data script as amazon-init does at
    /// each boot.
    fn boot(&self, system: &str) -> Result<String> {
        for link in ["run/current-system", "run/booted-system"] {
            let _ = fs::remove_file(self.root.join(link));
            symlink(system, self.root.join(link))?;
        }
        // The fake `nix-env` always points the system profile at the symlink `wanted`, which each
        // test creates.
        let wanted = fs::read_link(self.root.join("wanted"))?.display().to_string();
        let variables = [
            ("config", ""),
            ("system", "/nix/store/a"),
            ("substituters", ""),
            ("trusted_public_keys", ""),
        ];
        let script = userdata("nixos.sh.tftpl", &variables)?.replace("/nix/store/a", &wanted);
        // The test's store is not in /nix.
        let mut script = script.replace("/nix/store/*) return", "/*) return");
        if self.reboot_for_kernel {
            let common = common_script()?;
            let kernel = fs::read_to_string(templates().join("kernel.sh"))?;
            script = script.replace(&common, &format!("{common}{kernel}"));
        }
        stdout_of(self.command("bash").args(["-c", &script]).output()?)
    }

    /// Returns and clears the recorded `systemctl` calls.
    fn take_calls(&self) -> String {
        let calls = fs::read_to_string(self.root.join("calls")).unwrap_or_default();
        let _ = fs::remove_file(self.root.join("calls"));
        calls
    }

    /// Builds a stand-in for the stock NixOS machine image: a system without the Deployinator
    /// module.
    fn image(&self, module: &str) -> Result<String> {
        let built = self.fixture.system(module)?;
        let image = self.root.join("image");
        fs::create_dir(&image)?;
        fs::copy(format!("{built}/switch-inhibitors"), image.join("switch-inhibitors"))?;
        Ok(image.display().to_string())
    }
}

#[test]
fn switch_restarts_the_agent_but_not_the_services() -> Result<()> {
    let host = Host::new()?;
    let first = host.system("", "")?;
    let services_unit_change = "systemd.services.deployinator-services.serviceConfig.Nice = 1;";
    let changed = host.system("agent.log = \"debug\";", services_unit_change)?;
    for (system, expected) in [
        (&first, "daemon-reload\nstart multi-user.target\n"),
        (&first, "daemon-reload\nstart multi-user.target\n"),
        (&changed, "daemon-reload\nrestart deployinatord.service\nstart multi-user.target\n"),
        (
            &host.fixture.system("{ }")?,
            "stop deployinator-drain.service\nstop deployinatord.service\ndaemon-reload\nstart multi-user.target\n",
        ),
    ] {
        assert_eq!((host.switch(system)?, host.take_calls().as_str()), (0, expected));
    }
    fs::write(host.root.join("failed"), "")?;
    assert_eq!(host.switch(&first)?, 4);
    Ok(())
}

#[test]
fn units_find_their_programs_without_usr_bin() -> Result<()> {
    let host = Host::new()?;
    let system = host.system("", "")?;
    for (unit, programs) in [
        ("deployinatord", "deployinatord deployinatord-keeper nix nix-store"),
        ("deployinator-services", "mkdir sleep"),
        ("deployinator-drain", "systemctl"),
    ] {
        let text = fs::read_to_string(format!(
            "{system}/etc/systemd/system/{unit}.service.d/overrides.conf"
        ))?;
        let path = text
            .lines()
            .find_map(|line| line.strip_prefix("Environment=PATH="))
            .context("missing PATH")?;
        let finds = |program: &str| {
            path.split(':').any(|folder| PathBuf::from(folder).join(program).exists())
        };
        for program in programs.split(' ') {
            assert!(finds(program), "{unit} does not find {program} in {path}");
        }
        assert!(!finds("tar"), "{path}");
    }
    Ok(())
}

#[test]
fn first_boot_survives_a_failed_unit() -> Result<()> {
    let host = Host::new()?;
    symlink(host.system("", "")?, host.root.join("wanted"))?;
    fs::write(host.root.join("failed"), "")?;
    let journal = host.boot(&host.image("{ }")?)?;
    assert!(journal.ends_with("this host is set up\n"), "{journal}");
    assert_eq!(fs::read_to_string(host.root.join("dev/console"))?, journal);
    assert!(host.take_calls().ends_with("restart deployinatord\n"));
    Ok(())
}

#[test]
fn first_boot_reboots_if_switching_is_inhibited() -> Result<()> {
    let host = Host::new()?;
    let system = host.system("", "system.switch.inhibitors.dbus = \"broker\";")?;
    symlink(&system, host.root.join("wanted"))?;
    host.fixture.fake("sleep", "")?;
    host.boot(&host.image("{ system.switch.inhibitors.dbus = \"daemon\"; }")?)?;
    assert_eq!(host.take_calls(), "reboot\n");
    host.boot(&system)?;
    assert_eq!(host.take_calls(), "restart deployinatord\n");
    Ok(())
}

#[test]
fn booting_the_image_again_restores_the_system() -> Result<()> {
    let host = Host::new()?;
    let system = host.system("", "")?;
    let image = host.image("{ }")?;
    symlink(&system, host.root.join("wanted"))?;
    host.boot(&image)?;
    let first = host.take_calls();
    let config = host.root.join("etc/deployinator/20-fleet.toml");
    fs::write(&config, "# edited")?;

    assert!(host.boot(&system)?.ends_with("this host is set up already\n"));
    assert_eq!(host.take_calls(), "");
    host.boot(&image)?;
    assert_eq!(host.take_calls(), first);
    assert_eq!(fs::read_to_string(&config)?, "# edited");

    // An administrator has installed a system without the module.
    let profile = host.root.join("nix/var/nix/profiles/system");
    fs::remove_file(&profile)?;
    symlink(&image, &profile)?;
    assert!(host.boot(&image)?.ends_with("this host is set up already\n"));
    Ok(())
}

#[test]
fn other_kernel_reboots_before_the_agent_starts() -> Result<()> {
    for part in BOOT_PARTS {
        let (host, system, image) = Host::with_other_kernel(&[part])?;
        host.boot(&image)?;
        assert_eq!(host.take_calls(), "reboot\n", "{part}");
        assert!(!host.root.join("etc/deployinator/20-fleet.toml").exists());
        assert!(!host.boot(&system)?.contains(KERNEL_WARNING), "{part}");
        assert_eq!(host.take_calls(), "restart deployinatord\n", "{part}");
    }
    Ok(())
}

#[test]
fn same_kernel_needs_no_reboot() -> Result<()> {
    let (host, _, image) = Host::with_other_kernel(&[])?;
    assert!(!host.boot(&image)?.contains(KERNEL_WARNING));
    assert_eq!(host.take_calls(), SWITCH_AND_START);
    Ok(())
}

#[test]
fn kernel_that_still_differs_warns_and_serves() -> Result<()> {
    let (host, _, image) = Host::with_other_kernel(&["kernel"])?;
    host.boot(&image)?;
    assert_eq!(host.take_calls(), "reboot\n");

    // Not even a system that was published during the reboot causes another one.
    fs::remove_file(host.root.join("wanted"))?;
    symlink(host.system("", "")?, host.root.join("wanted"))?;
    host.boot(&image)?;
    assert_eq!(host.take_calls(), SWITCH_AND_START);
    assert!(fs::read_to_string(host.root.join("dev/console"))?.contains(KERNEL_WARNING));
    Ok(())
}

#[test]
fn running_agent_prevents_the_kernel_reboot() -> Result<()> {
    let (host, _, image) = Host::with_other_kernel(&["kernel"])?;
    fs::remove_file(host.root.join("inactive"))?;
    assert!(host.boot(&image)?.contains(KERNEL_WARNING));
    assert_eq!(host.take_calls(), SWITCH_AND_START);
    Ok(())
}
