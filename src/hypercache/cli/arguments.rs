//! The command line. The doc comments here are the text of `--help`.

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::admin::profile::SECONDS_MAX;
use crate::duration::GoDuration;
use crate::namespace::{NAME_BYTES_MAX, Namespace};

const EXIT_CODES: &str = "Exit codes: 0 success; 1 the key is missing, the node or cluster is not \
    healthy, or a copy left keys behind; 2 wrong usage; 3 failure; 4 access denied.";

const USAGE: &str = "hypercache <COMMAND> [ARGUMENT]...
       hypercache [--flag value]...    runs a node";

/// Commands for hypercache. Without a command it runs a node: see hypercache --help
#[derive(Parser)]
#[command(name = "hypercache", bin_name = "hypercache", after_help = EXIT_CODES)]
#[command(override_usage = USAGE)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Command,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub json: bool,
}

#[derive(Subcommand)]
pub enum Command {
    /// Import, back up, restore or migrate keys
    #[command(after_help = EXIT_CODES)]
    Copy(Box<Copy>),
    /// Show the health and load of every member of the cluster
    #[command(after_help = EXIT_CODES)]
    Status(Management),
    /// Show which keys and clients use the cluster most; keeps refreshing on a terminal
    Top(Top),
    /// Record a CPU profile of one node
    Profile(Profile),
    /// Exit with 0 if the node is ready for clients, and with 1 if not
    Health(Management),
    /// Print the value of a key
    #[command(after_help = EXIT_CODES)]
    Get(Get),
    /// Store a value
    #[command(after_help = EXIT_CODES)]
    Set(Set),
    /// Delete keys
    #[command(after_help = EXIT_CODES)]
    Del(Delete),
    /// List keys
    #[command(after_help = EXIT_CODES)]
    Keys(Keys),
    /// Print a completion script for a shell
    Completions { shell: clap_complete::Shell },
}

/// How to reach a server and prove who is calling.
#[derive(Args, Clone)]
#[command(next_help_heading = "Connection")]
pub struct Connection {
    /// Bearer token. Other users can see arguments, so prefer the variable or --token-file
    #[arg(long, env = "HYPERCACHE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    /// File with the bearer token; wins over --token
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// PEM certificates of the CAs to trust instead of the public ones
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// PEM client certificate
    #[arg(long, value_name = "FILE", requires = "key_file")]
    pub cert: Option<PathBuf>,
    /// PEM private key of --cert
    #[arg(long = "key", value_name = "FILE", requires = "cert")]
    pub key_file: Option<PathBuf>,
    /// Do not verify the server's certificate
    #[arg(long)]
    pub insecure: bool,
    /// Timeout of each request
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub timeout: Duration,
}

#[derive(Args)]
pub struct Management {
    /// A node's management listener [default: the node on this machine]
    #[arg(
        value_name = "MGMT_URL",
        env = "HYPERCACHE_MGMT_URL",
        hide_env_values = true
    )]
    url: Option<String>,
    /// The same as an option; wins over the argument
    #[arg(short = 'u', long = "url", value_name = "MGMT_URL")]
    url_option: Option<String>,
    #[command(flatten)]
    pub connection: Connection,
}

impl Management {
    pub fn url(&self) -> Option<&str> {
        self.url_option.as_deref().or(self.url.as_deref())
    }
}

#[derive(Args)]
pub struct Top {
    #[command(flatten)]
    pub node: Management,
    /// Rows in each list
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=20))]
    pub rows: u8,
}

#[derive(Args)]
pub struct Profile {
    #[command(flatten)]
    pub node: Management,
    /// How long to record
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    pub seconds: u64,
    /// A flamegraph for a browser, or the input of `go tool pprof`
    #[arg(long, default_value = "svg", value_parser = ["svg", "pprof"])]
    pub format: String,
    /// Draw all cores of the flamegraph as one
    #[arg(long)]
    pub merge_cores: bool,
    /// The file to write [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    pub output: Option<PathBuf>,
}

/// Where keys are.
#[derive(Args)]
pub struct Keyspace {
    /// A node's client listener [default: the node on this machine]
    #[arg(short, long, env = "HYPERCACHE_API_URL", hide_env_values = true)]
    pub url: Option<String>,
    /// The namespace, or the number of a Redis database
    #[arg(short, long, default_value = "0", value_parser = namespace)]
    pub namespace: Namespace,
    #[command(flatten)]
    pub connection: Connection,
}

#[derive(Args)]
pub struct Get {
    pub key: OsString,
    #[command(flatten)]
    pub keyspace: Keyspace,
}

