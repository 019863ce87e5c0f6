//! Requests to S3 that time out only when their bytes stop moving. The timeouts of the HTTP client
//! all cover a whole upload, which takes minutes on a slow link.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyDataStream, StreamBody};
use object_store::client::{
    HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use tokio::sync::watch;
use tokio::time::timeout;

use super::listing;

/// Size of the pieces of an upload in bytes. Each one that the socket takes is progress.
const PIECE_SIZE: usize = 64 * 1024;

/// HTTP client of the library.
#[derive(Debug)]
pub(super) struct S3Transfers {
    pub(super) client: reqwest::Client,
    /// Time for which a request may make no progress.
    pub(super) stall_max: Duration,
}

impl S3Transfers {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = listing::is_request(request.uri());
        let (progress, mut moved) = watch::channel(());
        let request = request.map(|body| match body.as_bytes() {
            Some(small) => reqwest::Body::from(small.clone()),
            None => {
                let pieces = BodyDataStream::new(body).map_ok(pieces_of).try_flatten();
                reqwest::Body::wrap_stream(pieces.inspect(move |_| progress.send_replace(())))
            }
        });
        let mut sending = Box::pin(self.client.execute(request.try_into().map_err(failed)?));
        let response = loop {
            let step = async {
                tokio::select! {
                    response = &mut sending => Some(response),
                    Ok(()) = moved.changed() => None,
                }
            };
            if let Some(response) = timeout(self.stall_max, step).await.map_err(|_| stalled())? {
                break response.map_err(failed)?;
            }
        };
        let response = http::Response::<reqwest::Body>::from(response);
        let (head, body) = response.map(|body| until_stalled(body, self.stall_max)).into_parts();
        let body =
            if is_listing { listing::without_odd_keys(&body.bytes().await?).into() } else { body };
        Ok(HttpResponse::from_parts(head, body))
    }
}

impl HttpService for S3Transfers {
    fn call<'a: 'b, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>> {
        Box::pin(self.send(request))
    }
}

fn pieces_of(bytes: Bytes) -> impl Stream<Item = Result<Bytes, HttpError>> {
    let starts = (0..bytes.len()).step_by(PIECE_SIZE);
    stream::iter(
        starts.map(move |start| Ok(bytes.slice(start..bytes.len().min(start + PIECE_SIZE)))),
    )
}

/// Returns a body that fails when nothing arrives for `stall_max`.
fn until_stalled(body: reqwest::Body, stall_max: Duration) -> HttpResponseBody {
    let frames = stream::try_unfold(BodyDataStream::new(body), move |mut chunks| async move {
        let chunk = timeout(stall_max, chunks.try_next()).await.map_err(|_| stalled())?;
        Ok(chunk.map_err(failed)?.map(|chunk| (Frame::data(chunk), chunks)))
    });
    HttpResponseBody::new(StreamBody::new(frames))
}

fn stalled() -> HttpError {
    HttpError::new(HttpErrorKind::Timeout, io::Error::from(io::ErrorKind::TimedOut))
}

/// Classifies an error for the library, which repeats an interrupted request if that is harmless.
fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
    HttpError::new(kind, error.without_url())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use object_store::PutPayload;
    use reqwest::Url;

    use super::super::S3Settings;
    use super::*;

    const STALL_MAX: Duration = Duration::from_millis(1);

    /// The kernel accepts connections to a listener that nobody serves.
    #[tokio::test]
    async fn an_upload_to_a_silent_server_times_out() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let keys = |name: &str| name.contains("ACCESS_KEY").then(|| "key".to_owned());
        let settings = S3Settings::parse(&Url::parse("s3://b/p").unwrap(), keys).unwrap();
        let transfers =
            S3Transfers { client: settings.http_client().unwrap(), stall_max: STALL_MAX };
        let request = http::Request::put(format!("http://{}/b/p", silent.local_addr().unwrap()));
        let request = request.body(PutPayload::from(vec![0; 3 * PIECE_SIZE]).into()).unwrap();
        assert_eq!(transfers.send(request).await.unwrap_err().kind(), HttpErrorKind::Timeout);
    }

    #[tokio::test]
    async fn a_download_fails_once_it_stalls() {
        let chunks = pieces_of(vec![7; PIECE_SIZE + 1].into()).chain(stream::pending());
        let body = until_stalled(reqwest::Body::wrap_stream(chunks), STALL_MAX);
        let outcomes = body.bytes_stream().map_ok(|chunk| chunk.len()).map_err(|it| it.kind());
        let expected = [Ok(PIECE_SIZE), Ok(1), Err(HttpErrorKind::Timeout)];
        assert_eq!(outcomes.collect::<Vec<_>>().await, expected);
    }
}
