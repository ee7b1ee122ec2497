//! `POST /api/verify`: verifies and repairs artifacts, streaming progress as JSON lines. The work is cancelled if the client disconnects.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use straightway_artifacts::commands::{Verification, VerifyProgress};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::sleep;

use super::messages::{AdminBody, read_json, text_response};
use super::pulse::{ActivityCounter, with_keepalive};
use crate::artifacts::verify_messages::{VerifyLine, VerifyRequest};
use crate::boxed;
use crate::http::problem::Problem;
use crate::state::NodeState;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Limits concurrent verifications, because each reads as fast as the disks allow.
static VERIFY_PERMITS: Semaphore = Semaphore::const_new(4);

pub(super) async fn answer(
    node: &NodeState,
    request: Request<Incoming>,
) -> Result<Response<AdminBody>, Problem> {
    let extensions = request.extensions().clone();
    let VerifyRequest { names } = read_json(request).await?;
    let busy_error = |_| Problem::busy("too many artifacts are being verified; try again later");
    let permit = VERIFY_PERMITS.try_acquire().map_err(busy_error)?;
    let verification =
        with_keepalive(&extensions, node.artifacts.verifier.prepare_verification(names)).await?;
    let (sender, mut receiver) = mpsc::channel(1);
    boxed::spawn(async move {
        run(verification, &sender).await;
        drop(permit);
    });
    let pulse = extensions.get::<Arc<ActivityCounter>>().cloned().unwrap_or_default();
    let frames = stream::poll_fn(move |cx| receiver.poll_recv(cx)).map(move |line| {
        pulse.mark_active();
        let json = serde_json::to_string(&line).unwrap_or_default();
        Ok(Frame::data(Bytes::from(json + "\n")))
    });
    let response = text_response(StatusCode::OK, "application/x-ndjson", Bytes::new());
    Ok(response.map(|_| StreamBody::new(frames).boxed_unsync()))
}

async fn run(verification: Verification, line_sender: &mpsc::Sender<VerifyLine>) {
    let progress = VerifyProgress::default();
    let progress_line = || VerifyLine::Progress {
        done_bytes: progress.done_bytes.load(Ordering::Relaxed),
        total_bytes: progress.total_bytes.load(Ordering::Relaxed),
    };
    let until_client_leaves = async {
        while line_sender.send(progress_line()).await.is_ok() {
            sleep(PROGRESS_INTERVAL).await;
        }
    };
    let outcome = tokio::select! {
        biased;
        outcome = verification.run(&progress) => outcome,
        () = until_client_leaves => return,
    };
    let last_line = match outcome {
        Ok(report) => {
            tracing::info!(artifacts = report.artifacts.len(), sound = report.sound, "verify");
            VerifyLine::Report(report)
        }
        Err(error) => VerifyLine::Error(error.to_string()),
    };
    drop(line_sender.send(last_line).await);
}
