//! Carries out an operator's request to go on without a lost majority, or without awaited members.

use std::rc::Rc;
use std::sync::Arc;

use super::Control;
use crate::cluster::membership::{Awaited, NotRecovered};

impl Control {
    pub fn awaited(&self) -> Awaited {
        self.membership.borrow().awaited().clone()
    }

    pub fn missing_founders(&self) -> Vec<Arc<str>> {
        self.membership.borrow().missing_founders()
    }

    /// The owners that are dead or have left, in id order.
    pub fn unreachable_owners(&self) -> Vec<Arc<str>> {
        self.membership.borrow().unreachable_owners()
    }

    /// Removes the `lost` members and makes the others a cluster. The view shows the result.
    pub fn recover(self: &Rc<Self>, lost: &[&str]) -> Result<(), NotRecovered> {
        self.drive(|membership, now, rng| membership.recover(now, rng, lost))?;
        tracing::warn!(
            lost = lost.join(","),
            "recovery requested: continuing without the lost members"
        );
        self.renew_view();
        self.follow_membership();
        Ok(())
    }
}
