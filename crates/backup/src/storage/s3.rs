//! Settings for S3 from a URL and the environment, and the HTTP client for it.
//!
//! The library falls back to the instance metadata service if it has no credentials. Here that is
//! an error, unless the URL asks for it with `credentials=role`.

mod listing;
mod transfer;

use std::fmt;
use std::sync::Arc;

use object_store::ClientOptions;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path;
use reqwest::Url;
use rustls_native_certs::{load_certs_from_paths, load_native_certs};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::limits::{S3_CONNECT_TIMEOUT, S3_STALL_MAX};
use transfer::S3Transfers;

/// Variables with access keys.
pub(super) const ACCESS_KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// Variables that tell where the server is.
pub(super) const SERVER_VARIABLES: [&str; 4] =
    ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_REGION", "AWS_DEFAULT_REGION"];

/// Variables by which a platform announces the role of a pod or a container.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 7] = [
    ("AWS_ENDPOINT_URL_STS", AmazonS3ConfigKey::StsEndpoint),
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

/// Bucket, server and credentials. `Display` shows bucket and path.
pub(super) struct S3Settings {
    bucket: String,
    pub(super) root: Path,
    endpoint: Option<String>,
    region: Option<String>,
    /// True if the bucket is a part of the host name instead of the path.
    is_virtual_host: bool,
    /// True if uploads carry a checksum, which buckets with Object Lock demand.
    has_checksum: bool,
    /// Server-side encryption, by the library's names of the settings.
    encryption: Vec<(&'static str, String)>,
    /// File with the certificates to trust instead of those of the system.
    ca_bundle: Option<String>,
    /// Contents of such a file on another machine.
    pub(super) ca_pem: Option<String>,
    credentials: S3Credentials,
}

enum S3Credentials {
    Keys {
        id: String,
        secret: String,
        token: Option<String>,
    },
    /// Role of the pod, the container or else the machine, with the variables that describe it.
    Role(Vec<(AmazonS3ConfigKey, String)>),
}

impl S3Settings {
    /// Reads the settings from the URL and from `variable`. Errors repeat no values, which may be
    /// secrets.
    pub(super) fn parse(
        url: &Url,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
        let no_secrets = "credentials do not belong into a URL: set AWS_ACCESS_KEY_ID and \
                          AWS_SECRET_ACCESS_KEY";
        let has_user = |url: &Url| !url.username().is_empty() || url.password().is_some();
        if has_user(url) {
            return Err(no_secrets.to_owned());
        }
        let bucket = url.host_str().filter(|_| url.port().is_none());
        let bucket = bucket.ok_or("the form is s3://BUCKET/PATH?endpoint=https://HOST:PORT")?;
        let root = Path::from_url_path(url.path()).map_err(|_| "the path in the URL is invalid")?;
        let mut endpoint = variable("AWS_ENDPOINT_URL_S3").or(variable("AWS_ENDPOINT_URL"));
        let mut region = variable("AWS_REGION").or(variable("AWS_DEFAULT_REGION"));
        let mut uses_role = false;
        let mut is_virtual_host = false;
        let mut has_checksum = true;
        let mut encryption = Vec::new();
        for (name, value) in url.query_pairs() {
            match (&*name, &*value) {
                ("endpoint", _) => endpoint = Some(value.into_owned()),
                ("region", _) => region = Some(value.into_owned()),
                ("credentials", "role") => uses_role = true,
                ("force-path-style", "true" | "false") => is_virtual_host = value == "false",
                ("checksum", "sha256" | "off") => has_checksum = value != "off",
                ("sse", "AES256" | "aws:kms") => {
                    encryption.push(("server_side_encryption", value.into()))
                }
                ("sse-kms-key-id", _) => encryption.extend([
                    ("server_side_encryption", "aws:kms".into()),
                    ("sse_kms_key_id", value.into()),
                ]),
                _ => {
                    return Err("the URL has an unknown parameter; there are endpoint=URL, \
                                region=NAME, credentials=role, force-path-style=false, \
                                checksum=off, sse=AES256, sse=aws:kms and sse-kms-key-id=ID"
                        .to_owned());
                }
            }
        }
        let is_name =
            |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
        if !is_name(bucket) || !region.as_deref().is_none_or(is_name) {
            return Err("names of buckets and regions have letters, digits, - . and _".to_owned());
        }
        let in_china = region.as_ref().filter(|region| region.starts_with("cn-"));
        let endpoint = endpoint.or(in_china.map(|it| format!("https://s3.{it}.amazonaws.com.cn")));
        let endpoint = match endpoint.map(|endpoint| Url::parse(&endpoint)) {
            None => None,
            Some(Ok(url)) if has_user(&url) => return Err(no_secrets.to_owned()),
            Some(Ok(url)) if matches!(url.scheme(), "http" | "https") => Some(match url.domain() {
                _ if !is_virtual_host => url.to_string(),
                Some(_) => {
                    url.as_str().trim_end_matches('/').replacen("://", &format!("://{bucket}."), 1)
                }
                None => return Err("force-path-style=false needs a host name".to_owned()),
            }),
            Some(_) => return Err("the endpoint must begin with https:// or http://".to_owned()),
        };
        // A secret from a file often ends with a line feed, which no header may contain.
        let keys = ACCESS_KEY_VARIABLES.map(|name| Some(variable(name)?.trim().to_owned()));
        let credentials = match keys {
            _ if uses_role => {
                let set =
                    ROLE_VARIABLES.iter().filter_map(|(name, key)| Some((*key, variable(name)?)));
                S3Credentials::Role(set.collect())
            }
            _ if keys
                .iter()
                .flatten()
                .any(|key| key.is_empty() || key.contains(char::is_control)) =>
            {
                return Err(
                    "an AWS_ variable with credentials is blank or has several lines".into()
                );
            }
            [Some(id), Some(secret), token] => S3Credentials::Keys { id, secret, token },
            _ => {
                return Err("no credentials for S3: set AWS_ACCESS_KEY_ID and \
                            AWS_SECRET_ACCESS_KEY, or add credentials=role to the URL to use the \
                            role of this machine"
                    .to_owned());
            }
        };
        let bucket = bucket.to_owned();
        let ca_bundle = variable("AWS_CA_BUNDLE");
        Ok(Self {
            bucket,
            root,
            endpoint,
            region,
            is_virtual_host,
            has_checksum,
            encryption,
            ca_bundle,
            ca_pem: None,
            credentials,
        })
    }

