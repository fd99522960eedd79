//! A server of S3 in memory, which answers chosen requests with a fault.

use std::collections::HashMap;
use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use parking_lot::Mutex;

use super::*;

pub const BUCKET: &str = "bucket";

#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// A status, and the body. The request has no effect.
    Answer(u16, &'static str),
    /// Amazon's answer in another region than the bucket's.
    Elsewhere,
    NoConnection,
    /// The request has its effect.
    LostAnswer,
    BrokenBody,
}

/// Gets the method with the address, and the number of earlier requests with the same.
type Faults = dyn Fn(&str, usize) -> Option<Fault> + Send + Sync;

#[derive(Clone, Default)]
pub struct Server {
    objects: Arc<Mutex<BTreeMap<String, (Bytes, jiff::Timestamp)>>>,
    pub requests: Arc<Mutex<HashMap<String, usize>>>,
    faults: Option<Arc<Faults>>,
}

impl Server {
    /// The same objects, with other faults and a new count of requests.
    pub fn with(&self, faults: impl Fn(&str, usize) -> Option<Fault> + Send + Sync + 'static) -> Self {
        Self { objects: self.objects.clone(), requests: Arc::default(), faults: Some(Arc::new(faults)) }
    }

    pub fn count(&self, folder: &str) -> usize {
        self.objects.lock().keys().filter(|key| key.contains(folder)).count()
    }

    async fn serve(&self, request: HttpRequest) -> HttpResponse {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let key = head.uri.path().trim_start_matches(&format!("/{BUCKET}")).trim_start_matches('/');
        let mut objects = self.objects.lock();
        match head.method.as_str() {
            "PUT" => drop(objects.insert(key.to_owned(), (body, jiff::Timestamp::now()))),
            "DELETE" => drop(objects.remove(key)),
            _ if key.is_empty() => return answer(200, listing(&objects, head.uri.query().unwrap())),
            _ => {
                let Some((content, _)) = objects.get(key) else {
                    return answer(404, "<Error><Code>NoSuchKey</Code></Error>");
                };
                return part(content, head.headers.get("range").map(|range| range.to_str().unwrap()));
            }
        }
        answer(200, "")
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Server")
    }
}

impl HttpConnector for Server {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Server {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let line = format!("{} {}", request.method(), request.uri());
        let number = *self.requests.lock().entry(line.clone()).and_modify(|count| *count += 1).or_insert(1);
        let broken = |kind| HttpError::new(kind, io::Error::from(io::ErrorKind::ConnectionReset));
        match self.faults.as_ref().and_then(|faults| faults(&line, number - 1)) {
            None => Ok(self.serve(request).await),
            Some(Fault::Answer(status, body)) => Ok(answer(status, body)),
            Some(Fault::Elsewhere) => {
                let mut answer = answer(301, "<Error><Code>PermanentRedirect</Code></Error>");
                answer.headers_mut().insert("x-amz-bucket-region", "eu-central-1".parse().unwrap());
                Ok(answer)
            }
            Some(Fault::NoConnection) => Err(broken(HttpErrorKind::Connect)),
            Some(Fault::LostAnswer) => {
                self.serve(request).await;
                Err(broken(HttpErrorKind::Interrupted))
            }
            Some(Fault::BrokenBody) => {
                let body = StreamBody::new(stream::iter([Err(broken(HttpErrorKind::Interrupted))]));
                Ok(self.serve(request).await.map(|_| HttpResponseBody::new(body)))
            }
        }
    }
}

fn answer(status: u16, body: impl Into<Bytes>) -> HttpResponse {
    let body: Bytes = body.into();
    let length = body.len();
    let mut answer = HttpResponse::new(body.into());
    *answer.status_mut() = status.try_into().unwrap();
    answer.headers_mut().insert("content-length", length.into());
    answer.headers_mut().insert("etag", "\"e\"".parse().unwrap());
    answer
}

fn part(content: &Bytes, range: Option<&str>) -> HttpResponse {
    let Some(range) = range else { return answer(200, content.clone()) };
    let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
    let first: usize = first.parse().unwrap();
    if first >= content.len() {
        return answer(416, "<Error><Code>InvalidRange</Code></Error>");
    }
    let last = last.parse::<usize>().unwrap().min(content.len() - 1);
    let mut answer = answer(206, content.slice(first..=last));
    answer.headers_mut().insert("content-range", format!("bytes {first}-{last}/{}", content.len()).parse().unwrap());
    answer
}

fn listing(objects: &BTreeMap<String, (Bytes, jiff::Timestamp)>, query: &str) -> String {
    let (_, prefix) = url::form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "prefix").unwrap();
    let mut text = "<ListBucketResult>".to_owned();
    for (key, (content, at)) in objects.iter().filter(|(key, _)| key.starts_with(&*prefix)) {
        let size = content.len();
        text += &format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{at}</LastModified></Contents>");
    }
    text + "</ListBucketResult>"
}
