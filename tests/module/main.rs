//! The module on real servers: one file for each topic, all in one program. `cargo test --test module wait::`
//! runs the tests of one file. `tests/soak` is a separate program, because it loads the machine.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::arithmetic_side_effects,
    reason = "tests"
)]

mod clock;
mod common;

mod acl;
mod advised_settings;
mod aof_permissions;
mod backups;
mod boundary;
mod bounds;
mod clients;
mod cluster;
mod commands;
mod config;
mod defer;
mod faults;
mod fence;
mod fence_call;
mod finished;
mod first_release;
mod hot_locks;
mod ignored_rdb;
mod incomplete;
mod info;
mod io_threads;
mod keep;
mod keyspace;
mod lease_file;
mod lease_file_start;
mod lease_memory;
mod listing;
mod locks;
mod memory;
mod modes;
mod monitoring;
mod new_owner;
mod next_start;
mod operations;
mod panics;
mod persistence;
mod readme;
mod receipts;
mod recovery;
mod refused;
mod renamed;
mod replica_wait;
mod replica_wait_cluster;
mod replica_wait_default;
mod replica_wait_timeouts;
mod replication;
mod scripts;
mod sections;
mod sentences;
mod setup;
mod slot_export;
mod step_aside;
mod time;
mod tls;
mod tokens;
mod torn_aof;
mod transactions;
mod version;
mod wait;

/// The tests of a file without a `mod` line would not run.
#[test]
fn each_file_belongs_to_a_program() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    for folder in ["tests/module", "crates/client/tests/live", "crates/cli/tests/program"] {
        let named = std::fs::read_to_string(root.join(folder).join("main.rs")).unwrap();
        for file in std::fs::read_dir(root.join(folder)).unwrap() {
            let path = file.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            let ours = path.extension().is_some_and(|end| end == "rs") && name != "main";
            assert!(
                !ours || named.contains(&format!("\nmod {name};\n")),
                "{} is in no program",
                path.display()
            );
        }
    }
}
