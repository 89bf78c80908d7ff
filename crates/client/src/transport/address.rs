//! Addresses: URLs of a server, of a primary behind sentinels, of a cluster.

use std::time::Duration;

use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _, RedisConnectionInfo};

use super::connect::{Access, Endpoint};
use super::node::{Target, Topology};
use super::query;
use super::sentinel::Sentinels;
use crate::error::ConfigError;
use crate::warnings::NO_EFFECT;

/// The default port of sentinels.
const SENTINEL_PORT: u16 = 26379;

const SENTINEL_USER: &str = "sentinel_user";
const SENTINEL_PASSWORD: &str = "sentinel_password";
const SOCKET_LOGIN: &str = "a socket's login follows its path: unix:///path?username=name&password=secret";
const SOCKET_PATH: &str = "a socket needs its absolute path: unix:///run/redis.sock";
const SLASH_IN_LOGIN: &str = "a / stands before the @: in a password, write / as %2F";
const USER_ALONE: &str =
    "a user without a password in a server's address has no effect: write user:password@ or :password@";

/// How long a connection is idle before it is probed, and how often. Without an answer it is closed after 30 s.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);

/// A node as the user wrote it. Never printed with a password.
#[derive(Clone)]
pub(crate) struct Address(pub(crate) String);

impl std::fmt::Debug for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&shown(&self.0))
    }
}

impl Address {
    /// Parses and validates the address.
    pub(crate) fn target(&self, access: &Access) -> Result<Target, ConfigError> {
        target_of(&self.0, access).map_err(|error| explain(&self.0, error))
    }
}

/// Improves the error for a misplaced slash, which the URL parser reports as a bad host, port or database.
fn explain(url: &str, error: ConfigError) -> ConfigError {
    let before_options = url.split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = before_options.split_once("://").unwrap_or_default();
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let cause = if scheme.ends_with("unix") && !authority.is_empty() && !rest.contains('@') {
        SOCKET_PATH
    } else if authority.contains(':') && path.contains('@') && !query::has_options(path) {
        SLASH_IN_LOGIN
    } else {
        return error;
    };
    ConfigError::BadNode { node: shown(url), cause: cause.to_owned() }
}

fn target_of(url: &str, access: &Access) -> Result<Target, ConfigError> {
    let bad = |cause: &str| ConfigError::BadNode { node: shown(url), cause: cause.to_owned() };
    let Some(group) = Group::parse(url) else {
        let endpoint = endpoint(url, &shown(url), &[], access)?;
        return Ok(Target { name: name(&endpoint.info), topology: Topology::Single(endpoint) });
    };
    if group.repeats_login() {
        return Err(bad("write the login only once, before the first host"));
    }
    let db = group.path.get(1).copied().unwrap_or_default();
    let first = group.hosts.first().copied().unwrap_or_default();
    let server = group.endpoint(&format!("{}{first}/{db}?{}", group.login, group.query), access)?;
    let settings = server.info.redis_settings();
    match (group.kind, group.path.as_slice()) {
        (Kind::Cluster, [] | ["" | "0"]) if settings.db() == 0 => {
            let seeds = group.endpoints(None, access)?;
            Ok(cluster(seeds.into_iter().map(|seed| seed.with_login(settings.clone())).collect()))
        }
        (Kind::Cluster, _) => Err(bad("a cluster has no database but 0")),
        (Kind::Sentinel, [primary] | [primary, _]) if !primary.is_empty() && !query::has_options(primary) => {
            let sentinels = group.endpoints(Some(SENTINEL_PORT), access)?;
            Ok(behind_sentinels(primary, server, sentinels, &group.sentinel_login()))
        }
        (Kind::Sentinel, _) => Err(bad("expected /name or /name/database after the sentinels")),
    }
}

fn cluster(seeds: Vec<Endpoint>) -> Target {
    let name = format!("cluster {}/0", hosts(&seeds));
    Target { name, topology: Topology::Cluster(seeds) }
}

