//! Evaluates and builds the NixOS modules with real Nix. `nixos/tests` has fakes of nixpkgs'
//! library, packages and options. If `NIXPKGS_LIB` is set, the tests also use the real library.

mod builder;
mod settings;
mod smoke_test;
mod switch;
mod system;
mod warnings;

use std::{env, fs, os::unix::fs::PermissionsExt as _, path::Path, process::Output};

use anyhow::{Context, Result, ensure};
use demo::fleet::Programs;
use serde_json::{Value, json};

use crate::test_nix::{TestNix, path_str};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const CONFIG_ATTR: &str = "environment.etc.\"deployinator/10-nixos.toml\".source";

/// A host's module. `settings` goes into `services.deployinator.settings`, and `extra` at the top
/// level.
fn host(settings: &str, extra: &str) -> String {
    format!(
        r#"{{
          imports = [ {ROOT}/nixos ];
          services.deployinator = {{
            enable = true;
            settings = {{
              agent.host = "h1";
              cluster.name = "prod";
              inventory = {{ kind = "static"; hosts = [ {{ host = "h1"; address = "127.0.0.1:7100"; }} ]; }};
              {settings}
            }};
          }};
          {extra}
        }}"#
    )
}

const LISTEN: &str = "agent.listen = \"127.0.0.1:7100\";";
const STORE: &str = "store.kind = \"directory\";";
const WEB: &str = "service.web = { port = 8080; probe.kind = \"http\"; environment = { LANG = \"C\"; TZDIR = \"/zones\"; }; };";

/// A Nix installation with our programs as the package, and the nixpkgs libraries to test against.
struct NixosFixture {
    nix: TestNix,
    libraries: Vec<String>,
}

impl NixosFixture {
    fn new() -> Result<Self> {
        let nix = TestNix::new();
        let agent = Programs::find()?.agent;
        fs::create_dir(nix.path("programs"))?;
        std::os::unix::fs::symlink(
            agent.parent().context("missing folder")?,
            nix.path("programs/bin"),
        )?;
        let units = nix.path("programs/lib/systemd/system");
        fs::create_dir_all(&units)?;
        tests::copy_system_units(Path::new(&units))?;
        let mut libraries = vec![format!("{ROOT}/nixos/tests/lib.nix")];
        libraries.extend(env::var("NIXPKGS_LIB"));
        Ok(Self { nix, libraries })
    }

    fn run(&self, program: &str, library: &str, module: &str, extra_args: &[&str]) -> Output {
        self.run_on("host.nix", program, library, module, extra_args)
    }

    /// Runs a Nix command on a file in `nixos/tests`.
    fn run_on(
        &self,
        file: &str,
        program: &str,
        library: &str,
        module: &str,
        extra_args: &[&str],
    ) -> Output {
        let host = format!("{ROOT}/nixos/tests/{file}");
        let library = format!("import {library}");
        let programs = self.nix.path("programs");
        let mut args = vec![host.as_str(), "--arg", "lib", &library, "--arg", "module", module];
        args.extend(["--argstr", "programs", path_str(&programs), "--option", "sandbox", "false"]);
        args.extend(["--option", "build-users-group", "", "--option", "substituters", ""]);
        args.extend(extra_args);
        self.nix.try_run(program, &args)
    }

    /// Evaluates an attribute of the host's configuration. All libraries must give the same value.
    fn eval(&self, module: &str, attribute: &str) -> Result<Value> {
        let mut found = None;
        for library in &self.libraries {
            let args = ["--eval", "--strict", "--json", "--read-write-mode", "-A", attribute];
            let value = serde_json::from_str(&stdout_of(self.run(
                "nix-instantiate",
                library,
                module,
                &args,
            ))?)?;
            ensure!(
                found.is_none() || found.as_ref() == Some(&value),
                "{library}: {value:#} is not {found:#?}"
            );
            found = Some(value);
        }
        found.context("missing library")
    }

