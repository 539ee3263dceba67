//! What a person sees on a terminal. Other tests read the JSON that everybody else gets.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::process::Command;

use hypercache_perf::servers::Process;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::url;
use crate::support::files::Folder;
use crate::support::node::{self, Client, Node};

/// Starts a command with a terminal as its standard output and error, and returns the terminal's screen.
fn on_terminal(mut command: Command) -> (Process, BufReader<File>) {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let screen = openpt(flags).unwrap();
    unlockpt(&screen).unwrap();
    command.stdout(ioctl_tiocgptpeer(&screen, flags).unwrap());
    command.stderr(ioctl_tiocgptpeer(&screen, flags).unwrap());
    (
        Process(command.spawn().unwrap()),
        BufReader::new(screen.into()),
    )
}

#[test]
fn a_node_logs_plain_lines_and_offers_a_dashboard_and_a_command_that_work() {
    let (_node, screen) = on_terminal(node::command(&[]));
    let mut lines = Vec::new();
    for line in screen.lines().map(Result::unwrap) {
        assert!(!line.starts_with('{'), "{line}");
        lines.push(line);
        if lines.last().unwrap().starts_with("  Try") {
            break;
        }
    }
    assert!(
        lines.iter().any(|line| line.contains("INFO serving api=")),
        "{lines:?}"
    );
    let after = |label| {
        lines
            .iter()
            .find_map(|line| line.trim().strip_prefix(label))
            .unwrap()
            .trim()
    };
    let address = |label| {
        after(label)
            .trim_start_matches("http://")
            .trim_end_matches('/')
    };
    assert!(
        Client::connect(address("Dashboard"))
            .get("/")
            .text()
            .contains("<html")
    );
    let words = Vec::from_iter(after("Try").split(' '));
    let program = env!("CARGO_BIN_EXE_hypercache");
    assert_eq!(words[0], program);
    assert!(
        Command::new(program)
            .args(&words[1..])
            .env_clear()
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(
        Client::connect(address("HTTP"))
            .get("/v1/cache/greeting")
            .text(),
        "hello"
    );
}

#[test]
fn a_clients_control_characters_are_logged_as_escapes() {
    let settings = [
        ("HYPERCACHE_LOG_LEVEL", "debug"),
        ("HYPERCACHE_REDIS_ADDR", "127.0.0.1:0"),
    ];
    let (_node, screen) = on_terminal(node::command(&settings));
    let mut lines = screen.lines().map(Result::unwrap);
    let address = lines.find_map(|line| Some(line.strip_prefix("  Redis")?.trim().to_owned()));
    let mut client = Client::connect(&address.unwrap());
    client.send("EVAL \"redis.log(0, string.char(27, 91, 50, 74, 13, 10, 194, 155, 33))\" 0\r\n");
    assert_eq!(client.line().trim_end(), "$-1");
    let line = lines.find(|line| line.contains("redis.log")).unwrap();
    assert!(line.ends_with(r"text=\u001b[2J\u000d\n\u009b!"), "{line:?}");
}

#[test]
fn a_copy_shows_its_progress() {
    let (node, folder) = (Node::start(&[]), Folder::new());
    for key in 0..10 {
        node.connect().put(&format!("/v1/cache/{key}"), b"v");
    }
    let arguments = ["copy", &url(&node), &folder.path("backup"), "--rate", "10"];
    let (_copy, mut screen) = on_terminal(super::command(&arguments, &[("TERM", "xterm")]));
    let mut shown = Vec::new();
    // The end of a terminal is an error.
    let _ = screen.read_to_end(&mut shown);
    let shown = String::from_utf8_lossy(&shown);
    assert!(
        shown.contains("% ") && shown.contains(" copied ("),
        "{shown}"
    );
}

#[test]
fn keys_and_values_do_not_control_the_terminal() {
    let node = Node::start(&[]);
    let value = b"caf\xc3\xa9\tb\n\x1b]0;title\x07\rc\xff";
    node.connect().put("/v1/cache/%C2%9B2J", value);
    for (words, expected) in [
        (
            ["get", "\u{9b}2J"],
            "café\tb\r\n\\u{1b}]0;title\\u{7}\\rc\\xff\r\nhypercache: some bytes",
        ),
        (["keys", "--json"], r#""\u009b2J""#),
    ] {
        let command = super::command(&words, &[("HYPERCACHE_API_URL", &url(&node))]);
        let (_command, mut screen) = on_terminal(command);
        let mut shown = Vec::new();
        // The end of a terminal is an error.
        let _ = screen.read_to_end(&mut shown);
        let shown = String::from_utf8_lossy(&shown);
        assert!(shown.contains(expected), "{shown:?}");
    }
}
