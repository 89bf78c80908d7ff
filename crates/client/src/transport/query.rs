//! The parts of a URL that redis-rs ignores. Each is obeyed, refused, or ignored with a warning.
//!
//! One `REDIS_URL` is read by many drivers. If they saw different databases in it, a lock would have two holders. Any part
//! may belong to a password that was not escaped, so no message repeats a value.

use std::borrow::Cow;

use redis::RedisConnectionInfo;

use crate::warnings::NO_EFFECT;

/// Other drivers treat these options as the server's address or as a key prefix, and would therefore use a different lock.
const ANOTHER_LOCK: [&str; 4] = ["host", "port", "path", "keyPrefix"];
/// Besides `&`, these begin an option for Lettuce, for .NET, or in a URL that was put together from two parts.
const OTHER_SEPARATORS: [char; 3] = [';', ',', '?'];
const OFF: [&str; 9] = ["", "0", "f", "false", "n", "no", "off", "disable", "disabled"];

const CONNECTION_STRING: &str = "this is not one server's URL: write redis://user:password@host:port for each server, or rediss:// for TLS";
const NOT_ESCAPED: &str = "percent-encode the password: # is %23, & is %26 and ? is %3F";

/// The address's effective settings, against which its options are checked.
#[derive(Clone, Copy)]
struct Meaning {
    has_tls: bool,
    /// Whether it says `ssl=false`. Other drivers then ignore the details of TLS, such as a certificate.
    declines_tls: bool,
    database: i64,
}

/// Adds the database and the login in a URL's options to `settings`. The caller reads the options that are `also_known`.
pub(super) fn apply(
    written: &str,
    mut settings: RedisConnectionInfo,
    also_known: &[&str],
) -> Result<RedisConnectionInfo, String> {
    let Some(url) = redis::parse_redis_url(written) else { return Ok(settings) };
    let is_socket = url.scheme().ends_with("unix");
    let has_tls = matches!(url.scheme(), "rediss" | "valkeys");
    check_before_options(written, url.host_str().unwrap_or_default(), url.path(), is_socket)?;
    let has_database_in_path = !is_socket && !url.path().trim_matches('/').is_empty();
    let mut database = has_database_in_path.then(|| settings.db());
    let mut ignored = Vec::new();
    for (name, value) in url.query_pairs() {
        match &*name {
            "db" | "database" if !value.is_empty() => {
                let number: u32 =
                    value.trim().parse().map_err(|_| format!("{name}= must be a database's number"))?;
                if *database.get_or_insert(number.into()) != i64::from(number) {
                    return Err("it names two different databases".to_owned());
                }
                settings = settings.set_db(number.into());
            }
            "username" if !value.is_empty() && settings.username().is_none() => {
                settings = settings.set_username(value)
            }
            "password" if !value.is_empty() && settings.password().is_none() => {
                settings = settings.set_password(value)
            }
            "username" | "password" | "protocol" => {}
            "user" | "pass" if is_socket => {}
            name if also_known.contains(&name) => {}
            name if ANOTHER_LOCK.contains(&name) && !value.is_empty() => {
                return Err(format!(
                    "the option {name}= is not supported: with it, other drivers mean another lock"
                ));
            }
            _ => ignored.push(name),
        }
    }
    if !is_socket {
        let has_doubtful_host = url.password().is_some() && url.port().is_none();
        check_ignored(url.query().unwrap_or_default(), &ignored, has_doubtful_host)?;
    }
    let fragment = url.fragment().filter(|fragment| !fragment.is_empty() && !has_tls);
    if fragment.is_some_and(|text| text.contains('@')) || ignored.iter().any(|name| name.contains('@')) {
        return Err(NOT_ESCAPED.to_owned());
    }
    let is_ssl_off = |(name, value): (Cow<str>, Cow<str>)| {
        name.eq_ignore_ascii_case("ssl") && !value.is_empty() && OFF.contains(&&*value.to_ascii_lowercase())
    };
    let meaning =
        Meaning { has_tls, declines_tls: url.query_pairs().any(is_ssl_off), database: settings.db() };
    let (mut warnings, mut follows_password) = (Vec::new(), false);
    if let Some(fragment) = fragment {
        fragment.split('&').try_for_each(|option| all_agree(option, meaning).map(drop))?;
        warnings.push("the text after #".to_owned());
    }
    for (name, value) in url.query_pairs() {
        let has_sign = !value.is_empty() || written.contains(&format!("{name}="));
        let option = if has_sign { format!("{name}={value}") } else { name.to_string() };
        if !all_agree(&option, meaning)? && ignored.contains(&name) {
            // An & in a password makes the password's rest look like an option. So a name is printed only if it has a
            // value, that value has no @ that could end a login, and no password stands before it.
            warnings.push(match value.trim_end_matches('=') {
                "" => "an option without a value".to_owned(),
                value if value.contains('@') => "an option with @ in its value".to_owned(),
                _ if follows_password => "an option after the password".to_owned(),
                _ => format!("the option {}=", name.escape_debug()),
            });
        }
        follows_password |= option.split(OTHER_SEPARATORS).any(names_password);
    }
    for what in warnings {
        tracing::warn!(target: NO_EFFECT, "{what} in a server's address has no effect");
    }
    Ok(settings)
}

