//! Members in network namespaces of their own, so that a peer link can go dead without anyone being told.
//!
//! Each member has two links: one to a switch that only members are on, and one to the test, for its clients.
//! A member is cut off by taking its port out of the switch: its own link stays up, its frames vanish, and
//! only silence tells.

use std::io;
use std::sync::Arc;

use kelson_launcher::{Namespace, command, outcome, skip};
use tokio::sync::{Mutex, MutexGuard};

use crate::cluster::settings::MEMBERS;

/// Port on which members listen for clients, and for peers: every namespace has all ports to itself.
const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
const FAIL_POINT_PORT: u16 = 22381;

/// Held by a test for as long as it has [`Networks`], whose links and addresses derive from the process id.
static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// Waits for the other tests' namespaces to go, and makes new ones. Returns `None` if this machine does not
/// allow it, which is a failure if `KELSON_REQUIRE_ALL` is set.
pub async fn exclusive() -> Option<(MutexGuard<'static, ()>, Networks)> {
    let only = ONE_AT_A_TIME.lock().await;
    let networks = Networks::make().map_err(|why| skip(&format!("network namespaces ({why})")));
    Some((only, networks.ok()?))
}

/// The namespaces of one cluster. They end with it and its members.
pub struct Networks {
    id: u32,
    switch: Namespace,
    members: Vec<Arc<Namespace>>,
}

impl Networks {
    /// Makes them, or says why this machine does not let us.
    fn make() -> io::Result<Networks> {
        let members = (0..MEMBERS).map(|_| Namespace::new().map(Arc::new));
        let networks = Networks {
            id: std::process::id(),
            switch: Namespace::new()?,
            members: members.collect::<io::Result<_>>()?,
        };
        networks.connect().map(|()| networks)
    }

    /// Returns the address at which member `index` serves its fail points.
    pub fn fail_points(&self, index: usize) -> String {
        format!("{}:{FAIL_POINT_PORT}", self.host(index, 2))
    }

    fn connect(&self) -> io::Result<()> {
        self.switch.ip("link add br0 up type bridge")?;
        for (index, own) in self.members.iter().enumerate() {
            let path = own.path();
            self.switch.ip(&format!("link add p{index} type veth peer name peer netns {path}"))?;
            self.switch.ip(&format!("link set p{index} master br0 up"))?;
            own.ip(&format!("address add {}/24 dev peer", peer_host(index)))?;
            own.ip("link set peer up")?;
            // At most 15 characters.
            let outer = format!("kt{}c{index}", self.id);
            ip(&format!("link add {outer} type veth peer name client netns {path}"))?;
            ip(&format!("address add {}/30 dev {outer}", self.host(index, 1)))?;
            ip(&format!("link set {outer} up"))?;
            own.ip(&format!("address add {}/30 dev client", self.host(index, 2)))?;
            own.ip("link set client up")?;
        }
        Ok(())
    }

    /// Returns the namespace that a member runs in.
    pub fn namespace(&self, index: usize) -> Arc<Namespace> {
        self.members[index].clone()
    }

    /// One end of the link between a member and the test: a subnet of its own, so that two runs can be at it
    /// at once.
    fn host(&self, index: usize, end: u32) -> String {
        let (high, low) = (self.id / 64 % 250, self.id % 64 * 4);
        format!("10.{}.{high}.{}", 210 + index, low + end)
    }

    /// `host:port` for clients of a member.
    pub fn client(&self, index: usize) -> String {
        format!("{}:{CLIENT_PORT}", self.host(index, 2))
    }

    /// `host:port` for peers of a member.
    pub fn peer(&self, index: usize) -> String {
        format!("{}:{PEER_PORT}", peer_host(index))
    }

    /// The member's peers hear nothing of it, and it hears nothing of them.
    pub fn cut(&self, index: usize) {
        self.switch.ip(&format!("link set p{index} nomaster")).expect("the port exists");
    }

    /// Connections that `from` dials to `to` go dead, and those in the other direction keep working.
    pub fn block_dialing(&self, from: usize, to: usize) {
        let rule = format!("rule add to {} ipproto tcp dport {PEER_PORT} blackhole", peer_host(to));
        self.members[from].ip(&rule).expect("the kernel has routing rules");
    }

    /// The member's peer link works again.
    pub fn heal(&self, index: usize) {
        self.switch.ip(&format!("link set p{index} master br0")).expect("the port exists");
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        // The kernel removes a namespace's links in the background, and the next test needs their names.
        for index in 0..MEMBERS {
            drop(ip(&format!("link delete kt{}c{index}", self.id)));
        }
    }
}

fn peer_host(index: usize) -> String {
    format!("10.209.0.{}", index + 1)
}

/// Runs `ip` in the test's own namespace.
fn ip(arguments: &str) -> io::Result<()> {
    let result = outcome(command("ip").args(arguments.split(' ')));
    result.map(drop).map_err(|error| io::Error::other(format!("ip {arguments}: {error}")))
}
