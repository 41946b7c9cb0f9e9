//! The lab: fleets of hosts with networks, disks and processes of their own, real Nix, a stand-in for AWS, and requests
//! all the time. `cargo lab` runs each scenario in namespaces of its own (`unshare`), so several can run at once with
//! the same addresses, and everything that a scenario started ends with it. Its network has no way out: it refuses to
//! begin where there is another interface.
//!
//! - A **host** is a network namespace on a bridge, and a process namespace with mounts. Its disk is a folder with
//!   `/nix`, `/var/lib/deployinator` and `/etc/deployinator`. To kill its first process is to pull its plug: the disk
//!   stays, and the next boot has another boot id.
//! - A **cable** between a host and the bridge can be cut, in one or both directions, or lose a share of its frames, by
//!   rules of `nft`. A slow cable is cut in two: the scenario reads frames from a `macvtap` at one end and writes them
//!   at the other when they are due. This needs no `netem`, and no unsafe code.
//! - **Requests** never cross those cables, so there is no excuse for a failed one. Half of them come through the data
//!   plane of fakeaws, half through HAProxy, which neither retries nor sends a request to another host.
//! - **Releases** are built, signed and copied to a binary cache as a CI job would do, and hosts fetch them with Nix.
//! - **AWS** is fakeaws, in the process of the scenario, with metadata at the address where instances ask for them.
//! - **The control** is the scenario `s00`: its balancer does not drain, so requests must fail by both ways. Otherwise
//!   no other scenario proves anything. Scenarios of which that is not enough have a control of their own.
//! - **A real systemd** is the first process of a host where a scenario asks for it, in a container without an image.
//! - **Userdata** sets hosts up that have nothing of ours: Terraform fills it in, and Debian's cloud-init runs it.
//! - **A real sshd** runs on the hosts that `deployinator setup` installs. These scenarios have no AWS. For HTTPS, hosts install
//!   Debian's Caddy from a local repository, and get certificates from pebble.
//! - **System releases** have their own hosts, which reboot by themselves: see [`system`].
//!
//! It needs root, and a kernel with `macvtap` and with `nft` for bridges. Absent on purpose: virtual machines, which
//! would take minutes and test little more here.

mod account;
mod builder;
mod cache;
mod fleet;
mod github;
mod haproxy;
mod https;
mod layout;
mod machine;
mod net;
mod scenarios;
mod system;
mod traffic;
mod workstation;
