//! What a node replies to each command of the Redis protocol: a real one, over a socket, and one in memory, where time
//! stands still. There each conversation also keeps the law of the fuzz target: it is the same in any pieces.

use crate::laws::redis;
use hypercache_test_support::{files, node};

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};

/// Sends requests as people type them to a real node of two cores, and to one in memory; compares each reply, whose
/// line ends are shown as spaces.
fn converse(exchanges: &[(&str, &str)]) {
    converse_in_memory(exchanges);
    converse_over_a_socket(exchanges);
}

fn converse_over_a_socket(exchanges: &[(&str, &str)]) {
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_VALUE_LIMIT", "2000"),
    ]);
    converse_with(&node, exchanges);
}

fn converse_with(node: &node::Node, exchanges: &[(&str, &str)]) {
    let mut stream = connect(node);
    stream.write_all(&requests(exchanges)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = Vec::new();
    stream.read_to_end(&mut replies).unwrap();
    compare(exchanges, replies);
}

fn connect(node: &node::Node) -> TcpStream {
    node::connect(node.address("redis"))
}

fn requests(exchanges: &[(&str, &str)]) -> Vec<u8> {
    let lines = exchanges
        .iter()
        .map(|(request, _)| format!("{request}\r\n"));
    lines.collect::<String>().into_bytes()
}

/// The same in memory only: for what depends on the time, or on who may do what there.
fn converse_in_memory(exchanges: &[(&str, &str)]) {
    let requests = requests(exchanges);
    redis::law(&requests);
    let (replies, _) = redis::talk(&requests, std::iter::repeat(usize::MAX));
    compare(exchanges, replies);
}

fn compare(exchanges: &[(&str, &str)], replies: Vec<u8>) {
    let mut rest = String::from_utf8(replies).unwrap().replace("\r\n", " ");
    for (request, reply) in exchanges {
        let reply = format!("{reply} ");
        let is_whole = rest.starts_with(&reply);
        assert!(
            is_whole,
            "{request}: {rest:?} does not begin with {reply:?}"
        );
        rest.drain(..reply.len());
    }
    assert_eq!(rest, "");
}

#[test]
fn a_value_is_set_and_read_in_every_way() {
    converse(&[
        ("GET k", "$-1"),
        ("SET k v", "+OK"),
        ("get k", "$1 v"),
        ("SET k w NX", "$-1"),
        ("SET other w XX", "$-1"),
        ("SET k w XX GET", "$1 v"),
        ("SETNX k x", ":0"),
        ("SETNX new x", ":1"),
        ("GETSET k 'a b'", "$1 w"),
        ("GETDEL k", "$3 a b"),
        ("GETDEL k", "$-1"),
        ("MSET a 1 b 2", "+OK"),
        ("MGET a none b", "*3 $1 1 $-1 $1 2"),
        ("MSETNX c 1", ":1"),
        ("MSETNX c 1 d 2", ":0"),
        ("EXISTS a b a none", ":3"),
        ("EXISTS a", ":1"),
        ("TYPE a", "+string"),
        ("TYPE none", "+none"),
        ("DEL a b none", ":2"),
        ("DEL a", ":0"),
        ("UNLINK c", ":1"),
    ]);
}

#[test]
fn of_those_who_want_a_value_one_gets_the_lease_and_stores_it() {
    let node = node::Node::start(&[("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    let mut replies = BufReader::new(connect(&node));
    let mut ask = |request: &str| {
        let request = format!("{request}\r\n");
        replies.get_mut().write_all(request.as_bytes()).unwrap();
        let (mut reply, mut lines) = (String::new(), 1);
        while lines > 0 {
            let start = reply.len();
            replies.read_line(&mut reply).unwrap();
            lines += match &reply[start..] {
                "*2\r\n" => 1,
                line if line.starts_with('$') && line != "$-1\r\n" => 0,
                _ => -1,
            };
        }
        reply.replace("\r\n", " ").trim_end().to_owned()
    };
    for core in 0..2 {
        let key = node::key_on(core, "k");
        let won = ask(&format!("GETLEASE {key} 10000"));
        let token = won.strip_prefix("*2 $-1 $19 ").expect(&won).to_owned();
        assert_eq!(ask(&format!("GETLEASE {key} 10000")), "*2 $-1 $-1");
        let set = format!("SETLEASE {key} {token} v PX 1 STALE 60000");
        assert_eq!(ask(&set), "+OK");
        assert_eq!(ask(&set), "$-1");
        // What is fresh comes without a token.
        while ask(&format!("GETLEASE {key} 10000")) == "*2 $1 v $-1" {}
        assert_eq!(ask(&format!("GETLEASE {key} 10000")), "*2 $1 v $-1");
        assert_eq!(ask(&format!("GET {key}")), "$1 v");
    }
    // The longest life and the longest stale period do not add up to a negative number.
    let (won, most) = (ask("GETLEASE long 10000"), i64::MAX);
    let token = won.strip_prefix("*2 $-1 $19 ").expect(&won);
    let set = format!("SETLEASE long {token} v PXAT {most} STALE {most}");
    assert_eq!(ask(&set), "+OK");
    assert_eq!(ask("PTTL long"), format!(":{most}"));
    assert_eq!(ask("EXPIRETIME long"), ":9223372036854776");
    for (request, error) in [
        (
            "GETLEASE k 0",
            "-ERR the lease duration must be 1 to 60000 milliseconds",
        ),
        (
            "SETLEASE k 7 v",
            "-ERR invalid lease token; use the one returned by GETLEASE",
        ),
    ] {
        assert_eq!(ask(request), error);
    }
}

#[test]
fn a_value_is_replaced_only_if_it_is_what_it_should_be() {
    converse(&[
        ("SET k v", "+OK"),
        ("SET k w IFEQ x", "$-1"),
        ("SET k w IFEQ v", "+OK"),
        ("SET k x IFNE w", "$-1"),
        ("SET k x IFNE v GET", "$1 w"),
        ("SET none x IFEQ v", "$-1"),
        ("DELIFEQ k w", ":0"),
        ("DELIFEQ k x", ":1"),
        ("SET k x NX XX", "-ERR syntax error"),
        ("SET k x IFEQ", "-ERR syntax error"),
        ("SET k x EX", "-ERR syntax error"),
        ("SET k x WHY", "-ERR syntax error"),
    ]);
}

#[test]
fn parts_of_values_are_read_and_changed() {
    converse(&[
        ("APPEND k Hello", ":5"),
        ("APPEND k ' World'", ":11"),
        ("STRLEN k", ":11"),
        ("STRLEN none", ":0"),
        ("GETRANGE k 0 4", "$5 Hello"),
        ("GETRANGE k -5 -1", "$5 World"),
        ("SUBSTR k 4 99", "$7 o World"),
        ("GETRANGE k 5 2", "$0 "),
        ("GETRANGE none 0 -1", "$0 "),
        ("SETRANGE k 6 Redis", ":11"),
        ("GET k", "$11 Hello Redis"),
        ("SETRANGE k -1 x", "-ERR offset is out of range"),
        (
            "SETRANGE k 1999 xx",
            "-ERR the value would have 2001 bytes, more than 2000",
        ),
    ]);
}

#[test]
fn numbers_are_counted_within_64_bits() {
    converse(&[
        ("INCR n", ":1"),
        ("INCRBY n 41", ":42"),
        ("DECR n", ":41"),
        ("DECRBY n 50", ":-9"),
        ("GET n", "$2 -9"),
        ("INCRBYFLOAT n 0.5", "$4 -8.5"),
        ("INCR n", "-ERR value is not an integer or out of range"),
        ("SET n 9223372036854775807", "+OK"),
        ("INCR n", "-ERR value is not an integer or out of range"),
        (
            "INCRBY n 1.5",
            "-ERR value is not an integer or out of range",
        ),
        ("INCRBYFLOAT n x", "-ERR value is not a valid float"),
    ]);
}

#[test]
fn a_life_has_an_end_that_can_be_moved_told_and_taken_away() {
    converse_in_memory(&[
        ("SET k v EX 100", "+OK"),
        ("TTL k", ":100"),
        ("PTTL k", ":100000"),
        // The wall clock of the test is 5 seconds ahead of cluster time.
        ("EXPIRETIME k", ":1800000105"),
        ("PEXPIRETIME k", ":1800000105000"),
        ("SET k w KEEPTTL", "+OK"),
        ("TTL k", ":100"),
        ("EXPIRE k 50 NX", ":0"),
        ("EXPIRE k 50 GT", ":0"),
        ("EXPIRE k 50 LT", ":1"),
        ("PEXPIREAT k 1800000025000 XX", ":1"),
        ("TTL k", ":20"),
        ("PERSIST k", ":1"),
        ("PERSIST k", ":0"),
        ("TTL k", ":-1"),
        ("TTL none", ":-2"),
        ("GETEX k PX 1500", "$1 w"),
        ("PTTL k", ":1500"),
        ("GETEX k PERSIST", "$1 w"),
        ("GETEX k", "$1 w"),
        ("GETEX k EX", "-ERR syntax error"),
        ("EXPIRE none 5", ":0"),
        ("EXPIRE k 5", ":1"),
        ("EXPIRE k -1", ":1"),
        ("EXISTS k", ":0"),
        ("SETEX k 7 v", "+OK"),
        ("PSETEX k 7000 v", "+OK"),
        ("TTL k", ":7"),
        ("SETEX k 0 v", "-ERR invalid expire time in 'setex' command"),
        ("SET k v PX 0", "-ERR invalid expire time in 'set' command"),
        (
            "EXPIRE k 9223372036854775807",
            "-ERR invalid expire time in 'expire' command",
        ),
        (
            "EXPIRE k soon",
            "-ERR value is not an integer or out of range",
        ),
    ]);
}

#[test]
fn expiry_options_are_checked_as_in_valkey() {
    converse_in_memory(&[
        ("SET k v EX x EX 20 NX NX", "+OK"),
        ("TTL k", ":20"),
        ("SET k v EX 10 PX 10", "-ERR syntax error"),
        ("SET k v EX 0 WHY", "-ERR syntax error"),
        ("GETEX k EX 10 EX 30", "$1 v"),
        ("TTL k", ":30"),
        ("GETEX k PERSIST EX 1", "-ERR syntax error"),
        (
            "GETEX k PXAT 0",
            "-ERR invalid expire time in 'getex' command",
        ),
        ("EXPIRE k soon why", "-ERR Unsupported option why"),
        (
            "EXPIRE k 10 NX GT",
            "-ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        ("EXPIRE k 10 NX NX", ":0"),
        ("EXPIRE k 40 XX GT", ":1"),
    ]);
}

#[test]
fn scan_options_are_checked_as_in_valkey() {
    converse(&[
        ("ZADD z 1 m", ":1"),
        ("ZSCAN z 0 NOSCORES", "*2 $1 0 *1 $1 m"),
        (
            "ZSCAN z 0 NOVALUES",
            "-ERR NOVALUES option can only be used in HSCAN",
        ),
        (
            "SCAN 0 NOSCORES",
            "-ERR NOSCORES option can only be used in ZSCAN",
        ),
        ("SCAN 0 TYPE strng", "-ERR unknown type name 'strng'"),
        ("SCAN 0 TYPE stream", "*2 $1 0 *0"),
    ]);
}

#[test]
fn long_decimals_are_rounded() {
    let [nines, sixes, zeros] = ["9", "6", "0"].map(|digit| digit.repeat(40));
    converse(&[
        (&format!("INCRBYFLOAT n 0.{nines}"), "$1 1"),
        (&format!("SET n 10.5{zeros}{zeros}"), "+OK"),
        (&format!("INCRBYFLOAT n 1{zeros}e-40"), "$4 11.5"),
        (
            &format!("HINCRBYFLOAT h f -0.{sixes}"),
            "$20 -0.66666666666666667",
        ),
        (
            "INCRBYFLOAT n inf",
            "-ERR increment would produce NaN or Infinity",
        ),
        (
            "INCRBYFLOAT n 1e30",
            "-ERR increment would produce a number out of range",
        ),
    ]);
}

#[test]
fn all_keys_can_be_told() {
    converse(&[
        ("RANDOMKEY", "$-1"),
        ("KEYS *", "*0"),
        ("MSET user:1 a user:2 b session/1 c", "+OK"),
        ("DBSIZE", ":3"),
        ("KEYS user:*", "*2 $6 user:1 $6 user:2"),
        ("KEYS s*1", "*1 $9 session/1"),
        ("SCAN 0 MATCH s* COUNT 10", "*2 $1 0 *1 $9 session/1"),
        ("SCAN 0 TYPE list", "*2 $1 0 *0"),
        ("SCAN 2147483648", "*2 $1 0 *0"),
        ("SCAN x", "-ERR invalid cursor"),
        ("SCAN 0 MATCH", "-ERR syntax error"),
        (
            &format!("KEYS {}", "*".repeat(1025)),
            "-ERR the pattern is longer than 1024 bytes",
        ),
        ("DEL user:1 user:2", ":2"),
        ("RANDOMKEY", "$9 session/1"),
        ("MEMORY USAGE session/1", ":40"),
        ("OBJECT ENCODING session/1", "$3 raw"),
    ]);
}

#[test]
fn what_stands_between_multi_and_exec_is_done_in_order() {
    converse(&[
        ("MULTI", "+OK"),
        ("SET k 1", "+QUEUED"),
        ("INCR k", "+QUEUED"),
        ("DEL k other", "+QUEUED"),
        ("GET k", "+QUEUED"),
        ("EXEC", "*4 +OK :2 :1 $-1"),
        ("MULTI", "+OK"),
        ("EXEC", "*0"),
        ("MULTI", "+OK"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("SET k 1", "+QUEUED"),
        (
            "EXEC",
            "-EXECABORT Transaction discarded because of previous errors.",
        ),
        ("MULTI", "+OK"),
        ("SET k 1", "+QUEUED"),
        ("DISCARD", "+OK"),
        ("GET k", "$-1"),
        ("EXEC", "-ERR EXEC without MULTI"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
    ]);
}

#[test]
fn a_refused_request_ends_a_transaction_or_a_watch_as_in_valkey() {
    converse(&[
        (
            "WATCH",
            "-ERR wrong number of arguments for 'watch' command",
        ),
        ("MULTI", "+OK"),
        ("EXEC", "*0"),
        ("WATCH k", "+OK"),
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("SET k 1", "+OK"),
        ("MULTI", "+OK"),
        ("EXEC", "*-1"),
        ("MULTI", "+OK"),
        ("SET k 2", "+QUEUED"),
        (
            "CLIENT NO-SUCH",
            "-ERR unknown subcommand 'NO-SUCH' of 'client'",
        ),
        (
            "EXEC",
            "-EXECABORT Transaction discarded because of previous errors.",
        ),
        ("MULTI", "+OK"),
        ("SET k 3", "+QUEUED"),
        (
            "EXEC now",
            "-EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
        ),
        ("INCR k", ":2"),
    ]);
}

#[test]
fn locks_are_kept_by_the_scripts_of_their_libraries() {
    let release = "EVAL 'if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"del\",KEYS[1]) else return 0 end'";
    let refresh = "EVAL 'if redis.call(\"get\",KEYS[1]) == ARGV[1] then return redis.call(\"pexpire\",KEYS[1],ARGV[2]) else return 0 end'";
    let extend = "EVAL 'local left = redis.call(\"pttl\", KEYS[1]) if redis.call(\"get\", KEYS[1]) ~= ARGV[1] then return 0 end \
                  if ARGV[3] == \"0\" then left = left + ARGV[2] else left = ARGV[2] end redis.call(\"pexpire\", KEYS[1], left) return 1'";
    converse_in_memory(&[
        ("SET lock me NX PX 1000", "+OK"),
        (&format!("{release} 1 lock you"), ":0"),
        (&format!("{refresh} 1 lock me 3000"), ":1"),
        ("PTTL lock", ":3000"),
        (&format!("{extend} 1 lock me 500 0"), ":1"),
        ("PTTL lock", ":3500"),
        (&format!("{extend} 1 lock me 500 1"), ":1"),
        ("PTTL lock", ":500"),
        (&format!("{release} 1 lock me"), ":1"),
        ("EXISTS lock", ":0"),
        (&format!("{release} 2 lock other me"), ":0"),
        (
            &format!("{release} 2 lock"),
            "-ERR Number of keys can't be greater than number of args",
        ),
        (
            "EVALSHA 0123 1 lock me",
            "-NOSCRIPT No matching script. Please use EVAL.",
        ),
        (
            "EVALSHA f335028e570b0f7f958d558097d9857b8dd9b09b 1 lock me",
            "-NOSCRIPT No matching script. Please use EVAL.",
        ),
        ("EVAL 'return 1' 0", ":1"),
        (
            "EVAL 'return 1' -1",
            "-ERR Number of keys can't be negative",
        ),
        ("EVAL 'return redis.call(\"get\", \"\")' 0", "$-1"),
        (
            "EVAL 'return redis.call(\"mget\", \"a\", \"b\")' 0",
            "*2 $-1 $-1",
        ),
        ("FUNCTION FLUSH", "+OK"),
        ("FUNCTION LIST", "*0"),
        ("SCRIPT KILL", "-NOTBUSY No scripts in execution right now."),
    ]);
}

#[test]
fn clients_are_greeted_as_they_expect() {
    converse_in_memory(&[
        ("PING", "+PONG"),
        ("PING hello", "$5 hello"),
        ("ECHO hello", "$5 hello"),
        ("SELECT 0", "+OK"),
        ("CLIENT SETINFO LIB-NAME x", "+OK"),
        ("CLIENT GETNAME", "$-1"),
        ("CLIENT SETNAME me", "+OK"),
        ("CLIENT GETNAME", "$2 me"),
        (
            "CLIENT PAUSE 1",
            "-ERR unknown subcommand: CLIENT supports ID, INFO, GETNAME, SETNAME, SETINFO, LIST, KILL, TRACKING, CACHING, TRACKINGINFO and GETREDIR",
        ),
        ("CONFIG GET save", "*2 $4 save $0 "),
        ("TIME", "*2 $10 1800000005 $1 0"),
        (
            "COMMAND INFO get xadd",
            "*2 *6 $3 get :2 *1 +readonly :1 :1 :1 $-1",
        ),
        (
            "COMMAND DOCS ttl xadd SELECT",
            "*4 $6 select *8 $7 summary $32 Selects a database from 0 to 15. \
             $5 since $1 - $5 group $10 connection \
             $9 arguments *1 *4 $4 name $8 database $4 type $6 string \
             $3 ttl *8 $7 summary $31 Returns a key's TTL in seconds. \
             $5 since $1 - $5 group $7 generic \
             $9 arguments *1 *4 $4 name $3 key $4 type $6 string",
        ),
        ("HELLO 4", "-NOPROTO unsupported protocol version"),
        (
            "HELLO 3 SETNAME you",
            "%7 $6 server $10 hypercache $7 version $5 7.2.4 $4 mode $10 standalone $4 role $6 master \
             $5 proto :3 $2 id :1 $7 modules *0",
        ),
        ("GET none", "_"),
        ("RESET", "+RESET"),
        ("GET none", "$-1"),
        (
            "HELLO 2 SETNAME auth",
            "*14 $6 server $10 hypercache $7 version $5 7.2.4 $4 mode $10 standalone $4 role $6 master \
             $5 proto :2 $2 id :1 $7 modules *0",
        ),
        ("CLIENT GETNAME", "$4 auth"),
        (
            &format!("CLIENT SETNAME {}", "x".repeat(257)),
            "-ERR the client name is longer than 256 bytes",
        ),
    ]);
}

#[test]
fn what_is_not_served_is_named() {
    converse(&[
        (
            "XADD l 1",
            "-ERR unknown command 'XADD': see COMMAND LIST for those of this cache",
        ),
        ("GET", "-ERR wrong number of arguments for 'get' command"),
        (
            "GET a b",
            "-ERR wrong number of arguments for 'get' command",
        ),
        ("SET '' v", "-ERR missing key"),
        ("PING", "+PONG"),
    ]);
}

#[test]
fn no_part_of_a_request_is_ignored() {
    converse(&[
        (
            "EXPIREAT\0 k 500",
            "-ERR unknown command 'EXPIREAT\\x00': see COMMAND LIST for those of this cache",
        ),
        (
            "EXPIRE k 500 GT LT",
            "-ERR GT and LT options at the same time are not compatible",
        ),
        (
            "COMMAND LIST FILTERBY PATTERN getd*",
            "-ERR COMMAND LIST takes no filter here",
        ),
    ]);
}

#[test]
fn who_shows_bad_credentials_is_told_so_and_may_try_again() {
    converse_in_memory(&[
        ("AUTH no", "-WRONGPASS credentials are missing or wrong"),
        ("GET k", "$-1"),
        ("AUTH verified", "+OK"),
        ("GET k", "$-1"),
        ("AUTH a b c", "-ERR syntax error"),
    ]);
}

#[test]
fn nothing_is_read_behind_what_is_no_request() {
    for (bytes, reply) in [
        (
            &b"*1\r\n$4\r\nPING\r\n*2147483648\r\n$4\r\nPING\r\n"[..],
            "+PONG\r\n-ERR Protocol error: invalid multibulk length, not 0 to 16777216\r\n",
        ),
        (
            b"*1\r\n*1\r\n$4\r\nPING\r\n",
            "-ERR Protocol error: expected '$', got '*'\r\n",
        ),
        (
            b"*2\r\n$3\r\nGET\r\n$2147483648\r\n",
            "-ERR Protocol error: invalid bulk length\r\n",
        ),
        (
            b"GET / HTTP/1.1\r\nHost: a\r\n\r\nPING\r\n",
            "-ERR Protocol error: this port speaks the protocol of Redis, not HTTP\r\n",
        ),
        (b"PING\r\nQUIT\r\nPING\r\n", "+PONG\r\n+OK\r\n"),
    ] {
        let (replies, is_closed) = redis::talk(bytes, std::iter::repeat(usize::MAX));
        assert_eq!(String::from_utf8(replies).unwrap(), reply);
        assert!(is_closed);
    }
    // Half a request is nothing yet.
    let (replies, is_closed) = redis::talk(b"*2\r\n$3\r\nGET\r\n$5\r\nab", std::iter::repeat(1));
    assert_eq!((replies, is_closed), (Vec::new(), false));
}

#[test]
fn a_malformed_request_that_arrives_in_pieces_is_refused_without_waiting_for_its_rest() {
    let (replies, is_closed) = redis::talk(b"*3\r\n$6\n*\r\n", std::iter::repeat(1));
    assert_eq!(replies, b"-ERR Protocol error: invalid bulk length\r\n");
    assert!(is_closed);
}

#[test]
fn scripts_in_one_millisecond_see_different_times() {
    let record = "EVAL 'local now = redis.call(\"time\") assert(now[2] == redis.call(\"time\")[2]) \
                  return redis.call(\"sadd\", KEYS[1], now[1] .. \".\" .. now[2])' 1 window";
    converse_in_memory(&[(record, ":1"); 20]);
}

#[test]
fn a_script_does_all_or_nothing_and_is_known_once_it_was_sent() {
    let count = "'local n = redis.call(\"incrby\", KEYS[1], ARGV[1]) if n > 10 then return redis.call(\"get\", \"other\") end return {n, ARGV[1], true, nil, 5}'";
    let hash = "79c191737678e81e342efe9a9fd9eff7a5258cfa";
    converse(&[
        (&format!("SCRIPT EXISTS {hash}"), "*1 :0"),
        (&format!("EVAL {count} 1 n 7"), "*3 :7 $1 7 :1"),
        ("RPUSH other list", ":1"),
        (
            &format!("EVAL {count} 1 n 7"),
            &format!(
                "-WRONGTYPE Operation against a key holding the wrong kind of value script: {hash}, on @user_script:1."
            ),
        ),
        ("GET n", "$1 7"),
        (&format!("EVALSHA {hash} 1 n 1"), "*3 :8 $1 1 :1"),
        (&format!("SCRIPT EXISTS {hash} x"), "*2 :1 :0"),
        (
            "EVAL 'return redis.pcall(\"xadd\", KEYS[1], 1)' 1 l",
            "-ERR Unknown Redis command called from script ('xadd')",
        ),
        (
            "EVAL 'return redis.call(\"del\", KEYS[1], \"other\")' 1 n",
            ":2",
        ),
        (
            "SCRIPT LOAD 'while true do'",
            "-ERR Error compiling script (new function): user_script:1: Expected 'end' (to close 'do' at column 36), got <eof>",
        ),
        (
            "SCRIPT LOAD 'return redis.call(\"get\", KEYS[1])'",
            "$40 a5260dd66ce02462c5b5231c727b3f7772c0bcc5",
        ),
    ]);
}

#[test]
fn a_transaction_on_a_watched_key_is_one_change_of_it() {
    converse(&[
        ("SET k 1", "+OK"),
        ("WATCH k", "+OK"),
        ("GETEX k PERSIST", "$1 1"),
        ("GET k", "$1 1"),
        ("MULTI", "+OK"),
        ("INCR k", "+QUEUED"),
        ("APPEND k x", "+QUEUED"),
        ("INCR k", "+QUEUED"),
        ("EXPIRE k 100", "+QUEUED"),
        ("GET k", "+QUEUED"),
        (
            "EXEC",
            "*5 :2 :2 -ERR value is not an integer or out of range :1 $2 2x",
        ),
        ("TTL k", ":100"),
        ("WATCH k", "+OK"),
        ("SET k 3", "+OK"),
        ("MULTI", "+OK"),
        ("SET k 4", "+QUEUED"),
        ("EXEC", "*-1"),
        ("GET k", "$1 3"),
        ("WATCH new", "+OK"),
        ("MULTI", "+OK"),
        ("SET new 1", "+QUEUED"),
        ("EXEC", "*1 +OK"),
        ("WATCH k", "+OK"),
        ("WATCH k", "+OK"),
        ("WATCH new", "+OK"),
        ("MULTI", "+OK"),
        ("SET new 2", "+QUEUED"),
        ("EXEC", "*1 +OK"),
        ("WATCH k", "+OK"),
        ("UNWATCH", "+OK"),
        ("MULTI", "+OK"),
        ("SET new 2", "+QUEUED"),
        ("EXEC", "*1 +OK"),
    ]);
}

#[test]
fn a_value_is_the_same_over_http_and_large_ones_arrive_whole() {
    let node = node::Node::start(&[("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    let mut http = node.connect();
    let mut stream = connect(&node);
    let large: Vec<u8> = (0..1 << 20).map(|byte| byte as u8).collect();
    for (key, value) in [("small", &large[..10]), ("large", &large[..])] {
        let head = format!("*3\r\n$3\r\nSET\r\n$5\r\n{key}\r\n${}\r\n", value.len());
        let get = format!("GET {key}\r\n");
        stream
            .write_all(&[head.as_bytes(), value, b"\r\n", get.as_bytes()].concat())
            .unwrap();
        let expected = [
            format!("+OK\r\n${}\r\n", value.len()).as_bytes(),
            value,
            b"\r\n",
        ]
        .concat();
        let mut replies = vec![0; expected.len()];
        stream.read_exact(&mut replies).unwrap();
        assert!(replies == expected);
        assert!(http.get(&format!("/v1/cache/{key}")).body == value);
    }
}

#[test]
fn entries_of_the_cache_of_net_are_hashes_of_three_fields() {
    let script = "EVAL 'redis.call(\"HSET\", KEYS[1], \"absexp\", ARGV[1], \"sldexp\", ARGV[2], \"data\", ARGV[4]) \
                  if ARGV[3] ~= \"-1\" then redis.call(\"EXPIRE\", KEYS[1], ARGV[3]) end return 1'";
    converse(&[
        ("HMGET e absexp sldexp data", "*3 $-1 $-1 $-1"),
        ("HSET e absexp -1 sldexp 600 data 'a b'", ":3"),
        ("EXPIRE e 100", ":1"),
        ("HMGET e absexp sldexp data", "*3 $2 -1 $3 600 $3 a b"),
        ("HMGET e absexp sldexp", "*2 $2 -1 $3 600"),
        ("HGET e data", "$3 a b"),
        ("HGET none data", "$-1"),
        ("HMSET e absexp 5 sldexp -1 data c", "+OK"),
        ("TTL e", ":100"),
        ("TYPE e", "+hash"),
        (&format!("{script} 1 e 7 8 200 d"), ":1"),
        ("HMGET e absexp sldexp data", "*3 $1 7 $1 8 $1 d"),
        ("TTL e", ":200"),
        ("HSET e sldexp 9", ":0"),
        ("GET e", "$19 absexp=7 sldexp=9\nd"),
        ("HSET e field value", ":1"),
        ("HVALS e", "*4 $1 7 $1 9 $1 d $5 value"),
        ("TTL e", ":200"),
        (
            "GET e",
            "-WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
        ("SET s v", "+OK"),
        (
            "HMGET s absexp sldexp",
            "-WRONGTYPE Operation against a key holding the wrong kind of value",
        ),
        ("DEL e", ":1"),
    ]);
}

#[test]
fn reads_that_return_arrays_work_in_scripts_and_after_watch() {
    converse(&[
        ("HSET e absexp -1 sldexp 600 data d", ":3"),
        (
            "EVAL 'return redis.call(\"hmget\", KEYS[1], \"absexp\", \"sldexp\")' 1 e",
            "*2 $2 -1 $3 600",
        ),
        ("SET s v", "+OK"),
        (
            "EVAL 'return redis.call(\"hget\", KEYS[1], \"data\")' 1 s",
            "-WRONGTYPE Operation against a key holding the wrong kind of value script: 39bffda09d02e0cdafea38f1da60715ed6d87cf6, on @user_script:1.",
        ),
        ("WATCH s", "+OK"),
        ("MULTI", "+OK"),
        ("MGET s", "+QUEUED"),
        ("OBJECT ENCODING s", "+QUEUED"),
        ("EXEC", "*2 *1 $1 v $3 raw"),
    ]);
}

#[test]
fn databases_keep_keys_apart_and_are_emptied_each_for_itself() {
    converse_over_a_socket(&[
        ("SET k 0", "+OK"),
        ("SELECT 1", "+OK"),
        ("GET k", "$-1"),
        ("MSET k 1 l 1", "+OK"),
        ("MGET k none l", "*3 $1 1 $-1 $1 1"),
        ("INCR k", ":2"),
        ("GETSET k 1", "$1 2"),
        ("EVAL 'return redis.call(\"get\", KEYS[1])' 1 k", "$1 1"),
        ("KEYS *", "*2 $1 k $1 l"),
        ("DBSIZE", ":2"),
        ("SCAN 0 COUNT 5000", "*2 $1 0 *2 $1 k $1 l"),
        ("SELECT 2", "+OK"),
        ("SET k 2", "+OK"),
        ("SELECT 1", "+OK"),
        ("FLUSHDB", "+OK"),
        ("EXISTS k l", ":0"),
        ("KEYS *", "*0"),
        ("SELECT 0", "+OK"),
        ("KEYS *", "*1 $1 k"),
        ("FLUSHDB ASYNC", "+OK"),
        ("GET k", "$-1"),
        (
            "SCRIPT LOAD 'return 1'",
            "$40 e0e1f9fabfc9d4800c877a703b823ac0578ff8db",
        ),
        ("SCRIPT FLUSH", "+OK"),
        (
            "SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db",
            "*1 :0",
        ),
        ("SCRIPT FLUSH SOON", "-ERR syntax error"),
        ("SELECT 2", "+OK"),
        ("GET k", "$1 2"),
        ("FLUSHALL", "+OK"),
        ("GET k", "$-1"),
        ("SELECT 16", "-ERR DB index is out of range"),
        ("FLUSHDB NOW", "-ERR syntax error"),
    ]);
}

#[test]
fn locks_are_not_evicted_however_they_are_taken_and_renewed_and_other_values_are() {
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_CAPACITY", "200"),
    ]);
    let others: Vec<String> = (0..1_000).map(|key| format!("SET {key} v")).collect();
    let page = format!("SET page {} NX PX 600000", "x".repeat(257));
    let mut exchanges = vec![
        ("SET lock mine NX PX 600000", "+OK"),
        ("PEXPIRE lock 900000", ":1"),
        ("SET renewed v", "+OK"),
        ("SET renewed mine XX PX 600000", "+OK"),
        ("SET compared v", "+OK"),
        ("SET compared mine IFEQ v PX 600000", "+OK"),
        (
            "EVAL 'return redis.call(\"set\", KEYS[1], ARGV[1], \"PX\", 600000)' 1 scripted mine",
            "+OK",
        ),
        ("SET other v EX 600", "+OK"),
        (&page, "+OK"),
    ];
    exchanges.extend(others.iter().map(|request| (request.as_str(), "+OK")));
    exchanges.extend([
        (
            "MGET lock renewed compared scripted",
            "*4 $4 mine $4 mine $4 mine $4 mine",
        ),
        ("MGET other page", "*2 $-1 $-1"),
    ]);
    converse_with(&node, &exchanges);
}

#[test]
fn what_a_value_carries_stays_when_it_is_changed() {
    let node = node::Node::start(&[("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    let mut http = node.connect();
    let json = "Content-Type: application/json\r\n";
    for key in ["range", "float", "script", "watched"] {
        let put = http.request("PUT", &format!("/v1/cache/{key}"), json, b"1");
        assert_eq!(put.status, 200);
    }
    converse_with(
        &node,
        &[
            ("SETRANGE range 1 2", ":2"),
            ("INCRBYFLOAT float 0.5", "$3 1.5"),
            ("EVAL 'return redis.call(\"incr\", KEYS[1])' 1 script", ":2"),
            ("WATCH watched", "+OK"),
            ("MULTI", "+OK"),
            ("APPEND watched 0", "+QUEUED"),
            ("EXEC", "*1 :2"),
        ],
    );
    for (key, value) in [
        ("range", "12"),
        ("float", "1.5"),
        ("script", "2"),
        ("watched", "10"),
    ] {
        let got = http.get(&format!("/v1/cache/{key}"));
        assert_eq!(
            got.header("Content-Type"),
            Some("application/json"),
            "{key}"
        );
        assert_eq!(got.text(), value);
    }
}

#[test]
fn a_request_that_is_too_large_is_passed_over() {
    let large = "x".repeat(5_000);
    let requests = format!(
        "SET k old\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5000\r\n{large}\r\n\
         *4\r\n$4\r\nMGET\r\n$5000\r\n{large}\r\n$1\r\nk\r\n$1\r\nk\r\nGET k\r\n"
    );
    redis::law(requests.as_bytes());
    let (replies, is_closed) = redis::talk(requests.as_bytes(), std::iter::repeat(1000));
    let refused = "-ERR the request exceeds the limit of 3600 bytes: raise HYPERCACHE_VALUE_LIMIT for a larger value, or else HYPERCACHE_BODY_LIMIT\r\n";
    assert_eq!(
        String::from_utf8(replies).unwrap(),
        format!("+OK\r\n{refused}{refused}$3\r\nold\r\n")
    );
    assert!(!is_closed);
    // A length that is wrong could have a value taken for requests.
    let requests = format!("*2\r\n$3\r\nGET\r\n$4998\r\n{large}\r\nGET k\r\n");
    let (replies, is_closed) = redis::talk(requests.as_bytes(), std::iter::repeat(1000));
    let lost = "-ERR Protocol error: expected CRLF after bulk string\r\n";
    assert_eq!(
        String::from_utf8(replies).unwrap(),
        format!("{refused}{lost}")
    );
    assert!(is_closed);
}

#[test]
fn what_is_done_to_a_key_in_one_step_is_limited() {
    let too_much = "-ERR the script or transaction runs too many commands or copies too much data; nothing was changed";
    let value = "x".repeat(1_500);
    let script = "local v = {} for i = 1, 800 do table.insert(v, ARGV[1]) end return v";
    let script = format!("EVAL '{script}' 1 k {value}");
    let mut exchanges = vec![
        ("SET k 1", "+OK"),
        (&*script, too_much),
        ("WATCH k", "+OK"),
        ("MULTI", "+OK"),
        ("INCR k", "+QUEUED"),
    ];
    exchanges.extend([("GET k", "+QUEUED"); 9_000]);
    exchanges.extend([("EXEC", too_much), ("GET k", "$1 1")]);
    converse_in_memory(&exchanges);
}

#[test]
fn a_request_with_more_keys_than_a_batch_runs_in_steps() {
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_BATCH_LIMIT", "2"),
    ]);
    let values = "*5 $1 1 $1 2 $-1 $1 4 $1 5";
    converse_with(
        &node,
        &[
            ("MSET a 0 b 2 d 4 e 5 a 1", "+OK"),
            ("MGET a b c d e", values),
            ("EXISTS a b c d e", ":4"),
            ("MULTI", "+OK"),
            ("MGET a b c d e", "+QUEUED"),
            ("PING", "+QUEUED"),
            ("EXEC", &format!("*2 {values} +PONG")),
            ("DEL a b c d a", ":3"),
            ("MGET a e", "*2 $-1 $1 5"),
        ],
    );
}

#[test]
fn a_key_that_cannot_exist_is_a_miss_and_spares_its_neighbours() {
    let long = "k".repeat(1025);
    let too_long = "-ERR the key has 1025 bytes, more than 1024";
    converse(&[
        ("MSET a 1 b 2", "+OK"),
        ("GET ''", "$-1"),
        (&format!("GET {long}"), "$-1"),
        (&format!("TTL {long}"), ":-2"),
        (&format!("GETDEL {long}"), "$-1"),
        (&format!("EXPIRE {long} 5"), ":0"),
        (&format!("DEL {long}"), ":0"),
        (&format!("MGET a {long} '' b"), "*4 $1 1 $-1 $-1 $1 2"),
        (&format!("EXISTS {long} a ''"), ":1"),
        (&format!("DEL {long} a ''"), ":1"),
        (&format!("INCR {long}"), too_long),
        (&format!("MSET c 3 {long} 4"), too_long),
        ("MULTI", "+OK"),
        (&format!("MGET b c {long}"), "+QUEUED"),
        (&format!("DEL b {long}"), "+QUEUED"),
        ("EXEC", "*2 *3 $1 2 $-1 $-1 :1"),
    ]);
}

#[test]
fn a_small_database_beside_a_large_one_is_counted() {
    let node = node::Node::start(&[("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0")]);
    let mut large = Vec::new();
    for first in (0..40_000).step_by(10_000) {
        let mut request = "*20001\r\n$4\r\nMSET\r\n".to_owned();
        for key in first..first + 10_000 {
            write!(request, "$6\r\n{key:06}\r\n$0\r\n\r\n").unwrap();
        }
        large.extend(request.into_bytes());
    }
    let mut stream = connect(&node);
    stream.write_all(&large).unwrap();
    let mut replies = [0; 4 * 5];
    stream.read_exact(&mut replies).unwrap();
    assert_eq!(replies, *b"+OK\r\n+OK\r\n+OK\r\n+OK\r\n");
    converse_with(
        &node,
        &[
            ("SELECT 1", "+OK"),
            ("MSET a 1 b 2 c 3", "+OK"),
            ("DBSIZE", ":3"),
        ],
    );
}

#[test]
fn a_node_that_is_joining_does_not_say_that_there_are_no_keys() {
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_SEEDS", "a@127.0.0.1:1,b@127.0.0.1:2"),
        ("HYPERCACHE_JOIN_TIMEOUT", "24h"),
    ]);
    let joining = "-LOADING the node is joining its cluster";
    converse_with(
        &node,
        &[("GET k", joining), ("KEYS *", joining), ("DBSIZE", joining)],
    );
}

#[test]
fn who_may_not_write_is_told_so_before_the_value_is_received() {
    let folder = files::Folder::new();
    let policy = "tokens: [{id: reader, token: read, scopes: [read]}]\n";
    let policy = folder.file("policy.yaml", policy);
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_AUTH_CONFIG", &policy),
    ]);
    let mut stream = connect(&node);
    let mut ask = |request: &[u8], reply: &str| {
        stream.write_all(request).unwrap();
        let mut replies = vec![0; reply.len()];
        stream.read_exact(&mut replies).unwrap();
        assert_eq!(String::from_utf8(replies).unwrap(), reply);
    };
    let no_one = "-NOAUTH credentials are missing or wrong\r\n";
    ask(b"MULTI\r\n", no_one);
    ask(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\nx", no_one);
    let rest = [&[b'x'; 999_999][..], b"\r\nPING\r\n"].concat();
    ask(&rest, "+PONG\r\n");
    let open = "-ERR this command is limited to 16384 bytes\r\n";
    ask(b"*2\r\n$4\r\nECHO\r\n$1000000\r\nx", open);
    ask(&rest, "+PONG\r\n");
    ask(b"AUTH read\r\n", "+OK\r\n");
    let denied = "-NOPERM this identity lacks the scope write\r\n";
    ask(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\nx", denied);
    ask(&rest, "+PONG\r\n");
}

#[test]
fn who_may_do_what_is_what_the_policy_says() {
    let folder = files::Folder::new();
    let policy = "tokens:
  - {id: reader, token: read, scopes: [read]}
  - {id: writer, token: write, scopes: [read, write]}
";
    let policy = folder.file("policy.yaml", policy);
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_AUTH_CONFIG", &policy),
    ]);
    converse_with(
        &node,
        &[
            ("PING", "+PONG"),
            ("GET k", "-NOAUTH credentials are missing or wrong"),
            ("AUTH wrong", "-WRONGPASS credentials are missing or wrong"),
            ("AUTH read", "+OK"),
            ("ACL WHOAMI", "$6 reader"),
            ("GET k", "$-1"),
            ("SET k v", "-NOPERM this identity lacks the scope write"),
            ("AUTH default write", "+OK"),
            ("ACL WHOAMI", "$6 writer"),
            ("SET k v", "+OK"),
            ("FLUSHALL", "-NOPERM this identity lacks the scope admin"),
            (
                "FLUSHDB",
                "-NOPERM flushing database 0 requires the admin scope",
            ),
            ("SELECT 1", "+OK"),
            ("FLUSHDB", "+OK"),
        ],
    );
}

#[test]
fn who_has_a_right_to_some_keys_has_none_to_others() {
    let folder = files::Folder::new();
    let policy = "tokens:
  - {id: cart, token: cart, scopes: ['read:1', 'write:1/cart:']}
  - {id: owner, token: owner, scopes: ['write:1']}
";
    let policy = folder.file("policy.yaml", policy);
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_AUTH_CONFIG", &policy),
    ]);
    let no_read = "-NOPERM this identity has the scope read for other keys only";
    let no_write = "-NOPERM this identity has the scope write for other keys only";
    let read = "EVAL 'return redis.call(\"get\", KEYS[1])' 1";
    converse_with(
        &node,
        &[
            ("AUTH cart", "+OK"),
            ("GET cart:1", no_read),
            ("OBJECT ENCODING cart:1", no_read),
            ("DBSIZE", no_read),
            ("SELECT 1", "+OK"),
            ("GET k", "$-1"),
            ("SET k v", no_write),
            ("SET cart:1 v", "+OK"),
            ("MSET cart:1 w k w", no_write),
            ("DEL cart:1 k", no_write),
            ("MGET cart:1 k", "*2 $1 v $-1"),
            (&format!("{read} cart:1"), "$1 v"),
            (&format!("{read} k"), no_write),
            ("MULTI", "+OK"),
            ("SET k v", no_write),
            (
                "EXEC",
                "-EXECABORT Transaction discarded because of previous errors.",
            ),
            ("WATCH cart:1", "+OK"),
            ("MULTI", "+OK"),
            ("SET cart:1 w", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("KEYS *", "*1 $6 cart:1"),
            ("FLUSHDB", no_write),
            ("AUTH owner", "+OK"),
            ("FLUSHDB", "+OK"),
        ],
    );
}

#[test]
fn script_flush_needs_the_write_scope_for_all_keys() {
    let folder = files::Folder::new();
    let policy = "tokens:
  - {id: cart, token: cart, scopes: [read, 'write:0/cart:']}
  - {id: writer, token: write, scopes: [write]}
";
    let policy = folder.file("policy.yaml", policy);
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_AUTH_CONFIG", &policy),
    ]);
    let hash = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let exists = format!("SCRIPT EXISTS {hash}");
    converse_with(
        &node,
        &[
            ("AUTH cart", "+OK"),
            ("SCRIPT LOAD 'return 1'", &format!("$40 {hash}")),
            (
                "SCRIPT FLUSH",
                "-NOPERM SCRIPT FLUSH affects all clients and requires the write scope for all keys",
            ),
            (&exists, "*1 :1"),
            ("AUTH write", "+OK"),
            ("SCRIPT FLUSH", "+OK"),
            (&exists, "*1 :0"),
        ],
    );
}

#[test]
fn who_may_only_write_is_not_told_what_a_key_has_held() {
    let folder = files::Folder::new();
    let policy = "tokens: [{id: writer, token: write, scopes: [write]}]\n";
    let policy = folder.file("policy.yaml", policy);
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_AUTH_CONFIG", &policy),
    ]);
    let denied = "-NOPERM this identity lacks the scope read";
    converse_with(
        &node,
        &[
            ("AUTH write", "+OK"),
            ("SET k v", "+OK"),
            ("SET k w GET", denied),
            ("GETSET k w", denied),
            ("GETDEL k", denied),
            ("GETEX k PERSIST", denied),
            ("GETLEASE k 1000", denied),
            ("EVAL 'return redis.call(\"get\", KEYS[1])' 1 k", denied),
            ("DEL k", ":1"),
        ],
    );
}

#[test]
fn half_a_request_is_waited_for_no_longer_than_others() {
    let node = node::Node::start(&[
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
        ("HYPERCACHE_READ_TIMEOUT", "100ms"),
    ]);
    let mut stream = connect(&node);
    stream
        .write_all(b"PING\r\n*2\r\n$3\r\nGET\r\n$1000\r\nab")
        .unwrap();
    let mut replies = Vec::new();
    stream.read_to_end(&mut replies).unwrap();
    let replies = String::from_utf8(replies).unwrap();
    assert!(replies.starts_with("+PONG\r\n-ERR "), "{replies}");
}
