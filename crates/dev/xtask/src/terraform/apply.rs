//! Applies the examples to moto, on this machine's loopback, and plans once more: a second apply
//! must replace nothing. Neither may an upgrade of the modules, in a state of the last release.
//!
//! moto is the provider's HTTP proxy, so no request leaves the machine. This also covers S3's
//! per-account host names.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Instant,
};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use super::{EXAMPLES, Outcome, Workspace, copy};
use crate::{metadata::Metadata, python, released, shell::Shell};

/// The examples' required variables. Terraform ignores those that an example does not declare.
const VARIABLES: [(&str, &str); 4] = [
    ("TF_VAR_admin", "arn:aws:iam::123456789012:role/Admin"),
    ("TF_VAR_operator_cidrs", r#"["203.0.113.7/32"]"#),
    ("TF_VAR_organisation", "acme"),
    ("TF_VAR_public_key", "builds-1:mXLl3qtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkTo="),
];

/// Pins moto and its dependencies. The `conformance` step uses the same file and virtual
/// environment.
pub(super) const REQUIREMENTS: &str = "crates/dev/fakeaws/conformance/requirements.txt";
pub(super) const ENVIRONMENT: &str = "conformance/moto";
/// The images that the examples look for, which moto does not have.
const IMAGES: &str = include_str!("images.json");
/// The provider's endpoint: a name that does not resolve.
const AWS: &str = "http://aws.test";
/// Added to each example, because moto would read the endpoint's first label as a bucket name.
const PROVIDER: &str = "provider \"aws\" {\n  s3_use_path_style = true\n}\n";
/// Edits of the NixOS example that must keep its target group, and every other resource.
const EDITS: &str = r#"module "web" {
  name        = "store"
  port        = 4000
  beside      = 4100
  health_path = "/health"
  manifest    = true
}
"#;

/// Installs Python if it is missing.
pub(super) fn prepare(shell: &Shell) -> Result<()> {
    python::prepare(shell, "conformance")
}

/// Applies each example, and upgrades a fleet of the last release.
pub(super) fn apply(shell: &Shell, workspace: &Workspace) -> Result<Vec<Outcome>> {
    let target = Metadata::of_workspace(shell)?.target_directory;
    let python = python::environment(shell, REQUIREMENTS, &target.join(ENVIRONMENT))?;
    let moto = Moto::start(&python, &workspace.folder)?;
    // Use a separate copy, because another thread validates the examples at the same time.
    let root = workspace.folder.join("applied");
    copy(shell, &root)?;
    thread::scope(|scope| {
        let root = &root;
        let moto = &moto;
        let applies = EXAMPLES
            .map(|example| scope.spawn(move || apply_one(shell, workspace, moto, root, example)));
        let upgrade = scope.spawn(move || upgrade(shell, workspace, moto));
        let threads = applies.into_iter().chain([upgrade]);
        threads.map(|thread| thread.join().expect("apply thread panicked")).collect()
    })
}

fn apply_one(
    shell: &Shell,
    workspace: &Workspace,
    moto: &Moto,
    root: &Path,
    example: &str,
) -> Result<Outcome> {
    let began = Instant::now();
    let configuration = Configuration { shell, workspace, moto, folder: root.join(example) };
    if let Some(problem) = configuration.apply()? {
        return Ok(Outcome::Failed(format!("{example}: {problem}")));
    }
    if let Some(plan) = configuration.plan_that_replaces()? {
        return Ok(Outcome::Failed(format!(
            "{example}: a second apply would replace something\n{plan}"
        )));
    }
    let seconds = began.elapsed().as_secs_f64();
    Ok(Outcome::Passed(format!("{example}: applied to moto in {seconds:.0} s")))
}

/// Applies the last release's NixOS example, which uses every module. Then plans the same files and
/// state with today's modules, before and after [`EDITS`].
fn upgrade(shell: &Shell, workspace: &Workspace, moto: &Moto) -> Result<Outcome> {
    let release = released::LAST[0];
    let example = "terraform/examples/nixos";
    let failed = |problem| Ok(Outcome::Failed(format!("{example} of {release}: {problem}")));

    let old_root = workspace.folder.join("released");
    if old_root.exists() {
        remove(&old_root)?;
    }
    released::unpack(shell, release, &old_root)?;
    let old = Configuration { shell, workspace, moto, folder: old_root.join(example) };
    // Today's example has the default name in the same moto.
    write(&old.folder.join("terraform.tfvars"), "name = \"old\"\n")?;
    if let Some(problem) = old.apply()? {
        return failed(problem);
    }

    let new_root = workspace.folder.join("upgraded");
    copy(shell, &new_root)?;
    let new = Configuration { shell, workspace, moto, folder: new_root.join(example) };
    remove(&new.folder)?;
    fs::rename(&old.folder, &new.folder).context("move the example to today's modules")?;
    remove(&old_root)?;
    if let Some(plan) = new.plan_that_replaces()? {
        return failed(format!("today's modules would replace something\n{plan}"));
    }

    write(&new.folder.join("edits_override.tf"), EDITS)?;
    if let Some(plan) = new.plan_that_replaces()? {
        return failed(format!("these edits would replace something\n{EDITS}{plan}"));
    }
    Ok(Outcome::Passed(format!("{example} of {release}: today's modules replace nothing")))
}

