//! The program `lockfence`: runs commands under a lock, and shows locks.
//!
//! It uses only what the library offers to everyone.

#[cfg(not(target_os = "linux"))]
compile_error!("the program `lockfence` needs Linux: it uses /proc and prctl");

mod args;
mod failure;
mod locks;
mod processes;
mod run;
mod servers;
mod show;
mod signals;
mod text;
mod work;

use std::process;

use clap::{CommandFactory as _, Parser as _};
use signal_hook::consts::SIGINT;

use crate::args::{Cli, Command};
use crate::failure::{Failure, USAGE};

#[tokio::main(worker_threads = 1)]
async fn main() {
    let code = start().await.unwrap_or_else(Failure::report);
    // Shells end a loop only if the command died of Ctrl-C itself. The first process of a container cannot.
    if code == signals::exit_code(SIGINT) && process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
    // Does not wait for servers that hang.
    process::exit(code.into())
}

async fn start() -> Result<u8, Failure> {
    let Cli { servers, command } = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(help) if !help.use_stderr() => {
            text::print(&help.render().to_string())?;
            return Ok(0);
        }
        Err(error) => return Err(Failure::new(USAGE, without_urls(&error.render().to_string()))),
    };
    match command {
        Command::Run(args) => run::run(&servers, &args).await,
        Command::Ls { pattern, json } => show::ls(&servers.admin()?, &pattern, json).await,
        Command::Watch { pattern, interval } => show::watch(&servers.admin()?, &pattern, interval).await,
        Command::Info { lock, json } => show::info(&servers.admin()?, &lock, json).await,
        Command::Break { lock, yes } => show::break_lock(&servers.admin()?, &lock, yes).await,
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "lockfence", &mut script);
            text::print(&String::from_utf8_lossy(&script))?;
            Ok(0)
        }
        Command::Man { folder } => {
            clap_mangen::generate_to(Cli::command(), &folder).map_err(|error| {
                Failure::new(USAGE, format!("cannot write to {}: {error}", folder.display()))
            })?;
            Ok(0)
        }
    }
}

/// clap quotes arguments that it does not understand, and a URL may contain a password.
fn without_urls(error: &str) -> String {
    let words = error.trim_end().trim_start_matches("error: ").split_inclusive(char::is_whitespace);
    words.map(|word| if word.contains("://") { "'…' " } else { word }).collect()
}
