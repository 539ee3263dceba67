//! Reads the keys of an array reply, such as that of MGET, in steps.

use crate::cluster::Coordinator;
use crate::commands::{Action, Command as KeyCommand, Consistency};
use crate::hash::KeyHash;
use crate::keyspace::keys;
use crate::namespace::Namespace;
use crate::redis::parser::{Args, OwnedArgs};
use crate::redis::render::RedisFormat;
use crate::redis::reply::push_null;
use crate::server::{Context, Pipeline};
use crate::store::PREFETCHED_MAX;
use crate::{execute, expect};
use std::borrow::Cow;

/// How the keys of an array reply are read.
#[derive(Debug)]
pub struct Reads {
    pub database: Namespace,
    pub format: RedisFormat,
    pub consistency: Consistency,
}

impl Reads {
    #[inline]
    pub fn run(
        &self,
        keys: Args<'_>,
        cluster: &mut Coordinator,
        pipeline: &mut Pipeline<RedisFormat>,
        context: &Context<'_>,
    ) {
        let mut keys = keys.from(0);
        loop {
            let mut hashes = [KeyHash(0); PREFETCHED_MAX];
            let mut ahead: [Cow<'_, [u8]>; PREFETCHED_MAX] = [const { Cow::Borrowed(&[]) }; _];
            let mut count = 0;
            for key in keys.by_ref().take(PREFETCHED_MAX) {
                // No stored key is empty, so that marks one that cannot exist.
                ahead[count] = keys::stored(&self.database, key).unwrap_or_default();
                hashes[count] = KeyHash::of(&ahead[count]);
                count += 1;
            }
            if count == 0 {
                return;
            }
            let mut sorted = hashes;
            expect(&mut sorted[..count], cluster, pipeline.schedule());
            for (&hash, key) in hashes[..count].iter().zip(&ahead) {
                pipeline.note_joint_key(hash, key);
                if key.is_empty() {
                    push_null(&mut pipeline.responses.bytes, self.format.resp);
                    continue;
                }
                let command = KeyCommand {
                    hash,
                    key,
                    action: Action::Get,
                    consistency: self.consistency,
                };
                execute(&command, self.format, cluster, pipeline, context);
            }
        }
    }
}

/// The keys that an array reply still lacks. The replies are written between two steps.
#[derive(Debug)]
pub struct ArrayRest {
    pub reads: Reads,
    pub keys: OwnedArgs,
    pub next: usize,
}

impl ArrayRest {
    /// Memory use in bytes.
    pub fn held(&self) -> usize {
        self.keys.held()
    }

    /// Reads the next keys. Returns whether any remain.
    pub fn step(
        &mut self,
        cluster: &mut Coordinator,
        pipeline: &mut Pipeline<RedisFormat>,
        context: &Context<'_>,
    ) -> bool {
        let keys = self
            .keys
            .get()
            .without(self.next)
            .first(context.settings.batch_limit);
        self.reads.run(keys, cluster, pipeline, context);
        self.next += keys.len();
        self.next < self.keys.get().len()
    }
}
