//! `kiva echo`: a server without storage, as a baseline for benchmarks.

use std::io;
use std::net::SocketAddr;
use std::thread::JoinHandle;

use bytes::Bytes;
use clap::Args;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_server_rpc::runtime;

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
    let address = listener.local_addr()?;
    let threads = args.threads.unwrap_or_else(runtime::cores);
    serve::until_signal(move |mut shutdown| {
        let shutdown = async move { shutdown.requested().await }.boxed();
        Ok(Server { address, thread: kiva_bench::start_echo(listener, threads, value, shutdown)? })
    })
}

/// Running server.
struct Server {
    address: SocketAddr,
    thread: JoinHandle<io::Result<()>>,
}

impl ServerHandle for Server {
    fn addresses(&self) -> Vec<SocketAddr> {
        vec![self.address]
    }

    fn failed(&self) -> BoxFuture<'static, ()> {
        // Without a disk there are no fatal errors.
        pending().boxed()
    }

    fn join(self) -> Result<(), CliError> {
        Ok(self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
    }
}
