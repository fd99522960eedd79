//! TCP of the simulated network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use async_trait::async_trait;
use skep_identity::{Dialer, Stream};
use skep_manager::rpc::Listener;
use turmoil::net::{TcpListener, TcpStream};

pub struct Tcp;

#[async_trait]
impl Dialer for Tcp {
    async fn dial(&self, to: SocketAddr) -> io::Result<Box<dyn Stream>> {
        Ok(Box::new(TcpStream::connect(to).await?))
    }
}

pub struct Port(TcpListener);

impl Port {
    pub async fn open(port: u16) -> io::Result<Self> {
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await.map(Self)
    }
}

#[async_trait]
impl Listener for Port {
    async fn accept(&mut self) -> io::Result<(Box<dyn Stream>, SocketAddr)> {
        let (stream, from) = self.0.accept().await?;
        Ok((Box::new(stream), from))
    }
}
