//! The CPU time of many kinds of request, beside Valkey with as many copies.

mod clients;
mod servers;
mod table;
mod workload;

use std::io;
use std::path::PathBuf;

use hypercache_perf::fail;
use hypercache_perf::servers::{pin, this_build};

use crate::load::Load;
use crate::protocol::Protocol;
use crate::report::{CPU_US, Table};
use crate::tls::Tls;
use clients::Clients;
use servers::{Install, Servers};
use workload::{Pace, Workload};

const NODES: &str = "hypercache";
const BASELINE: &str = "the baseline";
const VALKEY: &str = "Valkey";
const WAITING: &str = "Valkey with WAIT";

/// Measures the CPU time of 56 kinds of request, beside Valkey with and without WAIT
#[derive(clap::Args)]
pub struct Options {
    /// The workloads; a name may end in *. All by default
    names: Vec<String>,
    #[arg(long, value_enum, default_value = "three-pods")]
    install: Install,
    /// Use slot placement, as three-pods.yaml does, instead of the default
    #[arg(long)]
    cluster_mode: bool,
    /// Also measure this other binary of the node
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// How often to measure each workload
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Use so many connections where a workload has 100
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    connections: Option<u16>,
}

pub fn run(options: &Options) -> io::Result<()> {
    pin(&[1])?;
    let chosen = chosen(&options.names, options.connections)?;
    let mut results = Table::default();
    for is_tls in [false, true] {
        let workloads = Vec::from_iter(chosen.iter().filter(|it| it.is_tls == is_tls));
        if workloads.is_empty() {
            continue;
        }
        let tls = is_tls.then(Tls::new);
        let rivals = Rivals::start(options, tls.as_ref())?;
        for workload @ Workload { name, .. } in workloads {
            eprintln!("{name}");
            match rivals.measure(workload, options.rounds) {
                Ok(rounds) => add_row(&mut results, name, &rounds),
                Err(error) => return fail(format!("{name}: {error}")),
            }
        }
    }
    add_means(&mut results);
    print!("{results}");
    Ok(())
}

fn chosen(names: &[String], connections: Option<u16>) -> io::Result<Vec<Workload>> {
    let is_named = |name: &str, workload: &Workload| match name.strip_suffix('*') {
        Some(prefix) => workload.name.starts_with(prefix),
        None => workload.name == name,
    };
    let mut all = table::all();
    if let Some(unknown) = (names.iter()).find(|name| !all.iter().any(|it| is_named(name, it))) {
        let known = Vec::from_iter(all.iter().map(|it| &*it.name)).join(", ");
        return fail(format!("no workload is named {unknown}; there are {known}"));
    }
    all.retain(|it| names.is_empty() || names.iter().any(|name| is_named(name, it)));
    for workload in all.iter_mut().filter(|it| it.connections == 100) {
        workload.connections = connections.map_or(100, usize::from);
        if workload.removes_keys {
            workload.keys = workload.per_connection() * workload.connections;
        }
    }
    Ok(all)
}

/// The clusters that are compared.
struct Rivals {
    builds: Vec<(&'static str, Servers)>,
    valkey: Servers,
    replicas: usize,
}

impl Rivals {
    fn start(options: &Options, tls: Option<&Tls>) -> io::Result<Self> {
        let replicas = options.install.replicas();
        let valkey = Servers::valkey(replicas, tls)?;
        let mut builds = vec![(NODES, Servers::nodes(&this_build()?, options, tls)?)];
        if let Some(build) = &options.baseline {
            builds.push((BASELINE, Servers::nodes(build, options, tls)?));
        }
        Ok(Self {
            builds,
            valkey,
            replicas,
        })
    }

    fn all(&self) -> impl Iterator<Item = &Servers> {
        self.builds.iter().map(|it| &it.1).chain([&self.valkey])
    }

