//! The agent's end of a session, in memory.

use async_trait::async_trait;
use skep_wire::convert::Assembler;
use skep_wire::session as wire;
use tokio::sync::mpsc;

use super::*;

pub struct FakeAgent {
    pub to_manager: Option<mpsc::Sender<AgentMessage>>,
    pub from_manager: mpsc::Receiver<ManagerMessage>,
}

impl FakeAgent {
    pub fn connect() -> (Self, Transport) {
        let (to_manager, inbound) = mpsc::channel(64);
        let (outbound, from_manager) = mpsc::channel(1);
        let transport =
            Transport { inbound: Box::new(MemoryInbound(inbound)), outbound: Box::new(MemoryOutbound(outbound)) };
        (Self { to_manager: Some(to_manager), from_manager }, transport)
    }

    pub async fn send(&self, message: AgentMessage) {
        self.to_manager.as_ref().unwrap().send(message).await.unwrap();
    }

    /// The next message, or `None` when the session has ended.
    pub async fn next(&mut self) -> Option<ManagerMessage> {
        tokio::time::timeout(Duration::from_secs(600), self.from_manager.recv())
            .await
            .expect("a message in ten minutes")
    }

    /// The next set, other messages skipped.
    pub async fn set(&mut self) -> Assignments {
        loop {
            if let ManagerMessage::Assignments(set) = self.next().await.expect("the session continues") {
                return set;
            }
        }
    }
}

struct MemoryInbound(mpsc::Receiver<AgentMessage>);
struct MemoryOutbound(mpsc::Sender<ManagerMessage>);

#[async_trait]
impl Inbound for MemoryInbound {
    async fn recv(&mut self) -> Result<Option<AgentMessage>, TransportError> {
        Ok(self.0.recv().await)
    }
}

#[async_trait]
impl Outbound for MemoryOutbound {
    async fn send(&mut self, parts: Vec<wire::ManagerMessage>) -> Result<(), TransportError> {
        self.0.send(assemble(parts)).await.map_err(|_| TransportError::Broken { reason: "gone".into() })
    }
}

pub fn assemble(parts: Vec<wire::ManagerMessage>) -> ManagerMessage {
    let mut assembler = Assembler::default();
    parts.into_iter().find_map(|part| assembler.push(part).unwrap()).expect("a whole message")
}
