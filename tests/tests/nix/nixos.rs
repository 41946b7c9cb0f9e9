//! The modules for NixOS, evaluated and built by Nix itself. What they need of nixpkgs is in `nixos/tests`: a stand-in for its library, for which the
//! real one is taken as well where `NIXPKGS_LIB` names it, and one for its packages and options.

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

use crate::nixery::{Nixery, text};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const FILE: &str = "environment.etc.\"deployinator/10-nixos.toml\".source";

/// A host that is complete; what a test adds to `services.deployinator` and beside it stands in its place.
fn host(settings: &str, beside: &str) -> String {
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
          {beside}
        }}"#
    )
}

const LISTEN: &str = "agent.listen = \"127.0.0.1:7100\";";
const STORE: &str = "store.kind = \"directory\";";
const WEB: &str = "service.web = { port = 8080; probe.kind = \"http\"; environment = { LANG = \"C\"; TZDIR = \"/zones\"; }; };";

/// Nix, with the agent's programs as the package, and each library that the modules are to work with.
struct Bench {
    nixery: Nixery,
    libraries: Vec<String>,
}

impl Bench {
    fn new() -> Result<Self> {
        let nixery = Nixery::new();
        let agent = Programs::find()?.agent;
        fs::create_dir(nixery.path("programs"))?;
        std::os::unix::fs::symlink(agent.parent().context("a folder")?, nixery.path("programs/bin"))?;
        let units = nixery.path("programs/lib/systemd/system");
        fs::create_dir_all(&units)?;
        tests::copy_system_units(Path::new(&units))?;
        let mut libraries = vec![format!("{ROOT}/nixos/tests/lib.nix")];
        libraries.extend(env::var("NIXPKGS_LIB"));
        Ok(Self { nixery, libraries })
    }

    fn run(&self, program: &str, library: &str, module: &str, more: &[&str]) -> Output {
        self.run_on("host.nix", program, library, module, more)
    }

    /// Runs a program of Nix on a file of `nixos/tests`.
    fn run_on(&self, file: &str, program: &str, library: &str, module: &str, more: &[&str]) -> Output {
        let host = format!("{ROOT}/nixos/tests/{file}");
        let library = format!("import {library}");
        let programs = self.nixery.path("programs");
        let mut args = vec![host.as_str(), "--arg", "lib", &library, "--arg", "module", module];
        args.extend(["--argstr", "programs", text(&programs), "--option", "sandbox", "false"]);
        args.extend(["--option", "build-users-group", "", "--option", "substituters", ""]);
        args.extend(more);
        self.nixery.try_run(program, &args)
    }

    /// What a part of the host's configuration comes to, with each library.
    fn evaluated(&self, module: &str, attribute: &str) -> Result<Value> {
        let mut found = None;
        for library in &self.libraries {
            let args = ["--eval", "--strict", "--json", "--read-write-mode", "-A", attribute];
            let value = serde_json::from_str(&said(self.run("nix-instantiate", library, module, &args))?)?;
            ensure!(
                found.is_none() || found.as_ref() == Some(&value),
                "{library}: {value:#} is not {found:#?}"
            );
            found = Some(value);
        }
        found.context("a library")
    }

    /// The path of what a part of the host's configuration is built to.
    fn built(&self, module: &str, attribute: &str) -> Result<String> {
        let library = &self.libraries[0];
        Ok(said(self.run("nix-build", library, module, &["--no-out-link", "-A", attribute]))?
            .trim()
            .to_owned())
    }

    /// Builds the whole fake system.
    fn system(&self, module: &str) -> Result<String> {
        let built = self.run_on("system.nix", "nix-build", &self.libraries[0], module, &["--no-out-link"]);
        Ok(said(built)?.trim().to_owned())
    }

    /// Checks that the configuration file does not build with any library, and that the error has these words.
    fn refuses(&self, module: &str, expected: &[&str]) -> Result<()> {
        for library in &self.libraries {
            let output = self.run("nix-build", library, module, &["--no-out-link", "-A", FILE]);
            let said = String::from_utf8_lossy(&output.stderr);
            ensure!(!output.status.success(), "{library} takes {module}");
            for words in expected {
                ensure!(said.contains(words), "{library}: {words:?} is not in {said}");
            }
        }
        Ok(())
    }

