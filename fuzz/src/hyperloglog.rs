//! HyperLogLogs, which any client can store as a string.
//!
//! * What is accepted can be counted, and means the same once it is written again.
//! * An element that was added is known, with and without parsing.

use hypercache::clients::redis::hyperloglog::HyperLogLog;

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
    let is_known = HyperLogLog::is_dense_with(value, [element].into_iter());
    let Ok(mut counter) = HyperLogLog::parse(value) else {
        return assert!(!is_known);
    };
    assert!(counter.count() >= 0);
    assert!(!(counter.add(element) && is_known));
    let mut again = HyperLogLog::parse(&counter.encode()).expect("it reads what it has written");
    assert!(!again.add(element) && again == counter);
}
