//! How a server that a stranger names is reached: at checked addresses, or through the node's proxy.
//!
//! A Dockerfile or a repository must not read the services that only the daemon can reach: those on the node's
//! loopback, and those on its link, such as a cloud's metadata.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use reqwest::Url;
use skep_proto::percent::encode;

use super::{WebError, parse};

#[derive(Debug, PartialEq, Eq)]
pub enum Route {
    /// The connection must use one of them: another look-up could find an address of the node.
    Direct(Vec<SocketAddr>),
    /// With its login.
    Proxy(Url),
}

/// The node's place in the network.
pub struct Network {
    pub proxies: Matcher,
    /// Whether an address is forbidden.
    pub is_local: fn(IpAddr) -> bool,
    /// Whether the node has an address.
    pub is_own: fn(IpAddr) -> bool,
}

impl Network {
    /// With the proxies of `HTTP_PROXY`, `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`.
    pub fn of_node() -> Self {
        Self { proxies: Matcher::from_env(), is_local, is_own }
    }

    pub async fn route(&self, url: &Url) -> Result<Route, WebError> {
        if !matches!(url.scheme(), "http" | "https") {
            return Err(WebError::Scheme(url.scheme().to_owned()));
        }
        let host = bare(url.host_str().unwrap_or_default());
        let port = url.port_or_known_default().unwrap_or_default();
        let Some(proxy) = self.proxy(url).await else { return self.addresses(host, port).await.map(Route::Direct) };
        // Behind a proxy, the node's name server may not know the names of the internet.
        let known = look_up(host, port).await.unwrap_or_default();
        if known.iter().any(|address| (self.is_local)(address.ip())) {
            return Err(WebError::Local(host.to_owned()));
        }
        with_login(&proxy).map(Route::Proxy)
    }

    /// The allowed addresses of a host, in the order in which they are to be tried. There is at least one.
    pub async fn addresses(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, WebError> {
        let mut found = look_up(host, port).await?;
        found.retain(|address| !(self.is_local)(address.ip()));
        if found.is_empty() { Err(WebError::Local(host.to_owned())) } else { Ok(found) }
    }

    /// A proxy looks the name up again, and one on the node could then connect to the node's loopback. Such a proxy
    /// gets only HTTPS, for which a service of the node lacks the certificate.
    async fn proxy(&self, url: &Url) -> Option<Intercept> {
        let proxy = self.proxies.intercept(&url.origin().ascii_serialization().parse().ok()?)?;
        if url.scheme() == "https" {
            return Some(proxy);
        }
        let addresses = look_up(bare(proxy.uri().host()?), 0).await.unwrap_or_default();
        let is_on_node = addresses.iter().any(|address| (self.is_own)(address.ip()));
        if is_on_node { None } else { Some(proxy) }
    }
}

async fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, WebError> {
    match tokio::net::lookup_host((host, port)).await {
        Ok(found) => Ok(found.collect()),
        Err(error) => Err(WebError::Lookup { host: host.to_owned(), cause: error.to_string() }),
    }
}

/// Without the brackets of an IPv6 address.
fn bare(host: &str) -> &str {
    host.strip_circumfix('[', ']').unwrap_or(host)
}

fn with_login(proxy: &Intercept) -> Result<Url, WebError> {
    let mut url = parse(&proxy.uri().to_string())?;
    let header = proxy.basic_auth().and_then(|value| value.as_bytes().strip_prefix(b"Basic "));
    let login = header.and_then(|encoded| BASE64_STANDARD.decode(encoded).ok()).unwrap_or_default();
    let login = String::from_utf8_lossy(&login);
    if let Some((user, password)) = proxy.raw_auth().or(login.split_once(':')) {
        let set = url.set_username(&encode(user)).and(url.set_password(Some(&encode(password))));
        set.map_err(|()| WebError::Address("the proxy has no host".to_owned()))?;
    }
    Ok(url)
}

fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.is_link_local() || v4.is_unspecified() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unicast_link_local() || v6.is_unspecified(),
    }
}

fn is_own(address: IpAddr) -> bool {
    is_local(address) || UdpSocket::bind((address, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It decides only, and connects to nothing.
    async fn route(proxies: Matcher, url: &str) -> Result<Route, WebError> {
        Network { proxies, ..Network::of_node() }.route(&parse(url).unwrap()).await
    }

    fn through(proxy: &str) -> Matcher {
        Matcher::builder().all(proxy).no("192.0.2.9").build_lossy()
    }

    #[tokio::test]
    async fn no_route_leads_to_the_node_or_its_link() {
        let hosts = ["127.0.0.1:80", "169.254.7.7", "[::1]", "[::ffff:127.0.0.1]", "2130706433", "0", "localhost"];
        for url in hosts.into_iter().flat_map(|host| [format!("http://{host}/a"), format!("https://{host}/a")]) {
            for proxy in ["", "http://192.0.2.1:3128", "http://127.0.0.1:3128"] {
                assert!(matches!(route(through(proxy), &url).await, Err(WebError::Local(_))), "{url} {proxy}");
            }
        }
        assert!(matches!(route(through(""), "file:///etc/passwd").await, Err(WebError::Scheme(_))));
    }

    #[tokio::test]
    async fn a_proxy_on_the_node_gets_only_https() {
        let direct = |address: &str| Route::Direct(vec![address.parse().unwrap()]);
        let proxy = |address| Route::Proxy(parse(address).unwrap());
        let other = "http://me:p%40ss@192.0.2.1:3128";
        let own = "http://127.0.0.1:3128";
        for (proxies, url, wanted) in [
            (other, "http://192.0.2.7/a", proxy(other)),
            (other, "https://192.0.2.7/a", proxy(other)),
            (other, "https://192.0.2.9/a", direct("192.0.2.9:443")),
            (own, "https://192.0.2.7/a", proxy(own)),
            (own, "http://192.0.2.7/a", direct("192.0.2.7:80")),
        ] {
            assert_eq!(route(through(proxies), url).await.unwrap(), wanted, "{url} {proxies}");
        }
    }
}
