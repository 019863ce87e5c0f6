//! Tracing: one span per operation, and one per attempt within it.

use std::io::{self, Write};
use std::sync::{Arc, LazyLock, Mutex};

use kiva_base::{RegionError, RegionId};
use kiva_testkit::client_world::{CallFault, World};
use tracing::Dispatch;
use tracing_subscriber::fmt::format::FmtSpan;

use crate::transaction::commit_puts;

/// Second subscriber, which lives as long as the process. `tracing` caches if a span has a
/// subscriber. With a single one the result depends on the thread that asks first, which may belong
/// to another test.
static SECOND: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(tracing_subscriber::registry()));

/// Captured log.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Returns the spans that end during `work`, with their parents.
    fn spans_of(work: impl FnOnce()) -> Vec<String> {
        LazyLock::force(&SECOND);
        let log = Self::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::DEBUG)
            .with_span_events(FmtSpan::CLOSE)
            .with_ansi(false)
            .with_level(false)
            .with_target(false)
            .without_time()
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, work);
        let text = String::from_utf8(log.0.lock().unwrap().clone()).expect("logs are text");
        text.lines().map(str::to_owned).collect()
    }
}

#[test]
fn an_operation_and_its_attempts_are_spans_without_keys_and_values() {
    let world = World::raw(&[]);
    let raw = world.client().raw();
    let region = RegionId::new(1).unwrap();
    let log = Log::spans_of(|| {
        world.run(raw.put("secret", "hidden")).unwrap();
        world.fault("RawGet", CallFault::Refuse(RegionError::NotLeader { region, leader: None }));
        world.fault("RawGet", CallFault::Refuse(RegionError::Other("of key secret".into())));
        world.run(raw.get("secret")).unwrap();
    });
    let attempt = |around: &str, number, outcome: &str| {
        let command = if around == "put" { "RawPut" } else { "RawGet" };
        let fields = format!(r#"command="{command}" region=1 store=1 attempt={number}"#);
        format!(r#"{around}:attempt{{{fields} outcome="{outcome}"}}: close"#)
    };
    let expected = [
        attempt("put", 1, "answered"),
        "put: close".to_owned(),
        attempt("get", 1, "not the leader of region 1"),
        attempt("get", 2, "refused"),
        attempt("get", 3, "answered"),
        "get: close".to_owned(),
    ];
    assert_eq!(log, expected);
}

#[test]
fn a_commit_span_carries_the_start_timestamp() {
    let world = World::txn(&[]);
    let client = world.client();
    let log = Log::spans_of(|| {
        world.run(commit_puts(&client, &["secret"], "hidden")).unwrap();
    });
    let names: Vec<_> = log.iter().map(|line| line.split("attempt=").next().unwrap()).collect();
    assert!(names[0].starts_with("commit{start_ts="), "{log:?}");
    assert!(names[0].contains(r#" keys=1}:attempt{command="KvPrewrite""#), "{log:?}");
    assert!(!log.concat().contains("secret") && !log.concat().contains("hidden"), "{log:?}");
}
