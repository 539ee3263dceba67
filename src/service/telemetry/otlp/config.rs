//! Configuration from the standard `OTEL_` environment variables, listed in [`VARIABLES`].
//!
//! Platforms set these for every process, so no value stops the start. As the specification requires,
//! one that is invalid or unsupported is ignored with a warning.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use ureq::http::{HeaderName, HeaderValue, Uri};

use crate::http::percent_decode;
use crate::telemetry::trace::Sampler;

#[derive(Debug)]
pub struct Variable {
    pub name: &'static str,
    /// Its default, as one would write it; empty for none.
    pub default: &'static str,
    accepts: Form,
}

/// What a variable accepts, in words that follow "expected", and whether a value is that.
type Form = (&'static str, fn(&str) -> bool);

const fn variable(name: &'static str, default: &'static str, accepts: Form) -> Variable {
    Variable {
        name,
        default,
        accepts,
    }
}

const URL: Form = (
    "an http or https URL without user, query and fragment; for gRPC also host:port",
    |v| endpoint(v).or_else(|| grpc_endpoint(v, true)).is_some(),
);
const BOOLEAN: Form = ("true or false", |v| is_one_of(v, &["true", "false"]));
const EXPORTER: Form = ("otlp or none", |v| {
    entries(v).all(|v| is_one_of(v, &["otlp", "none"]))
});
/// `/metrics` is always there.
const METRICS_EXPORTER: Form = ("otlp, prometheus or none", |v| {
    entries(v).all(|v| is_one_of(v, &["otlp", "prometheus", "none"]))
});
const PROTOCOL: Form = ("http/protobuf or grpc", |v| {
    is_one_of(v, &["http/protobuf", "grpc"])
});
const PAIRS: &str = "name=value pairs with commas between them, values percent-encoded";
const HEADERS: Form = (PAIRS, |v| headers(v).is_some());
const COMPRESSION: Form = ("gzip or none", |v| is_one_of(v, &["gzip", "none"]));
const TIMEOUT: Form = (
    "whole milliseconds up to 86400000, or 0 for no limit",
    |v| v == "0" || MILLISECONDS.1(v),
);
const MILLISECONDS: Form = ("whole milliseconds, from 1 to 86400000", |v| {
    number(v, 86_400_000).is_some()
});
const FILE: Form = ("the path of a PEM file", |_| true);

/// All variables that are read. See the module's comment.
#[rustfmt::skip]
pub const VARIABLES: &[Variable] = &[
    // First, because it decides about the others.
    variable(DISABLED, "false", BOOLEAN),
    variable("OTEL_EXPORTER_OTLP_ENDPOINT", "", URL),
    variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "", URL),
    variable("OTEL_EXPORTER_OTLP_METRICS_ENDPOINT", "", URL),
    variable("OTEL_TRACES_EXPORTER", "otlp", EXPORTER),
    variable("OTEL_METRICS_EXPORTER", "otlp", METRICS_EXPORTER),
    variable("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf", PROTOCOL),
    variable("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf", PROTOCOL),
    variable("OTEL_EXPORTER_OTLP_METRICS_PROTOCOL", "http/protobuf", PROTOCOL),
    variable("OTEL_EXPORTER_OTLP_INSECURE", "false", BOOLEAN),
    variable("OTEL_EXPORTER_OTLP_TRACES_INSECURE", "false", BOOLEAN),
    variable("OTEL_EXPORTER_OTLP_METRICS_INSECURE", "false", BOOLEAN),
    variable("OTEL_EXPORTER_OTLP_HEADERS", "", HEADERS),
    variable("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "", HEADERS),
    variable("OTEL_EXPORTER_OTLP_METRICS_HEADERS", "", HEADERS),
    variable("OTEL_EXPORTER_OTLP_TIMEOUT", "10000", TIMEOUT),
    variable("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "10000", TIMEOUT),
    variable("OTEL_EXPORTER_OTLP_METRICS_TIMEOUT", "10000", TIMEOUT),
    variable("OTEL_EXPORTER_OTLP_COMPRESSION", "none", COMPRESSION),
    variable("OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "none", COMPRESSION),
    variable("OTEL_EXPORTER_OTLP_METRICS_COMPRESSION", "none", COMPRESSION),
    variable("OTEL_EXPORTER_OTLP_CERTIFICATE", "", FILE),
    variable("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "", FILE),
    variable("OTEL_EXPORTER_OTLP_METRICS_CERTIFICATE", "", FILE),
    variable("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "", FILE),
    variable("OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE", "", FILE),
    variable("OTEL_EXPORTER_OTLP_METRICS_CLIENT_CERTIFICATE", "", FILE),
    variable("OTEL_EXPORTER_OTLP_CLIENT_KEY", "", FILE),
    variable("OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", "", FILE),
    variable("OTEL_EXPORTER_OTLP_METRICS_CLIENT_KEY", "", FILE),
    variable(TEMPORALITY, "cumulative", ("cumulative, delta or lowmemory", |v| is_one_of(v, &["cumulative", "delta", "lowmemory"]))),
    variable("OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION", "explicit_bucket_histogram", ("explicit_bucket_histogram", |v| v.eq_ignore_ascii_case("explicit_bucket_histogram"))),
    variable("OTEL_SERVICE_NAME", "hypercache", ("a name", |_| true)),
    variable("OTEL_RESOURCE_ATTRIBUTES", "", (PAIRS, |v| pairs(v).is_some())),
    variable(SAMPLER, "parentbased_traceidratio", ("always_on, always_off, traceidratio, parentbased_always_on, parentbased_always_off or parentbased_traceidratio", |v| {
        let v = v.to_ascii_lowercase();
        matches!(v.strip_prefix("parentbased_").unwrap_or(&v), "always_on" | "always_off" | "traceidratio")
    })),
    variable(SAMPLER_ARG, "0.01", ("a number from 0 to 1", |v| share(v).is_some())),
    variable("OTEL_METRIC_EXPORT_INTERVAL", "60000", MILLISECONDS),
    variable("OTEL_METRIC_EXPORT_TIMEOUT", "30000", TIMEOUT),
    variable("OTEL_BSP_SCHEDULE_DELAY", "5000", MILLISECONDS),
    variable("OTEL_BSP_EXPORT_TIMEOUT", "30000", TIMEOUT),
    variable(QUEUE_SIZE, "2048", ("a whole number from 1 to 65536", |v| number(v, SPANS_MAX).is_some())),
    variable(BATCH_SIZE, "512", ("a whole number from 1 to OTEL_BSP_MAX_QUEUE_SIZE", |v| number(v, SPANS_MAX).is_some())),
];

const DISABLED: &str = "OTEL_SDK_DISABLED";
const TEMPORALITY: &str = "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE";
const SAMPLER: &str = "OTEL_TRACES_SAMPLER";
const SAMPLER_ARG: &str = "OTEL_TRACES_SAMPLER_ARG";
const QUEUE_SIZE: &str = "OTEL_BSP_MAX_QUEUE_SIZE";
const BATCH_SIZE: &str = "OTEL_BSP_MAX_EXPORT_BATCH_SIZE";

/// As many spans as may wait.
const SPANS_MAX: usize = 65_536;

/// What a timeout of 0 stands for.
const NO_LIMIT: Duration = Duration::from_secs(365 * 86_400);

/// Header fields that requests have anyway.
const OWN_HEADERS: &[&str] = &[
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "transfer-encoding",
];

#[derive(Clone, Debug)]
pub struct Config {
    /// Where spans go, if anywhere.
    pub traces: Option<Target>,
    /// Where metrics go, if anywhere.
    pub metrics: Option<Target>,
    /// Resource attributes; they win over the node's own.
    pub attributes: Vec<(String, String)>,
    pub sampler: Sampler,
    pub metrics_interval: Duration,
    /// Whether counters and histograms are sent as what they added since the last export.
    pub metrics_are_deltas: bool,
    /// How long spans may wait.
    pub spans_delay: Duration,
    /// How many may wait.
    pub spans_queue: usize,
    /// How many go into one request.
    pub spans_batch: usize,
    /// One line for each variable that is ignored.
    pub warnings: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http,
    Grpc,
}

/// A PEM file, and the variable that names it.
pub type TlsFile = (String, PathBuf);

#[derive(Clone, Debug)]
pub struct Target {
    /// The whole URL.
    pub url: Uri,
    pub headers: Headers,
    pub timeout: Duration,
    pub protocol: Protocol,
    pub gzip: bool,
    /// The authorities of its certificate, if not the public ones.
    pub certificate: Option<TlsFile>,
    /// The client certificate and its key.
    pub identity: Option<(TlsFile, TlsFile)>,
}

impl Target {
    pub fn is_encrypted(&self) -> bool {
        self.url.scheme_str() == Some("https")
    }

    /// The URL without the path, which may hold a secret.
    pub fn authority(&self) -> String {
        let authority = self
            .url
            .authority()
            .map_or("", |authority| authority.as_str());
        format!(
            "{}://{authority}",
            self.url.scheme_str().unwrap_or_default()
        )
    }
}

/// Header fields; their values are marked as sensitive, and so not shown.
pub type Headers = Vec<(HeaderName, HeaderValue)>;

impl Config {
    /// Reads the variables of an environment; others are ignored.
    pub fn from_env<'a>(env: impl IntoIterator<Item = (&'a OsString, &'a OsString)>) -> Self {
        let env: HashMap<_, _> = env.into_iter().collect();
        let (mut given, mut warnings) = (HashMap::new(), Vec::new());
        for variable in VARIABLES {
            // An empty one is like none, as the specification has it.
            let value = env.get(&OsString::from(variable.name));
            let Some(value) = value.filter(|value| !value.is_empty()) else {
                continue;
            };
            let text = value.to_str().map(str::trim);
            let Some(text) = text.filter(|text| (variable.accepts.1)(text)) else {
                warnings.push(variable.refused(&value.to_string_lossy()));
                continue;
            };
            if variable.name == DISABLED && text.eq_ignore_ascii_case("true") {
                // As if nothing was given: then there is nowhere to export to.
                break;
            }
            given.insert(variable.name, text);
        }
        Given(given).config(warnings)
    }

    pub fn is_off(&self) -> bool {
        self.traces.is_none() && self.metrics.is_none()
    }
}

impl Variable {
    fn refused(&self, value: &str) -> String {
        // Headers and keys are secrets, and in a URL that is refused there may be a password.
        let is_secret = ["_HEADERS", "_CLIENT_"]
            .iter()
            .any(|part| self.name.contains(part));
        let shown = match is_secret || value.contains(['@', '?']) {
            true => "…",
            false => value,
        };
        format!("{}={shown}: expected {}", self.name, self.accepts.0)
    }
}

/// The variables that were given, each with a value that it accepts.
struct Given<'a>(HashMap<&'static str, &'a str>);

impl Given<'_> {
    fn config(&self, mut warnings: Vec<String>) -> Config {
        let (queue, batch) = (self.number(QUEUE_SIZE), self.number(BATCH_SIZE));
        if batch > queue
            && let Some(given) = self.0.get(BATCH_SIZE)
        {
            warnings.push(find(BATCH_SIZE).refused(given));
        }
        let traces = self.target("TRACES", "OTEL_BSP_EXPORT_TIMEOUT", &mut warnings);
        let metrics = self.target("METRICS", "OTEL_METRIC_EXPORT_TIMEOUT", &mut warnings);
        warnings.sort();
        warnings.dedup();
        Config {
            traces,
            metrics,
            attributes: self.attributes(),
            sampler: self.sampler(),
            metrics_interval: self.duration("OTEL_METRIC_EXPORT_INTERVAL"),
            metrics_are_deltas: !is_one_of(self.text(TEMPORALITY), &["cumulative"]),
            spans_delay: self.duration("OTEL_BSP_SCHEDULE_DELAY"),
            spans_queue: queue,
            spans_batch: batch.min(queue),
            warnings,
        }
    }

    /// What a variable says, or else its default.
    fn text(&self, name: &str) -> &str {
        let given = self.0.get(name).copied();
        given.unwrap_or_else(|| find(name).default)
    }

    fn number(&self, name: &str) -> usize {
        number(self.text(name), usize::MAX).unwrap_or_default()
    }

    fn duration(&self, name: &str) -> Duration {
        match self.number(name) {
            0 => NO_LIMIT,
            ms => Duration::from_millis(ms as u64),
        }
    }

    /// The value and the name of a signal's own variable, or else of that for all signals.
    fn either(&self, signal: &str, what: &str) -> Option<(&str, String)> {
        let own = format!("OTEL_EXPORTER_OTLP_{signal}_{what}");
        let all = format!("OTEL_EXPORTER_OTLP_{what}");
        let mut names = [own, all].into_iter();
        names.find_map(|name| Some((*self.0.get(&*name)?, name)))
    }

    fn says(&self, signal: &str, what: &str, word: &str) -> bool {
        self.either(signal, what)
            .is_some_and(|(value, _)| value.eq_ignore_ascii_case(word))
    }

    /// Where one kind of telemetry goes, if anywhere; `most` names the variable that bounds
    /// its timeout.
    fn target(&self, signal: &str, most: &str, warnings: &mut Vec<String>) -> Option<Target> {
        let mut exporters = entries(self.text(&format!("OTEL_{signal}_EXPORTER")));
        exporters.find(|name| is_one_of(name, &["otlp"]))?;
        let protocol = match self.says(signal, "PROTOCOL", "grpc") {
            true => Protocol::Grpc,
            false => Protocol::Http,
        };
        let either = |what| self.either(signal, what);
        let file = |what| either(what).map(|(path, name)| (name, PathBuf::from(path)));
        let identity = match (file("CLIENT_CERTIFICATE"), file("CLIENT_KEY")) {
            (Some((name, _)), None) | (None, Some((name, _))) => {
                warnings.push(format!(
                    "{name}: expected both a client certificate and its key"
                ));
                None
            }
            (certificate, key) => certificate.zip(key),
        };
        let timeout =
            either("TIMEOUT").map_or("OTEL_EXPORTER_OTLP_TIMEOUT".into(), |(_, name)| name);
        Some(Target {
            url: self.url(signal, protocol, warnings)?,
            headers: either("HEADERS")
                .and_then(|(text, _)| headers(text))
                .unwrap_or_default(),
            timeout: self.duration(&timeout).min(self.duration(most)),
            protocol,
            gzip: self.says(signal, "COMPRESSION", "gzip"),
            certificate: file("CERTIFICATE"),
            identity,
        })
    }

    fn url(&self, signal: &str, protocol: Protocol, warnings: &mut Vec<String>) -> Option<Uri> {
        let (text, name) = self.either(signal, "ENDPOINT")?;
        let url = match protocol {
            Protocol::Grpc => {
                let is_insecure = self.says(signal, "INSECURE", "true");
                endpoint(text).or_else(|| grpc_endpoint(text, is_insecure))
            }
            Protocol::Http if name.contains(signal) => endpoint(text),
            Protocol::Http => {
                let (base, path) = (text.trim_end_matches('/'), signal.to_ascii_lowercase());
                endpoint(&format!("{base}/v1/{path}"))
            }
        };
        if url.is_none() {
            warnings.push(find(&name).refused(text));
        }
        url
    }

    fn sampler(&self) -> Sampler {
        let ratio = share(self.text(SAMPLER_ARG)).unwrap_or_default();
        let Some(name) = self.0.get(SAMPLER) else {
            // A cache serves far too many requests to record each when nobody says so.
            return Sampler::ratio(true, ratio);
        };
        let name = name.to_ascii_lowercase();
        let own = name.strip_prefix("parentbased_");
        let ratio = match own.unwrap_or(&name) {
            "always_on" => 1.0,
            "always_off" => 0.0,
            _ if self.0.contains_key(SAMPLER_ARG) => ratio,
            // What the specification has for a ratio that is not said.
            _ => 1.0,
        };
        Sampler::ratio(own.is_some(), ratio)
    }

    fn attributes(&self) -> Vec<(String, String)> {
        let mut attributes = pairs(self.text("OTEL_RESOURCE_ATTRIBUTES")).unwrap_or_default();
        if let Some(name) = self.0.get("OTEL_SERVICE_NAME") {
            attributes.retain(|(known, _)| known != "service.name");
            attributes.push(("service.name".to_owned(), (*name).to_owned()));
        }
        attributes
    }
}

fn find(name: &str) -> &'static Variable {
    let mut variables = VARIABLES.iter();
    variables
        .find(|variable| variable.name == name)
        .unwrap_or_else(|| unreachable!("{name} is in the list; a test reads them all"))
}

fn is_one_of(text: &str, words: &[&str]) -> bool {
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// `host:port`, which has TLS unless it is said to be insecure.
fn grpc_endpoint(text: &str, is_insecure: bool) -> Option<Uri> {
    let scheme = if is_insecure { "http" } else { "https" };
    let url = endpoint(&format!("{scheme}://{text}"))?;
    (url.port().is_some() && !text.contains('/')).then_some(url)
}

fn number(text: &str, most: usize) -> Option<usize> {
    let plain = text.bytes().all(|byte| byte.is_ascii_digit());
    let number = text.parse().ok().filter(|_| plain)?;
    (1..=most).contains(&number).then_some(number)
}

fn share(text: &str) -> Option<f64> {
    let ratio = text.parse().ok()?;
    (0.0..=1.0).contains(&ratio).then_some(ratio)
}

fn endpoint(text: &str) -> Option<Uri> {
    let url: Uri = text.parse().ok()?;
    let authority = url.authority()?;
    let known = matches!(url.scheme_str(), Some("http" | "https"));
    let plain = !text.contains(['#', '@']) && url.query().is_none();
    (known && plain && !authority.host().is_empty()).then_some(url)
}

/// The entries of a list, which a YAML block puts on several lines.
fn entries(text: &str) -> impl Iterator<Item = &str> {
    let entries = text.split([',', '\n']).map(str::trim);
    entries.filter(|entry| !entry.is_empty())
}

/// `name=value` pairs as in W3C Baggage, without properties.
fn pairs(text: &str) -> Option<Vec<(String, String)>> {
    entries(text)
        .map(|part| {
            let (name, value) = part.split_once('=')?;
            let name = decoded(name.trim()).filter(|name| !name.is_empty())?;
            Some((name, decoded(value.trim())?))
        })
        .collect()
}

fn decoded(text: &str) -> Option<String> {
    let bytes = percent_decode(text.as_bytes()).ok()?;
    String::from_utf8(bytes.into_owned()).ok()
}

fn headers(text: &str) -> Option<Headers> {
    let headers = pairs(text)?.into_iter().map(|(name, value)| {
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        let mut value = HeaderValue::from_str(&value).ok()?;
        value.set_sensitive(true);
        (!OWN_HEADERS.contains(&name.as_str())).then_some((name, value))
    });
    headers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The configuration, or its warnings.
    fn read(env: &[(&str, &str)]) -> Result<Config, String> {
        let config = from(env);
        match &*config.warnings {
            [] => Ok(config),
            warnings => Err(warnings.join("\n")),
        }
    }

    fn from(env: &[(&str, &str)]) -> Config {
        let env: Vec<(OsString, OsString)> = env
            .iter()
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        Config::from_env(env.iter().map(|(name, value)| (name, value)))
    }

    fn urls(env: &[(&str, &str)]) -> (Option<String>, Option<String>) {
        let config = read(env).unwrap();
        let url = |target: Option<Target>| target.map(|target| target.url.to_string());
        (url(config.traces), url(config.metrics))
    }

    #[test]
    fn without_an_endpoint_nothing_is_exported() {
        assert!(read(&[]).unwrap().is_off());
        assert!(
            read(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "")])
                .unwrap()
                .is_off()
        );
        assert!(
            read(&[("OTEL_TRACES_SAMPLER", "always_on")])
                .unwrap()
                .is_off()
        );
    }

    #[test]
    fn the_endpoint_of_all_gets_a_path_for_each() {
        let of_all = "OTEL_EXPORTER_OTLP_ENDPOINT";
        let own = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
        let both =
            |traces: &str, metrics: &str| (Some(traces.to_owned()), Some(metrics.to_owned()));
        assert_eq!(
            urls(&[(of_all, "http://c:4318")]),
            both("http://c:4318/v1/traces", "http://c:4318/v1/metrics")
        );
        assert_eq!(
            urls(&[(of_all, "https://c/x/")]),
            both("https://c/x/v1/traces", "https://c/x/v1/metrics")
        );
        assert_eq!(
            urls(&[(of_all, "http://c/x"), (own, "http://t:1/as/is")]),
            both("http://t:1/as/is", "http://c/x/v1/metrics")
        );
        assert_eq!(
            urls(&[(own, "http://t")]),
            (Some("http://t/".to_owned()), None)
        );
    }

    #[test]
    fn a_grpc_endpoint_gets_no_path_and_needs_no_scheme() {
        for (given, insecure, url) in [
            ("http://c:4317", "false", "http://c:4317/"),
            ("https://c:4317", "true", "https://c:4317/"),
            ("c:4317", "", "https://c:4317/"),
            ("c:4317", "TRUE", "http://c:4317/"),
        ] {
            let (traces, metrics) = urls(&[
                ("OTEL_EXPORTER_OTLP_PROTOCOL", "GRPC"),
                ("OTEL_EXPORTER_OTLP_ENDPOINT", given),
                ("OTEL_EXPORTER_OTLP_INSECURE", insecure),
            ]);
            assert_eq!(
                (traces.as_deref(), metrics.as_deref()),
                (Some(url), Some(url))
            );
        }
        let over_http = from(&[("OTEL_EXPORTER_OTLP_ENDPOINT", "c:4318")]);
        assert!(over_http.is_off() && over_http.warnings.len() == 1);
    }

    #[test]
    fn a_timeout_of_0_is_no_limit() {
        let config = read(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "0"),
            ("OTEL_BSP_EXPORT_TIMEOUT", "0"),
        ])
        .unwrap();
        assert_eq!(config.traces.unwrap().timeout, NO_LIMIT);
        assert_eq!(config.metrics.unwrap().timeout, Duration::from_secs(30));
    }

    #[test]
    fn each_kind_can_be_left_out_and_all_be_disabled() {
        let of_all = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c");
        let (traces, metrics) = urls(&[of_all, ("OTEL_TRACES_EXPORTER", "none")]);
        assert!(traces.is_none() && metrics.is_some());
        let (traces, metrics) = urls(&[of_all, ("OTEL_METRICS_EXPORTER", "none")]);
        assert!(traces.is_some() && metrics.is_none());
        let disabled = [
            of_all,
            ("OTEL_SDK_DISABLED", "TRUE"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "nonsense"),
        ];
        assert!(read(&disabled).unwrap().is_off());
    }

    #[test]
    fn what_is_said_of_one_kind_wins() {
        let config = read(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "7"),
            ("OTEL_EXPORTER_OTLP_METRICS_TIMEOUT", "8"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=1,b=x%20y%2C"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "c=3"),
        ])
        .unwrap();
        let (traces, metrics) = (config.traces.unwrap(), config.metrics.unwrap());
        assert_eq!(traces.timeout, Duration::from_millis(7));
        assert_eq!(metrics.timeout, Duration::from_millis(8));
        assert_eq!(traces.headers.len(), 1);
        assert_eq!(metrics.headers[1].1, "x y,");
        let shown = format!("{:?}", metrics.headers);
        assert_eq!(shown, r#"[("a", Sensitive), ("b", Sensitive)]"#);
    }

    #[test]
    fn samplers_are_as_the_specification_names_them() {
        let sampler = |name: &str, arg: &str| {
            let env = [
                ("OTEL_TRACES_SAMPLER", name),
                ("OTEL_TRACES_SAMPLER_ARG", arg),
            ];
            read(&env).unwrap().sampler
        };
        assert_eq!(sampler("", ""), Sampler::ratio(true, 0.01));
        assert_eq!(sampler("", "0.5"), Sampler::ratio(true, 0.5));
        assert_eq!(sampler("always_on", "0.5"), Sampler::ratio(false, 1.0));
        assert_eq!(sampler("always_off", ""), Sampler::ratio(false, 0.0));
        assert_eq!(sampler("traceidratio", "0.25"), Sampler::ratio(false, 0.25));
        assert_eq!(sampler("traceidratio", ""), Sampler::ratio(false, 1.0));
        assert_eq!(
            sampler("parentbased_always_on", ""),
            Sampler::ratio(true, 1.0)
        );
        assert_eq!(
            sampler("parentbased_always_off", ""),
            Sampler::ratio(true, 0.0)
        );
        assert_eq!(
            sampler("parentbased_traceidratio", "1"),
            Sampler::ratio(true, 1.0)
        );
    }

    #[test]
    fn the_name_of_the_service_wins_over_its_attribute() {
        let config = read(&[
            (
                "OTEL_RESOURCE_ATTRIBUTES",
                "service.name=a, k8s.pod.name=p%3D1 ,",
            ),
            ("OTEL_SERVICE_NAME", "b"),
        ]);
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        assert_eq!(
            config.unwrap().attributes,
            [pair("k8s.pod.name", "p=1"), pair("service.name", "b")]
        );
    }

    #[test]
    fn a_batch_is_no_larger_than_the_queue() {
        let config = read(&[("OTEL_BSP_MAX_QUEUE_SIZE", "100")]).unwrap();
        assert_eq!((config.spans_queue, config.spans_batch), (100, 100));
        let more = [
            ("OTEL_BSP_MAX_QUEUE_SIZE", "100"),
            ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "101"),
        ];
        assert!(read(&more).is_err());
    }

    #[test]
    fn an_invalid_value_is_ignored_with_one_line_that_names_it() {
        for (name, value) in [
            ("OTEL_SDK_DISABLED", "yes"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "grpc://c:4317"),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "/v1/traces"),
            ("OTEL_EXPORTER_OTLP_METRICS_PROTOCOL", "http/json"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "zstd"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "10s"),
            ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "-1"),
            ("OTEL_TRACES_EXPORTER", "console"),
            ("OTEL_METRICS_EXPORTER", "otlp,console"),
            ("OTEL_TRACES_SAMPLER", "jaeger_remote"),
            ("OTEL_TRACES_SAMPLER_ARG", "1.5"),
            ("OTEL_TRACES_SAMPLER_ARG", "NaN"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a=%zz"),
            ("OTEL_METRIC_EXPORT_INTERVAL", "-1"),
            ("OTEL_BSP_SCHEDULE_DELAY", "1.5"),
            ("OTEL_BSP_MAX_QUEUE_SIZE", "0"),
            (
                "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE",
                "hourly",
            ),
        ] {
            let error = read(&[(name, value)]).unwrap_err().to_string();
            let start = format!("{name}={value}: expected ");
            assert!(error.starts_with(&start), "{error}");
            assert!(!error.contains('\n'));
            let ignored = Config {
                warnings: Vec::new(),
                ..from(&[(name, value)])
            };
            assert_eq!(format!("{ignored:?}"), format!("{:?}", from(&[])));
        }
    }

    #[test]
    fn what_may_be_secret_is_not_shown() {
        for (name, value) in [
            ("OTEL_EXPORTER_OTLP_HEADERS", "hush"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "a=hush,content-type=x"),
            ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "a b=hush"),
            ("OTEL_EXPORTER_OTLP_METRICS_HEADERS", "a=hush%0a"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://u:hush@c"),
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c?key=hush"),
        ] {
            let error = read(&[(name, value)]).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("{name}=…: expected ")),
                "{error}"
            );
            assert!(!error.contains("hush"), "{error}");
        }
    }

    #[test]
    fn every_default_in_the_list_is_accepted() {
        for variable in VARIABLES {
            read(&[(variable.name, variable.default)]).unwrap();
        }
    }
}
