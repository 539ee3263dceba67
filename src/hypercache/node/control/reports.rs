//! Passes requests for reports to the management listener, which makes them, or to another member.

use std::cell::OnceCell;
use std::pin::Pin;
use std::rc::Rc;

use serde_json::Value;

use super::Control;
use crate::cluster::view::Node;
use crate::node::core::address_of;
use crate::node::figures::Topic;
use crate::peers::receiver::query_for;
use crate::runtime::{self, oneshot};

/// A report in the making. `None` if the cores are too busy for it.
type Report = Pin<Box<dyn Future<Output = Option<Value>>>>;

pub(super) type Reporter = OnceCell<Box<dyn Fn(Topic) -> Report>>;

impl Control {
    /// Sets who makes the reports. Only the first call counts.
    pub fn report_with(&self, make: impl Fn(Topic) -> Report + 'static) {
        let _ = self.reporter.set(Box::new(make));
    }

    pub async fn report(&self, topic: Topic) -> Option<Value> {
        self.reporter.get()?(topic).await
    }

    pub async fn ask_peer(&self, node: &Node, topic: Topic) -> Option<Value> {
        let mut call = self.report_calls.begin(&address_of(node));
        let query = query_for(&node.id, &node.peer_address);
        let target = format!("{}?{query}", topic.path());
        let body = call.send("GET", &target, &[]).await;
        call.end();
        serde_json::from_slice(&body.ok()?).ok()
    }

    pub(super) fn report_to_peer(self: &Rc<Self>, topic: Topic, reply: oneshot::Sender<Vec<u8>>) {
        let control = Rc::clone(self);
        runtime::spawn(async move {
            if let Some(report) = control.report(topic).await {
                let _ = reply.send(report.to_string().into_bytes());
            }
        });
    }
}
