//! Unary gRPC calls on one connection.

use std::error::Error;
use std::net::TcpStream;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use ureq::http::{HeaderMap, Response};

use super::{Received, gunzip};

/// Serves until the exporter closes the connection. `answer` returns the status code of a call.
pub fn serve(stream: TcpStream, tls: Option<Arc<ServerConfig>>, answer: impl Fn(Received) -> u16) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build();
    let _ = runtime.expect("a runtime").block_on(async {
        stream.set_nonblocking(true)?;
        let stream = tokio::net::TcpStream::from_std(stream)?;
        match tls {
            Some(tls) => answer_all(TlsAcceptor::from(tls).accept(stream).await?, answer).await,
            None => answer_all(stream, answer).await,
        }
    });
}

async fn answer_all(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    answer: impl Fn(Received) -> u16,
) -> Result<(), Box<dyn Error>> {
    let mut connection = h2::server::handshake(stream).await?;
    let (sender, mut calls) = tokio::sync::mpsc::unbounded_channel();
    // Bodies arrive only while the connection is polled.
    tokio::spawn(async move {
        while let Some(Ok(call)) = connection.accept().await {
            let _ = sender.send(call);
        }
    });
    while let Some((request, mut respond)) = calls.recv().await {
        let (head, mut body) = request.into_parts();
        let mut frame = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            frame.extend_from_slice(&chunk);
        }
        let line = |(name, value): (_, &ureq::http::HeaderValue)| {
            format!("{name}: {}\r\n", value.to_str().expect("text"))
        };
        let status = answer(Received {
            path: head.uri.path().to_owned(),
            head: head.headers.iter().map(line).collect(),
            // A message follows a flag for compression and its length.
            body: match frame[0] {
                0 => frame[5..].to_vec(),
                _ => gunzip(&frame[5..]),
            },
            answered: 0,
        });
        let response = Response::builder().header("content-type", "application/grpc");
        let mut sending = respond.send_response(response.body(())?, false)?;
        if status == 0 {
            sending.send_data(vec![0; 5].into(), false)?;
        }
        sending.send_trailers(HeaderMap::from_iter([(
            "grpc-status".parse()?,
            status.into(),
        )]))?;
    }
    Ok(())
}