/// Refuses a host or a path that holds options or a login, or that other drivers read in another way.
fn check_before_options(written: &str, host: &str, path: &str, is_socket: bool) -> Result<(), String> {
    let before_options = written.split(['?', '#']).next().unwrap_or_default();
    // In `host,password=a@b`, the options look like a login.
    let has_password_option = before_options.split([',', ';', '&', ' ']).skip(1).any(names_password);
    let is_list = host.contains([',', ';', '&', '=']);
    if has_password_option || is_list || has_options(path) {
        return Err(CONNECTION_STRING.to_owned());
    }
    if !is_socket && host.contains('%') {
        return Err(
            "its host has a %: escape only the user and the password, not the : and @ around them".to_owned()
        );
    }
    // redis-rs resolves `.` and `..`, also if they are percent-encoded. For redis-py, such a path means database 0.
    if !is_socket && before_options.splitn(4, '/').nth(3).is_some_and(|path| path.contains(['.', '%'])) {
        return Err("the path must be a database's number".to_owned());
    }
    Ok(())
}

/// Refuses an ignored option that may be the end of a login. Only an unescaped `@` can end one, so `query` is not decoded.
fn check_ignored(query: &str, ignored: &[Cow<str>], has_doubtful_host: bool) -> Result<(), String> {
    let is_ignored = |name: &str| name.contains(['%', '+']) || ignored.iter().any(|other| other == name);
    let mut options = query.split('&').filter_map(|option| option.split_once('='));
    if options.any(|(name, value)| is_ignored(name) && may_end_a_login(name, value, has_doubtful_host)) {
        return Err(format!(
            "an @ in an option may be the end of a password: {NOT_ESCAPED}; in an option, @ is %40"
        ));
    }
    Ok(())
}

/// Whether `text` contains options, even without a `?`, as in `host:port,password=secret`.
pub(super) fn has_options(text: &str) -> bool {
    text.split_once([',', ';', '&', '?', ' ']).is_some_and(|(_, rest)| rest.contains('='))
}

/// Whether an option looks like the end of a password and its server, as in `redis://:a@b?c=d@host:6379`.
///
/// `has_doubtful_host` says that the host before the options follows a password and has no port, as `b` does there.
fn may_end_a_login(name: &str, value: &str, has_doubtful_host: bool) -> bool {
    let Some((_, server)) = value.rsplit_once('@') else { return false };
    let has_port =
        server.split(':').skip(1).any(|port| port.starts_with(|first: char| first.is_ascii_digit()));
    // Clients are often named like `worker@host:80`.
    (has_port || has_doubtful_host) && !name.to_ascii_lowercase().ends_with("name")
}

fn names_password(option: &str) -> bool {
    let (name, _) = option.split_once('=').unwrap_or_default();
    ["password", "pass", "pwd"].iter().any(|word| name.to_ascii_lowercase().ends_with(word))
}

/// As [`agrees`], for an option whose value may hide further options.
fn all_agree(option: &str, meaning: Meaning) -> Result<bool, &'static str> {
    let mut parts = option.split(OTHER_SEPARATORS);
    let first = agrees(parts.next().unwrap_or_default(), meaning)?;
    parts.filter(|part| part.contains('=')).try_fold(first, |all, part| Ok(agrees(part, meaning)? && all))
}

/// Whether the option `name=value` only restates the address's settings. Fails if ignoring the option would be unsafe.
fn agrees(option: &str, meaning: Meaning) -> Result<bool, &'static str> {
    let Meaning { has_tls, declines_tls, database } = meaning;
    let option = option.to_ascii_lowercase();
    let (name, value) = option.split_once('=').unwrap_or((&option, "true"));
    // `tls.rejectUnauthorized=false` turns off a part of TLS, so it expects TLS.
    let is_below_tls = ["tls.", "tls[", "ssl.", "ssl["].iter().any(|start| name.starts_with(start));
    let (name, is_off) = (name.replace(['_', '-', '.'], ""), OFF.contains(&value));
    let asks_for_tls = match name.as_str() {
        "" => return Ok(true),
        "db" | "dbindex" | "dbnum" | "database" | "databaseindex" | "defaultdb" | "defaultdatabase"
        | "redisdb" | "select" | "virtualhost" => {
            // Reject a mismatch. Applying the option would move existing users' locks to another database.
            let agrees = value.is_empty() || value.trim().parse() == Ok(database);
            return if agrees {
                Ok(true)
            } else {
                Err("an option names another database: write it as /2 or ?db=2")
            };
        }
        "mastername" | "sentinelmasterid" => {
            return Err("for sentinels, write redis+sentinel://host,host/name");
        }
        "ssl" | "tls" | "usessl" | "usetls" | "secure" if has_tls != is_off => return Ok(true),
        // Settings for redis-py often have this value whether or not they use TLS.
        "sslcertreqs" if !has_tls && ["none", "cert_none"].contains(&value) => return Ok(true),
        "scheme" | "connectionclass" | "transport" => {
            ["ssl", "tls", "rediss"].iter().any(|word| value.contains(word))
        }
        "secure" | "sni" | "rejectunauthorized" | "verifypeer" => !is_off && value != "none",
        name if is_below_tls && !name.ends_with("enabled") => true,
        name => !is_off && ["ssl", "tls", "cert", "cafile", "encrypt"].iter().any(|word| name.contains(word)),
    };
    if asks_for_tls && !has_tls {
        if declines_tls && !turns_tls_on(&name) {
            return Ok(true);
        }
        return Err(
            "an option asks for TLS, which this address lacks: write rediss://, rediss+sentinel:// or rediss+cluster://",
        );
    }
    Ok(name == "sslcertreqs" && value.ends_with("required"))
}

/// Whether an option is a switch for TLS, and not one of its details. `name` is in lower case, and has no separators.
fn turns_tls_on(name: &str) -> bool {
    let switches = ["ssl", "tls", "secure", "scheme", "connectionclass", "transport", "sslmode", "tlsmode"];
    switches.contains(&name)
        || ["enable", "encrypt", "use", "start", "force"].iter().any(|word| name.contains(word))
}
