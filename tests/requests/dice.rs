//! All choices of a run, from its seed.

use hypercache_data::cluster::rng::Rng;

use crate::kernel::Time;

#[derive(Clone)]
pub struct Dice(Rng);

impl Dice {
    pub fn new(seed: u64) -> Self {
        Self(Rng::new(seed))
    }

    /// Dice whose use changes no later choice of these.
    pub fn fork(&mut self) -> Self {
        Self::new(self.0.next_u64())
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.0.below(bound)
    }

    pub fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub fn permille(&mut self, share: usize) -> bool {
        self.below(1000) < share
    }

    pub fn time(&mut self, longest: Time) -> Time {
        self.below(longest as usize) as Time
    }

    pub fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// One to `most` choices. A few kinds of request at a time meet each other more often than all at once would.
    pub fn some<T: Clone>(&mut self, most: usize, choices: &[T]) -> Vec<T> {
        (0..=self.below(most)).map(|_| self.pick(choices)).collect()
    }

    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        self.0.shuffle(items);
    }
}