    /// Builds an attribute of the host's configuration, and returns its store path.
    fn build(&self, module: &str, attribute: &str) -> Result<String> {
        let library = &self.libraries[0];
        let output = self.run("nix-build", library, module, &["--no-out-link", "-A", attribute]);
        Ok(stdout_of(output)?.trim().to_owned())
    }

    /// Builds the whole fake system.
    fn system(&self, module: &str) -> Result<String> {
        let built =
            self.run_on("system.nix", "nix-build", &self.libraries[0], module, &["--no-out-link"]);
        Ok(stdout_of(built)?.trim().to_owned())
    }

    /// Checks that the configuration file fails to build with every library, and that the error has
    /// all of `expected`.
    fn assert_refused(&self, module: &str, expected: &[&str]) -> Result<()> {
        for library in &self.libraries {
            let output =
                self.run("nix-build", library, module, &["--no-out-link", "-A", CONFIG_ATTR]);
            let stderr = String::from_utf8_lossy(&output.stderr);
            ensure!(!output.status.success(), "{library} accepted {module}");
            for needle in expected {
                ensure!(stderr.contains(needle), "{library}: {needle:?} is not in {stderr}");
            }
        }
        Ok(())
    }

    /// Writes a fake program, and returns a `PATH` that finds it first.
    fn fake(&self, name: &str, script: &str) -> Result<String> {
        let bin = self.nix.path("bin");
        fs::create_dir_all(&bin)?;
        fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n"))?;
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755))?;
        Ok(format!("{}:{}", bin.display(), env::var("PATH")?))
    }
}

/// The output of a command that has succeeded.
fn stdout_of(output: Output) -> Result<String> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn module_writes_valid_config_and_uses_packaged_units() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = host(&[LISTEN, STORE, WEB].concat(), "services.deployinator.openFirewall = true;");
    let file = fixture.build(&module, CONFIG_ATTR)?;
    let written = fs::read_to_string(&file)?;
    for expected in [r#""TZDIR" = "/zones""#, r#""LANG" = "C""#, r#""listen" = "127.0.0.1:7100""#] {
        ensure!(written.contains(expected), "{expected} is not in {written}");
    }
    ensure!(!written.contains("PATH"), "this would replace an image's PATH: {written}");
    assert_eq!(fixture.eval(&module, "networking.firewall.allowedTCPPorts")?, json!([7100]));

    let programs = path_str(&fixture.nix.path("programs")).to_owned();
    assert_eq!(fixture.eval(&module, "systemd.packages")?, json!([programs]));
    let units = fixture.eval(&module, "systemd.services")?;
    let agent = &units["deployinatord"];
    assert_eq!(agent["wantedBy"], json!(["multi-user.target"]));
    let path = agent["path"].as_array().context("missing packages")?;
    let names: Vec<_> =
        path.iter().filter_map(|package| package.as_str()?.rsplit(['-', '/']).next()).collect();
    assert_eq!(names, ["programs", "nix", "openssh", "nftables"]);
    assert_eq!(
        agent["restartTriggers"],
        json!([file]),
        "a configuration change should restart the agent"
    );
    assert_eq!(agent["stopIfChanged"], false);
    let services_unit = &units["deployinator-services"];
    assert_eq!(
        (&services_unit["restartIfChanged"], &services_unit["unitConfig"]["X-StopOnRemoval"]),
        (&json!(false), &json!(false))
    );
    for unit in [agent, services_unit] {
        assert_eq!(
            unit["serviceConfig"],
            json!({}),
            "service settings belong in packaging/systemd"
        );
    }
    Ok(())
}

#[test]
fn extra_packages_reach_the_agent_and_the_services() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let host = host(WEB, "services.deployinator.extraPackages = [ pkgs.runc ];");
    let module = format!("{{ pkgs, ... }}: {host}");
    for list in ["systemd.services.deployinatord.path", "environment.systemPackages"] {
        let packages = fixture.eval(&module, list)?.to_string();
        assert!(packages.contains("-runc\""), "{list}: {packages}");
    }
    Ok(())
}

