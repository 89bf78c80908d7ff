//! What users type as addresses: splits lists, completes `host:port`, and recognises an address in another argument's place.
//!
//! Any word may be a password, so a doubtful one is neither printed nor looked up. The library validates the finished URLs.

use std::ffi::OsStr;
use std::net::IpAddr;

use crate::failure::{Failure, USAGE};

const OTHER_FORM: &str = "an address cannot be a connection string or a command line: \
                          write redis://user:password@host:port, or rediss:// for TLS";
const AFTER_PASSWORD: &str = "the text after a password may be its rest or another server: \
                              in a password, write a comma as %2C and a space as %20; begin another server with redis://";
const AFTER_HOSTS: &str = "a space ends an address: remove the spaces between the hosts of a cluster or between sentinels; \
                           begin another server with redis://";
const AFTER_ADDRESS: &str = "a word after an address may be a password or another server: \
                             write a password as redis://:password@host, and another server as host:port or redis://host";

/// The URLs of the servers in these lists. With `tls`, an address without a scheme uses TLS.
pub(crate) fn urls(typed: &[String], tls: bool) -> Result<Vec<String>, Failure> {
    let lists: Vec<Vec<String>> = typed.iter().map(|list| split(list)).collect();
    let mut urls = Vec::new();
    for list in &lists {
        for node in list {
            urls.push(url(node, tls).map_err(|failure| with_hint_for_spaces(failure, list))?);
        }
    }
    let mut doubtful = typed.iter().zip(&lists).filter(|(typed, _)| !is_list_of_hosts(typed));
    let first_doubt =
        |list: &[String]| list.iter().zip(list.iter().skip(1)).find_map(|(node, next)| doubt(node, next));
    match doubtful.find_map(|(_, list)| first_doubt(list)) {
        Some(doubt) => Err(Failure::new(USAGE, doubt)),
        None => Ok(urls),
    }
}

/// Nodes are separated by spaces or commas. A URL may have commas of its own: between hosts, and in a password.
fn split(typed: &str) -> Vec<String> {
    let mut nodes: Vec<String> = Vec::new();
    for word in typed.split_whitespace() {
        let mut in_url = false;
        for part in word.split(',') {
            match nodes.last_mut() {
                Some(node) if in_url && !part.contains("://") => *node += &format!(",{part}"),
                _ => {
                    in_url = part.contains("://");
                    nodes.push(part.to_owned());
                }
            }
        }
    }
    nodes.iter().map(|node| node.trim_matches(',').to_owned()).filter(|node| !node.is_empty()).collect()
}

/// Whether the list is like `a,b,c` or `a:7000,b`. With no space, URL or option, it has no place for a password.
fn is_list_of_hosts(typed: &str) -> bool {
    typed.trim().bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:,".contains(&byte))
}

/// Why `next` may be something other than a server of its own. It must then be neither printed nor looked up.
fn doubt(node: &str, next: &str) -> Option<&'static str> {
    if is_url(next) {
        None
    } else if ends_with_hosts(node) {
        Some(AFTER_HOSTS)
    } else if is_plainly_an_address(next) {
        None
    } else if ends_with_password(node) {
        Some(AFTER_PASSWORD)
    } else {
        (!next.starts_with('/')).then_some(AFTER_ADDRESS)
    }
}

/// A space in `redis://:pass word@host` leaves a later node that has the `@`, and is no URL.
fn with_hint_for_spaces(failure: Failure, nodes: &[String]) -> Failure {
    if !nodes.iter().skip(1).any(|node| node.contains('@') && !node.contains("://")) {
        return failure;
    }
    let message = format!("{failure}; percent-encode the password: a space is %20");
    failure.saying(message)
}

fn ends_with_password(node: &str) -> bool {
    let (_, options) = node.split_once('?').unwrap_or_default();
    let last = options.rsplit('&').find(|option| option.contains('=')).unwrap_or_default().to_lowercase();
    ["pass=", "password=", "pwd="].iter().any(|name| last.contains(name))
}

/// Whether it is the address of a cluster or of sentinels, with nothing after its hosts.
fn ends_with_hosts(node: &str) -> bool {
    let (scheme, rest) = node.split_once("://").unwrap_or_default();
    (scheme.ends_with("+cluster") || scheme.ends_with("+sentinel")) && !rest.contains(['/', '?'])
}

fn is_url(node: &str) -> bool {
    let (scheme, _) = node.split_once("://").unwrap_or_default();
    ["redis", "valkey", "unix"].iter().any(|known| scheme.to_lowercase().starts_with(known))
}

pub(crate) fn is_plain_tcp(url: &str) -> bool {
    let scheme = url.split(':').next().unwrap_or_default().to_lowercase();
    ["redis", "valkey"].contains(&base_of(&scheme)) && !scheme.ends_with("unix")
}

fn is_plainly_an_address(node: &str) -> bool {
    let host = node.split(['/', '?']).next().unwrap_or_default();
    host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        || is_ip_address(host)
        || (node.starts_with('/') && node.contains(".sock"))
        || ends_with_password(node)
}

