//! Compares addresses. Sentinels and replicas may announce a host by its name or by its IP address.

use std::net::{IpAddr, ToSocketAddrs as _};

pub(super) fn is_same_server(one: &str, other: &str) -> bool {
    is_same_port(one, other) && is_same_host(one, other)
}

/// The link of a primary through which `doctor` has found the replica at `address`. A loopback link is on the primary's host.
pub(super) fn link_of<'l>(address: &str, links: &'l [String]) -> Option<&'l str> {
    let local = || links.iter().find(|link| is_loopback(link) && is_same_port(link, address));
    links.iter().find(|link| is_same_server(link, address)).or_else(local).map(String::as_str)
}

fn is_same_port(one: &str, other: &str) -> bool {
    one.rsplit(':').next() == other.rsplit(':').next()
}

fn is_loopback(address: &str) -> bool {
    address.rsplit_once(':').is_some_and(|(host, _)| host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()))
}

pub(super) fn is_same_host(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|address| address.rsplit_once(':').map_or(address, |(host, _)| host));
    let resolved = |host: &str| -> Vec<IpAddr> {
        (host, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
    };
    if one.eq_ignore_ascii_case(other) {
        return true;
    }
    let others = resolved(other);
    resolved(one).iter().any(|ip| others.contains(ip))
}
