use super::*;
use crate::clock::Origin;
use crate::cluster::rng::Rng;
use crate::collections::pages::Base;
use crate::redis::parser::ArgsBuffer;
use crate::redis::table;
use crate::server::calendar::Calendar;
use crate::settings::{ScriptCpuLimit, Scripts};

const NOW: UnixMs = UnixMs(1_000_000);

fn draft_of(item: Option<&Made<'static>>) -> Draft<'static> {
    let moment = Moment {
        now: NOW,
        calendar: Calendar::new(NOW, NOW),
        value_bytes_max: 4 << 20,
        collection_bytes_max: 4 << 20,
        scripts: Scripts::Auto,
        script_cpu_limit: ScriptCpuLimit::Auto,
        has_looked: false,
        multi: crate::settings::Multi::Atomic,
        may_refer: false,
        may_ask: false,
    };
    let mut draft = Draft::new(None, moment, Resp::V3);
    draft.made = item.cloned();
    draft
}

fn run(draft: &mut Draft<'_>, line: &str) -> Result<Vec<u8>, Error> {
    let (mut args, mut reply) = (ArgsBuffer::default(), Vec::new());
    line.split(' ').for_each(|word| args.push(word.as_bytes()));
    draft.request(table::find(args.get().get(0))?, args.get(), &mut reply)?;
    Ok(reply)
}

/// In a template, `n` is a name, `v` a value, `i` an index and `s` a score.
const HASH: &str =
    "HSET n v n v n v,HSET n v,HDEL n n,HGET n,HLEN,HINCRBY n 1,HSETNX n v,HMGET n n,HGETALL";
const LIST: &str = "RPUSH v v v v,LPUSH n v v v,LPOP,RPOP 3,LSET i v,LINDEX i,LRANGE i i,LINSERT AFTER n v,LREM 2 n,LPOS n RANK -1";
const SET: &str =
    "SADD n n n,SADD n n n n n n n n n n n n n n n n n n,SREM n n,SISMEMBER n,SCARD,SSCAN 0";
const SORTED_SET: &str = "ZADD s n s n s n,ZADD s n s n,ZINCRBY s n,ZREM n,ZRANK n,ZCOUNT s s,ZPOPMAX 2,ZRANGE i i REV WITHSCORES";
/// These end a rope, or take much of it.
const RARE: &str = "LTRIM 30 -30,ZREMRANGEBYSCORE s s,LMOVE k LEFT RIGHT,EXPIRE 9,EXPIRE 9,PERSIST,TTL,TYPE,GET,APPEND v,\
    EXPIRE -1,PEXPIREAT 5,DEL,MEMORY USAGE,RENAME k,HLEN,SCARD";

fn request(templates: &str, rng: &mut Rng) -> String {
    let templates = Vec::from_iter(templates.split(','));
    let mut words = Vec::from_iter(templates[rng.below(templates.len())].split(' '));
    words.insert(if words[0] == "MEMORY" { 2 } else { 1 }, "k");
    let fill = |word: &str| match (word, rng.below(1000)) {
        ("n", number) => format!("{number:0>0$}", number % 250),
        ("v", 0) => "v".repeat(66_000),
        ("v", number) => "v".repeat(number % 300),
        ("i", number) => (number as i64 - 500).to_string(),
        ("o", number) => (number * 33 / 10).to_string(),
        ("b", number) => (number * 27).to_string(),
        ("s", number) => (number / 4).to_string(),
        _ => word.to_owned(),
    };
    Vec::from_iter(words.into_iter().map(fill)).join(" ")
}

#[test]
fn ropes_give_the_replies_and_bytes_of_flat_values() {
    for (seed, templates) in (1..=8).zip([HASH, LIST, SET, SORTED_SET].into_iter().cycle()) {
        let (mut rng, mut flat, mut on_ropes) = (Rng::new(seed), None, 0);
        let mut draft = draft_of(None);
        for _ in 0..1200 {
            let line = request(if rng.below(25) == 0 { RARE } else { templates }, &mut rng);
            draft.bytes_left = usize::MAX;
            if rng.below(50) == 0 {
                let failed = draft.as_script(|draft| run(draft, &line).and(Err(Error::syntax())));
                assert!(failed.is_err());
                continue;
            }
            // The first request of a draft finds no rope.
            let mut alone = draft_of(flat.as_ref());
            let replies = [&mut draft, &mut alone].map(|it| format!("{:?}", run(it, &line)));
            assert_eq!(replies[0], replies[1], "seed {seed}: {line}");
            flat = alone.finish();
            draft.catch_up();
            if let Some(Edited { rope, .. }) =
                draft.rope.as_deref().filter(|_| draft.present().is_some())
            {
                let value = flat.as_ref().and_then(|made| made.value.as_deref());
                assert!(value == Some(&rope.flatten()), "seed {seed}: {line}");
                on_ropes += 1;
            }
        }
        assert!(draft.finish() == flat, "seed {seed}");
        assert!(on_ropes > 400, "seed {seed}: {on_ropes}");
    }
}

#[test]
fn ten_thousand_commands_fit_on_the_largest_collections() {
    let kinds = [
        ("HSET", "N V", ["HSET k N V", "HGET k N"]),
        ("RPUSH", "NV", ["LPUSH k NV", "EXPIRE k 9"]),
        ("SADD", "NV", ["SADD k NV", "SREM k NV"]),
        ("ZADD", "N NV", ["ZADD k N NV", "ZINCRBY k 7777 NV"]),
    ];
    for (adds, element, commands) in kinds {
        let fill = |template: &str, number: usize| {
            let text = template.replace(" N", &format!(" {number}"));
            text.replace('V', &"v".repeat(190))
        };
        let elements = (0..20_000).map(|number| fill(&format!(" {element}"), number));
        let mut draft = draft_of(None);
        run(
            &mut draft,
            &format!("{adds} k{}", String::from_iter(elements)),
        )
        .unwrap();
        let mut draft = draft_of(draft.finish().as_ref());
        assert!(draft.flat_collection_bytes() > 3_800_000);
        for number in 0..10_000 {
            let line = fill(commands[number % 2], number / 2 * 7919 % 1000 * 21);
            let line = if adds == "RPUSH" {
                line.replace("vvvvv", "")
            } else {
                line
            };
            assert!(run(&mut draft, &line).is_ok(), "{number}: {line}");
        }
    }
}

#[test]
fn scans_of_a_rope_use_up_the_budget() {
    let mut draft = draft_of(None);
    run(
        &mut draft,
        &format!("RPUSH k{}", format!(" {:0>250}", 0).repeat(4000)),
    )
    .unwrap();
    let scans = (0..1000).take_while(|_| run(&mut draft, "LINSERT k AFTER none v").is_ok());
    assert!((100..200).contains(&scans.count()));
    assert!(draft.rope.is_some() && draft.is_exhausted());
}

#[test]
fn a_rope_cannot_outgrow_the_value_limit() {
    let mut draft = draft_of(None);
    let push = format!("RPUSH k {}", "v".repeat(60_000));
    let pushes = (0..100)
        .take_while(|_| run(&mut draft, &push).is_ok())
        .count();
    assert_eq!(pushes, (4 << 20) / 60_002);
    assert!(draft.rope.is_some() && !draft.is_exhausted());
}

/// Commands on a string. `o` is an offset of bytes, and `b` of bits.
const STRING: &str = "SETRANGE o n,SETRANGE o x,SETBIT b 1,SETBIT b 0,BITFIELD INCRBY i13 b 77,GETBIT b,GETRANGE o i,STRLEN,BITCOUNT o i,BITPOS 1 o,EXPIRE 9,PERSIST,TTL,GET,TYPE";
/// These end a patch.
const RARE_ON_STRING: &str = "APPEND n,GETEX EX 7,DEL,EXPIRE -1,SET v KEEPTTL,INCR,SADD n,RENAME k";

#[test]
fn patches_give_the_replies_and_bytes_of_flat_strings() {
    let (stored, mut patches) = (vec![b'.'; 3000], 0);
    let base = Base {
        stamp: (Version::ZERO.next(), Origin(1)),
        bytes: &stored,
        shared: None,
    };
    let flat = Made {
        value: Some(stored.clone().into()),
        ..Made::default()
    };
    let present = flat.present(base.stamp.0, NOW).unwrap();
    for seed in 1..=60 {
        let mut rng = Rng::new(seed);
        let mut drafts = [Some(base), None].map(|base| {
            Draft::new(
                Some(Present { base, ..present }),
                draft_of(None).moment,
                Resp::V3,
            )
        });
        for _ in 0..20 {
            let templates = if rng.below(30) == 0 {
                RARE_ON_STRING
            } else {
                STRING
            };
            let (line, fails) = (request(templates, &mut rng), rng.below(10) == 0);
            let replies = drafts.each_mut().map(|draft| match fails {
                true => draft
                    .as_script(|it| run(it, &line).and(Err(Error::syntax())))
                    .map(|()| Vec::new()),
                false => run(draft, &line),
            });
            assert!(replies[0] == replies[1], "seed {seed}: {line}");
        }
        let [patched, whole] = drafts.map(|draft| {
            patches += usize::from(draft.made.as_ref().is_some_and(Made::is_string_patch));
            let present = draft.present()?;
            Some((
                present.string().map(|it| it.whole().into_owned()),
                present.expires_at,
            ))
        });
        assert!(patched == whole, "seed {seed}");
    }
    assert!((20..60).contains(&patches), "{patches}");
}

#[test]
fn ten_thousand_bits_fit_on_the_largest_string() {
    let stored = vec![0; 4 << 20];
    let base = Base {
        stamp: (Version::ZERO.next(), Origin(1)),
        bytes: &stored,
        shared: None,
    };
    let present = Present {
        version: base.stamp.0,
        origin: None,
        value: &stored,
        rope: None,
        base: Some(base),
        attributes: Attributes::NONE,
        expires_at: None,
    };
    let mut draft = Draft::new(Some(present), draft_of(None).moment, Resp::V3);
    for number in 0..10_000 {
        let line = format!("SETBIT k {} 1", number * 3001);
        assert_eq!(run(&mut draft, &line).unwrap(), b":0\r\n");
    }
    assert_eq!(run(&mut draft, "BITCOUNT k").unwrap(), b":10000\r\n");
}
