use std::collections::BTreeSet;

use proptest::prelude::*;

use super::patch::Head;
use super::*;
use crate::hash::splitmix64;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn encode(pairs: &Pairs) -> Option<Vec<u8>> {
    let elements = pairs
        .iter()
        .map(|(name, value)| (&name[..], Value::Bytes(value)));
    Editor::build(Kind::Hash, elements)
}

fn decode<'a>(elements: impl Iterator<Item = Element<'a>>) -> Pairs {
    let pair = |element: Element<'_>| (element.name.to_vec(), element.value.to_vec());
    elements.map(pair).collect()
}

/// Names that repeat, and values whose lengths need one, two and four bytes.
fn pairs() -> impl Strategy<Value = Pairs> {
    let length = prop_oneof![30 => 0..4_usize, 2 => 255..257_usize, 1 => 65_535..65_537_usize];
    let pair = (prop::collection::vec(0..3_u8, 0..6), length);
    prop::collection::vec(pair.prop_map(|(name, bytes)| (name, vec![7; bytes])), 1..40)
}

#[test]
fn the_stored_form_never_changes() {
    let members = [("a", -1.0), ("bc", 0.0), ("d", 0.5), ("", 128.0)];
    let members = members.map(|(name, score)| (name.as_bytes(), Value::score(score)));
    assert_eq!(
        Editor::build(Kind::SortedSet, members).unwrap(),
        b"\x10\x01\x01\x02\x00\x01\x08\x00\x02a\xffbcd\0\0\0\0\0\0\xe0\x3f\x80\x00"
    );
    let long = Editor::build(Kind::List, [(&[b'x'; 256][..], Value::None); 32]).unwrap();
    assert_eq!(long[..6], [0x81, 0x01, 0, 1, 0, 1]);
}

#[test]
fn repeated_names_and_unordered_scores_are_inconsistent() {
    let is_consistent = |members: &[(&str, f64)]| {
        let members = members
            .iter()
            .map(|(name, score)| (name.as_bytes(), Value::score(*score)));
        let value = Editor::build(Kind::SortedSet, members).unwrap();
        let parsed = Collection::parse(Kind::SortedSet, &value).unwrap();
        parsed.is_consistent()
    };
    assert!(is_consistent(&[("b", 1.0), ("a", 2.0), ("c", 2.0)]));
    assert!(!is_consistent(&[("a", 1.0), ("a", 2.0)]));
    assert!(!is_consistent(&[("a", 2.0), ("b", 1.0)]));
    assert!(!is_consistent(&[("a", f64::NAN)]));
}

