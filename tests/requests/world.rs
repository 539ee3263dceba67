//! Pods and their clients on the simulated kernel.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::path::Path;
use std::process::Command;

use crate::client::{Client, Pace};
use crate::dice::Dice;
use crate::kernel::{Clock, Kernel, MILLISECOND, NodeId, SECOND, Time};
use crate::wire::{Protocol, Reply, Request, has_error};

const PEER_PORT: u16 = 7946;

/// What takes longer hangs.
pub const GUARD: Time = 40 * SECOND;

/// The error says which law is broken, and how.
pub type Checked<T = ()> = Result<T, String>;

/// Variables of the environment, without `HYPERCACHE_`.
pub type Settings = Vec<(&'static str, String)>;

pub struct Pod {
    pub node: NodeId,
    settings: Settings,
    /// How many requests its process has answered, and how many more were sent to it.
    pub answered: usize,
    pub abandoned: usize,
}

pub struct World<'a> {
    pub kernel: Kernel<'a>,
    pub pods: Vec<Pod>,
    /// Whether a fault leaves every key a majority of its owners.
    pub keeps_quorums: bool,
    dice: Dice,
}

pub fn address(pod: usize, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1 + pod as u8), port)
}

impl<'a> World<'a> {
    pub fn new(clock: &'a Clock, mut dice: Dice) -> Self {
        Self {
            kernel: Kernel::new(clock, dice.fork()),
            pods: Vec::new(),
            keeps_quorums: true,
            dice,
        }
    }

    /// Starts a cluster in three zones, with one pod for each program.
    pub fn add_cluster(&mut self, programs: &[&Path], common: &Settings) -> Range<usize> {
        let pods = self.pods.len()..self.pods.len() + programs.len();
        let seeds = Vec::from_iter(
            pods.clone()
                .map(|pod| format!("n{pod}@{}", address(pod, PEER_PORT))),
        );
        for (pod, program) in pods.clone().zip(programs) {
            let ports = [
                ("API_ADDR", Protocol::Http.port()),
                ("MGMT_ADDR", Protocol::Management.port()),
                ("REDIS_ADDR", Protocol::Redis.port()),
                ("MEMCACHED_ADDR", Protocol::Memcached.port()),
                ("DIST_ADDR", PEER_PORT),
            ];
            let mut settings = common.clone();
            settings.extend(ports.map(|(name, port)| (name, address(pod, port).to_string())));
            settings.extend([
                ("NODE_ID", format!("n{pod}")),
                ("ZONE", format!("z{}", pod % 3)),
                ("SEEDS", seeds.join(",")),
            ]);
            self.pods.push(Pod {
                node: 0,
                settings,
                answered: 0,
                abandoned: 0,
            });
            self.start(pod, program);
        }
        pods
    }

    pub fn start(&mut self, number: usize, program: &Path) {
        let (pod, mut command) = (&mut self.pods[number], Command::new(program));
        command.env_clear().env("REPORT_BRANCHES", "1");
        command.envs(std::env::vars().filter(|it| it.0 == "PLANTED_FAULT"));
        command.envs(
            pod.settings
                .iter()
                .map(|(name, value)| (format!("HYPERCACHE_{name}"), value)),
        );
        pod.node = self.kernel.start(&mut command, *address(number, 0).ip());
        (pod.answered, pod.abandoned) = (0, 0);
    }

    pub fn is_running(&self, pod: usize) -> bool {
        self.kernel.nodes[self.pods[pod].node].exit.is_none()
    }

    pub fn pause(&mut self, duration: Time) {
        let deadline = self.kernel.now() + duration;
        while self.kernel.run(deadline).is_some() {}
    }

    pub fn connect(&mut self, clients: &mut [Client]) {
        for (number, client) in clients.iter_mut().enumerate() {
            client.connect(
                number,
                address(client.pod, client.requests[0].protocol.port()),
                &mut self.kernel,
            );
        }
    }

