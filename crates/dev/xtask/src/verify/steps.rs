//! The steps of `cargo verify`, cheap ones first. None writes to the tree.

use anyhow::Result;

use super::{Run, Tier, report::StepResult};
use crate::{
    aws, boot, conformance, databases, features, house, images, installed,
    lab::{self, Area},
    layers, licences, lints, macos, monitoring, mutants, nix, package, proxies, scripts, setup,
    shell::Shell,
    sim, site, survivors, terraform,
    testing::{self, Group},
};

pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) when: When,
    pub(super) run: fn(&Shell, &Run) -> Result<StepResult>,
}

/// The smallest tier of `cargo verify` that runs a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum When {
    Quick,
    Default,
    /// Every CI run (`--landing`). The step needs tools besides Rust, or much memory.
    Landing,
    /// The slow steps are split into numbered shares. CI runs this step if the commit's hash
    /// selects its `share`, or if a changed file matches `paths`.
    Slow {
        /// Without a share, the step never makes a landing exceed its time limit.
        share: Option<u8>,
        /// The expected time on two cores, with the step's own builds.
        minutes: u64,
        /// A file matches if its path contains one of these.
        paths: &'static [&'static str],
    },
    /// Only with `--only`.
    OnRequest,
}

pub(super) const STEPS: &[Step] = &[
    Step { name: "fmt", about: "rustfmt", when: When::Quick, run: |shell, _| lints::fmt(shell) },
    Step {
        name: "layers",
        about: "dependencies between our crates",
        when: When::Quick,
        run: |shell, _| layers::check(shell),
    },
    Step {
        name: "house",
        about: "file lengths, crate docs, links and proto comments",
        when: When::Quick,
        run: |shell, _| house::check(shell),
    },
    Step {
        name: "packaging",
        about: "`cargo install` uses the tested versions and profiles",
        when: When::Default,
        run: |shell, _| installed::check(shell),
    },
    Step {
        name: "features",
        about: "all builds give dependencies the same features",
        when: When::Default,
        run: |shell, _| features::check(shell),
    },
    Step {
        name: "licences",
        about: "licences and sources of dependencies, with cargo-deny",
        when: When::Landing,
        run: |shell, _| licences::check(shell),
    },
    Step {
        name: "scripts",
        about: "ShellCheck, Flake8, mypy and actionlint",
        when: When::Landing,
        run: |shell, _| scripts::check(shell),
    },
    Step {
        name: "site",
        about: "the manual, with mdBook",
        when: When::Landing,
        run: |shell, _| site::check(shell),
    },
    Step {
        name: "clippy",
        about: "clippy, on all targets",
        when: When::Quick,
        run: |shell, _| lints::clippy(shell),
    },
    Step { name: "doc", about: "rustdoc", when: When::Default, run: |shell, _| lints::doc(shell) },
    Step {
        name: "test",
        about: "the tests of `cargo test`, each in its own process",
        when: When::Quick,
        run: testing::check_standard,
    },
    Step {
        name: "extended",
        about: "ignored tests that are slow, or need root or a common tool",
        when: When::Quick,
        run: |shell, run| testing::check(shell, run, Group::Extended),
    },
    Step {
        name: "sim",
        about: "simulated fleets, with coverage",
        when: When::Default,
        run: |shell, _| sim::check(shell),
    },
    Step {
        name: "aws-rollout",
        about: "the AWS build: its lints, and a rollout by tags behind a target group",
        when: When::Landing,
        run: aws::check_rollout,
    },
    Step {
        name: "upgrade",
        about: "fleets with agents of the last release; needs git history",
        when: When::Slow {
            share: Some(7),
            minutes: 8,
            paths: &[
                "proto/",
                "crates/model/src/fleet/",
                "crates/raft/",
                "crates/supervisor/",
                "crates/agent/src/grpc/",
                "compatibility",
            ],
        },
        run: |shell, run| testing::check(shell, run, Group::LastRelease),
    },
    Step {
        name: "stress",
        about: "fleets under overload and random faults",
        when: When::Slow {
            share: Some(1),
            minutes: 7,
            paths: &[
                "crates/raft/",
                "crates/agent/src/cluster/",
                "crates/agent/src/membership/",
                "crates/agent/src/grpc/listener",
                "crates/dev/bench/",
                "tests/tests/cluster/faults/",
            ],
        },
        run: |shell, run| testing::check(shell, run, Group::Stress),
    },
    Step {
        name: "macos",
        about: "a type check of the command line for macOS",
        when: When::Slow {
            share: Some(1),
            minutes: 5,
            paths: &["macos", "Cargo.lock", "dirstore", "nixstore"],
        },
        run: |shell, _| macos::check(shell),
    },
    Step {
        name: "mutants",
        about: "the simulator finds every planted bug, and never two clusters",
        when: When::Slow {
            share: Some(2),
            minutes: 6,
            paths: &["crates/model/", "crates/dev/sim/", "xtask/src/mutants"],
        },
        run: |shell, _| mutants::check(shell),
    },
    Step {
        name: "nix",
        about: "Nix stores, keys and caches, and the NixOS modules",
        when: When::Slow { share: Some(2), minutes: 3, paths: &["nix", "crates/host/tests/real/"] },
        run: nix::check,
    },
    Step {
        name: "proxies",
        about: "rollouts behind HAProxy, Caddy and nginx",
        when: When::Slow {
            share: Some(3),
            minutes: 3,
            paths: &[
                "proxies",
                "responder",
                "nginx",
                "subprocess/src/balancer",
                "host/beside/",
                "one-host-without-root",
            ],
        },
        run: proxies::check,
    },
    Step {
        name: "databases",
        about: "migrations and backups on PostgreSQL, with Django and Rails",
        when: When::Slow {
            share: Some(3),
            minutes: 5,
            paths: &["database", "migrat", "rails", "django", "rename-a-column"],
        },
        run: databases::check,
    },
    Step {
        name: "images",
        about: "container images with runc, skopeo, umoci and a registry",
        when: When::Slow { share: Some(3), minutes: 3, paths: &["image", "container"] },
        run: images::check,
    },
    Step {
        name: "conformance",
        about: "fakeaws compared with moto",
        when: When::Slow {
            share: Some(4),
            minutes: 2,
            paths: &["crates/dev/fakeaws/", "conformance"],
        },
        run: |shell, _| conformance::check(shell),
    },
    Step {
        name: "terraform",
        about: "the Terraform modules, tested and applied to moto",
        when: When::Slow { share: Some(4), minutes: 5, paths: &["terraform"] },
        run: |shell, _| terraform::check(shell),
    },
    Step {
        name: "monitoring",
        about: "metrics and alerts in Prometheus, the web page in Chromium",
        when: When::Slow {
            share: Some(4),
            minutes: 3,
            paths: &["crates/ui/", "metrics", "monitoring", "alarms", "alerting"],
        },
        run: monitoring::check,
    },
    Step {
        name: "lab-setup",
        about: "`setup`, HTTPS and host management, on hosts with sshd and systemd",
        when: When::Slow {
            share: Some(5),
            minutes: 16,
            paths: &[
                "provision",
                "src/images/",
                "src/container",
                "commands/setup",
                "commands/data",
                "commands/recover",
                "public/data/",
                "src/transfer",
                "shared/session",
                "commands/hosts",
                "commands/people",
                "commands/ca/",
                "packaging/systemd/",
                "tests/lab/",
                "docs/tutorial.md",
                "dockerfile.md",
            ],
        },
        run: |shell, run| lab::check(shell, run, Area::Setup),
    },
    Step {
        name: "lab-frameworks",
        about: "new Django, FastAPI, Express, Next.js and Rails projects, and Docker's engine",
        when: When::Slow {
            share: None,
            minutes: 12,
            paths: &["commands/init", "adapters/probe/", "provision/src/plan", "frameworks"],
        },
        run: |shell, run| lab::check(shell, run, Area::Frameworks),
    },
    Step {
        name: "lab-system",
        about: "system releases, on hosts that reboot",
        when: When::Slow {
            share: Some(6),
            minutes: 8,
            paths: &[
                "/system/",
                "src/guard",
                "tests/lab/",
                "nixos/",
                "remote-nixos-server",
                "nixos-from-a-channel",
            ],
        },
        run: |shell, run| lab::check(shell, run, Area::System),
    },
    Step {
        name: "aws",
        about: "the AWS clients and agents on fakeaws",
        when: When::Slow {
            share: Some(7),
            minutes: 4,
            paths: &["aws", "Cargo.lock", "crates/agent/src/adapters/", "crates/cli/src/identity/"],
        },
        run: aws::check,
    },
    Step {
        name: "lab-aws",
        about: "fleets of separate hosts with Nix and fakeaws",
        when: When::Slow {
            share: Some(8),
            minutes: 28,
            paths: &[
                "adapters/aws/",
                "crates/dev/fakeaws/",
                "userdata",
                "tests/lab/",
                "examples/nixos/",
                "nixos-on-aws",
            ],
        },
        run: |shell, run| lab::check(shell, run, Area::Aws),
    },
    Step {
        name: "old-releases",
        about: "fleets with agents of the releases before the last",
        when: When::OnRequest,
        run: |shell, run| testing::check(shell, run, Group::OlderRelease),
    },
    Step {
        name: "survivors",
        about: "cargo-mutants on the changed parts of `model`",
        when: When::OnRequest,
        run: |shell, _| survivors::check(shell),
    },
    Step {
        name: "package",
        about: "installation, upgrade and removal of the Debian package",
        when: When::OnRequest,
        run: |shell, _| package::check(shell),
    },
    Step {
        name: "boot",
        about: "trial boots with real boot loaders under qemu",
        when: When::OnRequest,
        run: |shell, _| boot::check(shell),
    },
    Step {
        name: "guest",
        about: "the agent across a real boot of Debian under qemu",
        when: When::OnRequest,
        run: |shell, _| boot::check_guest(shell),
    },
    Step {
        name: "debian-testing",
        about: "the tutorial and the Nix store on Debian testing, with a real S3 server",
        when: When::OnRequest,
        run: lab::debian_testing::check,
    },
];

