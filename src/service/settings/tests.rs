use super::*;

/// What a node must not be without.
const NEVER_OFF: [&str; 5] = [
    "HYPERCACHE_HEARTBEAT",
    "HYPERCACHE_GOSSIP_INTERVAL",
    "HYPERCACHE_HINT_TTL",
    "HYPERCACHE_HINT_REPLAY",
    "HYPERCACHE_REBALANCE_INTERVAL",
];

fn read(args: &[&str], env: &[(&str, &str)]) -> Result<Invocation, SettingsError> {
    let env = env
        .iter()
        .map(|(name, value)| (OsString::from(name), OsString::from(value)));
    Settings::from(args.iter().map(OsString::from), env, "host-1")
}

fn settings(args: &[&str], env: &[(&str, &str)]) -> Settings {
    match read(args, env).unwrap() {
        Invocation::Run(settings) => *settings,
        other => panic!("{other:?}"),
    }
}

fn refusal(args: &[&str], env: &[(&str, &str)]) -> String {
    read(args, env).unwrap_err().to_string()
}

#[test]
fn the_defaults_are_accepted() {
    let settings = settings(&[], &[]);
    assert_eq!(settings.node_id, "host-1");
    assert_eq!(settings.api_addr.to_string(), ":8080");
    assert_eq!(settings.capacity, 0, "memory is the bound");
    assert_eq!(settings.tombstone_ttl, Duration::from_secs(300));
    assert_eq!(settings.buffer_limit, ByteSize(256 << 20));
    assert!(settings.warnings.is_empty());
    assert_eq!(settings.idle_timeout, Duration::from_secs(60));
    assert_eq!(settings.body_limit, ByteSize(4 << 20));
}

#[test]
fn a_flag_wins_over_a_variable() {
    let env = [
        ("HYPERCACHE_CAPACITY", "1"),
        ("HYPERCACHE_LOG_LEVEL", "warn"),
    ];
    assert_eq!(settings(&["--capacity", "2"], &env).capacity, 2);
    assert_eq!(settings(&["--capacity=3"], &env).capacity, 3);
    assert_eq!(settings(&[], &env).log_level, tracing::Level::WARN);
}

#[test]
fn help_names_every_setting() {
    let Invocation::Help(text) = read(&["--help"], &[]).unwrap() else {
        panic!("no help")
    };
    for setting in TABLE {
        assert!(
            text.contains(setting.variable) && text.contains(&setting.flag()),
            "{setting:?}"
        );
    }
}

/// One value each setting must refuse; what takes any text has none.
fn bad_value(variable: &str) -> Option<&'static str> {
    Some(match variable {
        "HYPERCACHE_NODE_ID" => "a,b",
        "HYPERCACHE_API_ADDR" | "HYPERCACHE_MGMT_ADDR" | "HYPERCACHE_DIST_ADDR" => "80800",
        "HYPERCACHE_SEEDS" => "node-without-port",
        "HYPERCACHE_CAPACITY" => "-1",
        "HYPERCACHE_MEMORY_LIMIT" => "1MiB",
        "HYPERCACHE_VALUE_LIMIT" | "HYPERCACHE_BODY_LIMIT" => "0",
        "HYPERCACHE_SNAPSHOT_DIR"
        | "HYPERCACHE_MEMBERS_FILE"
        | "HYPERCACHE_AUTH_CONFIG"
        | "HYPERCACHE_API_TLS_CERT"
        | "HYPERCACHE_API_TLS_KEY"
        | "HYPERCACHE_API_TLS_CLIENT_CA"
        | "HYPERCACHE_MGMT_TLS_CERT"
        | "HYPERCACHE_MGMT_TLS_KEY"
        | "HYPERCACHE_MGMT_TLS_CLIENT_CA"
        | "HYPERCACHE_PEER_TLS_CERT"
        | "HYPERCACHE_PEER_TLS_KEY"
        | "HYPERCACHE_PEER_TLS_CA"
        | "HYPERCACHE_AUTH_TOKEN_FILE"
        | "HYPERCACHE_PEER_TOKEN_FILE"
        | "HYPERCACHE_OIDC_CA"
        | "HYPERCACHE_OIDC_TOKEN_FILE"
        | "HYPERCACHE_OIDC_AUDIENCE"
        | "HYPERCACHE_OIDC_IDENTITY_CLAIM"
        | "HYPERCACHE_OIDC_SCOPE_CLAIM" => return None,
        "HYPERCACHE_OIDC_ISSUER" => "http://issuer.example",
        "HYPERCACHE_AUTH_TOKEN" | "HYPERCACHE_PEER_TOKEN" | "HYPERCACHE_ZONE" => "two words",
        "HYPERCACHE_PEER_TLS_SERVER_NAME" | "HYPERCACHE_REDIS_ADVERTISE_HOST" => "two words",
        "HYPERCACHE_SENTINEL_NAMES" => "two words",
        _ => "nonsense",
    })
}

