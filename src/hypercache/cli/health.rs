//! `hypercache health`: the health check of the image.

use serde_json::json;

use super::access::Access;
use super::arguments::Management;
use super::failure::{Answer, Failure};
use super::local::{self, Listener};
use super::output;

/// Every failure is the answer "no": Docker knows only the exit codes 0 and 1.
pub fn run(options: &Management, json: bool) -> Result<Answer, Failure> {
    let (is_healthy, state) = match ask(options) {
        Ok(answer) => answer,
        Err(failure) => (false, failure.to_string()),
    };
    // The exit code must not depend on whether anybody reads this.
    let _ = match json {
        true => output::json(&json!({"healthy": is_healthy, "state": state})),
        false => output::line(&output::printable(state.as_bytes())),
    };
    Ok(Answer::of(is_healthy))
}

fn ask(options: &Management) -> Result<(bool, String), Failure> {
    let access = Access::of(&options.connection)?;
    let server = local::server(options.url(), Listener::Health, &access)?;
    let response = server.get("/health")?;
    match response.status {
        200 | 503 => Ok((response.status == 200, response.message())),
        404 => Err(server.wrong_listener("management", 8081)),
        _ => Err(response.failure()),
    }
}
