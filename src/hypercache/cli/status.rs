//! `hypercache status`: a verdict on the cluster, and a row for each member.

use std::thread;
use std::time::Duration;

use indicatif::{HumanBytes, HumanCount};
use serde::Deserialize;
use serde_json::{Value, json};

use super::access::Access;
use super::arguments::Management;
use super::failure::{Answer, Failure};
use super::local::{self, Listener};
use super::output::{self, printable};
use super::server::Server;
use crate::admin::status::{Member, Status};
use crate::node::figures::Figures;

/// Between the two readings that give the rate of requests.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const HEADINGS: [&str; 10] = [
    "NODE",
    "ZONE",
    "VERSION",
    "STATE",
    "MEMORY",
    "ITEMS",
    "REQ/S",
    "HIT RATIO",
    "P50",
    "P99",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Healthy,
    /// It serves clients, but with less than its full redundancy.
    Degraded,
    /// The node that was asked cannot serve quorum requests for all keys.
    Unavailable,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

pub fn run(options: &Management, json: bool) -> Result<Answer, Failure> {
    let access = Access::of(&options.connection)?;
    let server = local::server(options.url(), Listener::Management, &access)?;
    let before = ask(&server)?;
    thread::sleep(SAMPLE_INTERVAL);
    let status = ask(&server)?;
    let (verdict, problems) = judge(&status);
    let rates = status.members.iter().map(|member| rate(&before, member));
    let members: Vec<(&Member, Option<f64>)> = status.members.iter().zip(rates).collect();
    let printed = if json {
        output::json(&json!({
            "verdict": verdict.name(),
            "problems": problems,
            "node": status.node,
            "replication": status.replication,
            "members": Vec::from_iter(members.iter().map(member_json)),
        }))
    } else {
        let reason = match &problems[..] {
            [] => summary(&status),
            _ => printable(problems.join("; ").as_bytes()),
        };
        let rows = [HEADINGS.map(str::to_owned)]
            .into_iter()
            .chain(members.iter().map(row));
        output::line(&format!(
            "{}: {reason}\n\n{}",
            verdict.name(),
            output::table(&Vec::from_iter(rows))
        ))
    };
    match printed {
        // `status | head -1` must not pass for healthy.
        Ok(()) | Err(Failure::OutputClosed) => Ok(Answer::of(verdict == Verdict::Healthy)),
        Err(failure) => Err(failure),
    }
}

fn ask(server: &Server) -> Result<Status, Failure> {
    match server.get("/cluster/status")? {
        response if response.status == 404 => ask_earlier_release(server),
        response => response.json(),
    }
}