#[test]
fn reference_defect_21_invalid_settings_stop_the_start() {
    for setting in TABLE {
        let Some(bad) = bad_value(setting.variable) else {
            continue;
        };
        let error = refusal(&[], &[(setting.variable, bad)]);
        for part in [setting.variable, setting.expected] {
            assert!(error.contains(part), "{error:?} does not name {part:?}");
        }
        assert_eq!(error.contains(bad), !setting.secret, "{error:?}");
        assert!(!error.contains('\n'), "{error:?}");
        let by_flag = refusal(&[&setting.flag(), bad], &[]);
        assert!(by_flag.contains(&setting.flag()), "{by_flag:?}");
    }
}

#[test]
fn what_does_not_exist_is_refused_with_the_nearest_name() {
    let error = refusal(&[], &[("HYPERCACHE_CAPACTIY", "5")]);
    assert!(error.contains("HYPERCACHE_CAPACTIY") && error.contains("HYPERCACHE_CAPACITY?"));
    let error = refusal(&["--capactiy=5"], &[]);
    assert!(error.starts_with("--capactiy: ") && error.contains("--capacity?"));
    assert!(refusal(&["--capacity"], &[]).contains("missing"));
    assert!(!refusal(&["--auth-token", "", "sesame"], &[]).contains("sesame"));
}

#[test]
fn an_argument_that_is_no_flag_is_refused_with_what_there_is() {
    for args in [&["--cores", "1", "get", "a"][..], &["-p", "80"]] {
        let error = refusal(args, &[]);
        assert!(error.contains("runs a node with flags"), "{error}");
        assert!(error.contains("--help") && error.contains("a command must come first"));
    }
}

#[test]
fn a_retired_setting_is_valid_and_warns_of_its_old_value() {
    for (name, flag, old, kept) in [
        (
            "HYPERCACHE_HTTP_SEMANTICS",
            "--http-semantics",
            "legacy",
            "standard",
        ),
        (
            "HYPERCACHE_DRAIN_WRITES",
            "--drain-writes",
            "refuse",
            "serve",
        ),
    ] {
        assert_eq!(settings(&[], &[(name, kept)]).warnings, [""; 0]);
        assert!(settings(&[], &[(name, old)]).warnings[0].starts_with(name));
        assert!(settings(&[flag, old], &[]).warnings[0].starts_with(flag));
    }
}

#[test]
fn no_value_of_the_retired_setting_for_locks_is_taken_in_silence() {
    for value in ["true", "false"] {
        let warnings = settings(&["--refuse-unkept-locks", value], &[]).warnings;
        assert!(warnings[0].ends_with("only for locks of up to a minute"));
    }
}

#[test]
fn an_unexpanded_placeholder_stops_the_start() {
    for name in [
        "HYPERCACHE_NODE_ID",
        "HYPERCACHE_ZONE",
        "HYPERCACHE_SNAPSHOT_DIR",
    ] {
        for text in ["${NAME}", "$(NAME)", "cache-${NAME}", "{{name}}"] {
            let error = refusal(&[], &[(name, text)]);
            assert!(error.contains("placeholder"), "{error}");
        }
    }
}

