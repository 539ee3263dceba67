//! Tokens, passwords and TLS.

use super::{closed_port, run, run_with, url};
use crate::support::certificates::Authority;
use crate::support::cluster::until;
use crate::support::files::Folder;
use crate::support::node::Node;

#[test]
fn a_token_comes_from_a_flag_a_variable_or_a_file() {
    let node = Node::start(&[("HYPERCACHE_AUTH_TOKEN", "sesame")]);
    let (url, folder) = (url(&node), Folder::new());
    let set =
        |more: &[&str], env| run_with(&[&["set", "k", "v", "-u", &url], more].concat(), env, b"");
    set(&[], &[]).exits(4).complains("--token");
    set(&["--token", "wrong"], &[]).exits(4);
    set(&["--token", "sesame"], &[]).exits(0);
    set(&[], &[("HYPERCACHE_TOKEN", "sesame")]).exits(0);
    set(
        &[
            "--token-file",
            &folder.file("token", "# ours\nsesame\nolder\n"),
        ],
        &[],
    )
    .exits(0);
}

#[test]
fn a_token_file_from_windows_serves_the_node_and_the_commands() {
    let (folder, text) = (Folder::new(), "\u{feff}sesame\r\n");
    let utf16 = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    for contents in [text.as_bytes(), &utf16] {
        let file = folder.path("token");
        std::fs::write(&file, contents).unwrap();
        let setting = ("HYPERCACHE_AUTH_TOKEN_FILE", file.as_str());
        let node = Node::start(&[setting]);
        let url = url(&node);
        run(&["set", "k", "v", "-u", &url, "--token-file", &file]).exits(0);
        run(&["copy", &url, "/dev/null", "--source-token-file", &file]).exits(0);
        let local = [setting, ("HYPERCACHE_API_ADDR", &node.api)];
        run_with(&["get", "k"], &local, b"").exits(0);
    }
}

#[test]
fn the_nodes_own_token_goes_to_the_local_node_only() {
    let token = ("HYPERCACHE_AUTH_TOKEN", "sesame");
    let node = Node::start(&[token]);
    let env = [token, ("HYPERCACHE_API_ADDR", &node.api)];
    run_with(&["set", "k", "v"], &env, b"").exits(0);
    run_with(&["set", "k", "v", "--url", &url(&node)], &env, b"").exits(4);
}

#[test]
fn a_user_and_password_can_be_part_of_the_url() {
    let (folder, hash) = (Folder::new(), bcrypt::hash("p@ss", 4).unwrap());
    let user = format!("{{id: ops, username: ops, password_bcrypt: '{hash}', scopes: [write]}}");
    let policy = folder.file(
        "policy",
        &format!("{{allow_basic_without_tls: true, users: [{user}]}}"),
    );
    let node = Node::start(&[("HYPERCACHE_AUTH_CONFIG", &policy)]);
    run(&[
        "set",
        "k",
        "v",
        "-u",
        &format!("http://ops:p%40ss@{}", node.api),
    ])
    .exits(0);
}

#[test]
fn no_error_or_help_shows_a_secret() {
    let (_socket, nowhere) = closed_port();
    let with_password = |scheme| nowhere.replace("http://", &format!("{scheme}user:sesame@"));
    for arguments in [
        &["get", "k", "--url", &with_password("http://")][..],
        &["get", "k", "--url", &with_password("ftp://")],
        &["get", "k", "--url", &nowhere, "--token-file", "sesame"],
        &["get", "k", "--url", &nowhere, "--token", "open sesame"],
        &["copy", &with_password("redis://"), &nowhere],
        &["copy", &with_password(""), &nowhere],
        &["copy", "--help"],
    ] {
        let env = [
            ("HYPERCACHE_TOKEN", "sesame"),
            ("HYPERCACHE_SOURCE_TOKEN", "sesame"),
        ];
        let ran = run_with(arguments, &env, b"");
        let said = ran.out() + &ran.err();
        assert!(!said.is_empty() && !said.contains("sesame"), "{said}");
    }
}

#[test]
fn the_server_is_verified_and_a_client_certificate_is_shown() {
    let (folder, authority) = (Folder::new(), Authority::new("ours"));
    let (server, client) = (authority.server(&["127.0.0.1"]), authority.client("ops"));
    let ca = folder.file("ca", &authority.pem());
    let server_key = folder.file("server.key", &server.key);
    let node = Node::start(&[
        (
            "HYPERCACHE_API_TLS_CERT",
            &folder.file("server", &server.cert),
        ),
        ("HYPERCACHE_API_TLS_KEY", &server_key),
        ("HYPERCACHE_API_TLS_CLIENT_CA", &ca),
    ]);
    let (cert, key) = (
        folder.file("cert", &client.cert),
        folder.file("key", &client.key),
    );
    let url = format!("https://{}", node.api);
    let set = |more: &[&str]| run(&[&["set", "k", "v", "-u", &url], more].concat());
    set(&["--cacert", &ca, "--cert", &cert, "--key", &key]).exits(0);
    set(&["--insecure", "--cert", &cert, "--key", &key]).exits(0);
    set(&["--cert", &cert, "--key", &key])
        .exits(3)
        .complains("--cacert");
    set(&["--cacert", &ca]).exits(3);
    set(&["--cacert", &ca, "--cert", &cert, "--key", &server_key]).exits(2);
    let tls = [
        "--source-cacert",
        &ca,
        "--source-cert",
        &cert,
        "--source-key",
        &key,
    ];
    let copied = run(&[&["copy", "--json", &url, &folder.path("backup")], &tls[..]].concat());
    assert_eq!(copied.exits(0).json()["copied"], 1);
}

#[test]
fn health_needs_no_option_however_the_local_node_uses_tls() {
    let (folder, authority) = (Folder::new(), Authority::new("ours"));
    let (identity, ca) = (
        authority.node(&["cache.test"]),
        folder.file("ca", &authority.pem()),
    );
    let (cert, key) = (
        folder.file("cert", &identity.cert),
        folder.file("key", &identity.key),
    );
    let settings = [
        ("HYPERCACHE_AUTH_TOKEN", "sesame"),
        ("HYPERCACHE_MGMT_TLS_CERT", &cert),
        ("HYPERCACHE_MGMT_TLS_KEY", &key),
        ("HYPERCACHE_MGMT_TLS_CLIENT_CA", &ca),
        ("HYPERCACHE_MGMT_TLS_CLIENT_AUTH", "require"),
        ("HYPERCACHE_PEER_TLS_CERT", &cert),
        ("HYPERCACHE_PEER_TLS_KEY", &key),
        ("HYPERCACHE_PEER_TLS_CA", &ca),
    ];
    for count in [3, 5, 8] {
        let node = Node::start(&settings[..count]);
        let peer = node.address("peer");
        let addresses = [
            ("HYPERCACHE_MGMT_ADDR", &*node.mgmt),
            ("HYPERCACHE_DIST_ADDR", peer),
        ];
        let env = [&settings[..count], &addresses].concat();
        let health = || run_with(&["health"], &env, b"");
        until("the node has started", || {
            health().out() != "bootstrapping\n"
        });
        assert_eq!(health().exits(0).out(), "ok\n");
    }
}
