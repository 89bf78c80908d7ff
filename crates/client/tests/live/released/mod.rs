//! A program written from the user docs of 2.0.0. Never change it: if it stops compiling or working, so do those of users.

mod at_dbb2652d;

use lockfence_testkit::{Cluster, Sentinel, Server, ServerKind, server_tests};

use crate::{run, three};

server_tests! {
    fn the_program_works_on_one_server(kind: ServerKind) {
        let server = Server::start(kind);
        run(at_dbb2652d::bank(&server.url())).unwrap();
        run(at_dbb2652d::jobs(&server.url())).unwrap();
        run(at_dbb2652d::losses(&server.url())).unwrap();
        run(at_dbb2652d::settings(&server.url())).unwrap();
        at_dbb2652d::without_async(&server.url()).unwrap();
    }

    fn the_program_works_on_every_topology(kind: ServerKind) {
        let (quorum, cluster) = (three(kind), Cluster::start(kind));
        let data = Server::builder(kind).without_module().start();
        let sentinel = Sentinel::watch(&quorum[0]);
        let topologies = [
            vec![format!("redis+sentinel://127.0.0.1:{}/{}/1", sentinel.server().port(), sentinel.name())],
            vec![format!("redis+cluster://127.0.0.1:{}", cluster.node(0).port())],
            quorum.iter().map(|server| server.url().to_string()).collect(),
        ];
        for (database, nodes) in topologies.iter().enumerate() {
            run(at_dbb2652d::stock(nodes, &format!("{}/{database}", data.url()))).unwrap();
        }
    }
}