#[test]
fn the_policies_of_redis_name_ours() {
    let policy = |name| settings(&["--eviction", name], &[]).eviction;
    assert_eq!(policy("allkeys-lru"), policy("lru"));
    assert_eq!(policy("allkeys-lfu"), policy("lfu"));
    refusal(&["--eviction", "allkeys-volatile-lru"], &[]);
}

/// The addresses that the client, management and peer listeners bind.
fn listeners(args: &[&str]) -> [String; 3] {
    let it = settings(args, &[]);
    [it.api_listener(), it.mgmt_listener(), it.peer_listener()].map(|at| at.to_string())
}

#[test]
fn only_an_address_or_credentials_open_a_listener() {
    let [api, mgmt, peers] = ["127.0.0.1:8080", "127.0.0.1:8081", "127.0.0.1:7946"];
    let token = "--auth-token=sesame";
    for (args, expected) in [
        (&[][..], [api, mgmt, peers]),
        (&["--api-addr=:8080"], [":8080", mgmt, peers]),
        (&["--mgmt-addr=8081"], [api, ":8081", peers]),
        (&["--dist-addr=node-1:7946"], [api, mgmt, ":7946"]),
        (&["--seeds=node-2:7946"], [api, mgmt, ":7946"]),
        (&["--peer-token=sesame"], [api, mgmt, ":7946"]),
        (&[token], [":8080", ":8081", ":7946"]),
        (&[token, "--auth-mode=accept"], [api, mgmt, peers]),
    ] {
        assert_eq!(listeners(args), expected, "{args:?}");
    }
}

#[test]
fn a_name_of_the_loopback_binds_only_there() {
    for (host, bound) in [
        ("localhost", "127.0.0.1:1"),
        ("LOCALHOST.", "127.0.0.1:1"),
        ("a.localhost", "127.0.0.1:1"),
        ("ip6-localhost", "[::1]:1"),
    ] {
        assert_eq!(listeners(&["--dist-addr", &format!("{host}:1")])[2], bound);
    }
}

/// The limits of values, collections and bodies in MiB, in a container of this size.
fn size_limits(container: &str, args: &[&str]) -> [u64; 3] {
    let memory = format!("--memory-limit=70% of {container}");
    let it = settings(&[&[&*memory], args].concat(), &[]);
    assert_eq!(it.warnings, [""; 0]);
    [it.value_limit, it.collection_limit, it.body_limit].map(|limit| limit.0 >> 20)
}

#[test]
fn the_size_limits_follow_the_memory() {
    for (container, expected) in [
        ("256Mi", [4, 4, 4]),
        ("512Mi", [4, 4, 4]),
        ("768Mi", [4, 8, 16]),
        ("1Gi", [4, 16, 32]),
        ("2Gi", [8, 32, 64]),
        ("4Gi", [16, 128, 128]),
        ("8Gi", [32, 256, 256]),
        ("64Gi", [32, 256, 256]),
    ] {
        assert_eq!(size_limits(container, &[]), expected, "{container}");
    }
}

#[test]
fn the_size_limits_follow_one_that_is_set() {
    for (flag, expected) in [
        ("--value-limit=100MiB", [100, 100, 100]),
        ("--value-limit=1MiB", [1, 1, 64]),
        ("--collection-limit=100MiB", [8, 100, 100]),
        ("--body-limit=100MiB", [8, 32, 100]),
    ] {
        assert_eq!(size_limits("2Gi", &[flag]), expected, "{flag}");
    }
}

#[test]
fn variables_of_clients_are_ignored() {
    for name in [
        "HYPERCACHE_TOKEN",
        "HYPERCACHE_ENDPOINT",
        "HYPERCACHE_ENDPOINTS",
        "HYPERCACHE_API_URL",
        "HYPERCACHE_MGMT_URL",
        "HYPERCACHE_MONITOR_CLUSTERS",
    ] {
        settings(&[], &[(name, "http://cache:8080")]);
    }
    refusal(&[], &[("HYPERCACHE_TOKENS", "x")]);
}

