//! The errors whose words the libraries match, as docs/internals/protocol.md lists them.

use crate::common::{SOON, words};
use lockfence_testkit::{Server, ServerKind, server_tests};

const PAGE: &str = include_str!("../../docs/internals/protocol.md");

/// The beginning of each error, and its cause.
fn rows() -> Vec<(&'static str, &'static str)> {
    let section = PAGE.split_once("\n## Errors that libraries match\n").expect("the heading").1;
    let lines = section.lines().take_while(|line| !line.starts_with("## "));
    let cells = lines.filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    cells.map(|(error, rest)| (error, rest.split(" | ").next().unwrap())).collect()
}

server_tests! {
    fn errors_keep_the_words_that_libraries_match(kind: ServerKind) {
        assert!(!rows().is_empty());
        for (error, cause) in rows() {
            let server = Server::builder(kind).arg("lockfence.min-ttl-ms", 100).start();
            let mut conn = server.connect();
            let reply = if cause == "a connection above `maxclients`" {
                conn.cmd(words("CONFIG SET maxclients 1")).ok();
                server.connect().recv(SOON)
            } else {
                conn.cmd(words(cause.trim_matches('`')))
            };
            reply.assert_err_prefix(error);
        }
    }
}
