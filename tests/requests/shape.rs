//! What a seed decides before its first request: the cluster, its settings, and what it goes through.

use crate::dice::Dice;
use crate::generate::VALUE_LIMIT;
use crate::kernel::{MICROSECOND, Noise};
use crate::laws::Weather;
use crate::world::Settings;

pub const SCARCE_BUFFER_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub pods: usize,
    pub weather: Weather,
    /// How many pods it hits. Two leave some keys without a quorum.
    pub victims: usize,
    pub placement: &'static str,
    pub has_scarce_buffers: bool,
    pub mailbox_depth: usize,
    pub noise: Noise,
}

impl Shape {
    /// Any eight seeds in a row have both sizes in each weather.
    pub fn of(seed: u64, dice: &mut Dice) -> Self {
        let weather = [
            Weather::Calm,
            Weather::Kill,
            Weather::Rollout,
            Weather::Freeze,
        ][seed as usize / 2 % 4];
        Self {
            pods: [6, 3][seed as usize % 2],
            weather,
            victims: 1 + usize::from(weather.is_fault() && seed % 16 < 8),
            placement: if seed % 7 < 3 { "slots" } else { "hash" },
            has_scarce_buffers: seed % 3 == 2,
            mailbox_depth: dice.pick(&[1024, 1024, 1024, 4]),
            noise: Noise {
                delay: dice.pick(&[50, 500, 500]) * MICROSECOND,
                late_packets: dice.pick(&[0, 2, 20]),
                cuts: dice.pick(&[10, 200]),
                preemptions: dice.pick(&[0, 3, 20]),
                stalls: dice.pick(&[0, 5, 40]),
            },
        }
    }

    pub fn settings(&self) -> Settings {
        let settings = [
            ("CORES", "2"),
            ("PIN_CORES", "false"),
            ("IO_DRIVER", "epoll"),
            ("MEMORY_LIMIT", "256MiB"),
            ("VALUE_LIMIT", &VALUE_LIMIT.to_string()),
            (
                "BUFFER_LIMIT",
                &(SCARCE_BUFFER_BYTES * if self.has_scarce_buffers { 1 } else { 16 }).to_string(),
            ),
            ("PLACEMENT", self.placement),
            // The last pod of three is cut off, and would otherwise serve no read.
            (
                "READ_CONSISTENCY",
                if self.pods - self.victims == 1 {
                    "ONE"
                } else {
                    ""
                },
            ),
            ("MAILBOX_DEPTH", &self.mailbox_depth.to_string()),
        ];
        settings
            .map(|(name, value)| (name, value.to_owned()))
            .into()
    }
}