proptest! {
    #[test]
    fn every_way_to_read_agrees_with_a_vector(pairs in pairs(), start in 0..45_usize, end in 0..45_usize) {
        let value = encode(&pairs).unwrap();
        let hash = Collection::parse(Kind::Hash, &value).unwrap();
        prop_assert_eq!(&decode(hash.iter()), &pairs);
        let wanted: Pairs = pairs.iter().take(end).skip(start).rev().cloned().collect();
        prop_assert_eq!(decode(hash.slice(start..end).iter().rev()), wanted);
        prop_assert_eq!(hash.partition_point(|element| element.at.index < end), end.min(pairs.len()));
        let names = pairs.iter().map(|(name, _)| &name[..]);
        let finder = Finder::new(hash, pairs.len());
        for (name, mention) in names.clone().zip(first_mentions(pairs.len(), |it| &pairs[it].0)) {
            let first = names.clone().position(|other| other == name).unwrap();
            prop_assert_eq!(hash.find(name).unwrap().at, hash.get(first).unwrap().at);
            prop_assert_eq!((mention, finder.find(name).unwrap().at), (first, hash.get(first).unwrap().at));
        }
    }

    #[test]
    fn edits_agree_with_a_vector(pairs in pairs(), added in pairs(), removed: u64, is_rope: bool, place in 0..40_usize) {
        let value = encode(&pairs).unwrap();
        let hash = Collection::parse(Kind::Hash, &value).unwrap();
        let mut rope = Rope::of(Kind::Hash, &value).unwrap();
        let hash = if is_rope { rope.whole() } else { hash };
        let (mut editor, place) = (Editor::new(hash), place.min(pairs.len()));
        let is_kept = |index: usize| removed >> index & 1 == 0;
        hash.iter().rev().filter(|one| !is_kept(one.at.index)).for_each(|one| editor.remove(one));
        for (name, value) in &added {
            editor.insert(hash.split_at(place).0.end(), name, Value::Bytes(value));
        }
        let kept = |range: std::ops::Range<usize>| range.filter(|&index| is_kept(index)).map(|index| pairs[index].clone());
        let wanted: Pairs = kept(0..place).chain(added.clone()).chain(kept(place..pairs.len())).collect();
        let mut value = editor.finish().unwrap();
        if is_rope {
            prop_assert!(patch::fits(&value, pairs.len(), true));
            rope.apply(patch::steps(&value));
            value = rope.flatten();
        }
        prop_assert_eq!(decode(Collection::parse(Kind::Hash, &value).unwrap().iter()), wanted);
    }

    #[test]
    fn a_value_that_was_extended_or_cut_is_refused(pairs in pairs(), more in prop::collection::vec(any::<u8>(), 1..9)) {
        let value = encode(&pairs).unwrap();
        prop_assert!(Collection::parse(Kind::Hash, &[&value[..], &more].concat()).is_none());
        prop_assert!(Collection::parse(Kind::Hash, &value[..value.len() - 1]).is_none());
    }

    #[test]
    fn any_bytes_are_refused_or_read_whole(bytes in prop::collection::vec(prop_oneof![0..9_u8, any::<u8>()], 0..12)) {
        for parsed in Kind::ALL.into_iter().filter_map(|kind| Collection::parse(kind, &bytes)) {
            prop_assert_eq!((parsed.iter().count(), parsed.iter().rev().count()), (parsed.len(), parsed.len()));
            parsed.is_consistent();
        }
    }

    #[test]
    fn a_score_survives_storing_and_printing(
        score in prop_oneof![any::<f64>(), (any::<i64>(), 0..64_u32).prop_map(|(whole, by)| (whole >> by) as f64)],
    ) {
        prop_assert_eq!(Score::decode(Score::encode(score).bytes()), score);
        prop_assert_eq!(score::parse(score::text(score, &mut [0; 32])), Some(score));
    }
}

/// A hash whose fields are these numbers.
fn numbered(numbers: impl Iterator<Item = u16>) -> Option<Vec<u8>> {
    encode(&Vec::from_iter(numbers.map(|it| {
        (it.to_le_bytes().to_vec(), vec![7; usize::from(it % 5)])
    })))
}

fn remove_numbers(base: Collection<'_>, numbers: &[u16]) -> (usize, Option<Vec<u8>>) {
    let names = Vec::from_iter(numbers.iter().map(|it| it.to_le_bytes()));
    let mut editor = Editor::new(base);
    let count = editor.remove_named(names.iter().map(|it| &it[..]));
    (count, editor.finish())
}

proptest! {
    #[test]
    fn a_snapshot_keeps_its_elements_while_the_rope_changes(start in 0..20_000_usize, len in prop_oneof![1..200_usize, 1..20_000_usize]) {
        static FLAT: std::sync::LazyLock<Vec<u8>> = std::sync::LazyLock::new(|| numbered(0..20_000).unwrap());
        let mut rope = Rope::of(Kind::Hash, &FLAT).unwrap();
        let Collection::Rope(span) = rope.whole().slice(start..start + len) else { unreachable!() };
        let snapshot = span.snapshot();
        let (_, patch) = remove_numbers(rope.whole(), &[start as u16, (start + len / 2) as u16]);
        rope.apply(patch::steps(&patch.unwrap()));
        let wanted = Collection::parse(Kind::Hash, &FLAT).unwrap().slice(start..start + len);
        prop_assert!(snapshot.whole().iter().map(|it| it.name).eq(wanted.iter().map(|it| it.name)));
    }

    #[test]
    fn names_are_removed_once_in_any_order(runs in prop::collection::vec((0..520_u16, prop_oneof![1..4_u16, 1..300_u16]), 1..8)) {
        let numbers = Vec::from_iter(runs.into_iter().flat_map(|(start, len)| start..start + len));
        let removed = BTreeSet::from_iter(numbers.iter().copied().filter(|&it| it < 500));
        let wanted = (removed.len(), numbered((0..500).filter(|it| !removed.contains(it))));
        let flat = numbered(0..500).unwrap();
        prop_assert_eq!(&remove_numbers(Collection::parse(Kind::Hash, &flat).unwrap(), &numbers), &wanted);
        let mut rope = Rope::of(Kind::Hash, &flat).unwrap();
        let (count, patch) = remove_numbers(rope.whole(), &numbers);
        let left = patch.map(|patch| {
            assert!(patch::fits(&patch, 500, true));
            rope.apply(patch::steps(&patch));
            rope.flatten()
        });
        prop_assert_eq!((count, left), wanted);
    }
}

