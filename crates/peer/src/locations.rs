//! Reaches a node that has just started, while DNS caches still have its previous IP address or say that it has none.
//!
//! Such a node announces its IP address to the nodes that it can reach, and they tell it the addresses that they have learned. A
//! connection is then attempted to both the announced address and the host name. An announcement expires when DNS has surely caught up.
//! Like a DNS cache, the table belongs to the process.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::Mutex;

use crate::client::gate;
use crate::{Credentials, pb};

/// How long an announcement is valid after the start of its node. Kubernetes usually caches names for 30 seconds.
const VALID_FOR: Duration = Duration::from_secs(90);
/// The pause between two rounds of announcements, and the timeout of each.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(300);
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(700);

/// The announcements by `host:port`. It is locked briefly.
static LOCATIONS: Mutex<BTreeMap<String, Location>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy)]
struct Location {
    ip: IpAddr,
    valid_until: Instant,
}

/// Tells the nodes at `others`, and those that they know, that the node at `own` has this IP address. Returns when that has expired.
pub async fn announce(own: String, ip: IpAddr, others: Vec<String>, credentials: Credentials) {
    let valid_until = Instant::now() + VALID_FOR;
    LOCATIONS.lock().insert(own.clone(), Location { ip, valid_until });
    while Instant::now() < valid_until {
        let addresses: BTreeSet<String> = known().nodes.into_keys().chain(others.iter().cloned()).collect();
        let told = addresses.iter().filter(|address| **address != own).map(|address| tell(address, &credentials));
        join_all(told).await;
        tokio::time::sleep(ANNOUNCE_INTERVAL).await;
    }
}

async fn tell(address: &str, credentials: &Credentials) {
    let Ok(mut gate) = gate(address, credentials) else { return };
    if let Ok(Ok(reply)) = tokio::time::timeout(ANNOUNCE_TIMEOUT, gate.locate(known())).await {
        learn(reply.into_inner());
    }
}

/// Returns the valid announcements.
pub(crate) fn known() -> pb::Locations {
    let (mut locations, now) = (LOCATIONS.lock(), Instant::now());
    locations.retain(|_, location| location.valid_until > now);
    let encode = |Location { ip, valid_until }| pb::Location {
        ip: ip.to_string(),
        valid_ms: (valid_until - now).as_millis() as u32,
    };
    pb::Locations { nodes: locations.iter().map(|(address, location)| (address.clone(), encode(*location))).collect() }
}

/// Adds what another node knows. Of two announcements for one address, the later start wins.
pub(crate) fn learn(told: pb::Locations) {
    let (mut locations, now) = (LOCATIONS.lock(), Instant::now());
    for (address, pb::Location { ip, valid_ms }) in told.nodes {
        let Ok(ip) = ip.parse() else { continue };
        let told = Location { ip, valid_until: now + VALID_FOR.min(Duration::from_millis(valid_ms.into())) };
        let known = locations.entry(address).or_insert(told);
        // An announcement that comes back seems younger by the time that it was on its way, and must not be extended by that.
        if told.valid_until > known.valid_until && (told.ip != known.ip || known.valid_until <= now) {
            *known = told;
        }
    }
}

/// Returns the announced socket address of the node at `host:port`.
pub(crate) fn announced(address: &str) -> Option<SocketAddr> {
    let location = LOCATIONS.lock().get(address).copied().filter(|location| location.valid_until > Instant::now())?;
    Some(SocketAddr::new(location.ip, address.rsplit_once(':')?.1.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_announcement_of_the_latest_start_counts_until_it_expires() {
        let after = |address: &str, ip: &str, valid_ms| {
            learn(pb::Locations { nodes: [(address.to_owned(), pb::Location { ip: ip.to_owned(), valid_ms })].into() });
            announced(address).map(|socket| socket.to_string())
        };
        assert_eq!(after("expired.invalid:1", "127.0.0.2", 0), None);
        assert_eq!(after("moved.invalid:1", "127.0.0.2", 40_000).unwrap(), "127.0.0.2:1");
        assert_eq!(after("moved.invalid:1", "::1", 80_000).unwrap(), "[::1]:1");
        assert_eq!(after("moved.invalid:1", "127.0.0.2", 40_000).unwrap(), "[::1]:1");
        assert_eq!(after("moved.invalid:1", "no address", 90_000).unwrap(), "[::1]:1");
    }
}
