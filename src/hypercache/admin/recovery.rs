//! `POST /cluster/recover?lost=a,b`: the survivors go on without a lost majority, or without awaited members.

use std::rc::Rc;

use serde_json::{Value, json};

use crate::cluster::membership::NotRecovered;
use crate::http::{Query, Status};
use crate::node::control::Control;
use crate::server::ApiError;
use crate::server::response::as_text;

/// Carries out the request, and returns the body of its response.
pub fn recover(control: &Rc<Control>, query: Option<&[u8]>) -> Result<Value, ApiError> {
    let lost = Query::first(query, b"lost").unwrap_or_default();
    let lost = as_text(&lost);
    let lost = Vec::from_iter(lost.split(',').map(str::trim).filter(|id| !id.is_empty()));
    control.recover(&lost).map_err(refused)?;
    let view = control.view();
    Ok(json!({
        "recovered": true,
        "removed": lost,
        "owners": Vec::from_iter(view.roster()),
        "epoch": view.epoch(),
    }))
}

fn refused(why: NotRecovered) -> ApiError {
    let message = why.to_string();
    match why {
        NotRecovered::Joining | NotRecovered::NoFounder | NotRecovered::Draining => {
            ApiError::unavailable(message)
        }
        NotRecovered::HasMajority | NotRecovered::WrongMembers(_) => {
            ApiError::new(Status::Conflict, "CONFLICT", message)
        }
    }
}
