//! Counts of gRPC calls by method and status. Each runtime has its own, which a scrape sums up.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use http_body::{Body, Frame};
use kiva_base::{Clock, IgnorePoison, Moment};
use kiva_metrics::{AtomicHistogram, HistogramSnapshot, MetricsText};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::grpc::MethodInfo;
use tonic::Code;

/// Counts of all runtimes.
#[derive(Default)]
pub(crate) struct CallMetrics(Mutex<Vec<RuntimeCalls>>);

/// Counts of one runtime. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct RuntimeCalls(Arc<Mutex<CallCounts>>);

#[derive(Default)]
struct CallCounts {
    methods: BTreeMap<&'static str, MethodCounts<AtomicHistogram>>,
    received_bytes: usize,
    sent_bytes: usize,
}

#[derive(Default)]
struct MethodCounts<H> {
    started: u64,
    /// Finished calls by status code.
    handled: [u64; 17],
    durations: H,
}

/// Call in progress. It counts as cancelled unless it gets a status.
pub(crate) struct RunningCall {
    counts: RuntimeCalls,
    path: &'static str,
    started: Moment,
    code: Code,
}

/// Body whose bytes are counted: of a response if it has its call.
pub(crate) struct MeteredBody<B>(B, RuntimeCalls, Option<RunningCall>);

impl RuntimeCalls {
    /// Counts the start of a call. Unknown methods share one entry, which is not shown.
    pub(crate) fn start(&self, path: &str) -> RunningCall {
        let path = MethodInfo::of(path).map_or("", |method| method.path);
        self.0.lock().ignore_poison().methods.entry(path).or_default().started += 1;
        RunningCall {
            counts: self.clone(),
            path,
            started: SystemClock.now(),
            code: Code::Cancelled,
        }
    }

    pub(crate) fn receive<B>(&self, body: B) -> MeteredBody<B> {
        MeteredBody(body, self.clone(), None)
    }
}

impl RunningCall {
    /// Makes the call end with its response.
    pub(crate) fn respond<B>(mut self, response: Response<B>) -> Response<MeteredBody<B>> {
        self.read_status(response.headers());
        response.map(|body| MeteredBody(body, self.counts.clone(), Some(self)))
    }

    fn read_status(&mut self, headers: &HeaderMap) {
        if let Some(status) = headers.get(tonic::Status::GRPC_STATUS) {
            self.code = Code::from_bytes(status.as_bytes());
        }
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        if let Some(method) = self.counts.0.lock().ignore_poison().methods.get_mut(self.path) {
            method.handled[self.code as usize] += 1;
            method.durations.record_duration(SystemClock.now().since(self.started));
        }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MeteredBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self(body, counts, call) = self.get_mut();
        let next = ready!(Pin::new(body).poll_frame(context));
        if let Some(Ok(frame)) = &next {
            match (frame.data_ref(), frame.trailers_ref(), call) {
                (Some(data), _, None) => {
                    counts.0.lock().ignore_poison().received_bytes += data.len()
                }
                (Some(data), _, Some(_)) => {
                    counts.0.lock().ignore_poison().sent_bytes += data.len()
                }
                (_, Some(trailers), Some(call)) => call.read_status(trailers),
                _ => {}
            }
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }
}

impl CallMetrics {
    pub(crate) fn add_runtime(&self) -> RuntimeCalls {
        let counts = RuntimeCalls::default();
        self.0.lock().ignore_poison().push(counts.clone());
        counts
    }

    pub(crate) fn write(&self, out: &mut MetricsText) {
        let mut methods = BTreeMap::<_, MethodCounts<HistogramSnapshot>>::new();
        let mut received = 0;
        let mut sent = 0;
        for counts in
            self.0.lock().ignore_poison().iter().map(|runtime| runtime.0.lock().ignore_poison())
        {
            received += counts.received_bytes;
            sent += counts.sent_bytes;
            for (labels, own) in
                counts.methods.iter().filter_map(|(path, it)| Some((labels(path)?, it)))
            {
                let sum = methods.entry(labels).or_default();
                sum.started += own.started;
                for (sum, own) in sum.handled.iter_mut().zip(own.handled) {
                    *sum += own;
                }
                sum.durations += own.durations.snapshot();
            }
        }
        out.counter("etcd_network_client_grpc_received_bytes_total", "Requests.")
            .sample(&[], received);
        out.counter("etcd_network_client_grpc_sent_bytes_total", "Responses.").sample(&[], sent);
        let mut family = out.counter("grpc_server_started_total", "Calls that have begun.");
        for (labels, counts) in &methods {
            family.sample(labels, counts.started);
        }
        let mut family = out.histogram("grpc_server_handling_seconds", "Durations of calls.");
        for (labels, counts) in &methods {
            family.seconds(labels, &counts.durations);
        }
        let mut family = out.counter("grpc_server_handled_total", "Calls that have ended.");
        for (&[kind, service, method], counts) in &methods {
            for (code, count) in (0..).map(code_name).zip(counts.handled) {
                family.sample(&[kind, service, method, ("grpc_code", &code)], count);
            }
        }
    }
}

fn labels(path: &str) -> Option<[(&'static str, &'static str); 3]> {
    let info = MethodInfo::of(path)?;
    let (service, method) = info.path.trim_start_matches('/').split_once('/')?;
    let kind = match (info.is_client_streaming, info.is_server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_stream",
        (true, false) => "client_stream",
        (true, true) => "bidi_stream",
    };
    Some([("grpc_type", kind), ("grpc_service", service), ("grpc_method", method)])
}

/// Returns Go's name of a status code.
fn code_name(code: i32) -> String {
    match Code::from(code) {
        Code::Ok => "OK".into(),
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}