#[test]
fn removing_neighbours_makes_as_small_a_patch_as_removing_one() {
    let rope = Rope::of(Kind::Hash, &numbered(0..5000).unwrap()).unwrap();
    let bytes = |numbers: &[u16]| remove_numbers(rope.whole(), numbers).1.unwrap().len();
    assert_eq!(bytes(&Vec::from_iter(1..5000)), bytes(&[1]));
    assert_eq!(bytes(&Vec::from_iter((1..5000).rev())), bytes(&[1]));
}

/// One command's edits: a few, or very many; at an end, or anywhere.
fn edit(base: Collection<'_>, grows: bool, seed: u64, names: &[[u8; 8]]) -> Option<Vec<u8>> {
    static VALUES: [u8; 70_000] = [7; _];
    let mut draws = (0..).map(|draw| splitmix64(seed << 20 | draw) as usize);
    let mut below = |bound: usize| draws.next().unwrap() % bound.max(1);
    let (mut editor, len) = (Editor::new(base), base.len());
    let count = [1, 1, 3, 40, names.len()][below(5)];
    let place = [0, len, below(len)][below(3)];
    if grows {
        let is_scattered = below(2) == 0;
        for name in &names[..count] {
            let at = if is_scattered { below(len) } else { place };
            let bytes = if below(2000) == 0 {
                VALUES.len()
            } else {
                below(200)
            };
            editor.insert(
                base.split_at(at).0.end(),
                name,
                Value::Bytes(&VALUES[..bytes]),
            );
        }
    } else if below(2) == 0 {
        let start = place.min(len.saturating_sub(count)).max(1);
        editor.remove_all(base.slice(start..start + count));
    } else {
        for element in base.iter().skip(1).filter(|_| below(len) < count) {
            match element.at.index % 4 {
                0 => editor.put(Some(element), element.name, Value::Bytes(b"")),
                _ => editor.remove(element),
            }
        }
    }
    editor.finish()
}

#[test]
fn a_rope_and_its_clones_agree_with_flat_values() {
    let mut flat = encode(&vec![(b"first".to_vec(), Vec::new())]).unwrap();
    let (mut rope, mut snapshot) = (Rope::of(Kind::Hash, &flat).unwrap(), None);
    let mut largest = 0;
    for seed in 0..240_u64 {
        let names =
            Vec::from_iter((0..1000).map(|number: u64| (seed << 32 | number).to_le_bytes()));
        let (grows, old) = (seed < 80 || seed % 8 == 0, flat.clone());
        flat = edit(
            Collection::parse(Kind::Hash, &old).unwrap(),
            grows,
            seed,
            &names,
        )
        .unwrap();
        let patch = edit(rope.whole(), grows, seed, &names).unwrap();
        assert!(patch::fits(&patch, rope.whole().len(), true), "seed {seed}");
        assert_eq!(Head::of(&patch).unwrap().size, flat.len(), "seed {seed}");
        if seed % 3 == 0 {
            snapshot = (seed % 2 == 0).then(|| (rope.clone(), old));
        }
        rope.apply(patch::steps(&patch));
        largest = largest.max(rope.whole().len());
        for (rope, flat) in snapshot
            .iter()
            .map(|(rope, flat)| (rope, flat))
            .chain([(&rope, &flat)])
        {
            assert!(rope.flatten() == *flat, "seed {seed}");
            for element in Collection::parse(Kind::Hash, flat)
                .unwrap()
                .iter()
                .step_by(97)
            {
                assert_eq!(
                    rope.whole().find(element.name).unwrap().at,
                    element.at,
                    "seed {seed}"
                );
            }
        }
    }
    assert!(
        largest > 10_000 && rope.whole().len() < largest / 4,
        "{largest}, {}",
        rope.whole().len()
    );
}

