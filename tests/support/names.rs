//! A name server of the test's own: it says what it is told to say, true or not, in time or not.
//!
//! Nodes ask the system's resolver, which asks whom `/etc/resolv.conf` names. This process and
//! its children see another such file, in a mount namespace that ends with them.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::ptr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

/// What the server says.
#[derive(Default)]
struct Names {
    addresses: BTreeMap<String, Ipv4Addr>,
    /// How long it takes to say it.
    late: Duration,
}

/// Has this process ask a name server at this address from now on. It must be alone in its
/// mount namespace.
pub fn ask(server: &str) -> Result<(), String> {
    let file = std::env::temp_dir().join(format!("resolv.conf.{}", std::process::id()));
    std::fs::write(
        &file,
        format!("nameserver {server}\noptions timeout:5 attempts:1\n"),
    )
    .map_err(|error| error.to_string())?;
    let mounted = mount(Path::new("/"), None, libc::MS_REC | libc::MS_PRIVATE)
        .and_then(|()| mount(Path::new("/etc/resolv.conf"), Some(&file), libc::MS_BIND));
    // What is mounted stays.
    let _ = std::fs::remove_file(&file);
    mounted.map_err(|error| format!("/etc/resolv.conf cannot be replaced: {error}"))
}

fn mount(on: &Path, source: Option<&Path>, flags: libc::c_ulong) -> io::Result<()> {
    let text = |path: &Path| CString::new(path.as_os_str().as_encoded_bytes()).expect("a path");
    let (on, source) = (text(on), source.map(text));
    let source = source
        .as_ref()
        .map_or(ptr::null(), |source| source.as_ptr());
    // SAFETY: the texts end with 0 and live until the call returns.
    match unsafe { libc::mount(source, on.as_ptr(), ptr::null(), flags, ptr::null()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Answers until the process ends.
pub struct NameServer(Arc<Mutex<Names>>);

impl NameServer {
    /// The one that listens on port 53. It knows no name yet.
    pub fn get() -> &'static Self {
        static SERVER: OnceLock<NameServer> = OnceLock::new();
        let server = SERVER.get_or_init(|| {
            let socket = UdpSocket::bind(("0.0.0.0", 53)).expect("the port is free");
            let server = Self(Arc::default());
            let names = Arc::clone(&server.0);
            std::thread::spawn(move || serve(&socket, &names));
            server
        });
        *server.0.lock().expect("the server runs") = Names::default();
        server
    }

    /// From now on this name leads there.
    pub fn set(&self, name: &str, address: &str) {
        let address = address.parse().expect("an address");
        let mut names = self.0.lock().expect("the server runs");
        names.addresses.insert(name.to_owned(), address);
    }

    /// From now on each answer takes so long.
    pub fn answer_late(&self, late: Duration) {
        self.0.lock().expect("the server runs").late = late;
    }
}

fn serve(socket: &UdpSocket, names: &Mutex<Names>) {
    let mut query = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut query) {
        let (answer, late) = {
            let names = names.lock().expect("no test panics with it");
            (answer(&query[..length], &names.addresses), names.late)
        };
        let socket = socket.try_clone().expect("descriptors are left");
        std::thread::spawn(move || {
            std::thread::sleep(late);
            // Who has given up needs no answer.
            let _ = answer.map(|answer| socket.send_to(&answer, from));
        });
    }
}

/// The answer to a query with one question (RFC 1035 section 4).
fn answer(query: &[u8], names: &BTreeMap<String, Ipv4Addr>) -> Option<Vec<u8>> {
    const HEADER: usize = 12;
    let mut labels = Vec::new();
    let mut at = HEADER;
    while let length @ 1.. = usize::from(*query.get(at)?) {
        let label = query.get(at + 1..at + 1 + length)?;
        labels.push(String::from_utf8_lossy(label).to_lowercase());
        at += 1 + length;
    }
    let question = query.get(HEADER..at + 5)?;
    let asks_for_ipv4 = question.ends_with(&[0, 1, 0, 1]);
    let found = names.get(&labels.join("."));
    let address = found.filter(|_| asks_for_ipv4);
    let mut answer = query[..2].to_vec();
    // A response to a recursive query, and whether the name exists.
    answer.extend([0x81, if found.is_some() { 0x80 } else { 0x83 }]);
    answer.extend([0, 1, 0, u8::from(address.is_some()), 0, 0, 0, 0]);
    answer.extend(question);
    if let Some(address) = address {
        // The name of the question; type A, class IN, to be cached for 30 s, 4 bytes.
        answer.extend([0xC0, HEADER as u8, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4]);
        answer.extend(address.octets());
    }
    Some(answer)
}