#[test]
fn variables_a_kubelet_injects_are_ignored() {
    let injected = [
        "HYPERCACHE_SERVICE_HOST",
        "HYPERCACHE_SERVICE_PORT",
        "HYPERCACHE_SERVICE_PORT_API",
        "HYPERCACHE_PORT",
        "HYPERCACHE_PORT_8080_TCP",
        "HYPERCACHE_PORT_8080_TCP_ADDR",
        "HYPERCACHE_MGMT_SERVICE_HOST",
        "HYPERCACHE_MGMT_PORT_8081_TCP_PROTO",
    ];
    for name in injected {
        settings(&[], &[(name, "tcp://10.0.0.1:8080")]);
    }
    refusal(&[], &[("HYPERCACHE_SUPPORT", "x")]);
}

#[test]
fn settings_that_belong_together_are_checked_together() {
    assert!(refusal(&[], &[("HYPERCACHE_API_TLS_CERT", "c")]).contains("HYPERCACHE_API_TLS_KEY"));
    assert!(refusal(&[], &[("HYPERCACHE_API_TLS_KEY", "k")]).contains("HYPERCACHE_API_TLS_CERT"));
    assert!(
        refusal(&[], &[("HYPERCACHE_OIDC_ISSUER", "https://i")])
            .contains("HYPERCACHE_OIDC_AUDIENCE")
    );
    let both = [
        ("HYPERCACHE_AUTH_TOKEN", "sesame"),
        ("HYPERCACHE_AUTH_CONFIG", "f"),
    ];
    let error = refusal(&[], &both);
    assert!(error.contains("HYPERCACHE_AUTH_CONFIG") && !error.contains("sesame"));
    let short = [("HYPERCACHE_TOMBSTONE_TTL", "30s")];
    assert!(refusal(&[], &short).contains("HYPERCACHE_HINT_TTL=30s"));
    let tight = [("HYPERCACHE_BUFFER_LIMIT", "15MiB")];
    assert!(refusal(&[], &tight).contains("HYPERCACHE_BODY_LIMIT"));
}

#[test]
fn a_setting_that_was_not_given_follows_the_one_that_needs_more_of_it() {
    let patient = settings(&[], &[("HYPERCACHE_HINT_TTL", "24h")]);
    assert_eq!(patient.tombstone_ttl, 2 * patient.hint_ttl);
    let large = settings(&[], &[("HYPERCACHE_BODY_LIMIT", "1GiB")]);
    assert_eq!(large.buffer_limit, ByteSize(4 << 30));
}

#[test]
fn what_has_one_clear_meaning_is_taken() {
    let level = |text| settings(&[], &[("HYPERCACHE_LOG_LEVEL", text)]).log_level;
    assert_eq!(level("INFO"), tracing::Level::INFO);
    assert_eq!(level("Warning"), tracing::Level::WARN);
    // As a file of variables written on Windows leaves it.
    assert_eq!(level("debug\r"), tracing::Level::DEBUG);
    for (variable, text) in [
        ("HYPERCACHE_EVICTION", "LRU"),
        ("HYPERCACHE_IO_DRIVER", "EPOLL"),
        ("HYPERCACHE_MEMORY_LIMIT", "Auto"),
        ("HYPERCACHE_CORES", "AUTO"),
        ("HYPERCACHE_READ_CONSISTENCY", "quorum"),
        ("HYPERCACHE_PIN_CORES", "1"),
    ] {
        settings(&[], &[(variable, text)]);
    }
}

#[test]
fn a_setting_that_is_empty_was_not_given() {
    let given = |args: &[&str], env: &[(&str, &str)]| {
        let settings = settings(args, env);
        format!("{settings:?}")
    };
    let defaults = given(&[], &[]);
    for setting in TABLE {
        for empty in ["", " "] {
            assert_eq!(given(&[], &[(setting.variable, empty)]), defaults);
        }
        let flag = format!("{}=", setting.flag());
        assert_eq!(given(&[&flag], &[]), defaults);
    }
    // A flag wins over a variable, also one that says nothing.
    let env = [("HYPERCACHE_AUTH_TOKEN", "sesame")];
    assert_eq!(given(&["--auth-token="], &env), defaults);
}

