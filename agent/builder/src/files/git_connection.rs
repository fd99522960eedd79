//! Lets git connect to the address of a repository, and to nothing else.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use skep_proto::git::{GitAddress, GitScheme};

use super::git::{Fetch, SshKey, basic};
use super::git_command::{Git, GitError};
use crate::web::{self, Route, WebError};

/// What git asks a web server for first.
const FIRST: &str = "/info/refs?service=git-upload-pack";
/// First release that has `http.curloptResolve`, by which git connects only to the addresses that were checked.
const PINS_ADDRESSES: (u32, u32) = (2, 37);

impl Fetch<'_> {
    pub(super) async fn connect(&self, address: &GitAddress, git: &mut Git) -> Result<(), GitError> {
        let port = address.port.unwrap_or(address.scheme.port());
        match address.scheme {
            GitScheme::Https | GitScheme::Http => return self.connect_by_http(address, git).await,
            GitScheme::Ssh => {
                let addresses = self.web.network.addresses(&address.host, port).await?;
                self.connect_by_ssh(address, &addresses, git);
            }
            GitScheme::Git => {
                for pinned in self.web.network.addresses(&address.host, port).await? {
                    git.add_way(vec![("remote.origin.url", format!("git://{pinned}{}", address.path))]);
                }
                git.env("GIT_OVERRIDE_VIRTUAL_HOST", address.host.clone());
                git.allow("git");
            }
        }
        Ok(())
    }

    async fn connect_by_http(&self, address: &GitAddress, git: &mut Git) -> Result<(), GitError> {
        let own_login = (!address.login.is_empty()).then(|| basic(&address.login));
        let login = own_login.or(self.authorization(address));
        let certificates = if self.is_top_host(address) { self.access.certificates.as_ref() } else { None };
        let found = match self.follow_redirects(address, login.as_deref()).await {
            // git accepts certificates that our client does not, such as an authority's own one on a server.
            Err(WebError::Request { .. }) if certificates.is_some() => address.clone(),
            found => found?,
        };
        if let Some(file) = certificates {
            git.set("http.sslCAInfo", file.display().to_string());
        }
        match self.web.network.route(&web::parse(&found.to_string())?).await? {
            Route::Proxy(proxy) => git.set("http.proxy", proxy),
            Route::Direct(_) if found.host.parse::<IpAddr>().is_ok() => {}
            Route::Direct(pinned) => {
                git.require(PINS_ADDRESSES).await?;
                let port = found.port.unwrap_or(found.scheme.port());
                let pinned: Vec<String> = pinned.iter().map(|pin| bracketed(pin.ip())).collect();
                git.set("http.curloptResolve", format!("{}:{port}:{}", found.host, pinned.join(",")));
            }
        }
        // Not after a redirect to another host, nor to one that would send it in the clear.
        let is_safe =
            found.host == address.host && (found.scheme == address.scheme || found.scheme == GitScheme::Https);
        if is_safe && let Some(login) = login {
            git.set("http.extraHeader", format!("Authorization: {login}"));
        }
        git.allow(if found.scheme == GitScheme::Https { "https" } else { "http" });
        git.set("remote.origin.url", found.to_string());
        Ok(())
    }

    /// git would connect to wherever a redirect leads. A server shows that of a private repository only after a login.
    async fn follow_redirects(&self, address: &GitAddress, login: Option<&str>) -> Result<GitAddress, WebError> {
        let first = format!("{}{FIRST}", address.to_string().trim_end_matches('/'));
        let mut headers = BTreeMap::new();
        if let Some(login) = login {
            headers.insert("Authorization".to_owned(), login.to_owned());
        }
        let answer = self.web.send(&first, headers, None).await?;
        // Some servers send strangers to a page for logins.
        let found = answer.url().as_str().strip_suffix(FIRST).and_then(|url| GitAddress::parse(url).ok());
        Ok(found.unwrap_or_else(|| address.clone()))
    }

    fn connect_by_ssh(&self, address: &GitAddress, addresses: &[SocketAddr], git: &mut Git) {
        let port = address.port.unwrap_or(address.scheme.port());
        let name = if port == 22 { address.host.clone() } else { format!("[{}]:{port}", address.host) };
        // The key of the host must be known to the node: there is nobody who could be asked. Keys of the node's own
        // users are not for strangers.
        let ssh_key = if self.is_top_host(address) { self.access.ssh_key.as_ref() } else { None };
        let keys = match ssh_key {
            Some(SshKey { identity, known_hosts, trusts_first_key }) => format!(
                "'-oIdentityFile=\"{}\"' '-oUserKnownHostsFile=\"{}\"' -oStrictHostKeyChecking={} -oCheckHostIP=no",
                identity.display(),
                known_hosts.display(),
                if *trusts_first_key { "accept-new" } else { "yes" }
            ),
            None => "-oIdentityFile=none -oUserKnownHostsFile=none -oStrictHostKeyChecking=yes".to_owned(),
        };
        for pinned in addresses.iter().map(SocketAddr::ip) {
            let connection = format!("-oBatchMode=yes -oConnectTimeout=15 -oHostName={pinned} '-oHostKeyAlias={name}'");
            let ssh = format!("ssh -F /dev/null -oLogLevel=ERROR {keys} {connection}");
            git.add_way(vec![("alias.over-ssh", format!("!{ssh} -p {port} --")), ("core.sshCommand", ssh)]);
        }
        git.env("GIT_SSH_VARIANT", "ssh");
        if self.is_top_host(address)
            && let Some(agent) = self.access.ssh_agent.as_ref()
        {
            git.env("SSH_AUTH_SOCK", agent.display().to_string());
        }
        git.allow("ssh");
        git.set("remote.origin.url", address.ssh_remote());
    }
}