    /// Lets connected clients go on until all have closed, for at most `duration`.
    pub fn serve_for(&mut self, clients: &mut [Client], duration: Time) {
        let deadline = self.kernel.now() + duration;
        while clients.iter().any(Client::is_open)
            && let Some(number) = self.kernel.run(deadline)
        {
            // The wake-up may be that of an earlier client.
            if let Some(client) = clients.get_mut(number) {
                client.step(number, &mut self.kernel, &mut self.dice);
            }
        }
    }

    /// Lets them go on to their last replies.
    pub fn finish(&mut self, clients: &mut [Client]) -> Checked {
        let replies = |clients: &[Client]| clients.iter().map(|it| it.replies.len()).sum::<usize>();
        let mut before = None;
        while before.replace(replies(clients)) != before {
            self.serve_for(clients, GUARD);
        }
        for client in clients {
            if !client.is_answered() && !client.pace.leaves {
                return Err(format!(
                    "a request got no reply{}",
                    client.history(client.replies.len())
                ));
            }
            for (at, request) in client.requests.iter().enumerate() {
                // As in Redis, a queued command counts only once it runs.
                let has_run = client
                    .replies
                    .get(at)
                    .is_some_and(|it| request.rows.len() == 1 || matches!(it, Reply::Array(_)));
                let pod = &mut self.pods[client.pod];
                *if has_run && !client.pace.leaves {
                    &mut pod.answered
                } else {
                    &mut pod.abandoned
                } += request.rows.len();
            }
        }
        Ok(())
    }

    pub fn serve(&mut self, mut client: Client) -> Checked<Client> {
        self.connect(std::slice::from_mut(&mut client));
        self.finish(std::slice::from_mut(&mut client))?;
        Ok(client)
    }

    pub fn one_by_one(&mut self, pod: usize, requests: Vec<Request>) -> Checked<Client> {
        self.serve(Client::new(pod, requests, Pace::ONE_BY_ONE))
    }

    fn manage(&mut self, pod: usize, route: &str) -> Checked<Reply> {
        let request = Request {
            protocol: Protocol::Management,
            rows: Vec::new(),
            ..Request::http(route, "", "", "", "")
        };
        Ok(self.one_by_one(pod, vec![request])?.replies.remove(0))
    }

    pub fn is_ready(&mut self, pod: usize) -> bool {
        self.manage(pod, "GET /health")
            .is_ok_and(|it| !has_error(&it))
    }

    pub fn wait_until(&mut self, mut holds: impl FnMut(&mut Self) -> Checked) -> Checked {
        let (deadline, mut pause) = (self.kernel.now() + GUARD, 50 * MILLISECOND);
        loop {
            match holds(self) {
                Err(_) if self.kernel.now() < deadline => self.pause(pause),
                last => return last,
            }
            pause += pause / 2;
        }
    }

    pub fn wait_until_ready(&mut self, pods: Range<usize>) -> Checked {
        pods.into_iter().try_for_each(|pod| {
            self.wait_until(|world| {
                world
                    .is_ready(pod)
                    .then_some(())
                    .ok_or(format!("pod {pod} is not ready"))
            })
        })
    }

    /// The sum of each metric over its labels, by its name without `hypercache_`.
    pub fn metrics(&mut self, pod: usize) -> Checked<BTreeMap<String, usize>> {
        let (text, mut sums) = (
            self.manage(pod, "GET /metrics")?.to_string(),
            BTreeMap::new(),
        );
        for (series, value) in text
            .lines()
            .filter_map(|it| it.strip_prefix("hypercache_")?.rsplit_once(' '))
        {
            let name = series.split('{').next().unwrap();
            *sums.entry(name.to_owned()).or_default() += value.parse::<f64>().unwrap() as usize;
        }
        Ok(sums)
    }

    /// The lines that all processes have written, each with the number of its process.
    pub fn log(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let logs = self
            .kernel
            .nodes
            .iter()
            .map(|it| str::from_utf8(&it.log).unwrap());
        logs.enumerate()
            .flat_map(|(node, log)| log.lines().map(move |line| (node, line)))
    }
}
