//! Puts the servers of a measurement a round trip apart, from each other and from the clients.

use std::io;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::fail;
use crate::network::{self, Link, Network};

/// How many servers can run at once, unless a command asks for another number.
const HOSTS: usize = 48;

/// Where the clients are, once servers are [placed](Hosts::place) in zones.
pub const CLIENTS_ZONE: usize = 0;

static NETWORK: OnceLock<(Network, Distance)> = OnceLock::new();
/// The hosts of that network on which no server runs.
static FREE: Mutex<Vec<usize>> = Mutex::new(Vec::new());

/// What every link does to packets.
#[derive(Clone, Copy, clap::Args)]
pub struct Distance {
    /// Give each server a network namespace, so many milliseconds from all others and the clients
    #[arg(long, value_name = "MS", value_parser = |text: &str| number_up_to(text, 1000.0))]
    pub round_trip: Option<f64>,
    /// Lose so many per cent of all packets on that network
    #[arg(long, value_name = "PERCENT", value_parser = |text: &str| number_up_to(text, 50.0))]
    pub loss: Option<f64>,
    /// Limit each link between two servers to so many megabits a second
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=4000))]
    pub mbit: Option<u32>,
}

fn number_up_to(text: &str, most: f64) -> Result<f64, String> {
    let number = text.parse().ok().filter(|it| (0.0..=most).contains(it));
    number.ok_or_else(|| format!("expected a number from 0 to {most}"))
}

impl Distance {
    /// Moves this process into a network of its own, if an option asks for one. All clusters that start
    /// later are there. No other thread may run yet.
    pub fn enter(self) -> io::Result<()> {
        self.enter_with(HOSTS)
    }

    /// The same with room for so many servers.
    pub fn enter_with(self, hosts: usize) -> io::Result<()> {
        if self.round_trip.or(self.loss).is_none() && self.mbit.is_none() {
            return Ok(());
        }
        let [round_trip_ms, loss_percent] =
            [self.round_trip, self.loss].map(Option::unwrap_or_default);
        let network = network::isolate().and_then(|()| Network::between(hosts));
        let network = network.map_err(io::Error::other)?;
        NETWORK.get_or_init(|| (network, self));
        free_hosts().extend(0..hosts);
        println!(
            "every link: a round trip of {round_trip_ms} ms, {loss_percent} % of packets lost"
        );
        Ok(())
    }

    /// Sets the links of these servers to each other and to the clients.
    fn link(self, network: &Network, servers: &[usize]) {
        let link = Link {
            delay: Duration::from_secs_f64(self.round_trip.unwrap_or_default() / 2e3),
            loss_percent: self.loss.unwrap_or_default(),
            ..Link::default()
        };
        network.set_between(servers, &[network.clients()], link);
        let rate = self.mbit.map(|it| it * 1_000_000);
        network.set_between(servers, servers, Link { rate, ..link });
    }
}

fn free_hosts() -> MutexGuard<'static, Vec<usize>> {
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The hosts of one cluster, until dropped.
pub struct Hosts {
    network: &'static Network,
    numbers: Vec<usize>,
    /// The links from one zone to another, once the hosts are placed.
    between_zones: Option<Vec<(usize, usize)>>,
}

impl Hosts {
    /// `None` if this process has entered no network.
    pub fn claim(count: usize) -> io::Result<Option<Self>> {
        let (Some((network, distance)), mut free) = (NETWORK.get(), free_hosts()) else {
            return Ok(None);
        };
        if free.len() < count {
            return fail(format!(
                "the network has room for {} more servers",
                free.len()
            ));
        }
        let numbers = Vec::from_iter(free.drain(..count));
        distance.link(network, &numbers);
        Ok(Some(Self {
            network,
            numbers,
            between_zones: None,
        }))
    }

    /// Gives each host its zone. Links within a zone then have no delay, loss or limit.
    pub fn place(&mut self, zones: &[usize]) {
        let hosts = self.numbers.iter().copied().zip(zones.iter().copied());
        let ends = hosts.chain([(self.network.clients(), CLIENTS_ZONE)]);
        let between_zones = self.between_zones.insert(Vec::new());
        for (from, from_zone) in ends.clone() {
            for (to, to_zone) in ends.clone() {
                match from_zone == to_zone {
                    true => self.network.set(from, to, Link::default()),
                    false => between_zones.push((from, to)),
                }
            }
        }
    }

    /// Loses all packets between one host and the others. Clients still reach it.
    pub fn cut_off(&self, node: usize) {
        let cut = Link {
            loss_percent: 100.0,
            ..Link::default()
        };
        (self.network).set_between(&[self.numbers[node]], &self.numbers, cut);
    }

    /// What these hosts and their clients have sent to other zones. `None` unless they are placed.
    pub fn bytes_between_zones(&self) -> Option<u64> {
        let links = self.between_zones.as_ref()?.iter();
        Some(
            links
                .map(|&(from, to)| self.network.sent_bytes(from, to))
                .sum(),
        )
    }

    pub fn address(&self, node: usize) -> String {
        Network::address(self.numbers[node])
    }

    /// Runs a client on the host of a node.
    pub fn spawn_on<T: Send + 'static>(
        &self,
        node: usize,
        client: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        self.network.spawn_in(self.numbers[node], client)
    }

    /// Makes the command of a node run on its host.
    pub fn enter(&self, node: usize, command: &mut Command) {
        self.network.enter(self.numbers[node], command);
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        free_hosts().append(&mut self.numbers);
    }
}
