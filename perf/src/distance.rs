//! Puts the servers of a measurement a round trip apart, from each other and from the clients.

use std::io;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use crate::fail;
use crate::network::{self, Link, Network};

/// How many servers can run at once.
const HOSTS: usize = 48;

static NETWORK: OnceLock<Network> = OnceLock::new();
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
        if self.round_trip.or(self.loss).is_none() && self.mbit.is_none() {
            return Ok(());
        }
        let [round_trip_ms, loss_percent] =
            [self.round_trip, self.loss].map(Option::unwrap_or_default);
        let network = network::isolate().and_then(|()| Network::between(HOSTS));
        let network = network.map_err(io::Error::other)?;
        let link = Link {
            delay: Duration::from_secs_f64(round_trip_ms / 2e3),
            loss_percent,
            ..Link::default()
        };
        network.set_all(link);
        let (servers, rate) = (Vec::from_iter(0..HOSTS), self.mbit.map(|it| it * 1_000_000));
        network.set_between(&servers, &servers, Link { rate, ..link });
        NETWORK.get_or_init(|| network);
        free_hosts().extend(0..HOSTS);
        println!(
            "every link: a round trip of {round_trip_ms} ms, {loss_percent} % of packets lost"
        );
        Ok(())
    }
}

fn free_hosts() -> MutexGuard<'static, Vec<usize>> {
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The hosts of one cluster, until dropped.
pub struct Hosts {
    network: &'static Network,
    numbers: Vec<usize>,
}

impl Hosts {
    /// `None` if this process has entered no network.
    pub fn claim(count: usize) -> io::Result<Option<Self>> {
        let (Some(network), mut free) = (NETWORK.get(), free_hosts()) else {
            return Ok(None);
        };
        if free.len() < count {
            return fail(format!("the network has room for {HOSTS} servers"));
        }
        let numbers = free.drain(..count).collect();
        Ok(Some(Self { network, numbers }))
    }

    pub fn address(&self, node: usize) -> String {
        Network::address(self.numbers[node])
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
