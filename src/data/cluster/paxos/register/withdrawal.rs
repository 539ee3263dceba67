//! Gives back the promises and the place in line that an operation does not use.

use super::{Register, Role};
use crate::clock::Version;
use crate::cluster::env::OwnerSet;
use crate::cluster::message::PeerOp;
use crate::cluster::replica::Here;
use crate::cluster::replica::lines::in_line;
use crate::cluster::view::NodeIx;

impl Register {
    /// Sets the owners at which the ballot will be withdrawn: none, if an owner may have its write.
    pub fn set_promised(&mut self, owners: OwnerSet) {
        self.promised = owners;
    }

    /// Tells the owners that may have promised the ballot that nothing will be written under it.
    pub fn withdraw(&mut self, here: &mut Here<'_>, key: &[u8]) {
        let promised = std::mem::take(&mut self.promised);
        for (_, owner) in self.targets().among(promised) {
            let ballot = (self.ballot, here.env.origin_for(self.hash));
            here.tell(owner, self.hash, &PeerOp::Withdraw { key, ballot });
        }
    }

    /// The first owner, if this node may be in its line.
    pub fn line(&self) -> Option<NodeIx> {
        self.line
    }

    /// Gives up this node's place in the first owner's line, so that nobody waits for it.
    pub fn leave_line(&mut self, here: &mut Here<'_>, key: &[u8]) {
        if let Some(owner) = self.line.take() {
            let in_transaction = self.ask.role == Role::KeyOfTransaction;
            let ballot = (
                Version::ZERO,
                in_line(here.env.origin_for(self.hash), in_transaction),
            );
            here.tell(owner, self.hash, &PeerOp::Withdraw { key, ballot });
        }
    }
}