#[test]
fn elements_grow_and_shrink_across_every_size_of_leaf() {
    static VALUES: [u8; 20_000] = [7; _];
    for size in [100, 1_000, 2_000, 16_000] {
        let mut pairs =
            Vec::from_iter((0..40_u8).map(|name| (vec![name], VALUES[..size].to_vec())));
        let mut rope = Rope::of(Kind::Hash, &encode(&pairs).unwrap()).unwrap();
        for step in 0..400 {
            let random = splitmix64(step) as usize;
            let (name, value) = &mut pairs[random % 40];
            *value = VALUES[..size * (92 + (random >> 8) % 16) / 100].to_vec();
            let mut editor = Editor::new(rope.whole());
            editor.put(rope.whole().find(name), name, Value::Bytes(value));
            let patch = editor.finish().unwrap();
            rope.apply(patch::steps(&patch));
            assert!(decode(rope.whole().iter()) == pairs, "{size}, step {step}");
            assert!(
                rope.charge() <= Rope::charge_max(Kind::Hash, rope.size(), 40),
                "{size}, step {step}"
            );
        }
    }
}

fn sorted(len: u64) -> (Vec<u8>, Rope) {
    let names = Vec::from_iter((0..len).map(u64::to_be_bytes));
    let members = names
        .iter()
        .zip(0..)
        .map(|(name, score)| (&name[..], Value::score(score.into())));
    let flat = Editor::build(Kind::SortedSet, members).unwrap();
    let rope = Rope::of(Kind::SortedSet, &flat).unwrap();
    (flat, rope)
}

#[test]
fn a_rope_is_searched_by_score_within_any_slice() {
    let (_, rope) = sorted(50_000);
    for (start, end, score) in [
        (0, 50_000, 0),
        (0, 50_000, 31_999),
        (0, 50_000, 50_000),
        (20_001, 20_003, 5),
        (777, 41_000, 40_999),
        (777, 41_000, 45_000),
    ] {
        let before = rope
            .whole()
            .slice(start..end)
            .partition_point(|it| it.score() < score as f64);
        assert_eq!(before, score.clamp(start, end) - start);
    }
}

#[test]
fn ranges_of_hashes_select_the_same_names_in_both_forms() {
    let (flat, rope) = sorted(20_000);
    let mut total = 0;
    for step in 0..7 {
        let hashes = (step << 32) / 7..((step + 1) << 32) / 7;
        let [flat, rope] = [
            Collection::parse(Kind::SortedSet, &flat).unwrap(),
            rope.whole(),
        ]
        .map(|it| {
            BTreeSet::from_iter(
                it.with_hashes(hashes.clone())
                    .iter()
                    .map(|element| element.name),
            )
        });
        assert_eq!(flat, rope);
        total += rope.len();
    }
    assert_eq!(total, 20_000);
}

#[test]
fn the_pieces_of_a_rope_make_it_again() {
    let (flat, rope) = sorted(5_000);
    for bytes in [1, 100, 10_000] {
        let (first, mut left) = rope.piece(0, bytes);
        let mut copy = Rope::of(Kind::SortedSet, &first).unwrap();
        while left > 0 {
            let piece;
            (piece, left) = rope.piece(copy.whole().len(), bytes);
            assert!(piece.len() < 2 * bytes + 100 && copy.extend(&piece));
        }
        assert!(copy.flatten() == flat);
    }
}

#[test]
fn a_patch_that_is_cut_or_out_of_range_does_not_fit() {
    let (_, rope) = sorted(100);
    let mut editor = Editor::new(rope.whole());
    editor.remove_all(rope.whole().slice(90..100));
    editor.push(b"name", Value::score(1000.0));
    let patch = editor.finish().unwrap();
    assert!(patch::fits(&patch, 100, true));
    assert!(
        !patch::fits(&patch, 99, true)
            && !patch::fits(&patch, 101, true)
            && !patch::fits(&patch, 100, false)
    );
    assert!((0..patch.len()).all(|cut| !patch::fits(&patch[..cut], 100, true)));
}
