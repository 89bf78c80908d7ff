//! The program reads what people type, or names the cause.

use std::fs;

use lockfence_testkit::{Server, ServerKind, cmd};

use crate::common::*;

#[test]
fn durations_that_may_be_a_mistake_are_named() {
    let server = server();
    end(&mut run_sh([&server], "--ttl 5M", "true")).code(125).says("ambiguous");
    assert_eq!(end(&mut run_sh([&server], "--ttl 90S --wait 1H --grace 30", "true")).code(0).err, "");
    let ended = end(&mut run_sh([&server], "--ttl 30000", &format!("{PROGRAM} ls")));
    ended.code(0).says("30000 means seconds (8h 20m)").prints(" 8h ");
}

#[test]
fn the_longest_durations_do_not_overflow() {
    let server = server();
    end(&mut run_sh([&server], &format!("--grace {}s", u64::MAX), "true")).code(125).says("a third of --ttl");
    let options = format!("--max-hold {}s", u64::MAX);
    end(&mut run_sh([&server], &options, &format!("{PROGRAM} break -y lock; exec sleep 600"))).code(118);
}

#[test]
fn options_of_redis_cli_get_the_right_form() {
    let server = server();
    for args in [
        "-h 127.0.0.1 -p PORT run -l x -- echo ran",
        "-p PORT -h 127.0.0.1 run -l x -- echo ran",
        "-h -p PORT run -l x -- echo ran",
        "run -l x -h localhost -p PORT -- echo ran",
        "run -l x -p PORT -- echo ran",
        "-h127.0.0.1 -pPORT ls",
        "--host=127.0.0.1 --port PORT ls",
        "-a hunter2 ls",
    ] {
        let ended =
            end(lockfence([&server]).args(args.replace("PORT", &server.port().to_string()).split(' ')));
        assert_eq!(ended.code(125).says("--node redis://").out, "", "{args}");
        assert!(!ended.err.contains("hunter2"));
    }
    end(lockfence([&server]).args(["-h", "run"])).code(0).prints("Usage:");
    end(lockfence([&server]).args("run -l x echo -h host".split(' '))).code(0).prints("-h host");
}

#[test]
fn an_address_needs_no_scheme() {
    let servers = [(); 3].map(|()| Server::builder(ServerKind::System).unix().start());
    servers.iter().for_each(|server| take(server, "build7/secret"));
    let [a, b, _] = servers.each_ref().map(Server::port);
    end(at("").args(["ls", "--node", &format!("127.0.0.1:{a}")])).code(0).prints("build7");
    let all = format!("127.0.0.1:{a},localhost:{b}/0,{}", servers[2].unix_path().display());
    end(at(&all).arg("ls")).code(0).prints("3/3");
}

#[test]
fn redis_url_counts_only_if_no_other_server_is_named() {
    let (ours, other) = (server(), server());
    take(&ours, "ours/secret");
    take(&other, "other/secret");
    let ls = |nodes: &str, args: &[&str]| end(at(nodes).env("REDIS_URL", other.url()).arg("ls").args(args));
    ls("", &[]).prints("other");
    ls(&ours.url(), &[]).prints("ours");
    ls("", &["--node", &ours.url()]).prints("ours");
    ls("", &["--node", ""]).code(125).says("name a server");
}

#[test]
fn a_name_cannot_add_a_line_to_a_log() {
    let server = server();
    cmd!(server.connect(), "LOCK.ACQUIRE", "a\nb", "c\nd/secret", 600_000).no_err();
    for args in ["run -n -l a\nb true", "break -y a\nb", "break -y a\nb", "run -l lock a\nb"] {
        let ended = end(lockfence([&server]).args(args.split(' ')));
        let all = ended.out + &ended.err;
        let (warnings, others): (Vec<_>, Vec<_>) = all.lines().partition(|line| line.contains("warning:"));
        assert!(
            warnings.len() <= 1 && others.len() == 1 && all.lines().all(|line| line.contains(r"a\nb")),
            "{all}"
        );
    }
}