#[derive(Args)]
pub struct Set {
    pub key: OsString,
    /// [default: standard input]
    #[arg(allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Time to live, such as 90s or 1h30m [default: no expiry]
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    pub ttl: Option<String>,
    /// A tag for invalidation; can be repeated
    #[arg(long = "tag", value_name = "TAG", value_parser = tag)]
    pub tags: Vec<String>,
    /// The media type that HTTP readers get
    #[arg(long, value_name = "TYPE")]
    pub content_type: Option<String>,
    /// Store the value only if the key is missing; otherwise exit with 1
    #[arg(long)]
    pub if_absent: bool,
    #[command(flatten)]
    pub keyspace: Keyspace,
}

#[derive(Args)]
pub struct Delete {
    #[arg(value_name = "KEY", required = true)]
    pub keys: Vec<OsString>,
    #[command(flatten)]
    pub keyspace: Keyspace,
}

#[derive(Args)]
pub struct Keys {
    /// A pattern as in Redis, such as 'user:*'
    #[arg(default_value = "*")]
    pub pattern: OsString,
    #[command(flatten)]
    pub keyspace: Keyspace,
}

#[derive(Args)]
pub struct Copy {
    /// An http(s):// client address, a redis(s):// or memcached(s):// URL, a file, - for standard input, or
    /// `local` for the node on this machine. For the Go server, its management address
    pub source: OsString,
    /// An http(s):// client address, a redis(s):// URL, a file, - for standard output, or `local`
    #[arg(default_value = "local")]
    pub destination: OsString,
    /// Copy only keys that match this pattern, as in Redis: 'user:*'
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pub pattern: OsString,
    /// Copy only this namespace or Redis database; can be repeated [default: all]
    #[arg(short, long = "namespace", value_name = "NAMESPACE", value_parser = namespace)]
    pub namespaces: Vec<Namespace>,
    /// Store the keys in this namespace or Redis database; the source must be a single one [default:
    /// the database in the destination's URL, or the source's own]
    #[arg(long, value_name = "NAMESPACE", value_parser = namespace)]
    pub destination_namespace: Option<Namespace>,
    /// Replace keys that exist at the destination, or an existing file
    #[arg(long)]
    pub overwrite: bool,
    /// Do not decode keys from the Go server, nor encode those for it: for applications that use
    /// its batch calls
    #[arg(long)]
    pub literal_keys: bool,
    /// Maximum keys per second [default: no limit]
    #[arg(long, value_name = "KEYS")]
    pub rate: Option<NonZeroU32>,
    /// Write every skipped key to this file, as JSON lines
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Do not show progress
    #[arg(short, long)]
    pub quiet: bool,
    /// Password of a Redis destination, which never gets --token
    #[arg(long, value_name = "PASSWORD")]
    #[arg(env = "HYPERCACHE_DESTINATION_TOKEN", hide_env_values = true)]
    pub destination_token: Option<String>,
    /// File with that password; wins over --destination-token
    #[arg(long, value_name = "FILE")]
    pub destination_token_file: Option<PathBuf>,
    #[command(flatten)]
    pub connection: Connection,
    #[command(flatten)]
    pub source_connection: SourceConnection,
}

/// What differs for the source of a copy.
#[derive(Args)]
#[command(next_help_heading = "Source")]
pub struct SourceConnection {
    /// Bearer token, or password of Redis or memcached [default: --token, but only for HTTP]
    #[arg(
        long,
        value_name = "TOKEN",
        env = "HYPERCACHE_SOURCE_TOKEN",
        hide_env_values = true
    )]
    pub source_token: Option<String>,
    /// File with the token or password; wins over --source-token
    #[arg(long, value_name = "FILE")]
    pub source_token_file: Option<PathBuf>,
    /// [default: --cacert]
    #[arg(long, value_name = "FILE")]
    pub source_cacert: Option<PathBuf>,
    /// [default: --cert]
    #[arg(long, value_name = "FILE", requires = "source_key")]
    pub source_cert: Option<PathBuf>,
    /// [default: --key]
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    pub source_key: Option<PathBuf>,
    /// How many replicas must answer each read
    #[arg(
        long,
        value_name = "LEVEL",
        default_value = "QUORUM",
        ignore_case = true
    )]
    #[arg(value_parser = ["ONE", "QUORUM", "ALL"])]
    pub source_consistency: String,
    /// Retired: accepted, and without effect
    #[arg(long = "source-management", hide = true)]
    _source_management: Vec<String>,
}

fn namespace(name: &str) -> Result<Namespace, String> {
    Namespace::parse(name.as_bytes()).ok_or_else(|| {
        format!("expected 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' or '-', starting with a letter or digit")
    })
}

fn tag(text: &str) -> Result<String, &'static str> {
    match text.trim_ascii() {
        tag if tag.contains('\n') => Err("this is a list: repeat --tag for each of its lines"),
        tag => Ok(tag.to_owned()),
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let nanos = GoDuration::parse(text).ok().map(GoDuration::as_nanos);
    let nanos = nanos.and_then(|nanos| u64::try_from(nanos).ok());
    let positive = nanos.filter(|&nanos| nanos > 0).map(Duration::from_nanos);
    positive.ok_or("expected a duration such as 500ms or 10s")
}
