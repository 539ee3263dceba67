//! Runs the requests of `hypercache copy`: scans, exports and imports.

use super::Core;
use super::http_service::Done;
use super::listing::Awaited;
use super::other_cores::ConnectionState;
use crate::clients::http::{HttpFormat, scan, transfer};
use crate::server::http::Form;
use crate::server::{Pipeline, ResponseWriter};
use crate::telemetry::latency::Operation;
use crate::telemetry::work::Work;

impl Core {
    pub(super) async fn scan_page(
        &self,
        state: &ConnectionState,
        request: &scan::Request,
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Done {
        let (started, now) = self.meter.now();
        let (scans, silent) = self
            .list_everywhere(state, &request.scan, Awaited::All)
            .await;
        let piece = self.meter.begin(Work::Jobs);
        self.with_context(now, |context| {
            let mut writer = ResponseWriter::new(&mut pipeline.responses, context, form);
            request.respond(scans, &silent, &mut writer);
        });
        self.meter.end(piece);
        (Operation::List, self.listing_via(), started)
    }

    /// Responds to an export or an import; `None` if it is refused.
    pub(super) async fn transfer(
        &self,
        state: &ConnectionState,
        mut request: transfer::Request,
        form: Form,
        pipeline: &mut Pipeline<HttpFormat>,
    ) -> Option<Done> {
        let (started, now) = self.meter.now();
        let piece = self.meter.begin_lightly(Work::Jobs);
        let asked = request.ask(&mut pipeline.fanout, self.node.settings.batch_limit, now);
        self.meter.end(piece);
        let entries = asked
            .inspect_err(|error| self.respond_error(error, form, pipeline))
            .ok()?;
        self.run_job(state, &mut pipeline.fanout).await;
        pipeline.responses.room = self.clients.budget.response_room();
        let piece = self.meter.begin_lightly(Work::Jobs);
        // The time is read again: the wait for other nodes must not lengthen the exported TTLs.
        self.with_context(self.now(), |context| {
            let mut writer = ResponseWriter::new(&mut pipeline.responses, context, form);
            request.respond(entries, &pipeline.fanout, &mut writer);
        });
        self.meter.end(piece);
        Some((
            request.operation(),
            pipeline.fanout.furthest(self.id),
            started,
        ))
    }
}