#[test]
fn rediscli_auth_is_sent_only_to_a_server_that_asks_for_a_password() {
    const PASSWORD: &str = "p@s/s w,o#rd%";
    let (open, closed) = (server(), Server::builder(ServerKind::System).password("hunter2").start());
    cmd!(closed.connect(), "ACL", "SETUSER", "ann", "on", format!(">{PASSWORD}"), "~*", "+@all").ok();
    let place = format!("127.0.0.1:{}", closed.port());
    for (url, password, code) in [
        (place.clone(), "hunter2", 0),
        (format!("{place}/3"), "hunter2", 0),
        (format!("redis://ann@{place}"), PASSWORD, 0),
        (closed.url(), PASSWORD, 0),
        (open.url(), PASSWORD, 0),
        (place, PASSWORD, 125),
    ] {
        let ended = end(at(&url).env("REDISCLI_AUTH", password).args(["run", "-l", "lock", "true"]));
        assert!(!ended.code(code).err.contains(password));
    }
    assert!(!cmd!(open.connect(), "INFO", "commandstats").text().contains("cmdstat_auth"));
}

#[test]
fn a_password_that_breaks_its_url_gets_the_right_form() {
    let server = server();
    for (sign, escaped) in [('#', "%23"), ('/', "%2F"), ('?', "%3F")] {
        let ended = end(at(&format!("redis://:hunter{sign}hunter@127.0.0.1:{}", server.port())).arg("ls"));
        assert!(!ended.code(125).says(escaped).err.contains("hunter"));
    }
}

#[test]
fn a_password_that_looks_like_a_server_with_options_is_not_printed() {
    let server = server();
    // A part that is taken for a host has two dots in a row, so that no name server is asked about it.
    for login in [":x@hunter..1?hunter=x", "a..b:123?hunter=x", ":x@hunter..1/?a=b&hunter=x"] {
        for (scheme, path) in [("redis", ""), ("redis", "/2"), ("redis+cluster", "")] {
            let ended = end(at(&format!("{scheme}://{login}@127.0.0.1:{}{path}", server.port())).arg("ls"));
            assert!(!ended.code(125).says("%3F").err.contains("hunter"), "{ended:?}");
        }
    }
    let ended = end(at("redis+sentinel://:x@a..b?hunter=x@c..d,e..f/main").arg("ls"));
    assert!(!ended.code(125).err.contains("hunter"), "{ended:?}");
}

#[test]
fn an_option_that_ends_like_a_server_must_be_encoded() {
    let server = Server::builder(ServerKind::System).password("hunter").start();
    take(&server, "build7/secret");
    let url = format!("redis://:hunter@127.0.0.1:{}?owner=me@pod:80", server.port());
    assert!(!end(at(&url).arg("ls")).code(125).says("@ is %40").err.contains("hunter"));
    end(at(&url.replace("me@", "me%40")).arg("ls")).code(0).prints("build7").says("has no effect");
}

#[test]
fn a_user_without_a_password_is_not_ignored_in_silence() {
    let server = server();
    let ls = |form: &str, password: &str| {
        let url = form.replace("PLACE", &format!("127.0.0.1:{}", server.port()));
        end(at(&url).env("REDISCLI_AUTH", password).arg("ls"))
    };
    for form in ["redis://hunter@PLACE", "redis://hunter:@PLACE", "redis://PLACE?username=hunter"] {
        assert!(!ls(form, "").code(0).says("without a password").err.contains("hunter"), "{form}");
    }
    assert_eq!(ls("redis://default@PLACE", "").code(0).err, "");
    assert_eq!(ls("redis://ann@PLACE", "secret").code(0).err, "");
}

#[test]
fn another_drivers_scheme_for_sentinels_gets_the_right_form() {
    let server = server();
    for scheme in ["redis-sentinel", "rediss-sentinel", "sentinel"] {
        let ended = end(at(&format!("{scheme}://127.0.0.1:{}#main", server.port())).arg("ls"));
        ended.code(125).says("redis+sentinel://host,host/name");
    }
}

#[test]
fn a_wish_to_skip_the_verification_of_tls_is_explained() {
    let server = server();
    let ended = end(at(&format!("rediss://127.0.0.1:{}/#insecure", server.port())).arg("ls"));
    ended.says("remove #insecure");
}

#[test]
fn an_address_in_place_of_the_command_is_not_repeated() {
    let server = server();
    let ended = end(lockfence([&server]).args(["run", "-l", "lock", "redis://:hunter@b", "--", "true"]));
    assert!(!ended.code(127).says("--node").err.contains("hunter"), "{ended:?}");
    // This path names a folder, which exists but cannot be run.
    fs::create_dir(server.dir().join("a:")).unwrap();
    end(lockfence([&server]).args(["run", "-l", "lock"]).arg(server.dir().join("a://"))).code(126);
}

