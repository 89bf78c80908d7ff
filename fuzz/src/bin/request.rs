//! Any words as the arguments of each command. A request that is accepted means the same when a client writes it.
#![no_main]

use lockfence_core::error::Refusal;
use lockfence_core::limits::TTL_MS_MAX;
use lockfence_core::request::{
    Acquire, Advance, Break, Check, CheckKind, Extend, Info, List, Release, Report, has_deferring_token,
    split_defer, split_fenced,
};

/// The words after the command and the lock.
fn arguments(command: &[Vec<u8>]) -> Vec<&[u8]> {
    command.iter().skip(2).map(Vec::as_slice).collect()
}

/// A line break in an error would end the reply early.
fn accepted<T>(result: Result<T, Refusal>) -> Option<T> {
    result.inspect_err(|refusal| assert!(!refusal.line(b"lock").contains(['\r', '\n', '\0']))).ok()
}

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let words: Vec<_> = bytes.split(|byte| *byte == b' ').collect();
    let (undeferred, _) = split_defer(&words);
    if let Some(request) = accepted(Acquire::parse(undeferred, 1..=TTL_MS_MAX)) {
        assert_eq!(Acquire::parse(&arguments(&request.words(b"lock")), 1..=TTL_MS_MAX), Ok(request));
    }
    if let Some(request) = accepted(Extend::parse(undeferred, 1..=TTL_MS_MAX)) {
        assert_eq!(Extend::parse(&arguments(&request.words(b"lock")), 1..=TTL_MS_MAX), Ok(request));
    }
    if let Some(request) = accepted(Release::parse(&words)) {
        assert_eq!(Release::parse(&arguments(&request.words(b"lock"))), Ok(request));
    }
    if let Some(request) = accepted(Break::parse(&words)) {
        assert_eq!(Break::parse(&arguments(&request.words(b"lock"))), Ok(request));
    }
    accepted(Info::parse(&words));
    accepted(List::parse(&words));
    accepted(Report::parse(&words));
    accepted(Advance::parse(&words));
    if let Some(check) = accepted(Check::parse(&words)) {
        assert!(check.kind == CheckKind::Plain || !has_deferring_token(&words));
    }
    if let Some((token, _)) = accepted(split_fenced("fence.write", &words, 2)) {
        let suffix = if has_deferring_token(&words) { ":DEFER" } else { "" };
        assert!(words[0].eq_ignore_ascii_case(format!("{}{suffix}", token.get()).as_bytes()));
    }
});
