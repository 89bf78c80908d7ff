//! Leases that the program steers: a minimum time, renewal by hand, and the handover to another process.

use lockfence_client::{ConfigError, Error, Lost, Options, Released};
use lockfence_testkit::{Server, ServerKind, cmd, server_tests};

use crate::{LONG, client, get, ms, renewed, run, three, wait_everywhere};

server_tests! {
    fn a_lease_stays_for_its_minimum_time(kind: ServerKind) {
        let servers = three(kind);
        servers.iter().for_each(|server| server.config_set("lockfence.min-ttl-ms", "5000"));
        for nodes in [1, 3] {
            let locks = client(&servers[..nodes]);
            run(async {
                // Above the ttl, below it, and below the servers' minimum.
                for (time, stays) in [(10 * LONG, 9 * LONG..=10 * LONG), (ms(20_000), ms(1)..=ms(20_000)), (ms(4_000), ms(1)..=ms(5_000))] {
                    let name = format!("{nodes} {time:?}");
                    let held = locks.acquire(&name, Options::try_once().ttl(LONG).hold_at_least(time)).await.unwrap();
                    assert_eq!(held.release().await, Released::Ended);
                    assert!(stays.contains(&locks.info(&name).await.unwrap().unwrap().remaining), "{name}");
                }
                let held = get(&locks, Options::try_once().hold_at_least(ms(1))).await;
                tokio::time::sleep(ms(5)).await;
                held.release().await;
                assert_eq!(locks.info("lock").await.unwrap(), None);
            });
        }
    }

    fn extend_renews_once_and_reports_a_failure(kind: ServerKind) {
        let servers = [Server::start(kind)];
        let locks = client(&servers);
        run(async {
            let held = get(&locks, Options::try_once().ttl(ms(3_000)).without_renewal()).await;
            let extend = async {
                tokio::time::sleep(ms(200)).await;
                held.extend().await.unwrap();
            };
            tokio::join!(renewed(&held, 1), extend);
            servers[0].config_set("min-replicas-to-write", "1");
            let refused = held.extend().await;
            assert!(matches!(&refused, Err(Error::NoQuorum(nodes)) if nodes[0].cause.contains("NOREPLICAS")), "{refused:?}");
            servers[0].config_set("min-replicas-to-write", "0");
            assert_eq!(held.lost().await, Lost::Expired);
            assert!(matches!(held.extend().await, Err(Error::Lost(Lost::Expired))));
        });
    }

    fn another_client_resumes_a_detached_lock(kind: ServerKind) {
        let servers = three(kind);
        for (nodes, other_nodes) in [(1, 3), (3, 1)] {
            let (web, task) = (client(&servers[..nodes]), client(&servers[..nodes]));
            run(async {
                let held = get(&web, Options::try_once()).await;
                wait_everywhere(&servers[..nodes]);
                let (token, text) = (held.token(), held.detach().await.unwrap());
                assert!(web.settled(LONG).await);
                let elsewhere = client(&servers[..other_nodes]).resume(&text).await;
                assert!(matches!(elsewhere, Err(Error::Config(ConfigError::DetachedElsewhere { .. }))));
                assert!(matches!(task.resume(&text[..40]).await, Err(Error::Config(ConfigError::BadDetached(_)))));
                let held = task.resume(&text).await.unwrap();
                renewed(&held, 1).await;
                assert_eq!((held.token(), held.release().await), (token, Released::Ended));
                assert!(matches!(task.resume(&text).await, Err(Error::Lost(_))));
            });
        }
    }

    fn info_names_only_a_holder_with_a_majority(kind: ServerKind) {
        let servers = three(kind);
        let locks = client(&servers);
        run(async {
            cmd!(servers[0].connect(), "LOCK.ACQUIRE", "lock", "bob/1", 600_000).token();
            cmd!(servers[1].connect(), "LOCK.ACQUIRE", "lock", "anna/1", 600_000).token();
            assert_eq!(locks.info("lock").await.unwrap(), None);
            cmd!(servers[2].connect(), "LOCK.ACQUIRE", "lock", "anna/1", 600_000).token();
            assert_eq!(locks.info("lock").await.unwrap().unwrap().holder.to_string(), "anna");
            servers[1..].iter().for_each(Server::kill9);
            assert!(matches!(locks.info("lock").await, Err(Error::NoQuorum(_))));
        });
    }
}

#[test]
fn a_holder_is_named_after_its_host_and_process() {
    let servers = [Server::start(ServerKind::System)];
    let locks = client(&servers);
    let holder = run(async {
        let _held = get(&locks, Options::try_once()).await;
        locks.info("lock").await.unwrap().unwrap().holder
    });
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert_eq!(holder.to_string(), format!("{}:{}", host.trim(), std::process::id()));
}