/// `login` is for the sentinels.
fn behind_sentinels(
    primary: &str,
    endpoint: Endpoint,
    sentinels: Vec<Endpoint>,
    login: &RedisConnectionInfo,
) -> Target {
    let name = format!("{primary}@{}/{}", hosts(&sentinels), endpoint.info.redis_settings().db());
    let sentinels = sentinels.into_iter().map(|sentinel| sentinel.with_login(login.clone())).collect();
    let sentinels = Sentinels { primary: primary.to_owned(), sentinels, endpoint };
    Target { name, topology: Topology::Sentinel(sentinels) }
}

#[derive(Clone, Copy)]
enum Kind {
    Sentinel,
    Cluster,
}

/// The parts of a URL that names several hosts.
struct Group<'u> {
    url: &'u str,
    kind: Kind,
    scheme: &'u str,
    /// `user:password@`, or nothing.
    login: &'u str,
    hosts: Vec<&'u str>,
    path: Vec<&'u str>,
    query: &'u str,
}

impl<'u> Group<'u> {
    fn parse(url: &'u str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (scheme, kind) = match scheme.split_once('+')? {
            (scheme, "sentinel") => (scheme, Kind::Sentinel),
            (scheme, "cluster") => (scheme, Kind::Cluster),
            _ => return None,
        };
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest
            .split_once('/')
            .map_or((rest, Vec::new()), |(before, path)| (before, path.split('/').collect()));
        let at = authority.rfind('@').map_or(0, |at| at.saturating_add(1));
        let (login, hosts) = authority.split_at(at);
        Some(Self { url, kind, scheme, login, hosts: hosts.split(',').collect(), path, query })
    }

    /// In `:password@a,:password@b`, the first host would count as a part of the password.
    fn repeats_login(&self) -> bool {
        self.login.split_once('@').is_some_and(|(first, rest)| rest.ends_with(&format!(",{first}@")))
    }

    /// `rest` is what follows `scheme://`.
    fn endpoint(&self, rest: &str, access: &Access) -> Result<Endpoint, ConfigError> {
        let also_known: &[&str] = match self.kind {
            Kind::Sentinel => &[SENTINEL_USER, SENTINEL_PASSWORD],
            Kind::Cluster => &[],
        };
        endpoint(&format!("{}://{rest}", self.scheme), &shown(self.url), also_known, access)
    }

    /// Each host, without a login.
    fn endpoints(&self, port: Option<u16>, access: &Access) -> Result<Vec<Endpoint>, ConfigError> {
        let each = self.hosts.iter().map(|host| {
            let has_port = host.rsplit_once(':').is_some_and(|(_, after)| !after.contains(']'));
            let port = port.filter(|_| !has_port).map(|port| format!(":{port}")).unwrap_or_default();
            self.endpoint(&format!("{host}{port}/"), access)
        });
        each.collect()
    }

    fn sentinel_login(&self) -> RedisConnectionInfo {
        let url = redis::parse_redis_url(&format!("redis://host/?{}", self.query));
        let options = url.iter().flat_map(|url| url.query_pairs());
        options.fold(RedisConnectionInfo::default(), |login, (name, value)| match &*name {
            SENTINEL_USER => login.set_username(value),
            SENTINEL_PASSWORD => login.set_password(value),
            _ => login,
        })
    }
}

/// The hosts of a group, sorted, so that their order in the URL does not matter.
fn hosts(endpoints: &[Endpoint]) -> String {
    let mut hosts: Vec<String> =
        endpoints.iter().map(|endpoint| endpoint.addr().to_string().to_ascii_lowercase()).collect();
    hosts.sort_unstable();
    hosts.dedup();
    hosts.join(",")
}

/// The name of a server and database: the same at all clients that write the address in the same way.
fn name(info: &ConnectionInfo) -> String {
    let address = match info.addr() {
        ConnectionAddr::Unix(path) => path.display().to_string(),
        address => address.to_string().to_ascii_lowercase(),
    };
    format!("{address}/{}", info.redis_settings().db())
}