/// A root module whose provider talks to moto.
struct Configuration<'a> {
    shell: &'a Shell,
    workspace: &'a Workspace,
    moto: &'a Moto,
    folder: PathBuf,
}

impl Configuration<'_> {
    /// Returns Terraform's errors if the apply fails.
    fn apply(&self) -> Result<Option<String>> {
        write(&self.folder.join("moto_override.tf"), PROVIDER)?;
        // Placeholders, which are never executed.
        write(&self.package(), "a package")?;
        write(&self.release(), "a release")?;

        for args in [&["init"][..], &["apply", "-auto-approve"]] {
            let result = self.shell.run(self.terraform(args))?;
            if !result.succeeded {
                let errors = errors(&result.unprinted_output);
                return Ok(Some(format!("terraform {} on moto\n{errors}", args[0])));
            }
        }
        Ok(None)
    }

    /// Returns the plan's output if it fails, or would create or destroy a resource.
    fn plan_that_replaces(&self) -> Result<Option<String>> {
        let plan = self.shell.run(self.terraform(&["plan", "-json"]))?;
        Ok(match changes(&plan.output) {
            // moto drops a few attributes, so in-place changes are expected.
            Some(Changes { add: 0, remove: 0, .. }) if plan.succeeded => None,
            _ => Some(plan.output),
        })
    }

    fn terraform(&self, args: &[&str]) -> Command {
        let mut command = self.workspace.terraform.command(&self.folder);
        command.env("TF_VAR_package", self.package()).env("TF_VAR_release", self.release());
        command.envs(VARIABLES);
        command.env("HTTP_PROXY", &self.moto.url).env("HTTPS_PROXY", &self.moto.url);
        command.env_remove("NO_PROXY").env_remove("no_proxy");
        command.env("AWS_ENDPOINT_URL", AWS);
        command.env("AWS_ACCESS_KEY_ID", "moto").env("AWS_SECRET_ACCESS_KEY", "moto");
        command.env("AWS_CONFIG_FILE", "/dev/null").env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
        command.args(args).args(["-input=false", "-no-color"]);
        command
    }

    fn package(&self) -> PathBuf {
        self.folder.join("deployinator.deb")
    }

    fn release(&self) -> PathBuf {
        self.folder.join(format!("hello-{}.tar.zst", "0".repeat(64)))
    }
}

/// Strips the plan that precedes the errors.
fn errors(output: &str) -> &str {
    output.find("\nError: ").map_or(output, |at| &output[at + 1..])
}

/// The resource counts of a plan.
#[derive(Debug, PartialEq, Eq, Deserialize)]
struct Changes {
    add: u32,
    change: u32,
    remove: u32,
}

/// Finds the plan's summary in Terraform's JSON output.
fn changes(output: &str) -> Option<Changes> {
    #[derive(Deserialize)]
    struct Line {
        changes: Changes,
    }
    output
        .lines()
        .rev()
        .find_map(|line| serde_json::from_str::<Line>(line).ok())
        .map(|line| line.changes)
}

fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| format!("write {}", file.display()))
}

fn remove(folder: &Path) -> Result<()> {
    fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))
}

/// A moto server, which is killed on drop.
struct Moto {
    process: Child,
    url: String,
}

impl Moto {
    fn start(python: &Path, folder: &Path) -> Result<Self> {
        let images = folder.join("images.json");
        write(&images, IMAGES)?;
        let mut command = Command::new(python);
        command.args(["-u", "-m", "moto.server", "-H", "127.0.0.1", "-p", "0"]);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("MOTO_AMIS_PATH", images);
        command.env("S3_IGNORE_SUBDOMAIN_BUCKETNAME", "true");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let process =
            command.spawn().with_context(|| format!("start moto with {}", python.display()))?;
        let mut moto = Self { process, url: String::new() };
        let mut lines =
            BufReader::new(moto.process.stderr.take().context("capture moto's stderr")?).lines();
        let mut output = Vec::new();
        for line in lines.by_ref() {
            let line = line.context("read moto's output")?;
            if let Some((_, url)) = line.split_once("Running on ") {
                url.trim().clone_into(&mut moto.url);
                break;
            }
            output.push(line);
        }
        if moto.url.is_empty() {
            bail!("moto exited: {}", output.join("\n"));
        }
        // Keep draining the pipe, or moto would block on its log.
        thread::spawn(move || lines.for_each(drop));
        Ok(moto)
    }
}

impl Drop for Moto {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_summary_is_parsed_from_json_output() {
        let output = r#"{"@level":"info","type":"version"}
            {"@level":"info","changes":{"add":0,"change":3,"import":0,"remove":0,"operation":"plan"},"type":"change_summary"}
            {"@level":"info","outputs":{},"type":"outputs"}"#;
        assert_eq!(changes(output), Some(Changes { add: 0, change: 3, remove: 0 }));
        assert_eq!(changes("Error: no"), None);
    }

    #[test]
    fn errors_are_shown_without_the_plan() {
        assert_eq!(
            errors("Plan: 1 to add\n\nError: no\n\n  on main.tf\n"),
            "Error: no\n\n  on main.tf\n"
        );
        assert_eq!(errors("killed"), "killed");
    }
}