#[test]
fn quotes_and_comments_from_an_env_file_are_named() {
    let server = server();
    let url = format!("redis://:hunter@127.0.0.1:{}", server.port());
    for (typed, cause) in [
        (format!("\"{url}\""), "quotes"),
        (format!("'{url}'"), "quotes"),
        (format!("{url} # prod"), "comment"),
    ] {
        let ended = end(at(&typed).arg("ls"));
        assert!(!ended.code(125).says(cause).err.contains("hunter"), "{ended:?}");
    }
}

#[test]
fn a_shell_command_as_for_flock_gets_the_right_form() {
    let server = server();
    for (before, code) in [("-c", 125), ("--command", 125), ("--", 127)] {
        end(lockfence([&server]).args(["run", "-l", "lock", before, "echo ran"])).code(code).says("-- sh -c");
    }
    assert!(!end(lockfence([&server]).args(["-c", "ls"])).code(125).err.contains("sh -c"));
}

#[test]
fn a_script_with_windows_line_ends_is_not_called_missing() {
    let server = server();
    fs::write(server.dir().join("text"), "#!/bin/sh\r\ntrue\r\n").unwrap();
    // A file that this process has written may still be open in another test's child, and then cannot be executed.
    end(with_usual_signals("install").args(["text", "job"]).current_dir(server.dir())).code(0);
    let run =
        |program| end(lockfence([&server]).args(["run", "-l", "lock", program]).current_dir(server.dir()));
    run("./job").code(127).says("interpreter");
    run("job").code(127).says("write ./");
}

#[test]
fn a_database_among_the_options_of_a_url_counts() {
    let server = server();
    let mut conn = server.connect();
    cmd!(conn, "SELECT", 2).ok();
    cmd!(conn, "LOCK.ACQUIRE", "lock", "other", 600_000).no_err();
    for (tail, code) in [("?db=2", 117), ("/?db=2&socket_timeout=1", 117), ("/1?db=2", 125), ("?db=1", 0)] {
        end(at(&format!("{}{tail}", server.url())).args(["run", "-n", "-l", "lock", "true"])).code(code);
    }
}

#[test]
fn an_odd_name_gets_one_warning_and_is_used_as_it_is() {
    let server = server();
    take(&server, "other");
    for name in ["lock\r", "lock ", " lock", "\u{feff}lock"] {
        let ended = end(lockfence([&server]).args(["run", "-n", "-l", name, "true"]));
        assert_eq!(ended.code(0).says("warning: the lock name").err.lines().count(), 1, "{ended:?}");
    }
    end(lockfence([&server]).args(["info", "lock "])).code(1).says("white space");
}

#[test]
fn two_databases_of_one_server_vote_with_one_warning() {
    let server = server();
    let port = server.port();
    let run = |urls: String| end(at(&urls).args(["run", "-l", "lock", "true"]));
    for other in ["127.0.0.1", "localhost"] {
        let ended = run(format!("127.0.0.1:{port}/1 {other}:{port}/2"));
        assert_eq!(ended.code(0).says("databases of the same server").err.lines().count(), 1, "{ended:?}");
    }
    run(format!("127.0.0.1:{port}/1 127.0.0.1:{port}?db=1")).code(125).says("twice");
}

#[test]
fn an_option_without_effect_gets_one_warning_that_has_no_value() {
    let server = server();
    let ls = |url: String| end(at(&url).arg("ls"));
    assert_eq!(ls(format!("{}?ssl=False&DB=0&protocol=2", server.url())).code(0).err, "");
    for (options, warning) in [
        ("?Password=hunter", "the option Password="),
        ("?socket_timeout=5;pwd=hunter", "the option socket_timeout="),
        ("?a%0Ab=1", r"the option a\nb="),
        ("?hunter", "without a value"),
        ("?hunter==", "without a value"),
        ("#hunter", "after #"),
    ] {
        let ended = ls(format!("{}{options}", server.url()));
        assert!(
            ended.code(0).says(warning).err.lines().count() == 1 && !ended.err.contains("hunter"),
            "{ended:?}"
        );
    }
    let cluster = ls(format!("redis+cluster://127.0.0.1:{0},localhost:{0}?pool_size=5", server.port()));
    assert_eq!(cluster.err.matches("pool_size").count(), 1, "{cluster:?}");
    let sentinels =
        ls(format!("redis+sentinel://127.0.0.1:{}/main?pool_size=5&sentinel_user=", server.port()));
    assert_eq!(sentinels.says("pool_size").err.matches("warning").count(), 1, "{sentinels:?}");
}

