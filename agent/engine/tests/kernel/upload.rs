//! Puts an image into a registry without the client that is tested (OCI distribution-spec, "Push").

use reqwest::header::{CONTENT_TYPE, LOCATION};
use reqwest::{Client, RequestBuilder, Response, Url};
use skep_engine::images::Digest;

/// `name` is `REPOSITORY:TAG`, `login` a user and a password.
pub async fn upload(address: &str, name: &str, blobs: &[&[u8]], manifest: &[u8], login: Option<(&str, &str)>) {
    skep_io::tls::install_provider();
    let client = Client::builder().no_proxy().build().expect("a client");
    let send = async |request: RequestBuilder| {
        let request = login.into_iter().fold(request, |request, (user, word)| request.basic_auth(user, Some(word)));
        request.send().await.and_then(Response::error_for_status).expect("the registry accepts the request")
    };
    let (repository, tag) = name.split_once(':').expect("a name with a tag");
    let base = format!("http://{address}/v2/{repository}");
    for blob in blobs {
        let begun = send(client.post(format!("{base}/blobs/uploads/"))).await;
        let mut url: Url = begun.url().join(begun.headers()[LOCATION].to_str().expect("ASCII")).expect("a URL");
        url.query_pairs_mut().append_pair("digest", &Digest::of(blob).to_string());
        send(client.put(url).header(CONTENT_TYPE, "application/octet-stream").body(blob.to_vec())).await;
    }
    let request = client.put(format!("{base}/manifests/{tag}")).body(manifest.to_vec());
    send(request.header(CONTENT_TYPE, "application/vnd.oci.image.manifest.v1+json")).await;
}
