//! How every core learns which events the subscribers of all cores want, and which are turned on.
//!
//! A core sends its [`Notice`] to each process until that has the newest one, also to its own. A notice
//! holds until the next, or until its process is no member, so a stall loses no interest.

use std::collections::BTreeMap;

use super::Interests;
use crate::bytes::{Malformed, Reader};
use crate::clock::UnixMs;
use crate::cluster::membership::ProcessId;
use crate::cluster::pubsub::StreamId;
use crate::commands::EventFlags;

/// The flags of a `CONFIG SET`. The greatest choice holds; the default is none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Choice {
    version: u64,
    flags: EventFlags,
}

impl Choice {
    /// The choice that replaces this one.
    #[must_use]
    pub fn next(self, flags: EventFlags, now: UnixMs) -> Self {
        let version = now.0.max(self.version.saturating_add(1));
        Self { version, flags }
    }

    /// The flags in force on a node that has this `setting`.
    pub fn flags_or(self, setting: EventFlags) -> EventFlags {
        match self.version {
            0 => setting,
            _ => self.flags,
        }
    }

    pub fn write(self, out: &mut Vec<u8>) {
        out.extend(self.version.to_le_bytes());
        out.extend(self.flags.0.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (version, flags) = (reader.u64()?, EventFlags(reader.u16()?));
        Ok(Self { version, flags })
    }
}

/// What one core tells all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    from: StreamId,
    /// Counts its core's notices. There is nothing to tell of number 0.
    number: u64,
    choice: Choice,
    interests: Interests,
}

impl Notice {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.number.to_le_bytes().to_vec();
        self.from.write(&mut out);
        self.choice.write(&mut out);
        self.interests.write(&mut out);
        out
    }

    /// # Errors
    ///
    /// If `bytes` are no notice.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let reader = &mut Reader(bytes);
        let notice = Self {
            number: reader.u64()?,
            from: StreamId::read(reader)?,
            choice: Choice::read(reader)?,
            interests: Interests::read(reader)?,
        };
        reader.end().map(|()| notice)
    }
}

/// One core's own notice, who has it, and what it has heard of others.
#[derive(Debug)]
pub struct Listeners {
    own: Notice,
    told: BTreeMap<ProcessId, u64>,
    heard: BTreeMap<StreamId, (u64, Interests)>,
}

impl Listeners {
    pub fn new(core: StreamId) -> Self {
        Self {
            own: Notice {
                from: core,
                number: 0,
                choice: Choice::default(),
                interests: Interests::default(),
            },
            told: BTreeMap::new(),
            heard: BTreeMap::new(),
        }
    }

    /// Sets what this core's subscribers want, and a choice that a client has made or read.
    pub fn set_own(&mut self, interests: Interests, choice: Choice) {
        let own = &mut self.own;
        own.number += u64::from(own.interests != interests || own.choice < choice);
        (own.interests, own.choice) = (interests, own.choice.max(choice));
    }

    pub fn hear(&mut self, notice: &Notice) {
        let own = &mut self.own;
        // The first core of each node passes a choice on, so that it outlives the node that took it.
        own.number += u64::from(own.choice < notice.choice && own.from.core == 0);
        own.choice = own.choice.max(notice.choice);
        let (number, interests) = self.heard.entry(notice.from).or_default();
        if *number < notice.number {
            (*number, *interests) = (notice.number, notice.interests.clone());
        }
    }

    /// Forgets other processes. Returns whether one had sent a notice.
    pub fn retain(&mut self, is_member: impl Fn(ProcessId) -> bool) -> bool {
        let before = self.heard.len();
        self.told.retain(|&process, _| is_member(process));
        self.heard.retain(|from, _| is_member(from.process));
        self.heard.len() < before
    }

    pub fn is_behind(&self, process: ProcessId) -> bool {
        self.told.get(&process).copied().unwrap_or(0) < self.own.number
    }

    pub fn notice(&self) -> &Notice {
        &self.own
    }

    /// Records that all cores of a process have heard a notice.
    pub fn told(&mut self, process: ProcessId, notice: &Notice) {
        self.told.insert(process, notice.number);
    }

    pub fn choice(&self) -> Choice {
        self.own.choice
    }

    /// Those of all cores.
    pub fn interests(&self) -> Interests {
        let mut all = Interests::default();
        let heard = self.heard.values().filter(|(_, it)| !it.is_empty());
        heard.for_each(|(_, interests)| all.add(interests));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn core_of(process: u64) -> Listeners {
        let process = ProcessId(process);
        Listeners::new(StreamId { process, core: 0 })
    }

    fn sent(from: &Listeners) -> Notice {
        Notice::decode(&from.notice().encode()).unwrap()
    }

    #[test]
    fn a_late_notice_does_not_undo_a_newer_one() {
        let (mut sender, mut receiver) = (core_of(1), core_of(2));
        sender.set_own(
            Interests::default(),
            Choice::default().next(EventFlags(1), UnixMs(1)),
        );
        let late = sent(&sender);
        sender.set_own(Interests::everything(), Choice::default());
        receiver.hear(&sent(&sender));
        receiver.hear(&late);
        assert_eq!(receiver.interests(), Interests::everything());
        assert!(receiver.retain(|process| process != ProcessId(1)));
        assert!(receiver.interests().is_empty());
    }

    #[test]
    fn a_choice_is_passed_on_once_and_to_every_new_process() {
        let (mut sender, mut receiver) = (core_of(1), core_of(2));
        assert!(!receiver.is_behind(ProcessId(3)));
        sender.set_own(
            Interests::default(),
            Choice::default().next(EventFlags(1), UnixMs(1)),
        );
        receiver.hear(&sent(&sender));
        receiver.told(ProcessId(1), &sent(&receiver));
        receiver.hear(&sent(&sender));
        assert!(!receiver.is_behind(ProcessId(1)) && receiver.is_behind(ProcessId(3)));
        assert_eq!(sent(&receiver).choice, sender.choice());
    }
}
