//! Compares addresses. Sentinels and replicas may announce a host by its name or by its IP address.

use std::net::{IpAddr, ToSocketAddrs as _};

pub(super) fn is_same_server(one: &str, other: &str) -> bool {
    one.rsplit(':').next() == other.rsplit(':').next() && is_same_host(one, other)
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
