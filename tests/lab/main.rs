//! The lab tests fleets under continuous load. Hosts have their own networks, disks and processes,
//! with real Nix and a fake AWS. `cargo lab` runs each scenario in its own namespaces (`unshare`),
//! so several can use the same addresses at once, and no process outlives its scenario. The network
//! is isolated: a scenario refuses to start if it finds any interface but loopback.
//!
//! - A **host** is a network namespace on a bridge, and a process namespace with mounts. Its disk
//!   is a folder with `/nix`, `/var/lib/deployinator` and `/etc/deployinator`. Killing its init
//!   simulates a power cut: the disk persists, and the next boot has a new boot id.
//! - A **link** between a host and the bridge can be cut in one or both directions, or drop a share
//!   of its frames, with `nft` rules. To add latency, the scenario splits the link and relays its
//!   frames between two `macvtap` devices. This needs no `netem`, and no unsafe code.
//! - **Requests** never travel between hosts, so a partition must not fail any. Half of them come
//!   through the data plane of fakeaws, half through HAProxy, which neither retries nor sends a
//!   request to another host.
//! - **Releases** are built, signed and copied to a binary cache as a CI job would do, and hosts
//!   fetch them with Nix.
//! - **AWS** is fakeaws, in the scenario's process, with the metadata service at its usual address.
//! - **The control** is `scenarios::control`: its balancer does not drain, so requests must fail on
//!   both paths. This shows that the other scenarios can detect failures. Some have an additional
//!   control of their own.
//! - **A real systemd** is the first process of a host where a scenario asks for it, in a container
//!   without an image.
//! - **Userdata** sets up bare hosts: Terraform renders it, and Debian's cloud-init runs it.
//! - **A real sshd** runs on the hosts that `deployinator setup` installs. These scenarios have no
//!   AWS. For HTTPS, hosts install Debian's Caddy from a local repository, and get certificates
//!   from pebble.
//! - **System releases** have their own hosts, which reboot by themselves: see [`system`].
//!
//! It needs root, and a kernel with `macvtap` and with `nft` for bridges. Out of scope: virtual
//! machines, which would take minutes and test little more here.

mod builder;
mod cache;
mod fleet;
mod github;
mod haproxy;
mod https;
mod layout;
mod machine;
mod net;
mod overhead;
mod scenarios;
mod system;
mod traffic;
mod workstation;