fn endpoint(url: &str, shown: &str, also_known: &[&str], access: &Access) -> Result<Endpoint, ConfigError> {
    let bad = |cause: String| ConfigError::BadNode { node: shown.to_owned(), cause };
    if cfg!(not(feature = "tls-no-provider")) && (url.starts_with("rediss:") || url.starts_with("valkeys:")) {
        return Err(bad("TLS needs the feature `tls` of lockfence-client".to_owned()));
    }
    let info = url.into_connection_info().map_err(|error| {
        // redis-py accepts `unix://user:password@/path`, so explain how to write that here.
        let is_login_at_socket = url.contains("unix://") && url.contains("@/");
        let cause = if is_login_at_socket { SOCKET_LOGIN.to_owned() } else { error.to_string() };
        // Drop the error's detail, which quotes part of the URL and could reveal a password.
        bad(cause
            .trim_end_matches(error.detail().unwrap_or_default())
            .trim_end_matches([':', ' '])
            .to_owned())
    })?;
    let settings = query::apply(url, info.redis_settings().clone(), also_known).map_err(bad)?;
    let has_password = settings.password().is_some() || access.fallback_password.is_some();
    if !has_password && settings.username().is_some_and(|user| user != "default") {
        tracing::warn!(target: NO_EFFECT, "{USER_ALONE}");
    }
    Endpoint::new(with_settings(info.set_redis_settings(settings)), access).map_err(bad)
}

/// `CLIENT LIST` shows this client's name and version. Keep-alive finds connections that were cut silently, and keeps those
/// of waiting requests open in routers on the way.
fn with_settings(info: ConnectionInfo) -> ConnectionInfo {
    let settings = info.redis_settings().clone().set_lib_name("lockfence-client", env!("CARGO_PKG_VERSION"));
    let tcp = TcpSettings::default().set_nodelay(true).set_keepalive(KEEPALIVE);
    info.set_redis_settings(settings).set_tcp_settings(tcp)
}

/// The URL without secrets. A password may contain any character, even those that should be escaped. So this shows what
/// follows the last `@`, without options, and nothing if even that may be part of a password.
pub(crate) fn shown(url: &str) -> String {
    let is_scheme = |text: &str| text.bytes().all(|byte| byte.is_ascii_alphabetic() || b"+-".contains(&byte));
    let (scheme, rest) = url.split_once("://").filter(|(scheme, _)| is_scheme(scheme)).unwrap_or(("", url));
    let (login, place) = url.rsplit_once('@').unwrap_or(("", url));
    let place = place.split(['?', '#']).next().unwrap_or_default();
    let after_login = rest.rsplit('@').next().unwrap_or_default();
    let hosts = after_login.split(['/', '?', '#']).next().unwrap_or_default();
    let may_have_secret = query::has_options(login)
        || login.contains("password=")
        || place.contains(['=', ' ', '%'])
        || !hosts.split(',').all(is_host)
        || (hosts.contains(',') && !scheme.contains('+'))
        || has_text_as_database(scheme, after_login);
    if may_have_secret { format!("{scheme}://…") } else { place.to_owned() }
}