#[test]
fn a_connection_string_or_a_wish_for_tls_is_refused_before_anything_is_sent() {
    let server = server();
    let mut conn = server.connect();
    cmd!(conn, "CONFIG", "RESETSTAT").ok();
    for form in [
        "PLACE,password=hunter,ssl=True,abortConnect=False",
        "PLACE;Password=hunter",
        "PLACE password=hunter",
        "PLACE -a hunter",
        "--tls -u redis://default:hunter@PLACE",
        "//:hunter@PLACE",
        "redis://PLACE,password=hunter",
        "redis://:hunter@PLACE?SSL=true",
        "PLACE?password=hunter&tls=1",
    ] {
        let address = form.replace("PLACE", &format!("127.0.0.1:{}", server.port()));
        let ended = end(at(&address).arg("ls"));
        assert!(!ended.code(125).says("rediss://").err.contains("hunter"), "{ended:?}");
    }
    assert!(cmd!(conn, "INFO", "stats").text().contains("total_connections_received:0"));
}

#[test]
#[ignore = "long: make test-all"]
fn no_part_of_a_password_is_printed_for_any_address_in_a_list() {
    let server = server();
    let (place, folder) = (format!("127.0.0.1:{}", server.port()), server.dir().display().to_string());
    // A part that is taken for a host has two dots in a row, so that no name server is asked about it.
    let passwords = [",", "@", ";", " ", ", ", "&", ",/", ",x://", ",,", " @", "@,", ";x=", "&hunter="]
        .map(|sign| format!("hunter..1{sign}hunter..2"));
    for form in [
        "PLACE?password=SECRET",
        "PLACE/0?db=0&Password=SECRET",
        "PLACE,password=SECRET",
        "redis://PLACE?password=SECRET",
        "redis://PLACE,password=SECRET",
        "redis://PLACE;pwd=SECRET",
        "redis://user:SECRET@PLACE",
        "user:SECRET@PLACE",
        "FOLDER/missing.sock?pass=SECRET",
        "redis+cluster://PLACE?password=SECRET",
        "redis+cluster://:SECRET@PLACE,PLACE",
        "redis+cluster://PLACE,password=SECRET",
        "redis+sentinel://:SECRET@PLACE/main",
        "redis+sentinel://PLACE/main?sentinel_password=SECRET",
        "redis+sentinel://PLACE/main,password=SECRET",
    ] {
        for password in &passwords {
            let address =
                form.replace("PLACE", &place).replace("SECRET", password).replace("FOLDER", &folder);
            let list = format!("{place}/1,{address} {place}/2");
            let ended = end(at(&list).arg("ls"));
            assert!(!format!("{ended:?}").contains("hunter"), "{address}: {ended:?}");
        }
    }
    let misplaced = end(at("").args(["redis://:hunter hunter hunter@host", "ls"]));
    assert!(!misplaced.code(125).err.contains("hunter"), "{misplaced:?}");
}

#[test]
fn a_list_goes_on_after_a_password_if_an_address_follows() {
    let servers = [(); 3].map(|()| Server::builder(ServerKind::System).password("hunter").unix().start());
    servers.iter().for_each(|server| take(server, "build7/secret"));
    let [a, b, _] = servers.each_ref().map(|server| format!("127.0.0.1:{}", server.port()));
    let socket = servers[2].unix_path().display().to_string();
    for list in [
        format!("{a}?password=hunter,{b}?password=hunter,{socket}?pass=hunter"),
        format!("redis://{a}?password=hunter redis://{b}?password=hunter,unix://{socket}"),
        format!("{a}?password=hunter {b} {socket}"),
    ] {
        end(at(&list).env("REDISCLI_AUTH", "hunter").arg("ls")).code(0).prints("3/3");
    }
    end(at(&format!("{a}?password=hunter,two..words")).arg("ls")).code(125).says("%2C");
}

#[test]
fn a_server_that_quotes_the_login_is_not_repeated() {
    let server = Server::builder(ServerKind::System).config_line("rename-command HELLO other").start();
    let ended = end(at(&format!("redis://:hunter@127.0.0.1:{}?protocol=3", server.port())).arg("ls"));
    assert!(!ended.code(125).err.contains("hunter"), "{ended:?}");
}
