//! Files that are wrong, and files that are replaced while they are in use.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::*;
use crate::testing::self_signed;

#[tokio::test]
async fn a_wrong_file_is_refused_with_its_setting() {
    let (folder, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (good, other) = (self_signed(folder.path(), "node-1"), self_signed(elsewhere.path(), "node-2"));
    let (missing, empty) = (folder.path().join("missing.pem"), folder.path().join("empty.pem"));
    fs::write(&empty, "").unwrap();
    let check = async |settings: TlsSettings, setting: &str, path: &Path, why: &str| {
        let error = Certificates::read(settings).await.err().unwrap().to_string();
        let begin = format!("setting `{setting}` is invalid: {}: ", path.display());
        assert!(error.starts_with(&begin) && error.contains(why), "{error}");
    };
    assert!(Certificates::read(good.clone()).await.is_ok());
    check(TlsSettings { cert: missing.clone(), ..good.clone() }, "tls.cert", &missing, "No such file").await;
    check(TlsSettings { cert: empty.clone(), ..good.clone() }, "tls.cert", &empty, "no certificate").await;
    check(TlsSettings { key: empty.clone(), ..good.clone() }, "tls.key", &empty, "no private key").await;
    check(TlsSettings { key: other.key.clone(), ..good.clone() }, "tls.key", &other.key, "does not belong").await;
    check(TlsSettings { ca_cert: Some(empty.clone()), ..good.clone() }, "tls.ca_cert", &empty, "no certificate").await;
    // Other nodes know this one by another name, or trust another authority.
    let refused = "other nodes would refuse it";
    check(TlsSettings { node_host: Some("node-3".to_owned()), ..good.clone() }, "tls.cert", &good.cert, refused).await;
    check(TlsSettings { ca_cert: other.ca_cert, ..good.clone() }, "tls.cert", &good.cert, refused).await;
}

#[tokio::test]
async fn changed_files_are_used_unless_they_are_wrong() {
    let folder = tempfile::tempdir().unwrap();
    let settings = self_signed(folder.path(), "localhost");
    let mut certificates = Certificates::read(settings.clone()).await.unwrap();
    let (acceptor, connector) = (certificates.acceptor(&["h2"], true).unwrap(), certificates.connector());
    let in_use = || (acceptor.config.load_full(), connector.config.load_full());
    let is_same = |(server, client): &(Arc<_>, Arc<_>)| {
        let (server_now, client_now) = in_use();
        (Arc::ptr_eq(server, &server_now), Arc::ptr_eq(client, &client_now))
    };
    let before = in_use();
    assert_eq!(certificates.look().await, None);

    fs::write(&settings.key, "nonsense").unwrap();
    let error = certificates.look().await.unwrap().unwrap_err();
    assert_eq!(error.setting, "tls.key");
    assert_eq!(certificates.look().await, None, "it is reported once");
    fs::remove_file(&settings.cert).unwrap();
    assert_eq!(certificates.look().await.unwrap().unwrap_err().setting, "tls.ca_cert");
    assert_eq!(certificates.look().await, None);
    assert_eq!(is_same(&before), (true, true));

    self_signed(folder.path(), "localhost");
    assert_eq!(certificates.look().await, Some(Ok(())));
    assert_eq!(is_same(&before), (false, false));
    assert_eq!(certificates.look().await, None);
}
