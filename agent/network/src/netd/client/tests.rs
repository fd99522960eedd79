use super::*;
use crate::netd::zone_snapshot::ZoneSnapshot;
use crate::tunnel::TunnelPath;

/// A process from before zone patches and keepalives. Returns all requests that it received.
async fn older_process(listener: tokio::net::UnixListener) -> Vec<Request> {
    let (mut asked, mut connections) = (Vec::new(), Vec::new());
    while let Ok((mut stream, _)) = listener.accept().await {
        let request: Request = protocol::read(&mut stream).await.unwrap();
        let reply = match request {
            Request::Watch => Reply::Process(1),
            Request::PutZones(_) | Request::Stop => Reply::Done,
            Request::PutTunnel(ref tunnel) => {
                Reply::Tunnel(Some(TunnelStatus { path: TunnelPath::Kernel, key: tunnel.key, peers: Vec::new() }))
            }
            _ => Reply::Refused { retry: false, reason: format!("{}: unknown variant", protocol::NOT_UNDERSTOOD) },
        };
        let is_last = request == Request::Stop;
        asked.push(request);
        protocol::write(&mut stream, &reply).await.unwrap();
        // The client takes a closed watch for the end of the process.
        connections.push(stream);
        if is_last {
            break;
        }
    }
    asked
}

#[tokio::test]
async fn a_process_without_keepalives_is_to_be_replaced_and_gets_its_peers_meanwhile() {
    let folder = tempfile::tempdir().unwrap();
    tokio::spawn(older_process(socket::listen(folder.path()).unwrap()));
    let client = Client::start(ClientConfig::new(folder.path(), "/nonexistent")).await.unwrap();
    let tunnel = Tunnel {
        link: "sk-wg".into(),
        listen: "192.0.2.1:51820".parse().unwrap(),
        mtu: 1440,
        address: "100.127.192.1".parse().unwrap(),
        range: "100.127.192.0/18".parse().unwrap(),
        keys: folder.path().into(),
        key: [1; 32],
        peers: Vec::new(),
    };
    client.put_tunnel(tunnel).await.unwrap();
    assert!(client.shared.zone_sync.lock().replaced);
    client.stop().await.unwrap();
}

#[tokio::test]
async fn a_process_without_support_for_patches_receives_all_zones() {
    let folder = tempfile::tempdir().unwrap();
    let serving = tokio::spawn(older_process(socket::listen(folder.path()).unwrap()));
    let client = Client::start(ClientConfig::new(folder.path(), "/nonexistent")).await.unwrap();
    assert!(!client.patch_zones(ZonesPatch::default()).await.unwrap(), "no zones were sent yet");
    for _ in 0..2 {
        client.put_zones(Zones::new()).await.unwrap();
        assert!(!client.patch_zones(ZonesPatch::default()).await.unwrap());
    }
    // There is no newer program here to replace it, so it continues to serve.
    assert!(client.shared.zone_sync.lock().replaced);
    client.stop().await.unwrap();
    let asked = serving.await.unwrap();
    assert_eq!(asked.iter().filter(|request| **request == Request::Watch).count(), 2, "to start, and to replace");
    let is_put = |request: &&Request| matches!(request, Request::PutZones(ZoneSnapshot { revision: Some(_), .. }));
    assert_eq!(asked.iter().filter(is_put).count(), 2);
    assert_eq!(asked.iter().filter(|request| matches!(request, Request::PatchZones(_))).count(), 2);
}
