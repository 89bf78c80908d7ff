//! What to say about a command line that asks for help, or is wrong.

use std::env;
use std::ffi::OsStr;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ErrorKind};

use crate::args::Cli;
use crate::failure::{Failure, USAGE, USE_A_SHELL};
use crate::{address, misplaced, text};

/// Options by which redis-cli and similar programs name a server.
const OF_OTHER_PROGRAMS: [&str; 11] =
    ["-p", "-a", "-u", "-s", "--host", "--port", "--url", "--user", "--pass", "--password", "--tls"];
/// Options by which flock takes a shell command.
const SHELL_OF_FLOCK: [&str; 2] = ["-c", "--command"];
/// For each command, options of flock, timeout, Consul and lock libraries, and what means the same here.
const SAME_MEANING: &[(&str, &[&str], &str)] = &[
    (
        "run",
        &["--timeout", "--blocking-timeout", "--acquire-timeout", "--try"],
        "to limit the wait, write --wait",
    ),
    ("run", &["--nonblock", "--nonblocking", "--non-blocking", "--nb"], "write --no-wait"),
    ("run", &["-x", "-e", "--exclusive"], "a lock is exclusive unless you add --shared or --limit"),
    ("run", &["--lease", "--lease-time", "--expire", "--expiry"], "write --ttl"),
    ("run", &["-k", "--kill-after"], "write --grace"),
    ("run", &["--permits", "--semaphore"], "write --limit"),
    ("break", &["-f", "--force"], "write --yes"),
];
/// Commands of other tools, and what means the same here.
const OTHER_COMMANDS: [(&[&str], &str); 3] = [
    (&["list", "status"], "to list the locks, write ls"),
    (&["unlock", "release"], "run releases its own lock; to end another holder's lease, write break"),
    (&["lock", "acquire"], "to hold a lock while a command runs, write run"),
];
const RIGHT_FORM: &str =
    "name the server like this: --node redis://[user:password@]host:port (rediss:// for TLS)";

pub(crate) fn explain(error: &clap::Error) -> Result<u8, Failure> {
    let rendered = error.render().to_string();
    if error.kind() == ErrorKind::DisplayHelp && h_names_a_host() {
        return Err(Failure::new(USAGE, format!("-h means help, not host; {RIGHT_FORM}")));
    }
    if !error.use_stderr() {
        text::print(&rendered)?;
        return Ok(0);
    }
    if let Some(hint) = other_command(error) {
        return Err(Failure::new(USAGE, hint));
    }
    let wrong = error.get(ContextKind::InvalidArg).or_else(|| error.get(ContextKind::InvalidSubcommand));
    let wrong = wrong.map(ToString::to_string);
    if let Some(hint) = wrong.as_deref().and_then(|option| same_meaning(option, &rendered)) {
        return Err(Failure::new(USAGE, hint));
    }
    let message = match wrong {
        Some(option) if option == "-s" && rendered.contains("lockfence run") => {
            format!("there is no option -s; for a shared lock, write --shared; for a socket, {RIGHT_FORM}")
        }
        Some(option) if OF_OTHER_PROGRAMS.contains(&option.as_str()) => {
            format!("there is no option {option}; {RIGHT_FORM}")
        }
        Some(option) if SHELL_OF_FLOCK.contains(&option.as_str()) && rendered.contains("lockfence run") => {
            format!("there is no option {option}; {USE_A_SHELL}")
        }
        Some(word) if word.parse::<i64>().is_ok_and(i64::is_negative) => {
            "a time or number cannot be negative".to_owned()
        }
        Some(word) if address::is_address(OsStr::new(&word)) => {
            format!("an address cannot stand here; {}", misplaced::USE_NODE)
        }
        Some(word) if follows_an_address(&word) => {
            without_urls(&rendered.replace(&format!("'{word}'"), "'…'"))
        }
        _ => without_urls(&rendered),
    };
    Err(Failure::new(USAGE, message))
}

fn other_command(error: &clap::Error) -> Option<String> {
    let command = error.get(ContextKind::InvalidSubcommand)?.to_string();
    let (_, hint) = OTHER_COMMANDS.iter().find(|(names, _)| names.contains(&command.as_str()))?;
    Some(format!("there is no command {command}; {hint}"))
}

fn same_meaning(option: &str, error: &str) -> Option<String> {
    let mut rows =
        SAME_MEANING.iter().filter(|(command, ..)| error.contains(&format!("lockfence {command}")));
    let (.., hint) = rows.find(|(_, options, _)| options.contains(&option))?;
    Some(format!("there is no option {option}; {hint}"))
}

/// Whether it stands after the value of `--node`, where it may be a password.
fn follows_an_address(word: &str) -> bool {
    let words: Vec<String> = env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let follows = |before: &[String]| match before {
        [.., option, _] if option == "--node" => true,
        [.., last] => last.starts_with("--node="),
        [] => false,
    };
    !word.starts_with('-') && words.split(|other| other == word).any(follows)
}

/// Whether `-h` has a value. Help and the exit code 0 would hide from a script that its job did not run.
fn h_names_a_host() -> bool {
    let words = env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut from_h = words.take_while(|word| word != "--").skip_while(|word| !word.starts_with("-h"));
    let is_value = |word: String| !word.starts_with('-') && Cli::command().find_subcommand(word).is_none();
    match from_h.next().as_deref() {
        None | Some("-help") => false,
        // With an empty variable, `-h $HOST -p 7379` has no value.
        Some("-h") => from_h.next().is_some_and(|next| OF_OTHER_PROGRAMS.contains(&&*next) || is_value(next)),
        Some(_) => true,
    }
}

/// clap quotes arguments that it does not understand, and an address may contain a password.
fn without_urls(error: &str) -> String {
    let may_be_address = |text: &str| text.contains("://") || (text.contains(['@', '=']) && !is_range(text));
    // An argument may have spaces, and clap may quote only a part of it.
    let arguments = env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    let error = arguments
        .filter(|argument| may_be_address(argument))
        .fold(error.to_owned(), |error, argument| error.replace(&argument, "…"));
    let words = error.trim_end().trim_start_matches("error: ").split_inclusive(char::is_whitespace);
    words.map(|word| if may_be_address(word) { "'…' " } else { word }).collect()
}

/// Whether it is a range of numbers as clap writes it, such as `0..=255`.
fn is_range(text: &str) -> bool {
    text.trim()
        .split_once("..=")
        .is_some_and(|ends| ends.0.parse::<i64>().is_ok() && ends.1.parse::<i64>().is_ok())
}
