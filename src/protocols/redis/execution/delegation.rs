//! Changes of a large collection that this node lacks. It sends an owner the request, and gets back
//! the patch and the reply. The cluster passes both on as bytes.
//!
//! ```text
//! request   its kind u8, whether RESP3 u8, the moment; then the kind's own fields
//! ```

use std::time::Duration;

use super::command::{Command, Table};
use crate::bytes::{Malformed, Reader, put_part};
use crate::clock::UnixMs;
use crate::redis::parser::{Args, ArgsBuffer};
use crate::redis::reply::{Error, Resp};
use crate::redis::time::Moment;
use crate::server::Calendar;
use crate::settings::{Multi, ScriptCpuLimit, Scripts};

/// What is delegated. The numbers are sent.
#[derive(Clone, Copy)]
pub enum Delegated {
    Command = 0,
    Script = 1,
    Group = 2,
    /// A group on several keys.
    Slot = 3,
}

/// What is sent unless scripts are off. Release 0.12.0 would keep a script to its first key for a 1.
const SCRIPTS_ON: u8 = 2;

/// Without this flag, release 0.12.0 would keep the request to the keys of one slot.
const SPANS_SLOTS: u8 = 2;

/// Begins a request. The owner runs it under this node's settings and clock.
pub fn begin(out: &mut Vec<u8>, kind: Delegated, resp: Resp, moment: &Moment) {
    out.extend([
        kind as u8,
        (resp == Resp::V3).into(),
        SCRIPTS_ON * u8::from(moment.scripts != Scripts::Off),
        u8::from(moment.has_looked)
            | SPANS_SLOTS
            | u8::from(moment.may_refer) << 2
            | u8::from(moment.may_ask) << 3,
    ]);
    let cpu_micros = match moment.script_cpu_limit {
        ScriptCpuLimit::Auto => u64::MAX,
        ScriptCpuLimit::Given(limit) => limit.as_micros() as u64,
    };
    let (wall, skew_ms) = (moment.calendar.shown(moment.now).0, moment.calendar.skew_ms);
    let numbers = [
        moment.now.0,
        wall.0,
        skew_ms as u64,
        moment.value_bytes_max,
        moment.collection_bytes_max,
        cpu_micros,
    ];
    out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
}

/// The inverse of [`begin`]. The kind is the number of a [`Delegated`].
pub fn read_beginning(reader: &mut Reader<'_>) -> Result<(u8, Resp, Moment), Malformed> {
    let [kind, is_resp3, scripts, flags] = reader.array()?;
    let (now, wall) = (UnixMs(reader.u64()?), UnixMs(reader.u64()?));
    let moment = Moment {
        now,
        calendar: Calendar::new(wall, now).with_skew(reader.u64()? as i64),
        value_bytes_max: reader.u64()?.min(u32::MAX.into()),
        collection_bytes_max: reader.u64()?,
        script_cpu_limit: match reader.u64()? {
            u64::MAX => ScriptCpuLimit::Auto,
            micros => ScriptCpuLimit::Given(Duration::from_micros(micros.clamp(1, 1_000_000))),
        },
        scripts: if scripts == 0 {
            Scripts::Off
        } else {
            Scripts::Auto
        },
        has_looked: flags & 1 != 0,
        may_refer: flags & 4 != 0,
        may_ask: flags & 8 != 0,
        multi: Multi::Atomic,
    };
    let resp = if is_resp3 == 0 { Resp::V2 } else { Resp::V3 };
    Ok((kind, resp, moment))
}

pub fn put_args(out: &mut Vec<u8>, args: Args<'_>) {
    out.extend((args.len() as u32).to_le_bytes());
    args.from(0).for_each(|argument| put_part(out, argument));
}

/// The inverse of [`put_args`].
pub fn read_args(reader: &mut Reader<'_>) -> Result<ArgsBuffer, Malformed> {
    let mut args = ArgsBuffer::default();
    for _ in 0..reader.u32()? {
        args.push(reader.part()?);
    }
    Ok(args)
}

/// [`read_args`], and the command that they name.
pub fn read_command(
    table: &Table,
    reader: &mut Reader<'_>,
) -> Result<(&'static Command, ArgsBuffer), Malformed> {
    let args = read_args(reader)?;
    let command = (table.find)(args.get().get(0)).map_err(|_| Malformed)?;
    command.check(args.get().len()).map_err(|_| Malformed)?;
    Ok((command, args))
}

/// The error for a report that is malformed.
pub fn unreadable() -> Error {
    Error::new("an owner's answer could not be read; nothing was changed")
}
