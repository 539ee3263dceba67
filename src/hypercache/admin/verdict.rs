//! The rules for the cluster's verdict. Pure.
//!
//! The dashboard and `hypercache status` only put a verdict into their own words. The dashboard
//! gets it in `/cluster/stats`. The command calls [`Verdict::of`], because nodes of earlier releases
//! send none.

use serde::Serialize;

use super::status::{Member, Status};

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Health {
    Healthy,
    Rebalancing,
    Draining,
    /// It serves clients, but with less than its full redundancy.
    Degraded,
    /// The node that was asked has no cluster yet.
    Joining,
    /// Quorum requests fail, or soon will.
    Critical,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "cause", rename_all = "snake_case")]
pub enum Cause<'s> {
    Joining,
    Fenced,
    NoQuorum,
    MajorityLost,
    /// A member whose [condition](Member::condition) is not `alive`.
    Member {
        id: &'s str,
        condition: &'s str,
    },
    Rebalancing,
}

#[derive(Debug, Serialize)]
pub struct Reason<'s> {
    #[serde(flatten)]
    pub cause: Cause<'s>,
    /// What the verdict would be for this reason alone.
    pub health: Health,
}

#[derive(Debug, Serialize)]
pub struct Verdict<'s> {
    pub health: Health,
    pub reasons: Vec<Reason<'s>>,
}

impl<'s> Verdict<'s> {
    pub fn of(status: &'s Status) -> Self {
        let when = |holds: bool, cause, health| holds.then_some(Reason { cause, health });
        // A node without a cluster has lost nothing.
        let critical = |holds, cause| when(holds && !status.joining, cause, Health::Critical);
        let blocking = [
            when(status.joining, Cause::Joining, Health::Joining),
            critical(status.fenced, Cause::Fenced),
            critical(status.partitions_without_quorum > 0, Cause::NoQuorum),
            critical(status.majority_lost, Cause::MajorityLost),
        ];
        let members = status.members.iter().map(reason_of);
        let moving = when(status.rebalancing, Cause::Rebalancing, Health::Rebalancing);
        let reasons = Vec::from_iter(
            blocking
                .into_iter()
                .chain(members)
                .chain([moving])
                .flatten(),
        );
        let worst = reasons.iter().map(|reason| reason.health).max();
        let health = worst.unwrap_or(Health::Healthy);
        Self { health, reasons }
    }
}

fn reason_of(member: &Member) -> Option<Reason<'_>> {
    let (id, condition) = (&*member.id, member.condition());
    let health = match condition {
        "alive" => return None,
        "bootstrapping" => Health::Rebalancing,
        "draining" => Health::Draining,
        // It has left as planned.
        "dead" if member.draining => Health::Draining,
        _ => Health::Degraded,
    };
    let cause = Cause::Member { id, condition };
    Some(Reason { cause, health })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn health(collected: &Value) -> Health {
        Verdict::of(&Status::of(collected).unwrap()).health
    }

    #[test]
    fn a_member_weighs_by_its_condition() {
        let unready = |why| json!({"report": {"unready": why}});
        for (mut member, expected) in [
            (json!({"reporting": "unsupported"}), Health::Healthy),
            (unready("bootstrapping"), Health::Rebalancing),
            (
                json!({"report": {"stats": {"bootstrapping": true}}}),
                Health::Rebalancing,
            ),
            (json!({"draining": true}), Health::Draining),
            (json!({"draining": true, "state": "dead"}), Health::Draining),
            (
                json!({"draining": true, "state": "suspect"}),
                Health::Degraded,
            ),
            (json!({"state": "dead"}), Health::Degraded),
            (json!({"reporting": "late"}), Health::Degraded),
            (unready("incompatible peer"), Health::Degraded),
        ] {
            member["state"] = member["state"].as_str().unwrap_or("alive").into();
            assert_eq!(health(&json!({"members": [member]})), expected, "{member}");
        }
    }

    #[test]
    fn the_worst_reason_decides() {
        for (mut cluster, expected) in [
            (json!({"rebalancing": true}), Health::Degraded),
            (json!({"joining": true, "fenced": true}), Health::Joining),
            (json!({"fenced": true}), Health::Critical),
            (json!({"majority_lost": true}), Health::Critical),
            (json!({"partitions_without_quorum": 1}), Health::Critical),
        ] {
            cluster["members"] = json!([{"state": "dead"}]);
            assert_eq!(health(&cluster), expected, "{cluster}");
        }
    }
}