/// Whether something other than a number stands in the place of the database. `place` begins with the hosts.
fn has_text_as_database(scheme: &str, place: &str) -> bool {
    let scheme = scheme.to_ascii_lowercase();
    if scheme.is_empty() || scheme.contains("unix") {
        return false;
    }
    let before_database = if scheme.contains("sentinel") { 2 } else { 1 };
    let mut database = place.split(['?', '#']).next().unwrap_or_default().split('/').skip(before_database);
    database.any(|part| !part.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether text looks like `host` or `host:port`, and not like a login that has lost its `@`.
fn is_host(text: &str) -> bool {
    let (name, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).unwrap_or((text, ""));
    let is_name = name.starts_with('[') || !(name.contains(':') || text.starts_with(':'));
    is_name && port.bytes().all(|byte| byte.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use redis::ConnectionAddr;

    use super::{Access, Address, Target, Topology};
    use crate::transport::connect::Endpoint;

    fn target(url: &str) -> Target {
        let target = Address(url.to_owned()).target(&Access::default());
        target.unwrap_or_else(|error| unreachable!("{url}: {error}"))
    }

    /// Address, TLS, user, password, database.
    fn shown(Endpoint { info, .. }: &Endpoint) -> String {
        let (settings, tls) = (info.redis_settings(), matches!(info.addr(), ConnectionAddr::TcpTls { .. }));
        let (user, password) = (settings.username().unwrap_or("-"), settings.password().unwrap_or("-"));
        format!("{} {tls} {user} {password} {}", info.addr(), settings.db())
    }

    #[test]
    fn a_login_is_the_servers_and_the_sentinels_have_their_own() {
        let url = "rediss+sentinel://us%40er:pa%2Fss@b,[::1]:7,a:26380/main/3?sentinel_user=s&sentinel_password=t%26u";
        let target = target(url);
        assert_eq!(target.name, "main@::1:7,a:26380,b:26379/3");
        let Topology::Sentinel(group) = target.topology else { unreachable!() };
        let sentinels: Vec<String> = group.sentinels.iter().map(shown).collect();
        assert_eq!(sentinels, ["b:26379 true s t&u 0", "::1:7 true s t&u 0", "a:26380 true s t&u 0"]);
        assert_eq!(shown(&group.endpoint.at("c", 1)), "c:1 true us@er pa/ss 3");
    }

    #[test]
    fn clusters_and_servers() {
        let Topology::Cluster(seeds) = target("valkey+cluster://:p@a:7000,b/").topology else {
            unreachable!()
        };
        assert_eq!(seeds.iter().map(shown).collect::<Vec<_>>(), ["a:7000 false - p 0", "b:6379 false - p 0"]);
        let Topology::Single(info) = target("valkeys://u:p@A/5").topology else { unreachable!() };
        assert_eq!(shown(&info), "A:6379 true u p 5");
        assert_eq!(target("redis+sentinel://a/main?db=2&timeout=1").name, "main@a:26379/2");
        assert_eq!(target("redis://A").name, target("redis://a:6379/0").name);
        assert_eq!(target("redis+unix:///run/server.sock?db=2&pass=secret").name, "/run/server.sock/2");
        let (one, other) = (target("redis+cluster://a,b"), target("redis+cluster://b,a,b"));
        assert_eq!(one.name, other.name, "however it is written");
    }

    #[test]
    fn options_mean_what_they_mean_to_other_drivers_or_are_refused() {
        for (url, expected) in [
            ("redis://a?db=2", "a:6379 false - - 2"),
            ("redis://a/?socket_timeout=5&database=2", "a:6379 false - - 2"),
            ("redis://a/2?db=2", "a:6379 false - - 2"),
            ("redis://a?DB=2&db=2", "a:6379 false - - 2"),
            ("redis://a?Database=0&ssl=False&tls=&use_ssl=0&verifyPeer=NONE", "a:6379 false - - 0"),
            ("REDISS://a?ssl=true&ssl_cert_reqs=none&skip_verify=true", "a:6379 true - - 0"),
            ("redis://a?ssl_cert_reqs=none", "a:6379 false - - 0"),
            ("redis://a?ssl_ca_certs=/ca.pem&ssl=False&ssl_cert_reqs=required", "a:6379 false - - 0"),
            ("rediss://a?ssl=false", "a:6379 true - - 0"),
            ("redis://a?password=p;ssl,tls@w&family=0", "a:6379 false - p;ssl,tls@w 0"),
            ("redis://a?clientName=17@pod:80&owner=ann@b.example", "a:6379 false - - 0"),
            ("redis://a?encrypt=false&transport=tcp&virtual_host=0", "a:6379 false - - 0"),
            ("redis://[::1]?owner=me%40pod:80", "::1:6379 false - - 0"),
            ("unix:///server.sock?owner=me@pod:80", "/server.sock false - - 0"),
            ("unix:///a=b/server.sock", "/a=b/server.sock false - - 0"),
            ("redis://a/2?db=", "a:6379 false - - 2"),
            ("redis://a?username=u&password=p%26", "a:6379 false u p& 0"),
            ("redis://u:p@a?password=other", "a:6379 false u p 0"),
            ("redis://u.v:p.%2e@a.b/2/?name=./..#.", "a.b:6379 false u.v p.. 2"),
            ("unix:///run/../server.sock", "/server.sock false - - 0"),
            ("unix:///server.sock?db=3&password=p", "/server.sock false - p 3"),
        ] {
            let Topology::Single(endpoint) = target(url).topology else { unreachable!() };
            assert_eq!(shown(&endpoint), expected, "{url}");
        }
        for (url, cause) in [
            ("redis://a/0?db=2", "two different databases"),
            ("redis://a?db=1&db=2", "two different databases"),
            ("redis://a?db=two", "number"),
            ("redis://a/./2", "the path"),
            ("redis://a/2/.", "the path"),
            ("rediss://u:p@a/x/../2?db=2", "the path"),
            ("redis://a/%2e/2", "the path"),
            ("redis://a/x/%2E%2E/2", "the path"),
            ("redis://a/%32", "Invalid database"),
            ("redis+sentinel://a/main/..", "the path"),
            ("redis://a?port=6380", "port="),
            ("redis://a?keyPrefix=app:", "keyPrefix="),
            ("redis+cluster://a,b?db=2", "no database but 0"),
            ("redis+sentinel://a/main/1?db=2", "two different databases"),
            ("redis://a?DB=2", "another database"),
            ("redis://a/1?Database=2", "another database"),
            ("redis://a?defaultDatabase=2", "another database"),
            ("redis://a?timeout=5s;database=2", "another database"),
            ("redis://a#db=2", "another database"),
            ("redis://a?redis_db=2", "another database"),
            ("unix:///server.sock?virtual_host=2", "another database"),
            ("redis+cluster://a,b?DB=2", "another database"),
            ("unix:///server.sock?DB=2", "another database"),
            ("redis://a:26379?master_name=main&addr=b:26379", "redis+sentinel://"),
            ("redis://a,b", "for each server"),
            ("redis://:a@localhost:1?b=c@d:6379", "%40"),
            ("redis://:a@localhost?b+c=d@e", "%40"),
            ("redis+cluster://:a@localhost?b=c@d,e", "%40"),
        ] {
            let refused = Address(url.to_owned()).target(&Access::default()).unwrap_err();
            assert!(refused.to_string().contains(cause), "{url}: {refused}");
        }
    }

    #[test]
    fn no_password_is_shown() {
        for (url, expected) in [
            ("redis://host:1/0", "redis://host:1/0"),
            ("redis://[::1]:6379/0", "redis://[::1]:6379/0"),
            ("redis://u:secret@host:1/0", "host:1/0"),
            ("redis://u:s3?cr3t@host:1/0", "host:1/0"),
            ("redis://u:s@cret@host:1/0?x=y", "host:1/0"),
            ("redis+sentinel://u:s3/cr3t@host,other/name", "host,other/name"),
            ("redis://u:s3cr3t", "redis://…"),
            ("redis://:123", "redis://…"),
            ("redis://host:1,s3cr3t", "redis://…"),
            ("redis://host:1/s3cr3t", "redis://…"),
            ("redis+sentinel://host/name/2", "redis+sentinel://host/name/2"),
            ("redis+sentinel://host/name/s3cr3t", "redis+sentinel://…"),
            ("redis+cluster://:secret@[::1],[::2]:1", "[::1],[::2]:1"),
            ("redis+unix:///path?user=u&pass=secret", "redis+unix:///path"),
            ("redis+unix:///path?user=u&pass=sec@ret", "redis+unix://…"),
            ("redis+unix:///path?pass=sec@r?et&db=1", "redis+unix://…"),
            ("redis+sentinel://host/name?sentinel_password=sec@ret", "redis+sentinel://…"),
        ] {
            assert_eq!(super::shown(url), expected, "{url}");
        }
    }
}
