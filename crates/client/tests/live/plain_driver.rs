//! Follows the advice for redis-rs under "Driver pitfalls" in docs/clients/README.md.

use std::time::Instant;

use lockfence_testkit::{Server, ServerKind, cmd};

use crate::{LONG, ms, run};

#[test]
fn a_default_async_connection_gets_a_held_lock_by_polling() {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/clients/README.md");
    let page = std::fs::read_to_string(page).unwrap();
    let line = |start: &str| page.lines().find(|line| line.starts_with(start)).unwrap();
    assert!(line("| redis-rs |").contains("Omit `WAIT` and poll every 50 ms."));
    let words: Vec<&str> = line("LOCK.ACQUIRE ").split_whitespace().take_while(|word| *word != "#").collect();
    let wait = words.iter().position(|word| *word == "WAIT").unwrap();
    let mut acquire = redis::cmd(words[0]);
    acquire.arg(&words[1..wait]).arg(&words[wait + 2..]);

    let server = Server::start(ServerKind::System);
    let (lock, owner) = (words[1], words[2]);
    let earlier = cmd!(server.connect(), "LOCK.ACQUIRE", lock, "other", 600_000).token();
    run(async {
        let client = redis::Client::open(server.url()).unwrap();
        let mut conn = client.get_multiplexed_async_connection().await.unwrap();
        let began = Instant::now();
        let poll = async {
            loop {
                match acquire.query_async::<Option<u64>>(&mut conn).await {
                    Ok(Some(token)) => break token,
                    // The holder leaves only after a refusal, so polls that always time out never get the lock.
                    Ok(None) if began.elapsed() >= ms(1_000) => {
                        assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", lock, "other").int(), 1);
                    }
                    Ok(None) => {}
                    // On a busy machine, any reply can take longer than the driver's 500 ms.
                    Err(error) => assert!(error.is_timeout(), "{error}"),
                }
                tokio::time::sleep(ms(50)).await;
            }
        };
        assert!(tokio::time::timeout(LONG, poll).await.unwrap() > earlier);
    });
    assert_eq!(cmd!(server.connect(), "LOCK.RELEASE", lock, owner).int(), 1);
}
