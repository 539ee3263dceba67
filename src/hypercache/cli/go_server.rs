//! The names under which the Go server stores keys, and how to ask it for them.
//!
//! It does not decode a path. So its SDK's `Set("a/b")` stores `a%2Fb`, whereas a batch stores `a/b`. For our nodes
//! both calls mean `a/b`.
//!
//! A client's read of an expired key makes a node delete every key that it holds, so no command reads a key on the
//! client port. A listing reads none, and has expired keys too. The peer port gives out an item unchecked.

use std::borrow::Cow;

use percent_encoding::percent_decode;
use serde::Deserialize;
use serde_json::Value;

use super::failure::Failure;
use super::listing::{Page, escaped};
use super::server::{Response, Server, encoded, path_segment};

/// It asks for a larger body with 100 Continue, but then closes the connection.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// How much of a name a query spells. Escaped twice, that still fits the server's 4 KiB of headers.
const QUERY_BYTES_MAX: usize = 400;

/// The key that a stored name stands for. One that no client would spell so in a path has come in a batch.
pub fn key_of(name: &[u8]) -> Cow<'_, [u8]> {
    let decoded = Cow::from(percent_decode(name));
    match path_segment(&decoded).as_bytes() == name || is_escaped_text(name, &decoded) {
        true => decoded,
        false => Cow::Borrowed(name),
    }
}

/// Other clients than the SDK escape other signs, but each sign either always or never.
fn is_escaped_text(name: &[u8], decoded: &[u8]) -> bool {
    let count = |bytes: &[u8], sign: u8| bytes.iter().filter(|&&it| it == sign).count();
    let may_be_bare = |&byte: &u8| match byte {
        b'/' | b'?' | b'#' => false,
        b'%' => true,
        _ if byte.is_ascii_punctuation() => count(name, byte) == count(decoded, byte),
        _ => byte.is_ascii_alphanumeric(),
    };
    name.iter().all(may_be_bare)
        && decoded.len() + 2 * count(name, b'%') == name.len()
        && str::from_utf8(decoded).is_ok_and(|text| !text.contains(char::is_control))
}

/// Before v0.8.7, the path of a listing is that of the key `keys`, which may exist.
pub fn can_list(server: &Server) -> Result<bool, Failure> {
    let response = server.send_retrying("GET", "/v1/cache/keys?max=1", &[], &[])?;
    Ok(match response.status {
        200 => response
            .json()
            .is_ok_and(|page: Value| page.get("keys").is_some()),
        status => status != 404,
    })
}

pub fn unsafe_to_read(server: &Server) -> Failure {
    Failure::Failed(format!(
        "{} is the client listener of the Go server, where reading one expired key deletes the others too, \
         so nothing was read. Give `hypercache copy` its management listener as the source, \
         whose default port is 8081",
        server.url()
    ))
}

/// The peer ports of all members. Fails at once unless each one gives out items.
pub fn peers(management: &Server) -> Result<Vec<Server>, Failure> {
    #[derive(Deserialize)]
    struct Cluster {
        members: Vec<Member>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Member {
        address: String,
        state: String,
    }
    let cluster: Cluster = management.get("/cluster/members")?.json()?;
    let members = cluster.members.iter().filter(|it| it.state != "dead");
    let peers = Vec::from_iter(members.map(|member| management.at(&member.address)));
    for peer in &peers {
        match peer
            .get("/internal/get?key=0")
            .and_then(Response::json::<Value>)
        {
            Ok(reply) if reply["found"].is_boolean() => {}
            Ok(_) => return Err(unreachable_peer(&format!("{} is no peer port", peer.url()))),
            Err(denied @ Failure::Denied(_)) => return Err(denied),
            Err(failure) => return Err(unreachable_peer(&failure.to_string())),
        }
    }
    Ok(peers)
}

fn unreachable_peer(why: &str) -> Failure {
    Failure::Failed(format!(
        "{why}. Only the peer ports of the Go server are safe to read, so nothing was read; \
         run the copy where it reaches those of all members"
    ))
}

/// False only if all nodes, and so the key's owners, answer that they do not hold it.
pub fn lists(server: &Server, name: &str) -> Result<bool, Failure> {
    let (first, rest) = name.split_at(name.ceil_char_boundary(1));
    let (head, tail) = rest.split_at(rest.floor_char_boundary(QUERY_BYTES_MAX));
    // Without the class, the query would be a prefix. A `*` stops at a slash.
    let class = format!("[\\{first}]").into_bytes();
    let any = vec!["*"; tail.split('/').count()].join("/");
    let any = if tail.is_empty() { "" } else { &any };
    let glob = [&class, &escaped(head.as_bytes()), any.as_bytes()].concat();
    let target = format!("/v1/cache/keys?q={}", encoded(&glob));
    let page: Page = server.send_retrying("GET", &target, &[], &[])?.json()?;
    Ok(page.keys().iter().any(|it| it == name) || page.is_partial())
}
