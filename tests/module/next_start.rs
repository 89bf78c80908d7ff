//! After `MODULE LOAD`, the module tells whether the server's next start would load it too.

use std::fs;
use std::process::Command;

use crate::common::stat;
use crate::readme::output_of;
use lockfence_testkit::{Server, ServerKind, cmd, module, server_tests};

const WARNING: &str = "no configuration file names it";

fn load(server: &Server) {
    cmd!(server.connect(), "MODULE", "LOAD", module().to_str().unwrap()).ok();
}

fn is_missing(server: &Server) -> bool {
    stat(server, "missing_from_config") == 1
}

fn add_lines(server: &Server, lines: &str) {
    let file = server.dir().join("redis.conf");
    fs::write(&file, format!("{}{lines}\n", fs::read_to_string(&file).unwrap())).unwrap();
}

/// Debian's servers replace `malloc` with jemalloc's. Under deep binding, the module's `free` is still the C library's.
#[test]
fn a_server_with_another_malloc_survives_the_check() {
    let dir = tempfile::tempdir().unwrap();
    let library = dir.path().join("deep_binding.so");
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/module/deep_binding.c");
    output_of(Command::new("cc").args(["-shared", "-fPIC", source, "-ldl", "-o"]).arg(&library));
    let server = Server::builder(ServerKind::System).without_module().env("LD_PRELOAD", library).start();
    load(&server);
    assert!(is_missing(&server));
}

server_tests! {
    fn a_module_that_was_loaded_at_the_start_is_not_missing(kind: ServerKind) {
        let server = Server::start(kind);
        // As after `--loadmodule`, no file names it.
        fs::write(server.dir().join("redis.conf"), "").unwrap();
        assert!(!is_missing(&server) && !server.log().contains(WARNING));
    }

    fn the_module_is_missing_until_the_configuration_is_rewritten(kind: ServerKind) {
        let server = Server::builder(kind).without_module().start();
        let copy = server.dir().join("a copy.so");
        fs::copy(module(), &copy).unwrap();
        let mut conn = server.connect();
        cmd!(conn, "CONFIG", "RESETSTAT").ok();
        cmd!(conn, "MODULE", "LOAD", copy.to_str().unwrap()).ok();
        assert!(is_missing(&server) && server.log().contains(WARNING), "{}", server.log());
        fs::rename(&copy, server.dir().join("moved.so")).unwrap();
        add_lines(&server, "loadmodule 'a copy.so' quarantine-ms 0");
        assert!(!is_missing(&server));

        let server = Server::builder(kind).without_module().start();
        load(&server);
        assert!(is_missing(&server));
        cmd!(server.connect(), "CONFIG", "REWRITE").ok();
        assert!(!is_missing(&server));
    }

    fn a_line_that_was_added_beforehand_causes_no_warning(kind: ServerKind) {
        let server = Server::builder(kind).without_module().start();
        add_lines(&server, &format!("  LoadModule \"{}\"", module().display()));
        load(&server);
        assert!(!is_missing(&server) && !server.log().contains(WARNING));
    }

    fn included_files_count_but_comments_and_other_modules_do_not(kind: ServerKind) {
        for include in ["DIR/conf.d/a.conf", "conf.d/a.conf", "DIR/conf.d/*.conf"] {
            let server = Server::builder(kind).without_module().start();
            let (dir, line) = (server.dir(), format!("loadmodule {}", module().display()));
            fs::create_dir(dir.join("conf.d")).unwrap();
            fs::write(dir.join("conf.d/a.conf.disabled"), &line).unwrap();
            let include = include.replace("DIR", dir.to_str().unwrap());
            add_lines(&server, &format!("# {line}\nloadmodule lockfence/other.so\ninclude redis.conf\ninclude {include}"));
            load(&server);
            assert!(is_missing(&server), "{include}");
            fs::write(dir.join("conf.d/a.conf"), &line).unwrap();
            assert!(!is_missing(&server), "{include}");
        }
    }
}