/// Completes `host:port` and the path of a socket.
fn url(node: &str, tls: bool) -> Result<String, Failure> {
    let before_options = node.split(['?', '/']).next().unwrap_or_default();
    let is_option = before_options.contains('=') || node.starts_with('-');
    if is_option || (node.starts_with("//") && node.contains([':', '@'])) {
        // The words around it may be a password, which must not be looked up as a host.
        Err(Failure::new(USAGE, OTHER_FORM))
    } else if node.starts_with(['"', '\'']) {
        Err(Failure::new(USAGE, "an address is in quotes: remove them"))
    } else if node.starts_with('#') {
        Err(Failure::new(USAGE, "a comment cannot follow an address; in a password, write a space as %20"))
    } else if node.contains(":/") {
        Ok(node.to_owned())
    } else if node.starts_with('/') {
        Ok(format!("redis+unix://{node}"))
    } else if node.contains('@') {
        // In a list, nothing else shows where a password begins.
        Err(Failure::new(USAGE, "a login needs a URL: write redis://user:password@host:port"))
    } else if is_relative_path(node) {
        Err(Failure::new(USAGE, "a socket needs its absolute path, such as /run/redis.sock"))
    } else if node.bytes().all(|byte| byte.is_ascii_digit()) {
        // The system would read the number as an IP address.
        Err(Failure::new(USAGE, "a port needs its host: write host:port"))
    } else {
        Ok(format!("{}://{node}", if tls { "rediss" } else { "redis" }))
    }
}

fn is_relative_path(node: &str) -> bool {
    let place = node.split('?').next().unwrap_or_default();
    place
        .split_once('/')
        .is_some_and(|(first, _)| [".", "..", "~"].contains(&first) || place.ends_with(".sock"))
}

/// A lock may have any name. So this is only a guess, which must not change an exit code.
pub(crate) fn is_address(name: &OsStr) -> bool {
    let name = name.to_string_lossy().to_lowercase();
    if let Some((scheme, _)) = name.split_once("://") {
        return ["redis", "rediss", "valkey", "valkeys", "unix"].contains(&base_of(scheme));
    }
    let (login, place) = name.rsplit_once('@').unwrap_or(("", &name));
    // Locks are often named after a target of SSH, such as backup@10.0.0.5:22.
    let is_user_alone = !login.is_empty() && !login.contains(':') && !name.contains('=');
    let Some((host, port)) = place.split(['/', '?', ',']).next().unwrap_or_default().rsplit_once(':') else {
        return name.starts_with('/') && name.ends_with(".sock") && !is_user_alone;
    };
    let is_host = host == "localhost" || is_ip_address(host);
    ["6379", "26379"].contains(&port) || (is_host && port.parse::<u16>().is_ok() && !is_user_alone)
}

/// Whether it is an address that may have a password.
pub(crate) fn has_login(name: &OsStr) -> bool {
    let text = name.to_string_lossy();
    is_address(name) && (text.contains(['@', '=']) || text.contains("://:"))
}

/// Without a suffix such as `+sentinel`.
fn base_of(scheme: &str) -> &str {
    scheme.split(['+', '-']).next().unwrap_or_default()
}

fn is_ip_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::{AFTER_ADDRESS, AFTER_HOSTS, AFTER_PASSWORD, doubt, split, url};

    #[test]
    fn nodes_are_separated_by_commas_or_spaces() {
        assert_eq!(split(" redis://a, redis://b,redis://c,"), ["redis://a", "redis://b", "redis://c"]);
        assert_eq!(
            split("redis+sentinel://redis-1,redis-2/x,redis://b"),
            ["redis+sentinel://redis-1,redis-2/x", "redis://b"]
        );
        assert_eq!(split("a:1,[::1]:2 c"), ["a:1", "[::1]:2", "c"]);
        assert_eq!(split("redis://:p,,w@a"), ["redis://:p,,w@a"]);
        assert!(split(" , ").is_empty());
    }

    #[test]
    fn a_later_word_is_a_server_only_if_it_looks_like_one() {
        for (node, next, expected) in [
            ("a", "b:1/2", None),
            ("a", "10.0.0.2", None),
            ("a", "/run/server", None),
            ("a?password=x", "[::1]", None),
            ("a?password=x", "/run/server.sock?db=1", None),
            ("a?password=x", "b?password=y", None),
            ("redis+cluster://a,b", "redis://c", None),
            ("redis+sentinel://a,b/main", "c:1", None),
            ("a:1", "localhost", Some(AFTER_ADDRESS)),
            ("a:1", "x://y", Some(AFTER_ADDRESS)),
            ("a?password=x", "localhost", Some(AFTER_PASSWORD)),
            ("a?password=x", "/y", Some(AFTER_PASSWORD)),
            ("redis+cluster://:x@a:1", "b:1", Some(AFTER_HOSTS)),
            ("rediss+sentinel://a", "b/main", Some(AFTER_HOSTS)),
        ] {
            assert_eq!(doubt(node, next), expected, "{node} {next}");
        }
    }

    #[test]
    fn a_port_or_a_login_alone_is_no_address() {
        assert!(url(":secret@a", false).unwrap_err().to_string().contains("needs a URL"));
        assert!(url("7379", false).unwrap_err().to_string().contains("host:port"));
    }
}
