//! Programs written against each release. Never change them: if one stops compiling or working, so do those of users.
#![allow(deprecated, reason = "they use the names of their time")]

mod at_02daee96;
mod at_2c75dc3;
mod at_339a251;
mod at_47dda2c;
mod at_55d336f;
mod at_7f1f49c;
mod at_881214c;
mod at_89106d9;
mod at_931e33a;
mod at_a58176a;
mod at_aafa747;
mod at_bbb6234;
mod at_bcf38ac7;
mod at_e82e490;

use lockfence_testkit::{Cluster, Sentinel, Server, ServerKind, server_tests};

use crate::replica_wait::replicated;
use crate::run;

server_tests! {
    fn programs_of_the_first_release_work(kind: ServerKind) {
        let (server, cluster) = (Server::start(kind), Cluster::start(kind));
        let sentinel = Sentinel::watch(&server);
        run(at_7f1f49c::topologies(&sentinel.server().url(), &cluster.node(0).url())).unwrap();
        run(at_7f1f49c::limits(&server.url())).unwrap();
        at_7f1f49c::without_async(&server.url()).unwrap();
        at_7f1f49c::bad_settings(&server.url());
    }

    fn programs_of_the_second_release_work(kind: ServerKind) {
        let server = Server::start(kind);
        run(at_2c75dc3::worker(&server.url())).unwrap();
        at_2c75dc3::without_async(&server.url()).unwrap();
    }

    fn programs_of_the_third_release_work(kind: ServerKind) {
        let (server, data) = (Server::start(kind), Server::builder(kind).without_module().start());
        run(at_47dda2c::bank(&server.url(), &data.url())).unwrap();
        run(at_47dda2c::jobs(&server.url())).unwrap();
        at_47dda2c::without_async(&server.url()).unwrap();
        at_47dda2c::settings();
    }

    fn programs_of_version_1_0_work(kind: ServerKind) {
        let (server, data) = (Server::start(kind), Server::builder(kind).without_module().start());
        run(at_aafa747::queue(&server.url())).unwrap();
        at_aafa747::without_async(&server.url(), &data.url()).unwrap();
        at_aafa747::protocol();
    }

    fn programs_of_version_1_1_work(kind: ServerKind) {
        let server = Server::start(kind);
        let sentinel = Sentinel::watch(&server);
        let address = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
        run(at_931e33a::inspection(&address));
    }

    fn programs_of_version_1_2_work(kind: ServerKind) {
        let server = Server::start(kind);
        let sentinel = Sentinel::watch(&server);
        let address = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
        run(at_a58176a::inspection(&address));
        let (primary, _replica) = replicated(kind);
        at_a58176a::batch(&primary.url()).unwrap();
    }

    fn a_program_of_version_1_3_works(kind: ServerKind) {
        let server = Server::start(kind);
        let sentinel = Sentinel::watch(&server);
        let address = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
        run(at_339a251::inspection(&address));
        run(at_55d336f::details(&address, kind.is_valkey()));
    }

    fn a_program_of_version_1_4_works(kind: ServerKind) {
        let server = Server::start(kind);
        assert!(run(at_bbb6234::users(&server.url())).is_empty());
    }

    fn a_program_of_version_1_5_works(kind: ServerKind) {
        let server = Server::start(kind);
        assert!(run(at_e82e490::excess_rights(&server.url())).is_empty());
    }

    fn a_program_of_version_1_6_works(kind: ServerKind) {
        let server = Server::start(kind);
        server.pause();
        assert_eq!(run(at_89106d9::nodes_that_are_down(&server.url())).len(), 1);
    }

    fn programs_of_versions_1_7_and_1_8_work(kind: ServerKind) {
        let server = Server::start(kind);
        let sentinel = Sentinel::watch(&server);
        let address = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
        assert!(run(at_881214c::failover_timeout(&address)) > Some(0));
        assert_eq!(run(at_02daee96::master_name(&address)), sentinel.name());
    }

    fn programs_of_version_1_9_work(kind: ServerKind) {
        let (server, cluster) = (Server::start(kind), Cluster::start(kind));
        run(at_bcf38ac7::observer(&server.url()));
        let sentinel = Sentinel::watch(&server);
        let address = format!("redis+sentinel://127.0.0.1:{}/{}", sentinel.server().port(), sentinel.name());
        assert!(run(at_bcf38ac7::peers(&address)).is_empty());
        let address = format!("redis+cluster://127.0.0.1:{}", cluster.node(0).port());
        let (voters, hash_tag) = run(at_bcf38ac7::voters_and_hash_tag(&address));
        assert!((1..=3).contains(&voters) && hash_tag.is_some(), "{voters} {hash_tag:?}");
    }
}
