//! `kiva echo`: a server without storage, as a baseline for benchmarks.

use std::net::SocketAddr;

use bytes::Bytes;
use clap::Args;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_server::runtime::{self, RunningServer};

use crate::serve::{self, ServerHandle};

/// Flags of `kiva echo`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva echo --addr 127.0.0.1:23790
  kiva bench --target echo --endpoints 127.0.0.1:23790 --workload raw-get --clients 64")]
pub(crate) struct EchoArgs {
    /// Address to listen on
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:23790")]
    addr: String,
    /// Size of the returned value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256)]
    value_size: usize,
    /// Server threads [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<usize>,
}

/// Runs the server until a signal arrives.
pub(crate) fn run(args: &EchoArgs) -> Result<ExitStatus, CliError> {
    let listener = serve::bind(&args.addr, "--addr")?;
    let value = Bytes::from(vec![b'e'; args.value_size]);
    let make = move || kiva_bench::echo_service(value.clone());
    let threads = args.threads.unwrap_or_else(runtime::cores);
    serve::until_signal(move |shutdown| {
        Ok(Server(runtime::serve("echo", listener, threads, make, shutdown)?))
    })
}

/// Running server.
struct Server(RunningServer);

impl ServerHandle for Server {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.0.address()]
    }

    fn failed(&self) -> BoxFuture<'static, ()> {
        // Without a disk there are no fatal errors.
        pending().boxed()
    }

    fn join(self) -> Result<(), CliError> {
        self.0.join();
        Ok(())
    }
}
