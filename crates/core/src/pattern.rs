//! Patterns for names, by the rules of `SCAN … MATCH`. Libraries for file names differ from them in braces, slashes and `[^…]`.

/// `*` is any text, `?` any byte, `[a-c]` and `[^a-c]` a choice of bytes. A backslash takes the next byte as it is.
#[must_use]
pub fn matches(mut pattern: &[u8], mut name: &[u8]) -> bool {
    // Where to continue after a mismatch: after the last star, which then takes one more byte.
    let mut star: Option<(&[u8], &[u8])> = None;
    while let [byte, later @ ..] = name {
        if let [b'*', rest @ ..] = pattern {
            (star, pattern) = (Some((rest, later)), rest);
        } else if let Some(rest) = step(pattern, *byte) {
            (pattern, name) = (rest, later);
        } else if let Some((rest, from)) = star {
            (pattern, name) = (rest, from);
            star = Some((rest, from.get(1..).unwrap_or_default()));
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The rest of the pattern, if its first part accepts `byte`.
fn step(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (accepts, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', choice @ ..] => {
            let (is_in, rest) = choose(choice, byte);
            (!is_in, rest)
        }
        [b'[', choice @ ..] => choose(choice, byte),
        [b'\\', exact, rest @ ..] | [exact, rest @ ..] => (*exact == byte, rest),
    };
    accepts.then_some(rest)
}

/// Whether `byte` is among those before the next `]`, and the pattern after that.
fn choose(mut choice: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut is_in = false;
    loop {
        let (one, other, rest) = match choice {
            [] => return (is_in, choice),
            [b']', rest @ ..] => return (is_in, rest),
            [b'\\', exact, rest @ ..] => (exact, exact, rest),
            [from, b'-', to, rest @ ..] => (from, to, rest),
            [exact, rest @ ..] => (exact, exact, rest),
        };
        is_in |= (one.min(other)..=one.max(other)).contains(&&byte);
        choice = rest;
    }
}
