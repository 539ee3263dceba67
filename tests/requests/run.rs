//! One seed: a cluster serves rounds of clients, first in calm and then through its weather.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use crate::client::Client;
use crate::dice::Dice;
use crate::kernel::{FileId, MILLISECOND, SECOND};
use crate::laws::serial::Releases;
use crate::laws::{self, Scene, Weather, accounts, locks, moments, order, rivals, serial, tags};
use crate::shape::{SCARCE_BUFFER_BYTES, Shape};
use crate::wire::Protocol;
use crate::world::{Checked, GUARD, World, address};

const CALM_ROUNDS: usize = 12;

/// Each takes so large a share of scarce buffers that it is rightly refused.
const LISTINGS: [&str; 4] = ["KEYS", "DBSIZE", "GET /v1/scan", "GET /v1/cache/keys"];

/// What runs have done.
#[derive(Default)]
pub struct Coverage {
    pub requests: usize,
    pub rows: BTreeSet<String>,
    /// With the number of processes that have reached each.
    pub branches: BTreeMap<String, usize>,
}

pub struct Run<'a, 'w> {
    pub world: &'a mut World<'w>,
    pub shape: Shape,
    pub dice: Dice,
    pub program: &'a Path,
    /// What the victims run until they restart.
    pub first_program: &'a Path,
    pub coverage: &'a mut Coverage,
}

impl Run<'_, '_> {
    pub fn play(&mut self) -> Checked {
        let (shape, settings) = (self.shape, self.shape.settings());
        let mut programs = vec![self.first_program; shape.victims];
        programs.resize(shape.pods, self.program);
        self.world.add_cluster(&programs, &settings);
        self.world.add_cluster(
            &[self.program],
            &[settings, vec![("CORES", "1".into())]].concat(),
        );
        self.world.wait_until_ready(0..shape.pods + 1)?;
        let is_quiet = shape.weather == Weather::Calm && self.first_program == self.program;
        if is_quiet {
            accounts::check_writes(self.world, 0..shape.pods, &mut self.dice)?;
        }
        rivals::load_scripts(self.world)?;
        self.world.kernel.noise = shape.noise;
        for _ in 0..CALM_ROUNDS * if shape.weather == Weather::Calm { 2 } else { 1 } {
            self.round(Weather::Calm, |_| {})?;
        }
        match shape.weather {
            Weather::Calm => {}
            Weather::Rollout => self.roll()?,
            Weather::Kill => self.kill()?,
            Weather::Freeze => self.freeze()?,
        }
        self.entries()
            .try_for_each(|pod| self.world.wait_until(|world| accounts::check(world, pod)))?;
        for pod in self.entries().filter(|_| is_quiet) {
            accounts::check_errors(self.world, pod, &mut self.dice)?;
        }
        Ok(())
    }

    /// The pods that are no victims.
    fn entries(&self) -> Range<usize> {
        self.shape.victims..self.shape.pods
    }

    fn roll(&mut self) -> Checked {
        self.round(Weather::Rollout, |world| {
            world.kernel.terminate(world.pods[0].node)
        })?;
        self.rounds_until(|world| !world.is_running(0))?;
        self.world.start(0, self.program);
        self.rounds_until(|world| world.is_ready(0))
    }

    fn rounds_until(&mut self, holds: fn(&mut World) -> bool) -> Checked {
        let began = self.world.kernel.now();
        loop {
            let is_last = holds(self.world);
            self.round(Weather::Rollout, |_| {})?;
            match self.world.kernel.now() - began {
                _ if is_last => return Ok(()),
                GUARD.. => return Err("the rollout does not end".into()),
                so_far => self.world.pause(self.dice.time(so_far / 2)),
            }
        }
    }

    fn kill(&mut self) -> Checked {
        let victims = 0..self.shape.victims;
        self.round(Weather::Kill, |world| {
            victims.for_each(|pod| world.kernel.kill(world.pods[pod].node))
        })?;
        for _ in 0..3 {
            self.round(Weather::Kill, |_| {})?;
            self.world.pause(self.dice.time(SECOND));
        }
        (0..self.shape.victims).for_each(|pod| self.world.start(pod, self.program));
        self.round(Weather::Kill, |_| {})
    }

