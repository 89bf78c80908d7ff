//! The parts of a URL that decide which lock a name means.
//!
//! One `REDIS_URL` is read by many drivers. If they saw different databases in it, a lock would have two holders.

use redis::RedisConnectionInfo;

/// Other drivers take these for the server's address, or put them before each name.
const REFUSED: [&str; 4] = ["host", "port", "path", "keyPrefix"];

/// Adds the database and the login in a URL's options to `settings`. Options that only tune a driver are ignored.
pub(super) fn apply(written: &str, mut settings: RedisConnectionInfo) -> Result<RedisConnectionInfo, String> {
    let Some(url) = redis::parse_redis_url(written) else { return Ok(settings) };
    let is_socket = url.scheme().ends_with("unix");
    // redis-rs resolves `.` and `..`, also if they are percent-encoded. For redis-py, such a path means database 0.
    if !is_socket && path_as_written(written).contains(['.', '%']) {
        return Err("the path must be a database's number".to_owned());
    }
    let has_database_in_path = !is_socket && !url.path().trim_matches('/').is_empty();
    let mut database = has_database_in_path.then(|| settings.db());
    for (name, value) in url.query_pairs().filter(|(_, value)| !value.is_empty()) {
        match &*name {
            "db" | "database" => {
                let number: u32 =
                    value.trim().parse().map_err(|_| format!("{name}= must be a database's number"))?;
                if *database.get_or_insert(number.into()) != i64::from(number) {
                    return Err("it names two different databases".to_owned());
                }
                settings = settings.set_db(number.into());
            }
            "username" if settings.username().is_none() => settings = settings.set_username(value),
            "password" if settings.password().is_none() => settings = settings.set_password(value),
            name if REFUSED.contains(&name) => {
                return Err(format!(
                    "the option {name}= is not supported: with it, other drivers mean another lock"
                ));
            }
            _ => {}
        }
    }
    Ok(settings)
}

/// What follows `scheme://host/`, without options.
fn path_as_written(url: &str) -> &str {
    let without_options = url.split(['?', '#']).next().unwrap_or_default();
    without_options.splitn(4, '/').nth(3).unwrap_or_default()
}
