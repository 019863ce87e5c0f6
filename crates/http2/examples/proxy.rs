//! Passes calls on to a gRPC server, so that they go through both ends of this crate.
//!
//! ```sh
//! cargo run -p kiva-http2 --example proxy 127.0.0.1:2379
//! ```
//!
//! It prints its own address. `compat/run grpc` sends gRPC's interoperability cases through it.

#![expect(clippy::print_stdout, clippy::disallowed_methods, reason = "a program of its own")]

use std::io;

use futures_util::FutureExt;
use http::Request;
use kiva_http2::{ClientSocket, Http2Channel, Http2Settings, PREFACE, ServerConnection};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tonic::body::Body;
use tonic::{Code, Status};

#[tokio::main(flavor = "current_thread")]
async fn main() -> io::Result<()> {
    let server = std::env::args().nth(1).ok_or(io::Error::other("usage: proxy HOST:PORT"))?;
    let channel = Http2Channel::new(&server.clone(), Http2Settings::MINIMAL, move || {
        let connecting = TcpStream::connect(server.clone());
        Box::pin(async {
            let socket = connecting.await?;
            socket.set_nodelay(true)?;
            Ok(Box::new(socket) as Box<dyn ClientSocket>)
        })
    });
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    loop {
        tokio::spawn(serve(listener.accept().await?.0, channel.clone()));
    }
}

async fn serve(mut socket: TcpStream, channel: Http2Channel) -> io::Result<()> {
    let mut preface = [0; PREFACE.len()];
    socket.read_exact(&mut preface).await?;
    if preface != *PREFACE {
        return Ok(());
    }
    socket.set_nodelay(true)?;
    let forward = |request: Request<_>| {
        let has_deadline = request.headers().contains_key("grpc-timeout");
        let refuse = move |status: Status| match status.code() {
            // A server resets the stream at the deadline.
            Code::Cancelled if has_deadline => Status::deadline_exceeded("").into_http(),
            _ => status.into_http(),
        };
        let response = channel.send(request.map(Body::new));
        response.map(move |it| Ok(it.unwrap_or_else(refuse))).boxed()
    };
    ServerConnection::new(socket, Http2Settings::MINIMAL, forward).await
}