impl When {
    /// The label in `--list`.
    pub(super) fn label(self) -> String {
        match self {
            Self::Quick => "--quick".to_owned(),
            Self::Default => "default".to_owned(),
            Self::Landing => "--landing".to_owned(),
            Self::Slow { share: Some(share), .. } => format!("share {share}"),
            Self::Slow { share: None, .. } => "--all".to_owned(),
            Self::OnRequest => "--only".to_owned(),
        }
    }
}

impl Step {
    pub(super) fn needs_aws(&self) -> bool {
        matches!(self.name, "aws-rollout" | "aws" | "lab-aws")
    }

    /// Installs what the step needs besides Rust.
    pub(super) fn prepare(&self, shell: &Shell, tier: &Tier) -> Result<()> {
        match self.name {
            "nix" | "scripts" => setup::ensure(self.name),
            "proxies" => proxies::prepare(shell).map(drop),
            "databases" => databases::prepare(shell).map(drop),
            "macos" => macos::prepare(shell).map(drop),
            "images" => images::prepare(),
            "monitoring" => monitoring::prepare(shell).map(drop),
            "conformance" => conformance::prepare(shell),
            "lab-setup" | "lab-frameworks" | "lab-system" | "lab-aws" | "debian-testing" => {
                lab::prepare()
            }
            "terraform" => terraform::prepare(shell),
            "boot" | "guest" => boot::prepare(self.name),
            "package" => package::prepare(),
            // Without these programs some tests skip themselves.
            "test" | "extended" if matches!(tier, Tier::Landing(..) | Tier::All) => {
                setup::ensure("test")
            }
            _ => Ok(()),
        }
    }
}
