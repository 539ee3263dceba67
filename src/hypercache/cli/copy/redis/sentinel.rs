//! Follows a Sentinel to the primary that it watches.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use super::command;
use super::connection::{Address, Dialer};
use super::session::Session;
use crate::cli::failure::Failure;
use crate::cli::output::printable;

/// The name in a URL such as `redis://host:26379?master_name=shop`.
pub fn name_in(url: &str) -> Option<Vec<u8>> {
    let (_, query) = url.split('#').next()?.split_once('?')?;
    let name = (query.split('&')).find_map(|it| it.strip_prefix("master_name="))?;
    Some(percent_decode_str(name).collect())
}

/// Without a name, the Sentinel must watch only one.
pub fn primary(
    sentinel: &mut Session,
    dialer: &Dialer,
    name: Option<Vec<u8>>,
) -> Result<Address, Failure> {
    let name = name.map_or_else(|| only_name(sentinel, dialer), Ok)?;
    let mut request = command("SENTINEL GET-MASTER-ADDR-BY-NAME");
    request.arg(&name[..]);
    let reply = sentinel.ask(dialer, request)?;
    match redis::from_redis_value_ref::<Option<(String, u16)>>(&reply) {
        Ok(Some((host, port))) => Ok(sentinel.address.announced(&host, port)),
        Ok(None) => Err(Failure::Usage(format!(
            "the Sentinel at {} watches no primary named {}",
            sentinel.address,
            printable(&name)
        ))),
        Err(_) => Err(sentinel.address.unexpected(&reply)),
    }
}

fn only_name(sentinel: &mut Session, dialer: &Dialer) -> Result<Vec<u8>, Failure> {
    let reply = sentinel.ask(dialer, command("SENTINEL MASTERS"))?;
    let primaries: Vec<BTreeMap<String, Vec<u8>>> =
        redis::from_redis_value_ref(&reply).map_err(|_| sentinel.address.unexpected(&reply))?;
    let mut names = Vec::from_iter(primaries.into_iter().filter_map(|mut it| it.remove("name")));
    names.sort_unstable();
    let address = &sentinel.address;
    match &names[..] {
        [name] => Ok(name.clone()),
        [] => Err(Failure::Failed(format!(
            "the Sentinel at {address} watches no primary"
        ))),
        _ => Err(Failure::Usage(format!(
            "the Sentinel at {address} watches several primaries: {}; end its URL with ?master_name=NAME",
            printable(&names.join(&b", "[..]))
        ))),
    }
}
