//! HyperLogLogs, which any client can store as a string.
//!
//! * What is accepted can be counted, and means the same once it is written again.
//! * An element that was added is known, with and without parsing.

use hypercache::redis::hyperloglog::HyperLogLog;

const DENSE_BYTES: usize = 12_288;

/// Takes the bytes as a value, as the runs of a sparse one, and repeated as the registers of a dense one.
pub fn law(bytes: &[u8]) {
    let registers = Vec::from_iter(bytes.iter().copied().cycle().take(DENSE_BYTES));
    check(bytes);
    check(&[b"HYLL\x01", &[0; 11][..], bytes].concat());
    check(&[b"HYLL\x00", &[0; 11][..], &registers].concat());
}

fn check(value: &[u8]) {
    let element = &value[value.len().saturating_sub(11)..];
    let edited = HyperLogLog::add_to(value, [element].into_iter());
    let Ok(mut counter) = HyperLogLog::parse(value) else {
        return assert!(edited.is_err());
    };
    assert!(counter.count() >= 0);
    assert_eq!(HyperLogLog::count_of(value), Ok(counter.count()));
    let edited = edited.expect("it is well formed");
    assert_eq!(edited.is_some(), counter.add(element));
    assert_eq!(
        HyperLogLog::parse(edited.as_deref().unwrap_or(value)).as_ref(),
        Ok(&counter)
    );
    let mut again = HyperLogLog::parse(&counter.encode()).expect("it reads what it has written");
    assert!(!again.add(element) && again == counter);
}