fn bracketed(address: IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::files::GitAccess;
    use crate::web::tests::{Server, moved, network};

    const COMMIT: &str = "1111111111111111111111111111111111111111";

    /// A host with one private repository, which was renamed from `old` to `new`.
    fn renamed(head: &str) -> (u16, String) {
        match head.lines().next().unwrap_or_default() {
            _ if !head.contains("\nauthorization: token\n") => (401, "\r\n".into()),
            line if line.contains("/old/") => moved(&format!("/new{FIRST}")),
            line if line.contains("/new/info/refs") => (200, format!("\r\n{COMMIT}\trefs/heads/main\n")),
            _ => (404, "\r\n".into()),
        }
    }

    async fn list(url: &str, proxy: &str) -> String {
        let work = tempfile::tempdir().unwrap();
        let address = GitAddress::parse(url).unwrap();
        let access = GitAccess { authorization: Some("token".into()), ..GitAccess::default() };
        let mut fetch = Fetch::new(&address, &access, work.path()).await.unwrap();
        fetch.web.network = network(proxy);
        let git = fetch.open(&address, work.path()).await.unwrap();
        git.run(&["ls-remote", "origin"]).await.unwrap()
    }

    #[tokio::test]
    async fn a_private_repository_is_found_under_its_old_name() {
        let server = Server::start(renamed).await;
        assert_eq!(list(&format!("http://{}/old", server.address), "").await, format!("{COMMIT}\trefs/heads/main\n"));
    }

    #[tokio::test]
    async fn a_repository_is_read_through_the_proxy() {
        let proxy = Server::start(renamed).await;
        let listed = list("http://127.0.0.7:9/old", &format!("http://{}", proxy.address)).await;
        assert_eq!(listed, format!("{COMMIT}\trefs/heads/main\n"));
    }

    #[tokio::test]
    async fn the_next_address_is_tried_if_one_refuses_the_connection() {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let work = tempfile::tempdir().unwrap();
        let mut git = Git::new(work.path().join("git"), work.path().to_owned());
        git.run(&["init", "-q", "--bare"]).await.unwrap();
        for address in [closed.local_addr(), listener.local_addr()] {
            git.add_way(vec![("remote.origin.url", format!("git://{}/shop", address.unwrap()))]);
        }
        skep_io::task::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(format!("003d{COMMIT} refs/heads/main\n0000").as_bytes()).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.unwrap();
        });
        assert_eq!(git.run(&["ls-remote", "origin"]).await.unwrap(), format!("{COMMIT}\trefs/heads/main\n"));
    }
}