    /// Writes a fake program, and returns a `PATH` that finds it first.
    fn fake(&self, name: &str, script: &str) -> Result<String> {
        let bin = self.nixery.path("bin");
        fs::create_dir_all(&bin)?;
        fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n"))?;
        fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755))?;
        Ok(format!("{}:{}", bin.display(), env::var("PATH")?))
    }
}

/// The output of a command that has succeeded.
fn said(output: Output) -> Result<String> {
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn a_host_gets_a_configuration_that_the_agent_takes_and_runs_it_by_the_packaged_units() -> Result<()> {
    let bench = Bench::new()?;
    let module = host(&[LISTEN, STORE, WEB].concat(), "services.deployinator.openFirewall = true;");
    let file = bench.built(&module, FILE)?;
    let written = fs::read_to_string(&file)?;
    for expected in [r#""TZDIR" = "/zones""#, r#""LANG" = "C""#, r#""listen" = "127.0.0.1:7100""#] {
        ensure!(written.contains(expected), "{expected} is not in {written}");
    }
    ensure!(!written.contains("PATH"), "it would replace an image's PATH: {written}");
    assert_eq!(bench.evaluated(&module, "networking.firewall.allowedTCPPorts")?, json!([7100]));

    let programs = text(&bench.nixery.path("programs")).to_owned();
    assert_eq!(bench.evaluated(&module, "systemd.packages")?, json!([programs]));
    let units = bench.evaluated(&module, "systemd.services")?;
    let agent = &units["deployinatord"];
    assert_eq!(agent["wantedBy"], json!(["multi-user.target"]));
    let path = agent["path"].as_array().context("packages")?;
    let names: Vec<_> =
        path.iter().filter_map(|package| package.as_str()?.rsplit(['-', '/']).next()).collect();
    assert_eq!(names, ["programs", "nix", "openssh", "nftables"]);
    assert_eq!(agent["restartTriggers"], json!([file]), "another configuration restarts the agent");
    assert_eq!(agent["stopIfChanged"], false);
    let holder = &units["deployinator-services"];
    assert_eq!(
        (&holder["restartIfChanged"], &holder["unitConfig"]["X-StopOnRemoval"]),
        (&json!(false), &json!(false))
    );
    for unit in [agent, holder] {
        assert_eq!(unit["serviceConfig"], json!({}), "how it runs is said in packaging/systemd alone");
    }
    Ok(())
}

#[test]
fn extra_packages_reach_the_agent_and_the_services() -> Result<()> {
    let bench = Bench::new()?;
    let host = host(WEB, "services.deployinator.extraPackages = [ pkgs.runc ];");
    let module = format!("{{ pkgs, ... }}: {host}");
    for list in ["systemd.services.deployinatord.path", "environment.systemPackages"] {
        let packages = bench.evaluated(&module, list)?.to_string();
        assert!(packages.contains("-runc\""), "{list}: {packages}");
    }
    Ok(())
}

#[test]
fn the_system_of_the_terraform_example_has_aws_support_and_the_accounts() -> Result<()> {
    let mut bench = Bench::new()?;
    // Only the fake library lists the sources in place of copying them.
    bench.libraries.truncate(1);
    fs::create_dir(bench.nixery.path("virtualisation"))?;
    fs::write(bench.nixery.path("virtualisation/amazon-image.nix"), "{ }")?;
    let module = format!(
        r#"{{ pkgs, ... }}: import {ROOT}/terraform/examples/nixos/system/configuration.nix {{ inherit pkgs; modulesPath = "{}"; }}"#,
        text(&bench.nixery.path(""))
    );
    let features = bench.evaluated(&module, "services.deployinator.package.made.buildFeatures")?;
    assert_eq!(features, json!(["agent/aws", "cli/aws"]));
    let accounts = fs::read_to_string(format!("{}/etc/sysusers.d/nixos.conf", bench.system(&module)?))?;
    assert_eq!(accounts, "u web\nu worker\n");
    Ok(())
}

#[test]
fn the_package_has_the_systemd_units_and_names_sources_that_are_there() -> Result<()> {
    let mut bench = Bench::new()?;
    // Only the fake library lists the sources in place of copying them.
    bench.libraries.truncate(1);
    let package = bench.evaluated(&host(WEB, ""), "services.deployinator.package.made")?;
    let out = bench.nixery.path("out");
    let mut install = std::process::Command::new("sh");
    install
        .args(["-euc", package["postInstall"].as_str().context("a script")?])
        .env("out", &out)
        .current_dir(ROOT);
    said(install.output()?)?;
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
    assert_eq!(units, 2);
    for source in package["src"].as_array().context("files")? {
        let source = source.as_str().context("a path")?;
        ensure!(Path::new(source).exists(), "{source} is not there");
    }
    Ok(())
}

/// What the agent says of a host's configuration, with and without the file that others write.
fn checked(bench: &Bench, module: &str, name: &str, other: &str) -> Result<[Output; 2]> {
    let folder = bench.nixery.path("etc/deployinator");
    fs::create_dir_all(&folder)?;
    fs::copy(bench.evaluated(module, FILE)?.as_str().context("a path")?, folder.join("10-nixos.toml"))?;
    let agent = Programs::find()?.agent;
    let check = || std::process::Command::new(&agent).args(["check", "--config"]).arg(&folder).output();
    let alone = check()?;
    fs::write(folder.join(name), other)?;
    Ok([check()?, alone])
}

#[test]
fn the_agent_waits_for_the_files_that_others_write() -> Result<()> {
    let bench = Bench::new()?;
    let module = host("service.web = { };", "services.deployinator.requiredFiles = [ \"20-fleet.toml\" ];");
    let unit = bench.evaluated(&module, "systemd.services.deployinatord.unitConfig")?;
    assert_eq!(unit, json!({ "ConditionPathExists": ["/etc/deployinator/20-fleet.toml"] }));
    let other = "agent.listen = \"127.0.0.1:7100\"\nstore.kind = \"directory\"\nservice.web.port = 8080\n";
    let [both, alone] = checked(&bench, &module, "20-fleet.toml", other)?;
    said(both)?;
    assert_eq!(alone.status.code(), Some(64), "it was complete without the other file");
    Ok(())
}

#[test]
fn hosts_on_ec2_use_tls_by_default_and_need_an_admin() -> Result<()> {
    let bench = Bench::new()?;
    let module = |more: &str| {
        let settings = format!("settings = {{ inventory.kind = \"ec2\"; {WEB} }};");
        format!(
            "{{ imports = [ {ROOT}/nixos ]; services.deployinator = {{ enable = true; {settings} {more} }}; }}"
        )
    };
    let refusal = bench.evaluated(&module(""), FILE).expect_err("it has no admin");
    assert!(refusal.to_string().contains("has no admin"), "{refusal}");
    for (given, expected) in [
        ("", r#""tls" = "aws""#),
        ("insecure = true;", r#""insecure" = true"#),
        (r#"ca = "/ca.crt";"#, r#""ca" = "/ca.crt", "tls" = "aws""#),
        (r#"tls = [ "aws" "/tls" ];"#, r#""tls" = ["aws", "/tls"]"#),
    ] {
        // The admin may be in the other file.
        let more = format!("requiredFiles = [ \"20-fleet.toml\" ]; settings.transport = {{ {given} }};");
        let written = fs::read_to_string(bench.evaluated(&module(&more), FILE)?.as_str().context("a path")?)?;
        assert!(written.contains(&format!("\"transport\" = {{ {expected} }}")), "{written}");
    }
    Ok(())
}

#[test]
fn the_hosts_of_the_test_in_virtual_machines_are_configured_rightly() -> Result<()> {
    let bench = Bench::new()?;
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
    let [both, _] = checked(&bench, &module, "20-cache.toml", caches)?;
    assert_eq!(said(both)?, "ok: host h1 of cluster test, at 127.0.0.1:7100\n");
    assert_eq!(bench.evaluated(&module, "nix.enable")?, json!(true));
    assert_eq!(bench.evaluated(&module, "warnings")?, json!([]));
    Ok(())
}

#[test]
fn the_test_in_virtual_machines_signs_the_systems_that_it_pushes() -> Result<()> {
    let test = fs::read_to_string(Path::new(ROOT).join("nixos/test-releases.sh"))?;
    let push = test.lines().find(|line| line.contains("deployinator system push")).context("a push")?;
    assert!(push.contains("--nix-key"), "{push}");
    Ok(())
}

#[test]
fn the_examples_of_the_page_are_taken() -> Result<()> {
    let bench = Bench::new()?;
    let page = fs::read_to_string(Path::new(ROOT).join("docs/reference/nixos.md"))?;
    let example = |with: &str| {
        let mut blocks = page.split("```nix\n").skip(1).filter_map(|rest| rest.split("```").next());
        blocks.find(|block| block.contains(with)).with_context(|| format!("an example with {with}"))
    };
    let fleet = format!("{{ imports = [ {ROOT}/nixos ({}) ]; }}", example("settings = {")?);
    bench.built(&fleet, FILE)?;
    let flake =
        format!("deployinator = (import {ROOT}/flake.nix).outputs {{ nixpkgs.lib.genAttrs = _: _: {{ }}; }}");
    // Terraform opens ports in the security group only, so the host's firewall must not close them.
    fs::create_dir(bench.nixery.path("virtualisation"))?;
    fs::write(bench.nixery.path("virtualisation/amazon-image.nix"), "{ }")?;
    let given = format!("inherit deployinator; modulesPath = \"{}\";", text(&bench.nixery.path("")));
    let for_terraform = format!("let {flake}; in ({}) {{ {given} }}", example("amazon-image.nix")?);
    assert_eq!(bench.evaluated(&for_terraform, "networking.firewall.enable")?, json!(false));

    let example = example("services.deployinator.builder")?;
    let builder = format!("let {flake}; in ({example}) {{ inherit deployinator; }}");
    assert_eq!(bench.evaluated(&builder, "services.github-runners.deployinator.enable")?, json!(true));
    Ok(())
}

#[test]
fn what_is_wrong_is_refused_before_it_reaches_a_host_with_the_way_out() -> Result<()> {
    let bench = Bench::new()?;
    let good = [LISTEN, STORE, WEB].concat();
    let with = |more: &str| host(&[&good, more].concat(), "");
    let beside = |more: &str| host(&good, more);
    let caches =
        [LISTEN, WEB, "store = { kind = \"nix\"; substituters = [ \"https://cache.example.com\" ]; };"]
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
            with("transport.tls = \"/tls\"; people.ci.role = \"deployer\";"),
            ["has no admin", "people.NAME.role"],
        ),
        (host(&caches, other_user), ["runs as web", "Add web to nix.settings.trusted-users"]),
        (
            beside("services.deployinator.openFirewal = true;"),
            ["services.deployinator.openFirewal'", "does not exist"],
        ),
        (
            host(&[STORE, WEB, "agent.listen = 7100;"].concat(), ""),
            ["services.deployinator.settings.agent.listen'", "is not of type"],
        ),
        // The agent's own words.
        (with("service.api.port = 8080;"), ["service.web.port", "8080 is already used by service.api.port"]),
        (with("service.web.prot = 1;"), ["service.web.prot", "unknown key"]),
        (with("service.api.port = \"8081\";"), ["service.api.port", "must be a whole number"]),
    ] {
        bench.refuses(&module, &expected)?;
    }
    // And the last two assertions have nothing against what is right.
    let trusted = format!("{other_user} nix.settings.trusted-users = [ \"web\" ];");
    bench.built(&host(&caches, &trusted), FILE)?;
    Ok(())
}

#[test]
fn the_flake_offers_the_modules_and_the_packages() -> Result<()> {
    let nixery = Nixery::new();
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
    let found = nixery.run("nix-instantiate", &["--eval", "--strict", "--json", "--expr", &expression]);
    let packages = json!({ "default": [], "aws": ["agent/aws", "cli/aws"] });
    let expected = json!({
        "features": { "x86_64-linux": packages, "aarch64-linux": packages },
        "overlay": "deployinator",
        "modules": { "default": true, "builder": true },
    });
    assert_eq!(serde_json::from_str::<Value>(&found)?, expected);
    Ok(())
}
