//! The operator's commands, run as a person or a script would. tests/conformance/copy has the copies from Redis
//! and from the Go server.

mod copy;
mod credentials;
mod items;
mod mistakes;
mod status;
mod terminal;

use std::ffi::OsStr;
use std::io::Write;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::support::node::Node;

/// The command with no variables but these.
fn command(arguments: &[impl AsRef<OsStr>], env: &[(&str, &str)]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hypercache"));
    command
        .args(arguments)
        .env_clear()
        .envs(env.iter().copied());
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

pub fn run(arguments: &[&str]) -> Ran {
    run_with(arguments, &[], b"")
}

fn run_with(arguments: &[impl AsRef<OsStr>], env: &[(&str, &str)], input: &[u8]) -> Ran {
    let mut child = command(arguments, env).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        // A command that fails does not read its input.
        scope.spawn(move || stdin.write_all(input));
        Ran(child.wait_with_output().unwrap())
    })
}

/// Starts a node and waits until it is ready.
fn ready(env: &[(&str, &str)]) -> Node {
    let node = Node::start(env);
    node.await_ready();
    node
}

pub fn url(node: &Node) -> String {
    format!("http://{}", node.api)
}

/// Refuses connections for as long as it is kept.
fn closed_port() -> (socket2::Socket, String) {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket
        .bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    let url = format!(
        "http://{}",
        socket.local_addr().unwrap().as_socket().unwrap()
    );
    (socket, url)
}

#[derive(Debug)]
pub struct Ran(Output);

impl Ran {
    #[track_caller]
    pub fn exits(self, code: i32) -> Self {
        assert_eq!(
            self.0.status.code(),
            Some(code),
            "{}{}",
            self.out(),
            self.err()
        );
        self
    }

    #[track_caller]
    fn complains(self, text: &str) -> Self {
        assert!(self.err().contains(text), "{}", self.err());
        self
    }

    pub fn out(&self) -> String {
        String::from_utf8_lossy(&self.0.stdout).into()
    }

    fn err(&self) -> String {
        String::from_utf8_lossy(&self.0.stderr).into()
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.0.stdout).unwrap_or_else(|_| panic!("{self:?}"))
    }
}

#[test]
fn an_unknown_command_starts_no_node() {
    run(&["stauts"]).exits(2).complains("stauts");
}

#[test]
fn bash_completes_commands_their_options_and_the_flags_of_the_node() {
    let script = run(&["completions", "bash"]).exits(0).out();
    let complete = |line: &str| {
        let ask = format!(
            "{script}\nCOMP_WORDS=({line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n\
             _hypercache hypercache \"${{COMP_WORDS[-1]}}\" \"${{COMP_WORDS[-2]}}\"; echo \"${{COMPREPLY[@]}}\""
        );
        let said = Command::new("bash").args(["-c", &ask]).output().unwrap();
        String::from_utf8(said.stdout).unwrap().trim().to_owned()
    };
    assert_eq!(complete("hypercache sta"), "status");
    assert_eq!(complete("hypercache copy --overw"), "--overwrite");
    assert_eq!(complete("hypercache --redis-add"), "--redis-addr");
}