/// An earlier release tells the members' states, and its own figures.
fn ask_earlier_release(server: &Server) -> Result<Status, Failure> {
    #[derive(Deserialize)]
    struct Members {
        replication: usize,
        members: Vec<Value>,
    }
    let own: Value = match server.get("/stats/cores")? {
        response if response.status == 404 => return Err(server.wrong_listener("management", 8081)),
        response => response.json()?,
    };
    let Members {
        replication,
        members,
    } = server.get("/cluster/members")?.json()?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let number = |value: &Value| value.as_u64().unwrap_or_default();
    let cores = own["cores"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();
    let sum = |field: &str| cores.iter().map(|core| number(&core[field])).sum();
    let health = server.get("/health")?;
    let figures = Figures {
        node: text(&own["node"]),
        version: text(&own["version"]),
        unready: (health.status != 200).then(|| health.message()),
        at_ms: number(&own["at_ms"]),
        memory_bytes: sum("bytes"),
        memory_limit_bytes: number(&own["memory"]["limit_bytes"]),
        items: sum("items"),
        requests: sum("requests"),
        gets: sum("gets"),
        hits: sum("hits"),
        ..Figures::default()
    };
    let member = |member: &Value| Member {
        id: text(&member["ID"]),
        state: text(&member["State"]),
        figures: (member["ID"] == figures.node).then(|| figures.clone()),
        ..Member::default()
    };
    Ok(Status {
        members: members.iter().map(member).collect(),
        node: figures.node.clone(),
        replication,
        ..Status::default()
    })
}

/// A member's state in one word; `alive` if all is well.
fn state(member: &Member) -> &str {
    let unready = member
        .figures
        .as_ref()
        .and_then(|figures| figures.unready.as_deref());
    match unready {
        _ if member.state != "alive" => &member.state,
        _ if member.silent => "silent",
        _ if member.draining => "draining",
        Some(why) => why,
        None => "alive",
    }
}

fn judge(status: &Status) -> (Verdict, Vec<String>) {
    let unwell = status
        .members
        .iter()
        .filter(|member| state(member) != "alive");
    let mut problems =
        Vec::from_iter(unwell.map(|member| format!("{} is {}", member.id, state(member))));
    if status.rebalancing {
        problems.push("partitions are moving to new owners".into());
    }
    let blocking = match status.partitions_without_quorum {
        _ if status.joining => format!("{} has not joined a cluster yet", status.node),
        _ if status.fenced => format!("{} cannot reach a majority of the cluster", status.node),
        0 if problems.is_empty() => return (Verdict::Healthy, problems),
        0 => return (Verdict::Degraded, problems),
        partitions => format!("{partitions} partitions have no quorum"),
    };
    problems.insert(0, blocking);
    (Verdict::Unavailable, problems)
}

fn summary(status: &Status) -> String {
    match status.members.len() {
        1 => "1 node, so each key has 1 replica".to_owned(),
        nodes => format!(
            "{nodes} nodes, {} replicas of each key",
            status.replication.min(nodes)
        ),
    }
}

/// Requests per second since the first reading. `None` if the member has restarted meanwhile.
fn rate(before: &Status, member: &Member) -> Option<f64> {
    let then = before.members.iter().find(|other| other.id == member.id)?;
    let (then, now) = (then.figures.as_ref()?, member.figures.as_ref()?);
    let elapsed_ms = now.at_ms.checked_sub(then.at_ms).filter(|&ms| ms > 0)?;
    Some(now.requests.checked_sub(then.requests)? as f64 * 1000.0 / elapsed_ms as f64)
}

fn hit_ratio(figures: &Figures) -> Option<f64> {
    (figures.gets > 0).then(|| figures.hits as f64 / figures.gets as f64)
}

fn member_json(&(member, rate): &(&Member, Option<f64>)) -> Value {
    let figures = member.figures.as_ref();
    json!({
        "id": member.id,
        "zone": Some(&member.zone).filter(|zone| !zone.is_empty()),
        "version": figures.map(|figures| &figures.version),
        "state": state(member),
        "memory_bytes": figures.map(|figures| figures.memory_bytes),
        "memory_limit_bytes": figures.map(|figures| figures.memory_limit_bytes),
        "items": figures.map(|figures| figures.items),
        "requests": figures.map(|figures| figures.requests),
        "requests_per_second": rate,
        "hit_ratio": figures.and_then(hit_ratio),
        "latency_p50_ns": figures.and_then(|figures| figures.latency_p50_ns),
        "latency_p99_ns": figures.and_then(|figures| figures.latency_p99_ns),
    })
}

fn row(&(member, rate): &(&Member, Option<f64>)) -> [String; HEADINGS.len()] {
    let figures = member.figures.as_ref();
    let memory = |figures: &Figures| {
        format!(
            "{} / {}",
            HumanBytes(figures.memory_bytes),
            HumanBytes(figures.memory_limit_bytes)
        )
    };
    let latency = |nanos| format!("{:.1?}", Duration::from_nanos(nanos));
    let cells = [
        Some(member.id.clone()),
        Some(member.zone.clone()).filter(|zone| !zone.is_empty()),
        figures.map(|figures| figures.version.clone()),
        Some(state(member).to_owned()),
        figures.map(memory),
        figures.map(|figures| HumanCount(figures.items).to_string()),
        rate.map(|rate| HumanCount(rate.round() as u64).to_string()),
        figures
            .and_then(hit_ratio)
            .map(|ratio| format!("{:.1}%", 100.0 * ratio)),
        figures
            .and_then(|figures| figures.latency_p50_ns)
            .map(latency),
        figures
            .and_then(|figures| figures.latency_p99_ns)
            .map(latency),
    ];
    cells.map(|cell| cell.map_or_else(|| "-".to_owned(), |text| printable(text.as_bytes())))
}
