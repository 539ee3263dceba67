//! The wire form of marks.

use super::*;
use crate::namespace::Namespace;
use crate::store::{Mark, Name, Tag};

fn name(number: u32) -> Name {
    Name::namespace(&Namespace::of_database(number))
}

#[test]
fn a_long_list_of_long_names_is_read_as_it_was_written() {
    let listed = (1..3_000_u64).map(|number| {
        let name = Name::of_bytes(format!("{number:0255}").as_bytes()).unwrap();
        let version = Version::new(number).unwrap();
        let until = UnixMs(number);
        (name, Mark { version, until })
    });
    let message = Message {
        marks_digest: 7,
        retired: UnixMs(8),
        newest: Version::MAX,
        marks: listed.chain([(name(0), Mark::default())]).collect(),
        ..ping(identity("a"), 1)
    };
    assert_eq!(Message::decode(&encoded(&message)), Ok(message));
}

#[test]
fn the_namespace_of_each_tag_travels_with_its_mark() {
    let marks = (0..1_000).map(|number| {
        let namespace = Namespace::of_database(number);
        let tag = Name::tag_in(&namespace, Tag::of(&namespace, b"t"));
        // Some fields have no tag at all.
        let name = if number < 700 { name(number) } else { tag };
        (name, Mark::default())
    });
    let sent = Message {
        marks: marks.collect(),
        ..ping(identity("a"), 1)
    };
    let namespaces = |message: &Message| {
        Vec::from_iter(message.marks.iter().map(|(name, _)| name.tag_namespace()))
    };
    let received = Message::decode(&encoded(&sent)).unwrap();
    assert_eq!(namespaces(&received), namespaces(&sent));
}