#[test]
fn what_a_node_must_not_be_without_cannot_be_switched_off() {
    for setting in TABLE {
        if !NEVER_OFF.contains(&setting.variable) {
            continue;
        }
        let variable = setting.variable;
        for zero in ["0", "0s"] {
            let off = settings(&[], &[(variable, zero)]);
            assert_eq!(off.effective, settings(&[], &[]).effective);
            let [warning] = &off.warnings[..] else {
                panic!("{variable}: {:?}", off.warnings)
            };
            assert!(warning.starts_with(&format!("{variable}={zero}: ")));
            assert!(warning.contains(setting.default), "{warning}");
        }
        refusal(&[], &[(variable, "-1s")]);
        refusal(&[], &[(variable, "999us")]);
    }
    refusal(&[], &[("HYPERCACHE_PEER_TIMEOUT", "0")]);
}

#[test]
fn an_issuer_without_tls_must_be_allowed() {
    let keycloak = [
        ("HYPERCACHE_OIDC_ISSUER", "http://keycloak:8080/realms/main"),
        ("HYPERCACHE_OIDC_AUDIENCE", "cache"),
    ];
    let error = refusal(&[], &keycloak);
    assert!(error.contains("HYPERCACHE_OIDC_ALLOW_HTTP=true"), "{error}");
    let allowed = settings(&["--oidc-allow-http=true"], &keycloak);
    assert!(allowed.security.oidc.is_some());
}

#[test]
fn files_that_belong_together_are_all_named_or_none_is() {
    for (set, missing) in [
        ("HYPERCACHE_MGMT_TLS_KEY", "HYPERCACHE_MGMT_TLS_CERT"),
        ("HYPERCACHE_API_TLS_CLIENT_CA", "HYPERCACHE_API_TLS_CERT"),
        ("HYPERCACHE_PEER_TLS_CERT", "HYPERCACHE_PEER_TLS_KEY"),
        (
            "HYPERCACHE_PEER_TLS_SERVER_NAME",
            "HYPERCACHE_PEER_TLS_CERT",
        ),
        ("HYPERCACHE_OIDC_CA", "HYPERCACHE_OIDC_ISSUER"),
        ("HYPERCACHE_PEER_TLS_MODE", "HYPERCACHE_PEER_TLS_CERT"),
        (
            "HYPERCACHE_MGMT_TLS_CLIENT_AUTH",
            "HYPERCACHE_MGMT_TLS_CLIENT_CA",
        ),
    ] {
        let value = match set {
            "HYPERCACHE_PEER_TLS_MODE" | "HYPERCACHE_MGMT_TLS_CLIENT_AUTH" => "require",
            _ => "f",
        };
        let error = refusal(&[], &[(set, value)]);
        assert!(error.contains(missing) && error.contains(set), "{error}");
    }
    let peer = |name| (name, "f");
    let settings = settings(
        &[],
        &[
            peer("HYPERCACHE_PEER_TLS_CERT"),
            peer("HYPERCACHE_PEER_TLS_KEY"),
            peer("HYPERCACHE_PEER_TLS_CA"),
        ],
    );
    let tls = settings.security.peer_tls.unwrap();
    assert_eq!(
        tls.client_ca.unwrap().to_string(),
        "HYPERCACHE_PEER_TLS_CA=f"
    );
}

#[test]
fn a_secret_is_given_in_one_way_only() {
    for (one, other) in [
        ("HYPERCACHE_AUTH_TOKEN", "HYPERCACHE_AUTH_TOKEN_FILE"),
        ("HYPERCACHE_AUTH_TOKEN_FILE", "HYPERCACHE_AUTH_CONFIG"),
        ("HYPERCACHE_PEER_TOKEN", "HYPERCACHE_PEER_TOKEN_FILE"),
    ] {
        let error = refusal(&[], &[(one, "sesame"), (other, "f")]);
        assert!(error.contains(one) && error.contains(other), "{error}");
        assert!(!error.contains("sesame"), "{error}");
    }
}

#[test]
fn two_dashes_alone_are_refused_without_what_follows() {
    let error = refusal(&["--", "--peer-token=sesame"], &[]);
    assert!(
        error.starts_with("--: ") && !error.contains("sesame"),
        "{error}"
    );
}