    /// Returns the credentials that are known before the first request.
    pub(super) fn secrets(&self) -> Vec<String> {
        match &self.credentials {
            S3Credentials::Keys { id, secret, token } => {
                token.iter().chain([secret, id]).cloned().collect()
            }
            S3Credentials::Role(_) => Vec::new(),
        }
    }

    /// Creates the client. Sends no request.
    pub(super) fn connect(&self) -> Result<AmazonS3, String> {
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&self.bucket)
            .with_virtual_hosted_style_request(self.is_virtual_host)
            // Several providers lack the call that deletes many objects.
            .with_disable_bulk_delete(true)
            .with_http_connector(S3Connector(self.http_client()?));
        if self.has_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        for (name, value) in &self.encryption {
            builder = builder.with_config(name.parse().expect("a setting of the library"), value);
        }
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        if let Some(region) = &self.region {
            builder = builder.with_region(region);
        }
        match &self.credentials {
            S3Credentials::Keys { id, secret, token } => {
                builder = builder.with_access_key_id(id).with_secret_access_key(secret);
                if let Some(token) = token {
                    builder = builder.with_token(token);
                }
            }
            S3Credentials::Role(variables) => {
                for (key, value) in variables {
                    builder = builder.with_config(*key, value);
                }
            }
        }
        builder.build().map_err(|error| error.to_string())
    }

