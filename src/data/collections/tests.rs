use proptest::prelude::*;

use super::*;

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
        for (name, located) in names.clone().zip(hash.locate(names.clone())) {
            let first = names.clone().position(|other| other == name).unwrap();
            prop_assert_eq!(hash.find(name).unwrap().at, hash.get(first).unwrap().at);
            prop_assert_eq!((located.first, located.element.unwrap().name), (first, name));
        }
    }

    #[test]
    fn edits_agree_with_a_vector(pairs in pairs(), added in pairs(), removed: u64, place in 0..40_usize) {
        let value = encode(&pairs).unwrap();
        let hash = Collection::parse(Kind::Hash, &value).unwrap();
        let (mut editor, place) = (Editor::new(hash), place.min(pairs.len()));
        let is_kept = |index: usize| removed >> index & 1 == 0;
        hash.iter().rev().filter(|one| !is_kept(one.at.index)).for_each(|one| editor.remove(one));
        for (name, value) in &added {
            editor.insert(hash.split_at(place).0.end(), name, Value::Bytes(value));
        }
        let kept = |range: std::ops::Range<usize>| range.filter(|&index| is_kept(index)).map(|index| pairs[index].clone());
        let wanted: Pairs = kept(0..place).chain(added.clone()).chain(kept(place..pairs.len())).collect();
        let value = editor.finish().unwrap();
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
