//! Gives back the promises and the places in line that a change does not use.

use super::state::{ChangeWork, Key, Transaction};
use crate::clock::Version;
use crate::cluster::env::{Call, Lane, OwnerSet, Stamp};
use crate::cluster::message::PeerOp;
use crate::cluster::replica::Here;
use crate::cluster::replica::lines::in_line;
use crate::cluster::view::NodeIx;
use crate::commands::Command;

impl ChangeWork {
    /// Tells the owners that may have promised the ballot that nothing will be written under it.
    pub(super) fn withdraw(&mut self, here: &mut Here<'_>, command: &Command<'_>) {
        let promised = std::mem::take(&mut self.ballot.promised);
        if let Some(transaction) = &mut self.transaction {
            transaction.withdraw(here);
        }
        for (_, owner) in self.survey.targets.among(promised) {
            send_withdrawal(
                here,
                command,
                owner,
                (self.ballot.version, here.env.local.origin()),
            );
        }
    }

    /// Gives up this node's place in the first owner's line, so that nobody waits for it.
    pub(super) fn leave_line(&mut self, here: &mut Here<'_>, command: &Command<'_>) {
        if let Some(transaction) = &mut self.transaction {
            transaction.leave_lines(here);
        }
        if let Some(owner) = self.op.line.take() {
            let waiting = in_line(here.env.local.origin(), self.op.in_transaction);
            send_withdrawal(here, command, owner, (Version::ZERO, waiting));
        }
    }
}

impl Transaction {
    /// Withdraws the promises that are not used.
    pub(super) fn withdraw(&mut self, here: &mut Here<'_>) {
        for Key { name, work, .. } in &mut self.key_set.keys {
            work.withdraw(here, &Key::command(name, work.hash, false));
        }
    }

    /// Gives up the places in the lines of keys whose first owner has refused them.
    pub(super) fn leave_lines(&mut self, here: &mut Here<'_>) {
        for Key { name, work, .. } in &mut self.key_set.keys {
            work.leave_line(here, &Key::command(name, work.hash, false));
        }
    }

    /// An owner may have the record, so the keys must go on awaiting it. If it only repeats an earlier
    /// record, they await that one.
    pub(super) fn keep_promises(&mut self) {
        if self.renewals.is_none() {
            self.set_promised(OwnerSet::NONE);
        }
    }

    /// Sets the owners at which unused promises of the keys will be withdrawn.
    pub(super) fn set_promised(&mut self, owners: OwnerSet) {
        for key in &mut self.key_set.keys {
            key.work.ballot.promised = owners;
        }
    }
}

fn send_withdrawal(here: &mut Here<'_>, command: &Command<'_>, owner: NodeIx, ballot: Stamp) {
    let key = command.key;
    if owner == here.env.view.me() {
        here.replica.take_withdrawal(command.hash, ballot);
    } else {
        here.env.push(
            owner,
            Lane::Data,
            Call::Repair,
            &PeerOp::Withdraw { key, ballot },
        );
    }
}
