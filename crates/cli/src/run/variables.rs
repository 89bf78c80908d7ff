//! The variables that tell the command its locks and tokens.

use std::env;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use lockfence_client::Group;

use crate::args::Run;

/// For the first lock. With `_1`, `_2` and so on, they are for each lock in the order of the command line.
const LOCK: &str = "LOCKFENCE_LOCK";
const TOKEN: &str = "LOCKFENCE_TOKEN";

/// The tokens, in the order of the command line.
pub(super) fn tokens(group: &Group, args: &Run) -> Vec<String> {
    let held = |lock: &OsString| group.locks().iter().find(|held| held.name() == lock.as_bytes());
    args.locks.iter().filter_map(held).map(|held| held.token().to_string()).collect()
}

/// The command's environment. It has none of these variables from an outer `run`, which may have more locks.
pub(super) fn environment(locks: &[OsString], tokens: &[String]) -> Vec<(OsString, OsString)> {
    let mut environment = Vec::from_iter(env::vars_os().filter(|(name, _)| !is_ours(name.as_bytes())));
    let mut set = |suffix: &str, lock: &OsString, token: &str| {
        environment.push((format!("{LOCK}{suffix}").into(), lock.clone()));
        environment.push((format!("{TOKEN}{suffix}").into(), token.into()));
    };
    for ((lock, token), number) in locks.iter().zip(tokens).zip(1_u64..) {
        if number == 1 {
            set("", lock, token);
        }
        set(&format!("_{number}"), lock, token);
    }
    environment
}

fn is_ours(name: &[u8]) -> bool {
    [LOCK, TOKEN].iter().any(|prefix| match name.strip_prefix(prefix.as_bytes()) {
        Some([]) => true,
        Some([b'_', number @ ..]) => !number.is_empty() && number.iter().all(u8::is_ascii_digit),
        _ => false,
    })
}

/// The token of `lock` in an environment whose entries are `name=value`.
pub(super) fn token(environment: &[Vec<u8>], lock: &[u8]) -> Option<u64> {
    let suffix = environment.iter().find_map(|entry| {
        let suffix = entry.strip_prefix(LOCK.as_bytes())?.strip_suffix(lock)?.strip_suffix(b"=")?;
        (!suffix.contains(&b'=')).then_some(suffix)
    })?;
    let name = [TOKEN.as_bytes(), suffix, b"="].concat();
    let token = environment.iter().find_map(|entry| entry.strip_prefix(name.as_slice()))?;
    str::from_utf8(token).ok()?.parse().ok()
}