#[test]
fn terraform_example_has_aws_support_and_accounts() -> Result<()> {
    let mut fixture = NixosFixture::new()?;
    // Use only the fake nixpkgs library. It lists the package's sources, whereas the real one would
    // copy them.
    fixture.libraries.truncate(1);
    fs::create_dir(fixture.nix.path("virtualisation"))?;
    fs::write(fixture.nix.path("virtualisation/amazon-image.nix"), "{ }")?;
    let module = format!(
        r#"{{ pkgs, ... }}: import {ROOT}/terraform/examples/nixos/system/configuration.nix {{ inherit pkgs; modulesPath = "{}"; }}"#,
        path_str(&fixture.nix.path(""))
    );
    // In the fake nixpkgs, a package's attribute `made` has the arguments that it passes to
    // `buildRustPackage`.
    let features = fixture.eval(&module, "services.deployinator.package.made.buildFeatures")?;
    assert_eq!(features, json!(["agent/aws", "cli/aws"]));
    assert_eq!(fixture.eval(&module, "nix.settings.allowed-users")?, json!(["root"]));
    let accounts =
        fs::read_to_string(format!("{}/etc/sysusers.d/nixos.conf", fixture.system(&module)?))?;
    assert_eq!(accounts, "u web\nu worker\n");
    Ok(())
}

#[test]
fn package_installs_units_and_its_sources_exist() -> Result<()> {
    let mut fixture = NixosFixture::new()?;
    // Use only the fake nixpkgs library. It lists the package's sources, whereas the real one would
    // copy them.
    fixture.libraries.truncate(1);
    let package = fixture.eval(&host(WEB, ""), "services.deployinator.package.made")?;
    assert_eq!(package["env"]["DEPLOYINATOR_COMMIT"], "", "nixpkgs has a program named commit");

    let out = fixture.nix.path("out");
    let mut install = std::process::Command::new("sh");
    install
        .args(["-euc", package["postInstall"].as_str().context("missing script")?])
        .env("out", &out)
        .current_dir(ROOT);
    stdout_of(install.output()?)?;
    let mut units = 0;
    for unit in fs::read_dir(Path::new(ROOT).join("packaging/systemd"))? {
        let unit = unit?;
        if unit.path().is_dir() {
            continue;
        }
        let installed = out.join("lib/systemd/system").join(unit.file_name());
        assert_eq!(fs::read_to_string(installed)?, fs::read_to_string(unit.path())?);
        units += 1;
    }
    assert_eq!(units, 3);
    for source in package["src"].as_array().context("missing files")? {
        let source = source.as_str().context("missing path")?;
        ensure!(Path::new(source).exists(), "{source} does not exist");
    }
    Ok(())
}

/// Runs `deployinatord check` on a host's configuration, with and without an additional file.
fn check_config(
    fixture: &NixosFixture,
    module: &str,
    name: &str,
    contents: &str,
) -> Result<[Output; 2]> {
    let folder = fixture.nix.path("etc/deployinator");
    fs::create_dir_all(&folder)?;
    fs::copy(
        fixture.eval(module, CONFIG_ATTR)?.as_str().context("missing path")?,
        folder.join("10-nixos.toml"),
    )?;
    let agent = Programs::find()?.agent;
    let check =
        || std::process::Command::new(&agent).args(["check", "--config"]).arg(&folder).output();
    let without_file = check()?;
    fs::write(folder.join(name), contents)?;
    Ok([check()?, without_file])
}

#[test]
fn agent_unit_waits_for_required_files() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module =
        host("service.web = { };", "services.deployinator.requiredFiles = [ \"20-fleet.toml\" ];");
    let unit = fixture.eval(&module, "systemd.services.deployinatord.unitConfig")?;
    assert_eq!(unit, json!({ "ConditionPathExists": ["/etc/deployinator/20-fleet.toml"] }));
    let other =
        "agent.listen = \"127.0.0.1:7100\"\nstore.kind = \"directory\"\nservice.web.port = 8080\n";
    let [with_file, without_file] = check_config(&fixture, &module, "20-fleet.toml", other)?;
    stdout_of(with_file)?;
    assert_eq!(
        without_file.status.code(),
        Some(64),
        "the check should fail without the required file"
    );
    Ok(())
}

