//! The lab's network: a bridge in this process's network namespace, with a veth link to each host.

mod faults;
mod slow;

use std::{
    fs,
    net::Ipv4Addr,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail, ensure};

/// The bridge, with the address of this process.
const BRIDGE: &str = "br0";
/// The address at which hosts reach this process.
pub(crate) const LAB_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);
/// The address of the fake metadata service, inside the lab's network namespace.
const METADATA: &str = "169.254.169.254";
/// The bridge's MAC address, from the locally administered range.
const MAC_ADDRESS: &str = "02:00:00:00:00:01";

/// Runs a program that must succeed, and returns its stdout.
pub(crate) fn run(argv: &[&str]) -> Result<String> {
    let (program, arguments) = argv.split_first().context("missing program name")?;
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("run {}", argv.join(" ")))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        bail!("{}: {}: {}", argv.join(" "), output.status, text.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The network.
#[derive(Debug)]
pub(crate) struct Net;

impl Net {
    /// Creates the bridge. Fails unless the network namespace is isolated.
    pub(crate) fn new() -> Result<Self> {
        ensure_isolated()?;
        fs::create_dir_all("/run/netns").context("create /run/netns")?;
        // Keep the namespace names private to this scenario.
        run(&["mount", "-t", "tmpfs", "tmpfs", "/run/netns"])?;
        run(&["ip", "link", "set", "lo", "up"])?;
        // Without a fixed MAC address, a bridge uses the lowest MAC address among its ports. That
        // can change when a host is added, which leaves the other hosts with stale ARP
        // entries.
        run(&["ip", "link", "add", BRIDGE, "address", MAC_ADDRESS, "type", "bridge"])?;
        run(&["ip", "addr", "add", &format!("{LAB_ADDRESS}/16"), "dev", BRIDGE])?;
        run(&["ip", "addr", "add", &format!("{METADATA}/32"), "dev", BRIDGE])?;
        run(&["ip", "link", "set", BRIDGE, "up"])?;
        Self::prepare_faults()?;
        Ok(Self)
    }

    /// Creates a host's network namespace, and connects it to the bridge.
    #[expect(clippy::unused_self, reason = "`self` proves that the bridge exists")]
    pub(crate) fn add_host(&self, number: u8) -> Result<Ipv4Addr> {
        let host = namespace(number);
        let link_name = link_name(number);
        let address = address(number);
        run(&["ip", "netns", "add", &host])?;
        run(&[
            "ip", "link", "add", &link_name, "type", "veth", "peer", "name", "eth0", "netns", &host,
        ])?;
        run(&["ip", "link", "set", &link_name, "master", BRIDGE, "up"])?;
        run(&["ip", "-n", &host, "link", "set", "lo", "up"])?;
        run(&["ip", "-n", &host, "addr", "add", &format!("{address}/16"), "dev", "eth0"])?;
        run(&["ip", "-n", &host, "link", "set", "eth0", "up"])?;
        run(&["ip", "-n", &host, "route", "add", &format!("{METADATA}/32"), "dev", "eth0"])?;
        Ok(address)
    }
}

/// The network namespace of a host.
pub(crate) fn namespace(number: u8) -> String {
    format!("h{number}")
}

fn link_name(number: u8) -> String {
    format!("v{number}")
}

/// The address of a host.
pub(crate) fn address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 1, number)
}

/// Gives a connected host a second address, which stands in for its public one.
pub(crate) fn add_public_address(number: u8) -> Result<Ipv4Addr> {
    let address = Ipv4Addr::new(10, 77, 2, number);
    run(&["ip", "-n", &namespace(number), "addr", "add", &format!("{address}/16"), "dev", "eth0"])?;
    Ok(address)
}

/// Gives a connected host and this process IPv6 addresses. Returns the host's.
pub(crate) fn add_ipv6_address(number: u8) -> Result<String> {
    let address = format!("fd77::1:{number}");
    run(&["ip", "addr", "replace", "fd77::1/64", "dev", BRIDGE, "nodad"])?;
    run(&[
        "ip",
        "-n",
        &namespace(number),
        "addr",
        "add",
        &format!("{address}/64"),
        "dev",
        "eth0",
        "nodad",
    ])?;
    Ok(address)
}

/// Checks that loopback is the only interface, so that no traffic can leave the lab.
fn ensure_isolated() -> Result<()> {
    let devices = fs::read_to_string("/proc/net/dev").context("read /proc/net/dev")?;
    let others: Vec<&str> = devices
        .lines()
        .filter_map(|line| line.split_once(':'))
        .map(|(name, _)| name.trim())
        .collect();
    ensure!(
        others.iter().all(|name| *name == "lo"),
        "a lab needs a network namespace of its own, and this one has {}: run it with `cargo lab`",
        others.join(", ")
    );
    Ok(())
}
