//! Measures lockfence beside the server's own commands and beside other locks. `crates/bench/run` builds and starts it.
//!
//! * `server`: what the module's commands cost.
//! * `libraries`: processes that contend for a lock, with our libraries and their peers. Their programs are in `workers/`.
//! * `results`: the figures, as they are stored in JSON.
//! * `merge`: how the figures of some languages join those of an earlier run.
//! * `limits`: which figures make `--check` fail.
//! * `report`: tables and a chart of those figures.
//!
//! All sides of a comparison take turns in short rounds, so that other load on the machine affects them equally.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "a failed measurement ends the program"
)]

mod cpu;
mod libraries;
mod limits;
mod merge;
mod report;
mod results;
mod rounds;
mod server;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;
use std::{env, fs};

use clap::builder::PossibleValuesParser;
use clap::{Parser, ValueEnum as _};
use lockfence_testkit::{ServerKind, previous_release, raise_open_files};

use crate::libraries::lineup::Language;
use crate::libraries::{Arena, lineup};
use crate::results::{Figures, Machine, Measured, Part, Results};
use crate::rounds::{DEFAULT_ROUNDS, Effort};

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs");

/// Measures lockfence, and writes performance.json and performance.svg into target/bench
#[derive(Parser)]
struct Options {
    /// Measure these parts, and keep the earlier figures of the others
    #[arg(long, value_delimiter = ',', value_name = "PARTS")]
    only: Vec<Part>,

    /// Use only this server [default: the one on the PATH; for the module's costs also the newest of `make servers`]
    #[arg(long, value_parser = PossibleValuesParser::new(ServerKind::ALL.map(ServerKind::name)))]
    server: Option<String>,

    /// Measure the libraries of these languages, and keep the earlier figures of the others
    #[arg(long, value_delimiter = ',', value_name = "LANGUAGES")]
    language: Vec<Language>,

    /// Rounds of a short measurement; longer ones scale with it. 1 only shows that everything runs
    #[arg(long, default_value_t = DEFAULT_ROUNDS, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,

    /// The commit that the parts "released", "fairness", "shared" and "module" compare with
    #[arg(long, default_value = previous_release(), value_name = "COMMIT")]
    against: String,

    /// Show the project's goals, compare with the previous release, and fail on a slowdown
    #[arg(long)]
    check: bool,

    /// Rewrite the tables, the chart and the JSON in docs/. Parts that are not measured keep their published figures
    #[arg(long)]
    update_docs: bool,

    /// Measure nothing: rewrite the tables, the chart and the JSON in docs/ from this file
    #[arg(long, value_name = "JSON", exclusive = true)]
    publish: Option<PathBuf>,
}

impl Options {
    fn servers(&self) -> Vec<ServerKind> {
        let wanted = |kind: &ServerKind| match &self.server {
            Some(name) => name == kind.name(),
            None => *kind == ServerKind::System || ServerKind::NEWEST.contains(kind),
        };
        ServerKind::ALL.into_iter().filter(wanted).filter(|kind| kind.path().is_some()).collect()
    }
}

fn main() -> ExitCode {
    let options = Options::parse();
    let outcome = match &options.publish {
        Some(json) => Results::read(json).and_then(|results| report::publish(&results, Path::new(DOCS))),
        None => run(&options),
    };
    if let Err(error) = outcome {
        eprintln!("lockfence-bench: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    raise_open_files();
    let folder = env::current_exe()?.ancestors().nth(2).ok_or("not in a target folder")?.join("bench");
    fs::create_dir_all(&folder)?;
    let servers = options.servers();
    let first = *servers.first().ok_or("the server is not installed: see `make servers`")?;
    let effort = Effort(options.rounds);
    let mut arena = Arena::new(first, effort, &folder, &options.language);

    let parts = if options.only.is_empty() { Part::value_variants() } else { &options.only };
    let parts = if options.check { limits::with_guards(parts) } else { parts.to_vec() };
    let json = folder.join(report::JSON);
    let earlier = if options.update_docs { Path::new(DOCS).join(report::JSON) } else { json.clone() };
    let has_all_languages = options.language.is_empty();
    let is_complete = options.only.is_empty() && has_all_languages;
    let keep_earlier = !is_complete && earlier.exists();
    let mut results = if keep_earlier { Results::read(&earlier)? } else { Results::default() };
    let mut fresh = Results::default();
    for part in parts {
        let (began, machine) = (Instant::now(), Machine::this());
        let figures = match part {
            Part::Acquire => {
                let measure = |&kind| server::acquire::measure(kind, effort);
                Figures::Columns(servers.iter().map(measure).collect::<Result<_, _>>()?)
            }
            Part::Fenced => server::on_each(&servers, |kind| server::fenced::measure(kind, effort)),
            Part::Confirmed => Figures::Columns(arena.confirmed(&servers)?),
            Part::Lock => Figures::Columns(arena.lock()?),
            Part::Batch => Figures::Columns(arena.batch()?),
            Part::Readers => Figures::Columns(arena.readers()?),
            Part::Cycle => Figures::Columns(arena.cycle()?),
            Part::Startup => Figures::Columns(arena.startup()?),
            Part::Replicas => Figures::Columns(arena.replicas()?),
            Part::Load => Figures::Columns(arena.load()?),
            Part::Handover => server::on_each(&servers, |kind| server::handover::measure(kind, effort)),
            Part::Others => server::on_each(&servers, |kind| server::others::measure(kind, effort)),
            Part::Memory => server::on_each(&servers, server::memory::measure),
            Part::Single => Figures::Race(arena.race(&lineup::SINGLE)?),
            Part::Java => Figures::Race(arena.race(&lineup::JAVA)?),
            Part::Quorum => Figures::Race(arena.race(&lineup::QUORUM)?),
            Part::Durable => Figures::Race(arena.race(&lineup::DURABLE)?),
            Part::Contention => Figures::Columns(arena.contention()?),
            Part::Released => Figures::Columns(arena.released(&options.against)?),
            Part::Fairness => Figures::Columns(arena.fairness(&options.against)?),
            Part::Shared => Figures::Columns(arena.shared(&options.against)?),
            Part::Module => {
                let module = arena.module_at(&options.against)?;
                let measure = |&kind| server::released::measure(kind, effort, &options.against, &module);
                Figures::Columns(servers.iter().map(measure).collect::<Result<_, _>>()?)
            }
        };
        eprintln!("{part:?} took {:.0?}", began.elapsed());
        let mut measured = Measured { machine, rounds: options.rounds, figures };
        fresh.0.insert(part, measured.clone());
        if let Some(earlier) = results.0.get(&part).filter(|_| !has_all_languages) {
            merge::complete(&mut measured.figures, &earlier.figures);
        }
        results.0.insert(part, measured);
        report::save(&results, &folder)?;
    }

    if options.update_docs {
        report::publish(&results, Path::new(DOCS))?;
    }
    report::print(&fresh);
    eprintln!("The figures are in {}, with the chart beside them.", json.display());
    if options.check {
        report::check(&fresh)?;
    }
    Ok(())
}