    /// Creates an HTTP client with its own TLS configuration. The library's would need a
    /// cryptography provider for the whole process, which is not a library's to choose.
    fn http_client(&self) -> Result<reqwest::Client, String> {
        let found = match (&self.ca_pem, &self.ca_bundle) {
            (Some(pem), _) => CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect(),
            (None, Some(file)) => load_certs_from_paths(Some(file.as_ref()), None).certs,
            (None, None) => load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found);
        if let Some(file) = self.ca_bundle.as_ref().filter(|_| roots.is_empty()) {
            return Err(format!("AWS_CA_BUNDLE: cannot read a PEM certificate from {file}"));
        }
        #[allow(deprecated, reason = "the successor with post-quantum key exchange needs cmake")]
        let provider = Arc::new(ring::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots)
            .with_no_client_auth();
        reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .user_agent(concat!("kiva/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(S3_CONNECT_TIMEOUT)
            // A redirect would carry data and session token to another server.
            .redirect(reqwest::redirect::Policy::none())
            .build()
            .map_err(|error| error.to_string())
    }
}

/// Returns true if a request may succeed later. An unreachable server that has never answered is
/// more likely a wrong address. The library tells the status only in the text of its errors.
pub(super) fn is_temporary(error: &str, has_answered: bool) -> bool {
    let status = error.split_once("status code: ").and_then(|(_, rest)| rest.get(..3));
    match status {
        // These two say that the server will never do it.
        Some("501" | "505") => false,
        // Proxies have codes of their own, such as 522.
        Some(status) if matches!(status, "408" | "429") || status.starts_with('5') => true,
        Some(_) => error.contains("<Code>RequestTimeout<"),
        None => has_answered,
    }
}

impl fmt::Display for S3Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.root).trim_end_matches('/'))
    }
}

#[derive(Debug)]
struct S3Connector(reqwest::Client);

impl HttpConnector for S3Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(S3Transfers { client: self.0.clone(), stall_max: S3_STALL_MAX }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errors_of_servers_and_proxies_pass_unless_they_are_final() {
        let passes = |code| is_temporary(&format!("Server returned status code: {code} X"), false);
        assert_eq!([429, 500, 507, 522, 530].map(passes), [true; 5]);
        assert_eq!([400, 403, 501, 505].map(passes), [false; 4]);
    }

    const KEYS: [(&str, &str); 2] =
        [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "hunter2\n")];

    fn parse(url: &str, variables: &[(&str, &str)]) -> Result<S3Settings, String> {
        let variable = |name: &str| {
            variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        };
        S3Settings::parse(&Url::parse(url).unwrap(), variable)
    }

    #[test]
    fn a_role_is_used_only_on_request() {
        for variables in [&[][..], &KEYS[..1], &KEYS[1..], &[("AWS_ROLE_ARN", "arn")]] {
            let error = parse("s3://b/p", variables).err().unwrap();
            assert!(error.starts_with("no credentials for S3"), "{error}");
        }
        let role = parse("s3://b/p?credentials=role", &KEYS).unwrap();
        assert!(matches!(role.credentials, S3Credentials::Role(_)));
        assert_eq!(parse("s3://b/p", &KEYS).unwrap().secrets(), ["hunter2", "id"]);
    }

    #[test]
    fn the_url_overrides_the_environment() {
        let more = [("AWS_REGION", "one"), ("AWS_ENDPOINT_URL", "https://one.invalid")];
        let variables = [KEYS, more].concat();
        let found = parse("s3://b/p%20q/?region=two", &variables).unwrap();
        assert_eq!(found.to_string(), "s3://b/p q");
        assert_eq!(found.region.as_deref(), Some("two"));
        assert_eq!(found.endpoint.as_deref(), Some("https://one.invalid/"));
    }

    #[test]
    fn the_host_may_have_the_bucket() {
        let endpoint = |url| parse(url, &KEYS).map(|found| found.endpoint.unwrap());
        let china = endpoint("s3://b/p?region=cn-north-1&force-path-style=false");
        assert_eq!(china.unwrap(), "https://b.s3.cn-north-1.amazonaws.com.cn");
        assert!(endpoint("s3://b/p?endpoint=http://127.0.0.1:1&force-path-style=false").is_err());
    }

    #[test]
    fn a_secret_in_the_url_is_refused_and_not_repeated() {
        for url in [
            "s3://id:hunter2@b/p",
            "s3://b/p?secret-access-key=hunter2",
            "s3://b/p?credentials=hunter2",
            "s3://b/p?endpoint=https://id:hunter2@one.invalid",
            "s3://b/p?endpoint=hunter2",
        ] {
            assert!(!parse(url, &KEYS).err().expect(url).contains("hunter2"), "{url}");
        }
    }
}
