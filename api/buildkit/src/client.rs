//! What steps ask the client for: secrets, its SSH agent, credentials of registries.

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE;
use bytes::Bytes;
use futures_util::StreamExt;
use skep_backend::BoxDuplex;
use skep_backend::build::{BuildClient, BuildError};
use skep_backend::image_transfer::Archive;
use skep_proto::model::container::RegistryAuth;
use skep_proto::reference::{DEFAULT_REGISTRY, DEFAULT_REGISTRY_HOST};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request};

use crate::wire::{CheckAgentRequest, Chunk, CredentialsRequest, GetSecretRequest};
use crate::{Face, content, error};

/// Buffer of a connection to the SSH agent, in bytes.
const AGENT_BUFFER: usize = 32 << 10;

pub struct Client {
    pub face: Arc<Face>,
    pub session: String,
}

#[async_trait]
impl BuildClient for Client {
    async fn secret(&self, id: &str) -> Result<Option<Bytes>, BuildError> {
        let session = self.face.sessions.get(&self.session).await?;
        if !session.offers("/moby.buildkit.secrets.v1.Secrets/GetSecret") {
            return Ok(None);
        }
        match session.secrets().get_secret(GetSecretRequest { id: id.into() }).await {
            Ok(secret) => Ok(Some(secret.into_inner().data)),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(error::of_client(&status)),
        }
    }

    async fn ssh_agent(&self, id: &str) -> Result<Option<BoxDuplex>, BuildError> {
        let session = self.face.sessions.get(&self.session).await?;
        if !session.offers("/moby.sshforward.v1.SSH/ForwardAgent")
            || session.ssh().check_agent(CheckAgentRequest { id: id.into() }).await.is_err()
        {
            return Ok(None);
        }
        let (ours, theirs) = tokio::io::duplex(AGENT_BUFFER);
        let (mut reader, mut writer) = tokio::io::split(theirs);
        let (sender, chunks) = mpsc::channel(4);
        // The client answers the call with its first bytes, which follow the first bytes of the step.
        skep_io::task::spawn(async move {
            let mut buffer = vec![0; AGENT_BUFFER];
            while let Ok(read @ 1..) = reader.read(&mut buffer).await {
                if sender.send(Chunk { data: buffer[..read].to_vec().into() }).await.is_err() {
                    return;
                }
            }
        });
        let mut request = Request::new(ReceiverStream::new(chunks));
        let id = id.parse().map_err(|_| error::internal("the id of an SSH agent fits no header"))?;
        request.metadata_mut().insert("buildkit.ssh.id", id);
        skep_io::task::spawn(async move {
            let Ok(answer) = session.ssh().forward_agent(request).await else { return };
            let mut answer = answer.into_inner();
            while let Some(Ok(chunk)) = answer.next().await {
                if writer.write_all(&chunk.data).await.is_err() {
                    return;
                }
            }
            // The step has closed its connection if this fails.
            let _ = writer.shutdown().await;
        });
        Ok(Some(Box::new(ours)))
    }

    async fn read_blob(&self, folder: &str, digest: &str) -> Result<Archive, BuildError> {
        content::read(&self.face, &self.session, &format!("local:{folder}"), digest).await
    }

    async fn credentials(&self, registry: &str) -> Result<Option<RegistryAuth>, BuildError> {
        let session = self.face.sessions.get(&self.session).await?;
        if !session.offers("/moby.filesync.v1.Auth/Credentials") {
            return Ok(None);
        }
        // Clients know the default registry by the name of its API.
        let host = if registry == DEFAULT_REGISTRY { DEFAULT_REGISTRY_HOST } else { registry };
        let answer = session.auth().credentials(CredentialsRequest { host: host.into() }).await;
        let login = answer.map_err(|status| error::of_client(&status))?.into_inner();
        if login.secret.is_empty() {
            return Ok(None);
        }
        let header = if login.username.is_empty() {
            serde_json::json!({ "identitytoken": login.secret, "serveraddress": registry })
        } else {
            serde_json::json!({ "username": login.username, "password": login.secret, "serveraddress": registry })
        };
        Ok(Some(RegistryAuth(BASE64_URL_SAFE.encode(header.to_string()))))
    }
}
