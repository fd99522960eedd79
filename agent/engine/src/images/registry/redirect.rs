//! Follows redirects (RFC 9110, section 15.4). The HTTP client follows none itself, because each origin on the way has
//! an authorization of its own.

use reqwest::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use reqwest::{Method, Request, Response, StatusCode, Url};

use super::super::error::ImageError;
use super::http::{FORM, shown};

/// As many as Go's HTTP client, and so dockerd, follows.
const MAX_REDIRECTS: usize = 10;

/// Gives `request` and each of its redirects to `send`, and returns the last answer.
pub async fn follow<F: Future<Output = Result<Response, ImageError>>>(
    mut request: Request,
    send: impl Fn(Request) -> F,
) -> Result<Response, ImageError> {
    let first = shown(request.url());
    for _ in 0..=MAX_REDIRECTS {
        // A streamed body cannot be sent again.
        let copy = request.try_clone();
        let answer = send(request).await?;
        match copy.and_then(|copy| redirected(copy, &answer)) {
            Some(next) => request = next,
            None => return Ok(answer),
        }
    }
    Err(ImageError::Registry(format!("{first}: stopped after {MAX_REDIRECTS} redirects")))
}

/// Whether credentials for `own` may go to `url`: it has the same origin, or only adds TLS.
pub fn is_same_party(own: &Url, url: &Url) -> bool {
    let has_default_ports = own.port().is_none() && url.port().is_none();
    own.origin() == url.origin() || (url.scheme() == "https" && own.host() == url.host() && has_default_ports)
}

/// The request that `answer` asks for; `None` if it is no redirect, or one that is not followed.
fn redirected(mut request: Request, answer: &Response) -> Option<Request> {
    let becomes_get = match answer.status() {
        StatusCode::MOVED_PERMANENTLY | StatusCode::FOUND => request.method() == Method::POST,
        StatusCode::SEE_OTHER => request.method() != Method::HEAD,
        StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT => false,
        _ => return None,
    };
    let location = String::from_utf8_lossy(answer.headers().get(LOCATION)?.as_bytes());
    let target = request.url().join(&location).ok()?;
    if becomes_get {
        *request.method_mut() = Method::GET;
        *request.body_mut() = None;
        request.headers_mut().remove(CONTENT_TYPE);
        request.headers_mut().remove(CONTENT_LENGTH);
    }
    if !is_same_party(request.url(), &target) {
        // A form holds a refresh token.
        if request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == FORM) {
            return None;
        }
        request.headers_mut().remove(AUTHORIZATION);
    }
    *request.url_mut() = target;
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(request: Request, status: u16, location: &str) -> Option<Request> {
        let answer = http::Response::builder().status(status).header(LOCATION, location).body("").unwrap();
        redirected(request, &answer.into())
    }

    #[test]
    fn a_password_follows_a_redirect_only_within_its_origin_or_to_tls() {
        let keeps_password = |from: &str, location: &str| {
            let mut request = Request::new(Method::GET, from.parse().unwrap());
            request.headers_mut().insert(AUTHORIZATION, "Basic x".parse().unwrap());
            after(request, 307, location).unwrap().headers().contains_key(AUTHORIZATION)
        };
        assert!(keeps_password("https://a.test/token", "/other"));
        assert!(keeps_password("http://a.test/token", "https://a.test/token"));
        for other in ["http://a.test/", "https://a.test:444/", "https://b.a.test/"] {
            assert!(!keeps_password("https://a.test/token", other), "{other}");
        }
    }

    #[test]
    fn a_refresh_token_is_not_posted_to_another_origin() {
        let form = || {
            let mut request = Request::new(Method::POST, "https://a.test/token".parse().unwrap());
            request.headers_mut().insert(CONTENT_TYPE, FORM.parse().unwrap());
            *request.body_mut() = Some("refresh_token=x".into());
            request
        };
        assert!(after(form(), 307, "/other").unwrap().body().is_some());
        assert!(after(form(), 307, "https://b.test/").is_none());
        assert!(after(form(), 302, "https://b.test/").unwrap().body().is_none());
    }
}