#[test]
fn settings_do_not_show_secrets() {
    let env = [
        ("HYPERCACHE_AUTH_TOKEN", "sesame"),
        ("HYPERCACHE_PEER_TOKEN", "open"),
    ];
    let text = format!("{:?}", settings(&[], &env));
    assert!(
        !text.contains("sesame") && !text.contains("\"open\""),
        "{text}"
    );
}

#[test]
fn sizes_take_binary_units() {
    for (text, bytes) in [
        ("512MiB", 512 << 20),
        ("1Gi", 1 << 30),
        ("33554432", 33_554_432),
    ] {
        let read = settings(&["--memory-limit", text], &[]);
        assert_eq!(
            read.memory_limit,
            MemoryLimit::Bytes(ByteSize(bytes)),
            "{text}"
        );
    }
}

#[test]
fn the_memory_limit_may_be_a_share_of_what_there_is() {
    let process = 1000 << 20;
    for (text, mib) in [
        ("auto", 700),
        ("70%", 700),
        ("10%", 100),
        ("50% of 4Gi", 2048),
        ("70% of 104857600", 70),
        ("512MiB", 512),
    ] {
        let read = settings(&["--memory-limit", text], &[]);
        let bytes = read.memory_limit.bytes_of(process);
        assert!(bytes.abs_diff(mib << 20) < 100, "{text}: {bytes}");
    }
    settings(&["--memory-limit", "25% of 64Mi"], &[]);
    for text in [
        "9%",
        "91%",
        "%",
        "70 %",
        "70%of 4Gi",
        "70% of",
        "70% of 4Gi x",
        "70% of 16Mi",
    ] {
        assert!(
            refusal(&["--memory-limit", text], &[]).starts_with("--memory-limit"),
            "{text}"
        );
    }
}

#[test]
fn a_refusal_is_one_line_whatever_was_given() {
    for args in [["--node-id", "a\nb\u{1b}[2J"], ["--capacity", "1\r\n2"]] {
        let line = refusal(&args, &[]);
        assert!(!line.contains(char::is_control), "{line:?}");
    }
    assert!(refusal(&["--no\rsuch"], &[]).starts_with("--no\\rsuch: "));
}

#[test]
fn a_flag_without_a_value_does_not_swallow_and_show_the_next() {
    let line = refusal(&["--api-addr", "--auth-token=hunter2"], &[]);
    assert!(
        line.starts_with("--api-addr: the value is missing"),
        "{line}"
    );
    assert!(!line.contains("hunter2"));
    assert_eq!(settings(&["--node-id=--a"], &[]).node_id, "--a");
}

#[test]
fn sizes_are_read_as_redis_and_kubernetes_write_them() {
    for (text, bytes) in [
        ("512mb", 512 << 20),
        ("512 MB", 512 << 20),
        ("1G", 1_000_000_000),
        ("512M", 512_000_000),
        ("1.5GiB", 3 << 29),
        (".5gi", 1 << 29),
        ("1TiB", 1 << 40),
        ("\"512MiB\"", 512 << 20),
        ("'1Gi'", 1 << 30),
    ] {
        let read = settings(&["--memory-limit", text], &[]).memory_limit;
        assert_eq!(read, MemoryLimit::Bytes(ByteSize(bytes)), "{text}");
    }
    for text in ["1Gbit", "1.5", "G", "1.2.3G", "-1G", "99999999999999T"] {
        refusal(&["--memory-limit", text], &[]);
    }
}

#[test]
fn durations_take_days_and_words() {
    for (text, seconds) in [("1d", 86_400), ("5min", 300), ("30 s", 30), ("5M", 300)] {
        let read = settings(&["--idle-timeout", text], &[]).idle_timeout;
        assert_eq!(read.as_secs(), seconds, "{text}");
    }
    let ttls = settings(&["--namespace-ttl", "0=7d"], &[]).namespace_ttl;
    assert_eq!(ttls.of(b"key", 0), 7 * 86_400_000);
}

#[test]
fn durations_take_the_spellings_of_go() {
    for (text, ms) in [(".5s", 500), ("1.s", 1000), ("+2s", 2000), ("3000μs", 3)] {
        let read = settings(&["--idle-timeout", text], &[]).idle_timeout;
        assert_eq!(read.as_millis(), ms, "{text}");
    }
    refusal(&["--idle-timeout=-1s"], &[]);
}

