//! Listings of a bucket without the keys that the library refuses.
//!
//! S3 allows any key, such as one with a control character or with `//`. The library fails the
//! whole listing for it, and has no setting for that.

use http::Uri;
use object_store::path::Path;
use quick_xml::escape::unescape;

/// Returns true for the address of a listing.
pub(super) fn is_request(uri: &Uri) -> bool {
    uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "list-type=2"))
}

/// Removes the objects and folders whose keys are no paths of the library.
pub(super) fn without_odd_keys(xml: &[u8]) -> String {
    let xml = String::from_utf8_lossy(xml);
    without_entries(&without_entries(&xml, "Contents", "Key"), "CommonPrefixes", "Prefix")
}

/// Removes the elements `entry` whose element `name` is no path. Keys cannot imitate a tag, because
/// XML escapes their `<`.
fn without_entries(xml: &str, entry: &str, name: &str) -> String {
    let mut kept = String::new();
    let mut rest = xml;
    while let Some((before, inside, after)) = split_at_element(rest, entry) {
        let key = split_at_element(inside, name).map_or("", |(_, key, _)| key);
        kept += before;
        if unescape(key).is_ok_and(|key| Path::parse(key).is_ok()) {
            kept += &format!("<{entry}>{inside}</{entry}>");
        }
        rest = after;
    }
    kept + rest
}

/// Returns the text before, within and after the first element with this name.
fn split_at_element<'a>(xml: &'a str, name: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (before, rest) = xml.split_once(&format!("<{name}>"))?;
    let (inside, after) = rest.split_once(&format!("</{name}>"))?;
    Some((before, inside, after))
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStore;
    use reqwest::Url;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::super::S3Settings;

    #[tokio::test]
    async fn a_listing_leaves_out_odd_keys() {
        let mut xml = b"<ListBucketResult><Prefix>p/</Prefix>".to_vec();
        for key in [&b"Icon&#xD;"[..], b"a&amp;b", b"\x01", b"&#0;", b"..", b"caf\xe9", b"z"] {
            let rest = b"</Key><Size>1</Size><LastModified>2026-08-22T14:02:11Z</LastModified>";
            xml.extend([&b"<Contents><Key>p/"[..], key, rest, b"</Contents>"].concat());
        }
        for folder in ["", "log-00", "two&#10;lines"] {
            xml.extend(
                format!("<CommonPrefixes><Prefix>p/{folder}/</Prefix></CommonPrefixes>").bytes(),
            );
        }
        xml.extend(b"</ListBucketResult>");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("s3://b/p?endpoint=http://{}", listener.local_addr().unwrap());
        let serve = async {
            let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", xml.len());
            lines.get_mut().write_all(&[head.as_bytes(), &xml].concat()).await.unwrap();
        };

        let keys = |name: &str| name.contains("ACCESS_KEY").then(|| "key".to_owned());
        let settings = S3Settings::parse(&Url::parse(&url).unwrap(), keys).unwrap();
        let store = settings.connect().unwrap();
        let (listed, ()) = tokio::join!(store.list_with_delimiter(Some(&settings.root)), serve);
        let listed = listed.unwrap();
        let files = Vec::from_iter(listed.objects.iter().map(|it| it.location.as_ref()));
        assert_eq!(files, ["p/a&b", "p/caf\u{fffd}", "p/z"]);
        assert_eq!(listed.common_prefixes, ["p/log-00".into()]);
    }
}
