//! Replies that the module holds and writes again. `tests/module/replica_wait.rs` compares those of real commands.

use lockfence_core::resp::{Malformed, Part, parts};

fn read(reply: &str) -> Result<Vec<Part<'_>>, Malformed> {
    parts(reply.as_bytes())
}

#[test]
fn each_type_is_read() {
    for (reply, part) in [
        ("_\r\n", Part::Null),
        ("$-1\r\n", Part::Null),
        ("*-1\r\n", Part::NullArray),
        ("+OK\r\n", Part::Status(b"OK")),
        ("-ERR no\r\n", Part::Error(b"ERR no")),
        (":-9223372036854775808\r\n", Part::Integer(i64::MIN)),
        (",-inf\r\n", Part::Double(f64::NEG_INFINITY)),
        ("#t\r\n", Part::Boolean(true)),
        ("#f\r\n", Part::Boolean(false)),
        ("(18446744073709551616\r\n", Part::BigNumber(b"18446744073709551616")),
        ("$4\r\na\r\nb\r\n", Part::Bulk(b"a\r\nb")),
        ("=6\r\ntxt:hi\r\n", Part::Verbatim { format: b"txt", text: b"hi" }),
        ("*0\r\n", Part::Array(0)),
    ] {
        assert_eq!(read(reply), Ok(vec![part]), "{reply:?}");
    }
}

#[test]
fn elements_follow_their_aggregate() {
    let one = Part::Integer(1);
    assert_eq!(
        read("|1\r\n:1\r\n:1\r\n%1\r\n~1\r\n:1\r\n*2\r\n:1\r\n:1\r\n"),
        Ok(vec![Part::Attribute(1), one, one, Part::Map(1), Part::Set(1), one, Part::Array(2), one, one])
    );
}

#[test]
fn anything_else_is_an_error_and_not_another_value() {
    for (reply, at) in [
        ("", 0),
        (":9223372036854775808\r\n", 0),
        (",one\r\n", 0),
        ("#yes\r\n", 0),
        ("*-2\r\n", 0),
        ("$5\r\nabc\r\n", 0),
        ("=2\r\nhi\r\n", 0),
        ("=5\r\nhello\r\n", 0),
        ("*1\r\n?1\r\n", 4),
        ("*2\r\n:1\r\n", 8),
        (":1\r\n:2\r\n", 4),
    ] {
        assert_eq!(read(reply), Err(Malformed { at }), "{reply:?}");
    }
}
