//! The origins of web pages (RFC 6454).

use url::Url;

/// Whether a request's header `Origin` names the server of its header `Host`.
pub fn is_same_host(origin: &str, host: &str) -> bool {
    let Ok(origin) = Url::parse(origin) else { return false };
    // `Host` has no scheme, which decides the default port.
    let Ok(server) = Url::parse(&format!("{}://{host}", origin.scheme())) else { return false };
    server.has_host() && server == origin
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_has_the_name_and_the_port_of_the_host() {
        assert!(is_same_host("http://127.0.0.1:7443", "127.0.0.1:7443"));
        assert!(is_same_host("https://[::1]:7443", "[::1]:7443"));
        assert!(is_same_host("https://a.example", "a.example:443"));
        for other in ["http://a.example", "https://a.example:8443", "https://b.example", "a.example:443", "null", ""] {
            assert!(!is_same_host(other, "a.example:443"), "{other}");
        }
        assert!(!is_same_host("file://", ""));
    }
}
