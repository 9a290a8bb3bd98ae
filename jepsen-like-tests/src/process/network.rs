//! The network of a cluster under test: one namespace per member, joined by a bridge that only the driver
//! sees.
//!
//! Nothing here has a name outside this process. The driver moves itself to a network namespace and a mount
//! namespace of its own; bridge, members' namespaces and mounts live in those or hang on file handles, so the
//! kernel takes all of it away when the driver ends, however it ends.
//!
//! ```text
//!   driver (clients, proxies)         member 0             member 1
//!   10.77.0.1 on the bridge ---+--- 10.77.0.11 eth0 --- 10.77.0.12 eth0 ...
//! ```

use std::net::Ipv4Addr;
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail};
use kelson_launcher::Namespace;

/// The driver's address on the bridge: where all clients come from.
pub const CLIENTS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 1);

/// The bridge, in the driver's own namespace.
const BRIDGE: &str = "kjbridge";

/// Last byte of the address of member 0.
const FIRST_MEMBER: u8 = 11;

/// The namespaces of a cluster.
#[derive(Debug)]
pub struct Network {
    namespaces: Vec<Namespace>,
}

/// Moves this process to a network namespace and a mount namespace of its own.
///
/// # Errors
///
/// Without root, or where the kernel has no namespaces. Must be called while the process has one thread:
/// others would stay behind.
pub fn enter() -> Result<()> {
    // SAFETY: a plain system call; the process has one thread, as the caller promises.
    if unsafe { libc::unshare(libc::CLONE_NEWNET | libc::CLONE_NEWNS) } != 0 {
        return Err(std::io::Error::last_os_error()).context("cannot make namespaces (this needs root)");
    }
    run(Command::new("mount").args(["--make-rprivate", "/"]))?;
    run(Command::new("ip").args(["link", "set", "lo", "up"]))
}

/// Programs that faults of the network and of disks are made with.
const TOOLS: &[&str] = &["ip", "nft", "tc", "mount", "umount", "mkfs.ext4"];

/// [`enter`]s if that is possible and the tools are there; else says which faults will not happen.
#[must_use]
pub fn enter_or_say() -> bool {
    let missing: Vec<&str> = TOOLS.iter().copied().filter(|tool| !is_on_path(tool)).collect();
    let entered = match missing.as_slice() {
        [] => enter(),
        missing => Err(anyhow::anyhow!("{} not found", missing.join(", "))),
    };
    if let Err(error) = &entered {
        println!("no namespaces: {error:#}");
        println!(
            "faults of the network and of disks do NOT run; kills, pauses, transfers, compaction, damage do"
        );
    }
    entered.is_ok()
}

fn is_on_path(tool: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|directory| directory.join(tool).is_file())
}

impl Network {
    /// Namespaces for `members` members, joined by a bridge.
    ///
    /// # Errors
    ///
    /// If `ip` is missing or the kernel lacks bridges or virtual Ethernet pairs. The process must be in a
    /// namespace of its own (see [`enter`]).
    pub fn build(members: usize) -> Result<Network> {
        ip(&format!("link add {BRIDGE} type bridge forward_delay 0"))?;
        ip(&format!("address add {CLIENTS}/24 dev {BRIDGE}"))?;
        ip(&format!("link set {BRIDGE} up"))?;
        let namespaces = (0..members).map(join_bridge).collect::<Result<_>>()?;
        Ok(Network { namespaces })
    }

    /// The namespace of a member.
    #[must_use]
    pub fn of(&self, member: usize) -> &Namespace {
        &self.namespaces[member]
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Pairs end with their namespaces; what fails here ends with the driver.
        let _ = ip(&format!("link delete {BRIDGE}"));
        for member in 0..self.namespaces.len() {
            let _ = ip(&format!("link delete kjveth{member}"));
        }
    }
}

/// Returns the address of `member` on the bridge.
///
/// # Panics
/// If the subnet has no room for that many members.
#[must_use]
pub fn address_of(member: usize) -> Ipv4Addr {
    let last = u8::try_from(usize::from(FIRST_MEMBER) + member).expect("a cluster has few members");
    Ipv4Addr::new(10, 77, 0, last)
}

/// Makes the namespace of `member`, and joins it to the bridge.
fn join_bridge(member: usize) -> Result<Namespace> {
    let namespace = Namespace::new().context("cannot make a namespace")?;
    ip(&format!("link add kjveth{member} type veth peer name eth0 netns {}", namespace.path()))?;
    ip(&format!("link set kjveth{member} master {BRIDGE} up"))?;
    namespace.ip(&format!("address add {}/24 dev eth0", address_of(member)))?;
    namespace.ip("link set eth0 up")?;
    Ok(namespace)
}

fn ip(arguments: &str) -> Result<()> {
    run(Command::new("ip").args(arguments.split_whitespace()))
}

/// Runs a command to its end. What it wrote to standard error becomes the error.
///
/// # Errors
///
/// If it cannot be started or does not succeed.
pub fn run(command: &mut Command) -> Result<()> {
    output(command).map(|_| ())
}

/// Like [`run`]; returns what the command wrote.
///
/// # Errors
///
/// As [`run`].
pub fn output(command: &mut Command) -> Result<String> {
    let shown = format!("{command:?}");
    let Output { status, stdout, stderr } =
        command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {shown}"))?;
    if !status.success() {
        bail!("{shown}: {status}: {}", String::from_utf8_lossy(&stderr).trim());
    }
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}