    fn loads(&self, workload: &Workload) -> Vec<(&Servers, Load)> {
        let builds = self.builds.iter();
        let mut sides = Vec::from_iter(builds.map(|(name, it)| (it, *name, workload.for_nodes())));
        let by_redis = |replicas| (Protocol::Resp, workload.by_redis(replicas));
        sides.push((&self.valkey, VALKEY, by_redis(0)));
        if workload.writes && self.replicas > 0 {
            sides.push((&self.valkey, WAITING, by_redis(self.replicas)));
        }
        let loads = sides.into_iter().map(|(servers, name, exchanges)| {
            let mut load = servers.load(name, exchanges);
            load.connections = workload.connections;
            if let Pace::Fixed(per_s) = workload.pace {
                load.rate = Some(per_s);
            }
            (servers, load)
        });
        loads.collect()
    }

    /// The CPU time in each round, with a row for each load. The clusters are empty before and after.
    fn measure(&self, workload: &Workload, rounds: u16) -> io::Result<Table> {
        let mut subscribers = Vec::new();
        for servers in self.all() {
            servers.prepare(workload)?;
            subscribers.push(
                workload
                    .channel
                    .map(|it| servers.subscribe(it))
                    .transpose()?,
            );
        }
        let loads = self.loads(workload);
        let clients = (loads.iter()).map(|(servers, it)| Clients::warmed_up(workload, servers, it));
        let mut clients = clients.collect::<io::Result<Vec<_>>>()?;
        let mut table = Table::default();
        for _ in 0..rounds {
            for side in &mut clients {
                let cpu_us = side.round()?;
                table.push(side.name(), CPU_US, cpu_us);
            }
            clients.rotate_left(1);
        }
        if !workload.writes && self.replicas > 0 {
            // No client waits for replicas after a read.
            *table.figure(WAITING, CPU_US) = table.get(VALKEY, CPU_US);
        }
        for servers in self.all() {
            servers.connect()?.ask(&["FLUSHALL"])?;
        }
        Ok(table)
    }
}

fn add_row(results: &mut Table, name: &str, rounds: &Table) {
    for side in [NODES, VALKEY] {
        let cpu_us = rounds.get(side, CPU_US).median();
        results.push(name, &format!("{side}, us"), cpu_us);
    }
    for other in [VALKEY, WAITING, BASELINE] {
        if rounds.rows.iter().any(|it| it == other) {
            *results.figure(name, &format!("to {other}")) = rounds.ratio(NODES, other, CPU_US);
        }
    }
}

/// Adds the geometric mean of each column's medians.
fn add_means(results: &mut Table) {
    let rows = results.rows.clone();
    for column in results.columns.clone() {
        let logs = rows.iter().map(|it| results.get(it, &column).median().ln());
        let mean = (logs.sum::<f64>() / rows.len() as f64).exp();
        results.push("geometric mean", &column, mean);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(patterns: &[&str]) -> io::Result<Vec<String>> {
        let patterns = Vec::from_iter(patterns.iter().map(|&it| it.to_owned()));
        Ok(Vec::from_iter(
            chosen(&patterns, None)?.into_iter().map(|it| it.name),
        ))
    }

    #[test]
    fn workloads_are_chosen_by_name_or_prefix() {
        assert_eq!(names(&[]).unwrap().len(), 56);
        let chosen = names(&["del", "paced*"]).unwrap();
        assert_eq!(chosen, ["del", "paced-get", "paced-set"]);
        assert!(names(&["del", "paced"]).is_err());
    }

    #[test]
    fn the_mean_is_geometric_and_of_ratios_within_rounds() {
        let mut results = Table::default();
        for (name, nodes) in [("cheap", [1.0, 5.0, 2.0]), ("dear", [16.0, 80.0, 32.0])] {
            let mut rounds = Table::default();
            rounds.figure(NODES, CPU_US).0.extend(nodes);
            rounds.figure(VALKEY, CPU_US).0.extend([2.0, 10.0, 1.0]);
            add_row(&mut results, name, &rounds);
        }
        add_means(&mut results);
        let mean = results.get("geometric mean", "to Valkey").median();
        assert!((mean - 2.0).abs() < 1e-9, "{mean}");
    }
}