    fn freeze(&mut self) -> Checked {
        let victims = self.shape.victims;
        for is_frozen in [true, false, true, false] {
            self.round(Weather::Freeze, |world| {
                (0..victims)
                    .for_each(|pod| world.kernel.set_frozen(world.pods[pod].node, is_frozen))
            })?;
            self.world.pause(self.dice.time(SECOND));
        }
        Ok(())
    }

    /// Runs some scenes at once, with an event in their midst, and checks their laws.
    fn round(&mut self, weather: Weather, event: impl FnOnce(&mut World)) -> Checked {
        let pods = self.dice.some(
            if self.shape.has_scarce_buffers { 2 } else { 4 },
            &Vec::from_iter(self.entries()),
        );
        let count = if weather.is_fault() {
            8
        } else {
            1 + self.dice.below(5)
        };
        let scenes = Vec::from_iter((0..count).map(|_| self.scene(weather, &pods)));
        let mut clients: Vec<Client> = scenes.iter().flat_map(|it| it.0.clone()).collect();
        for client in clients.iter_mut().filter(|_| self.shape.has_scarce_buffers) {
            client
                .requests
                .retain(|it| !it.rows.iter().any(|row| LISTINGS.contains(&&**row)));
        }
        let hogs = self.crowd(pods[0]);
        // The buffers fill before the first requests, or among them.
        self.world.pause(self.dice.pick(&[0, 5, 5]) * MILLISECOND);
        self.world.connect(&mut clients);
        let latest = self.dice.pick(&[3, 6, 15]) * MILLISECOND;
        self.world.serve_for(&mut clients, self.dice.time(latest));
        event(self.world);
        self.world
            .serve_for(&mut clients, self.dice.time(60 * MILLISECOND));
        hogs.into_iter().for_each(|it| self.world.kernel.close(it));
        self.world.finish(&mut clients)?;

        self.world.keeps_quorums = self.shape.victims < 2;
        let mut unchecked = &clients[..];
        for (own, law) in scenes {
            law.check(
                unchecked.split_off(..own.len()).unwrap(),
                weather,
                self.world,
            )?;
        }
        for client in &clients {
            self.coverage.requests += client.replies.len();
            if !weather.is_fault() {
                laws::is_prompt(client)?;
                self.coverage.rows.extend(
                    client.requests[..client.replies.len()]
                        .iter()
                        .flat_map(|it| it.rows.clone()),
                );
            }
        }
        Ok(())
    }

    fn scene(&mut self, weather: Weather, pods: &[usize]) -> Scene {
        let (dice, single_node) = (&mut self.dice, self.shape.pods);
        let (name, pod) = (format!("k{:08x}.", dice.below(1 << 32)), dice.pick(pods));
        let releases = match self.first_program == self.program {
            true => Releases::One,
            false => Releases::Two,
        };
        match dice.below(if weather.is_fault() { 6 } else { 11 }) {
            0 if dice.one_in(2) => tags::scene(dice, &name, pods),
            0..4 => rivals::scene(dice, &name, pods),
            8 if matches!(releases, Releases::One) => moments::scene(dice, &name, pods),
            9 => locks::scene(dice, &name, pods),
            10 if matches!(releases, Releases::One) => {
                order::scene(dice, &name, pods, self.shape.has_scarce_buffers)
            }
            _ => serial::scene(dice, &name, pod, single_node, releases),
        }
    }

    /// May fill a quarter or half of a pod's buffers with requests that never end. Returns their sockets.
    fn crowd(&mut self, pod: usize) -> Vec<FileId> {
        // A node would skip one argument above the value limit, and not hold it.
        let bytes = SCARCE_BUFFER_BYTES / 256;
        let element = format!("${bytes}\r\n{}\r\n", "x".repeat(bytes));
        let request = format!("*20\r\n$5\r\nRPUSH\r\n$1\r\nk\r\n{}", element.repeat(15));
        let count = if self.shape.has_scarce_buffers {
            self.dice.pick(&[0, 4, 5, 6, 9])
        } else {
            0
        };
        self.world.pods[pod].abandoned += count;
        let kernel = &mut self.world.kernel;
        let sockets = (0..count).filter_map(|_| {
            let socket = kernel
                .dial(usize::MAX, address(pod, Protocol::Redis.port()), 1)
                .ok()?;
            kernel.send(socket, request.as_bytes()).ok().map(|_| socket)
        });
        sockets.collect()
    }
}
