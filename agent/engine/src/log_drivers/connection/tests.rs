use std::io::{IoSliceMut, Read, Seek};
use std::sync::Arc;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;

fn batch(text: &str, acknowledgement: Option<&str>) -> Batch {
    Batch { packets: vec![text.into()], acknowledgement: acknowledgement.map(str::to_owned) }
}

#[tokio::test]
async fn a_long_journal_entry_arrives_in_a_sealed_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let journal = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
    let mut connection = Connection::Journal(datagram(&path).unwrap());
    connection.send(&batch("MESSAGE=short\n", None), SEND_TIMEOUT).await.unwrap();
    let mut short = [0; 100];
    assert_eq!(journal.recv(&mut short).unwrap(), 14);
    let long = format!("MESSAGE={}\n", "x".repeat(4 << 20));
    connection.send(&batch(&long, None), SEND_TIMEOUT).await.unwrap();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let got = recvmsg(&journal, &mut [IoSliceMut::new(&mut short)], &mut control, RecvFlags::CMSG_CLOEXEC).unwrap();
    assert_eq!(got.bytes, 0);
    let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next() else { panic!("no file") };
    let mut file = File::from(files.next().unwrap());
    assert!(rustix::fs::fcntl_get_seals(&file).unwrap().contains(SealFlags::WRITE | SealFlags::SHRINK));
    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    assert!(text == long);
}

#[tokio::test]
async fn an_acknowledgement_is_awaited() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = Address::Tcp(listener.local_addr().unwrap().to_string());
    let mut connection = Connection::open(&address, &TlsFiles::default()).await.unwrap();
    let (mut receiver, _) = listener.accept().await.unwrap();
    let answer = tokio::spawn(async move {
        let mut got = [0; 5];
        receiver.read_exact(&mut got).await.unwrap();
        receiver.write_all(b"\x81\xa3ack\xa2id").await.unwrap();
        receiver.read_exact(&mut got).await.unwrap();
    });
    connection.send(&batch("lines", Some("id")), SEND_TIMEOUT).await.unwrap();
    assert_eq!((connection.written(), connection.acknowledged()), (5, 5));
    // The receiver leaves without the second acknowledgement.
    assert!(connection.send(&batch("lines", Some("id")), SEND_TIMEOUT).await.is_err());
    answer.await.unwrap();
}

#[tokio::test]
async fn errors_have_the_words_of_docker() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let address = Address::Tcp(format!("127.0.0.1:{port}"));
    let error = Connection::open(&address, &TlsFiles::default()).await.err().unwrap();
    assert_eq!(error.to_string(), format!("dial tcp 127.0.0.1:{port}: connect: connection refused"));
}

#[tokio::test]
async fn a_receivers_certificate_is_checked() {
    let dir = tempfile::tempdir().unwrap();
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let roots = dir.path().join("ca.pem");
    std::fs::write(&roots, own.cert.pem()).unwrap();
    let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(skep_io::tls::provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key)
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let receiver = tokio::spawn(async move {
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let mut received = Vec::new();
        for _ in 0..3 {
            let (stream, _) = listener.accept().await.unwrap();
            let mut text = String::new();
            if let Ok(mut stream) = acceptor.accept(stream).await {
                stream.read_to_string(&mut text).await.unwrap();
            }
            received.push(text);
        }
        received
    });
    let address = Address::Tls(format!("localhost:{port}"));
    let unknown = TlsFiles::default();
    let known = TlsFiles { roots: Some(roots), ..TlsFiles::default() };
    let any = TlsFiles { skip_verify: true, ..TlsFiles::default() };
    for (files, is_accepted) in [(unknown, false), (known, true), (any, true)] {
        match Connection::open(&address, &files).await {
            Ok(mut connection) => {
                assert!(is_accepted);
                connection.send(&batch("line\n", None), SEND_TIMEOUT).await.unwrap();
                connection.finish().await.unwrap();
            }
            Err(error) => assert!(!is_accepted, "{error}"),
        }
    }
    assert_eq!(receiver.await.unwrap(), ["", "line\n", "line\n"]);
}
