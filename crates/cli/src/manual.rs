//! `lockfence man` and `completions`

use std::fs;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;

use crate::args::{Cli, Man};
use crate::failure::{Failure, USAGE};
use crate::text;

pub(crate) fn completions(shell: Shell) -> Result<u8, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "lockfence", &mut script);
    text::print(&String::from_utf8_lossy(&script))?;
    Ok(0)
}

pub(crate) fn man(args: &Man) -> Result<u8, Failure> {
    let mut program = Cli::command().disable_help_subcommand(true);
    program.build();
    match (&args.dir, &args.what) {
        (Some(folder), _) => write_pages(program, folder),
        (None, None) => print_page(&program),
        (None, Some(folder)) if folder.is_dir() => write_pages(program, folder),
        (None, Some(name)) => print_page(program.find_subcommand(name).ok_or_else(|| {
            Failure::new(USAGE, format!("there is no command or folder {}", name.display()))
        })?),
    }
}

fn print_page(command: &Command) -> Result<u8, Failure> {
    let mut page = Vec::new();
    clap_mangen::Man::new(command.clone()).render(&mut page)?;
    text::print(&String::from_utf8_lossy(&page))?;
    Ok(0)
}

fn write_pages(program: Command, folder: &Path) -> Result<u8, Failure> {
    fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(program, folder))
        .map_err(|error| Failure::new(USAGE, format!("cannot write to {}: {error}", folder.display())))?;
    Ok(0)
}