#[test]
fn hosts_on_ec2_use_tls_by_default_and_need_an_admin() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = |more: &str| {
        let settings = format!("settings = {{ inventory.kind = \"ec2\"; {WEB} }};");
        format!(
            "{{ imports = [ {ROOT}/nixos ]; services.deployinator = {{ enable = true; {settings} {more} }}; }}"
        )
    };
    let refusal = fixture.eval(&module(""), CONFIG_ATTR).expect_err("an admin is required");
    assert!(refusal.to_string().contains("has no admin"), "{refusal}");
    for (module_args, expected) in [
        ("", r#""tls" = "aws""#),
        ("insecure = true;", r#""insecure" = true"#),
        (r#"ca = "/ca.crt";"#, r#""ca" = "/ca.crt", "tls" = "aws""#),
        (r#"tls = [ "aws" "/tls" ];"#, r#""tls" = ["aws", "/tls"]"#),
    ] {
        // With `requiredFiles`, the module does not demand an admin, because a required file may
        // declare one.
        let more = format!(
            "requiredFiles = [ \"20-fleet.toml\" ]; settings.transport = {{ {module_args} }};"
        );
        let written = fs::read_to_string(
            fixture.eval(&module(&more), CONFIG_ATTR)?.as_str().context("missing path")?,
        )?;
        assert!(written.contains(&format!("\"transport\" = {{ {expected} }}")), "{written}");
    }
    Ok(())
}

#[test]
fn vm_test_hosts_have_valid_configuration() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let module = format!(
        r#"{{ lib, pkgs, ... }}:
        let
          test = import {ROOT}/nixos/test.nix {{ inherit lib pkgs; }};
          nodes = lib.mapAttrs (name: _: {{ networking.primaryIPAddress = "127.0.0.${{lib.last (lib.splitString "h" name)}}"; }}) test.nodes;
        in {{
          imports = [ (given: test.nodes.h1 (given // {{ inherit nodes; }})) ];
          networking = {{ hostName = "h1"; primaryIPAddress = "127.0.0.1"; }};
        }}"#
    );
    let caches = "store.substituters = [\"http://cache\"]\n";
    let [with_file, _] = check_config(&fixture, &module, "20-cache.toml", caches)?;
    assert_eq!(stdout_of(with_file)?, "ok: host h1 of cluster test, at 127.0.0.1:7100\n");
    assert_eq!(fixture.eval(&module, "nix.enable")?, json!(true));
    assert_eq!(fixture.eval(&module, "warnings")?, json!([]));
    Ok(())
}

#[test]
fn vm_test_signs_its_system_pushes() -> Result<()> {
    let test = fs::read_to_string(Path::new(ROOT).join("nixos/test-releases.sh"))?;
    let push = test
        .lines()
        .find(|line| line.contains("deployinator system push"))
        .context("missing push")?;
    assert!(push.contains("--nix-key"), "{push}");
    Ok(())
}

#[test]
fn documented_examples_evaluate() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let page = fs::read_to_string(Path::new(ROOT).join("docs/guide/nix.md"))?;
    let example = |needle: &str| {
        let mut blocks = page.split("```nix\n").skip(1).filter_map(|rest| rest.split("```").next());
        blocks
            .find(|block| block.contains(needle))
            .with_context(|| format!("missing example with {needle}"))
    };
    let fleet = format!("{{ imports = [ {ROOT}/nixos ({}) ]; }}", example("settings = {")?);
    fixture.build(&fleet, CONFIG_ATTR)?;
    let flake = format!(
        "deployinator = (import {ROOT}/flake.nix).outputs {{ nixpkgs.lib.genAttrs = _: _: {{ }}; }}"
    );
    // Terraform opens ports in the security group only, so the host's firewall must not close them.
    fs::create_dir(fixture.nix.path("virtualisation"))?;
    fs::write(fixture.nix.path("virtualisation/amazon-image.nix"), "{ }")?;
    let module_args =
        format!("inherit deployinator; modulesPath = \"{}\";", path_str(&fixture.nix.path("")));
    let for_terraform =
        format!("let {flake}; in ({}) {{ {module_args} }}", example("amazon-image.nix")?);
    assert_eq!(fixture.eval(&for_terraform, "networking.firewall.enable")?, json!(false));

    let example = example("services.deployinator.builder")?;
    let builder = format!("let {flake}; in ({example}) {{ inherit deployinator; }}");
    assert_eq!(fixture.eval(&builder, "services.github-runners.deployinator.enable")?, json!(true));
    Ok(())
}

#[test]
fn invalid_settings_fail_the_build_with_advice() -> Result<()> {
    let fixture = NixosFixture::new()?;
    let good = [LISTEN, STORE, WEB].concat();
    let with_settings = |more: &str| host(&[&good, more].concat(), "");
    let extra = |more: &str| host(&good, more);
    let caches = [
        LISTEN,
        WEB,
        "store = { kind = \"nix\"; substituters = [ \"https://cache.example.com\" ]; };",
    ]
    .concat();
    let other_user = "systemd.services.deployinatord.serviceConfig.User = \"web\";";
    for (module, expected) in [
        (
            host(&[LISTEN, STORE].concat(), ""),
            ["has no service to run", "services.deployinator.settings.service"],
        ),
        (
            host(&[STORE, WEB].concat(), "services.deployinator.openFirewall = true;"),
            ["agent's port", "settings.agent.listen"],
        ),
        (
            with_settings("transport.tls = \"/tls\"; people.ci.role = \"deployer\";"),
            ["has no admin", "people.NAME.role"],
        ),
        (host(&caches, other_user), ["runs as web", "Add web to nix.settings.trusted-users"]),
        (
            extra("services.deployinator.openFirewal = true;"),
            ["services.deployinator.openFirewal'", "does not exist"],
        ),
        (
            host(&[STORE, WEB, "agent.listen = 7100;"].concat(), ""),
            ["services.deployinator.settings.agent.listen'", "is not of type"],
        ),
        // Errors from the agent's own validation.
        (
            with_settings("service.api.port = 8080;"),
            ["service.web.port", "8080 is already used by service.api.port"],
        ),
        (with_settings("service.web.prot = 1;"), ["service.web.prot", "unknown key"]),
        (
            with_settings("service.api.port = \"8081\";"),
            ["service.api.port", "must be a whole number"],
        ),
    ] {
        fixture.assert_refused(&module, &expected)?;
    }
    // A trusted user passes the module's assertions.
    let trusted = format!("{other_user} nix.settings.trusted-users = [ \"web\" ];");
    fixture.build(&host(&caches, &trusted), CONFIG_ATTR)?;
    Ok(())
}

#[test]
fn flake_offers_the_modules_and_the_packages() -> Result<()> {
    let nix = TestNix::new();
    let expression = format!(
        r#"let
          lib = import {ROOT}/nixos/tests/lib.nix;
          pkgs = import {ROOT}/nixos/tests/pkgs.nix {{ inherit lib; }};
          outputs = (import {ROOT}/flake.nix).outputs {{ nixpkgs = {{ inherit lib; legacyPackages = lib.genAttrs [ "x86_64-linux" "aarch64-linux" ] (_: pkgs); }}; }};
        in {{
          features = lib.mapAttrs (_: lib.mapAttrs (_: package: package.made.buildFeatures)) outputs.packages;
          overlay = (outputs.overlays.default pkgs {{ }}).deployinator.name;
          modules = lib.mapAttrs (_: module: builtins.pathExists module) outputs.nixosModules;
        }}"#
    );
    let found =
        nix.run("nix-instantiate", &["--eval", "--strict", "--json", "--expr", &expression]);
    let packages = json!({ "default": [], "aws": ["agent/aws", "cli/aws"] });
    let expected = json!({
        "features": { "x86_64-linux": packages, "aarch64-linux": packages },
        "overlay": "deployinator",
        "modules": { "default": true, "builder": true },
    });
    assert_eq!(serde_json::from_str::<Value>(&found)?, expected);
    Ok(())
}