#[test]
fn quotas_name_each_namespace_once_with_a_usable_size() {
    let quotas = settings(&["--namespace-quota", "shop=512mb, 0=1GiB"], &[]).namespace_quota;
    let quotas = Vec::from_iter(quotas.iter().map(|(it, size)| (it.name(), size.0)));
    assert_eq!(quotas, [("shop", 512 << 20), ("0", 1 << 30)]);
    let too_many = String::from_iter((0..65).map(|number| format!("{number}=1MiB,")));
    for wrong in [
        "shop",
        "shop=",
        "shop=512",
        "shop=10%",
        "a b=1GiB",
        "a=1GiB,a=2GiB",
        &too_many,
    ] {
        assert_eq!(value::quotas(wrong), None, "{wrong}");
    }
}

#[test]
fn addresses_may_be_quoted_or_a_bare_port() {
    for text in ["6379", "\":6379\"", "'6379'"] {
        let address = settings(&["--redis-addr", text], &[]).redis_addr;
        assert_eq!(address.unwrap().to_string(), ":6379");
    }
    for text in [
        "\"a:1,[::1]:2\"",
        "a:1 [::1]:2",
        "[\"a:1\", \"[::1]:2\"]",
        "'a:1','[::1]:2'",
    ] {
        let seeds = settings(&["--seeds", text], &[]).seeds;
        let addresses: Vec<&str> = seeds.iter().map(|seed| &*seed.address).collect();
        assert_eq!(addresses, ["a:1", "[::1]:2"], "{text}");
    }
}

#[test]
fn booleans_take_the_usual_words() {
    let pinning = |text| settings(&["--pin-cores", text], &[]).pin_cores;
    assert_eq!(
        ["yes", "ON", "\"true\""].map(pinning),
        [Pinning::Possible; 3]
    );
    assert_eq!(["no", "off", "False"].map(pinning), [Pinning::Never; 3]);
}

#[test]
fn a_quoted_node_id_keeps_its_quotes_and_is_named() {
    let read = settings(&[], &[("HYPERCACHE_NODE_ID", "\"a\"")]);
    assert_eq!(read.node_id, "\"a\"");
    assert!(read.warnings[0].starts_with("HYPERCACHE_NODE_ID: the quotes"));
}

#[test]
fn the_refusal_of_an_ambiguous_value_shows_the_form_to_use() {
    for (flag, text, form) in [
        ("--idle-timeout", "60", "250ms or 1m30s"),
        ("--memory-limit", "512", "512MiB"),
        ("--memory-limit", "1,5GiB", "512MiB"),
        ("--capacity", "100,000", "a whole number"),
        ("--memory-limit", "70% # most", "512MiB"),
        ("--redis-addr", "0", "host:port"),
        ("--api-addr", "http://0.0.0.0:8080/", "host:port"),
        ("--api-addr", "localhost", "host:port"),
        ("--seeds", "a:1,7946", "7946 is not valid"),
    ] {
        let error = refusal(&[flag, text], &[]);
        assert!(error.contains(form), "{error}");
    }
}

#[test]
fn a_port_variable_is_named_with_the_setting_to_use() {
    for (name, meant) in [
        ("HYPERCACHE_REDIS_PORT", "HYPERCACHE_REDIS_ADDR?"),
        ("HYPERCACHE_MEMCACHED_PORT", "HYPERCACHE_MEMCACHED_ADDR?"),
        ("HYPERCACHE_PORT", "HYPERCACHE_API_ADDR?"),
    ] {
        let read = settings(&[], &[(name, "6379")]);
        assert!(read.warnings[0].contains(name) && read.warnings[0].ends_with(meant));
        assert_eq!(read.redis_addr, None);
    }
}

#[test]
fn a_service_of_any_name_may_inject_its_variables() {
    for service in ["SERVICE", "EXPORTER", "REDIS", "PORT", "SUPPORT_PORTAL"] {
        for (suffix, value) in [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "80"),
            ("SERVICE_PORT_HTTP_API", "80"),
            ("PORT", "tcp://10.0.0.1:80"),
            ("PORT_80_TCP", "tcp://10.0.0.1:80"),
            ("PORT_80_TCP_PORT", "80"),
            ("PORT_80_SCTP_ADDR", "10.0.0.1"),
        ] {
            let name = format!("HYPERCACHE_{service}_{suffix}");
            assert!(
                settings(&[], &[(&name, value)]).warnings.is_empty(),
                "{name}"
            );
        }
    }
}

#[test]
fn an_unknown_flag_suggests_what_it_means_or_nothing() {
    for (flag, meant) in [
        ("--redis", "--redis-addr"),
        ("--redis-port", "--redis-addr"),
        ("--memcache", "--memcached-addr"),
        ("--port", "--api-addr"),
        ("--memory", "--memory-limit"),
        ("--token", "--auth-token"),
        ("--seed", "--seeds"),
    ] {
        let error = refusal(&[flag, "1"], &[]);
        assert!(error.contains(&format!("did you mean {meant}?")), "{error}");
    }
    assert!(!refusal(&["--daemonize"], &[]).contains("did you mean"));
}

#[test]
fn the_body_limit_follows_the_value_limit() {
    let large = ("HYPERCACHE_VALUE_LIMIT", "16MiB");
    let followed = settings(&[], &[large]);
    assert_eq!(followed.body_limit, ByteSize(16 << 20));
    assert!(followed.warnings.is_empty());
    for (limit, mib) in [
        (("HYPERCACHE_BODY_LIMIT", "5MiB"), 5),
        (("HYPERCACHE_BUFFER_LIMIT", "32MiB"), 8),
    ] {
        let held = settings(&[], &[large, limit]);
        assert_eq!(held.body_limit, ByteSize(mib << 20));
        assert!(held.warnings[0].contains("HYPERCACHE_BODY_LIMIT"));
    }
}

#[test]
fn hint_limits_are_given_or_follow_the_hint_memory() {
    let limits = |args: &[&str]| {
        let it = settings(args, &[]).hint_limits();
        [it.total, it.per_node, it.total_bytes, it.per_node_bytes]
    };
    assert_eq!(
        limits(&["--hint-bytes=1MiB"]),
        [1024, 512, 1 << 20, 1 << 19]
    );
    let given = ["--hints=9", "--hints-per-node=7", "--hint-bytes-per-node=5"];
    assert_eq!(limits(&given), [9, 7, 128 << 20, 5]);
}

#[test]
fn requiring_exclusive_cpus_requires_pinning() {
    let read = settings(&["--require-exclusive-cpus=true"], &[]);
    assert_eq!(read.pin_cores, Pinning::Required);
}

#[test]
fn no_refusal_shows_a_secret_that_was_given_in_the_wrong_place() {
    let key = "-----BEGIN PRIVATE KEY-----\nMC4CAQAwBQYDK2Vw5ECRET\n-----END PRIVATE KEY-----";
    let one_line = key.replace('\n', " ");
    for secret in [
        key,
        &one_line,
        "redis://:5ECRET@host:1",
        "9f86d081884c7d655ECRET x",
    ] {
        let mut outcomes = vec![read(&[secret], &[])];
        for setting in TABLE {
            outcomes.push(read(&[], &[(setting.variable, secret)]));
            let unquoted = format!("{}={secret}", setting.flag());
            let words: Vec<&str> = unquoted.split_whitespace().collect();
            outcomes.push(read(&words, &[]));
        }
        for error in outcomes.into_iter().filter_map(Result::err) {
            assert!(!error.to_string().contains("5ECRET"), "{error}");
        }
    }
}

#[test]
fn retention_lets_a_snapshot_outlast_the_grace_period() {
    let grace = ("HYPERCACHE_DEAD_GRACE", "10m");
    let mut settings = settings(&[], &[grace]);
    assert_eq!(settings.retention(), Duration::from_secs(600));
    settings.snapshot_dir = Some("snapshots".into());
    assert_eq!(settings.retention(), Duration::from_secs(1200));
    assert_eq!(settings.for_retention(4096), 16_384);
}
