//! A small certificate authority. Keys are ECDSA on P-256, which all clients of TiKV and etcd take.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    PublicKeyData, RevokedCertParams, SerialNumber, date_time_ymd,
};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

/// Reasons why a certificate or a revocation list cannot be issued.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IssueError {
    /// Failure of the library, for example on a key of another kind.
    #[error(transparent)]
    Library(#[from] rcgen::Error),
    /// Input that is not of the expected kind.
    #[error("expected {0} in PEM")]
    Malformed(&'static str),
    /// Key of another CA.
    #[error("the key does not belong to the certificate of the CA")]
    WrongKey,
    /// Certificate or list of another CA.
    #[error("the {0} is signed by another CA")]
    OtherIssuer(&'static str),
    /// Text that is neither a host name nor an IP address.
    #[error("{0:?} is neither a host name nor an IP address")]
    Host(String),
}

/// First and last valid moment, in Unix seconds before the year 10000.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// First valid moment.
    pub not_before_s: u64,
    /// Last valid moment.
    pub not_after_s: u64,
}

/// Purpose of a certificate.
#[derive(Clone, Copy, Debug)]
pub enum CertificateUse<'a> {
    /// Server with these host names and IP addresses, which is also a client of other servers.
    Node(&'a [String]),
    /// Client only.
    Client,
}

/// Certificate with its private key, in PEM.
pub struct IssuedCertificate {
    /// Certificate.
    pub cert: String,
    /// Private key, in PKCS #8.
    pub key: String,
}

impl IssuedCertificate {
    /// Issues a certificate that is signed by its own key.
    pub fn self_signed(
        name: &str,
        purpose: CertificateUse<'_>,
        validity: Validity,
    ) -> Result<Self, IssueError> {
        let key = KeyPair::generate()?;
        let cert = leaf(name, purpose, validity)?.self_signed(&key)?.pem();
        Ok(Self { cert, key: key.serialize_pem() })
    }
}

/// Signer of certificates and revocation lists.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    cert: CertificateDer<'static>,
}

impl CertificateAuthority {
    /// Creates the certificate and the key of a new CA.
    pub fn create(validity: Validity) -> Result<IssuedCertificate, IssueError> {
        let key = KeyPair::generate()?;
        // Two CAs in one file need different names, by which their lists are told apart.
        let suffix = key.der_bytes().iter().rev().take(4).map(|byte| format!("{byte:02x}"));
        let mut params = subject(&format!("Kiva CA {}", suffix.collect::<String>()), validity);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(IssuedCertificate { cert: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
    }

    /// Parses the certificate and the key of a CA.
    pub fn decode(ca: &IssuedCertificate) -> Result<Self, IssueError> {
        let cert = decode_certificate(&ca.cert)?;
        let key = KeyPair::from_pem(&ca.key)?;
        if *parse(&cert)?.public_key().subject_public_key.data != *key.der_bytes() {
            return Err(IssueError::WrongKey);
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(&cert, key)?, cert })
    }

    /// Issues a certificate with this common name, and a new key.
    pub fn issue(
        &self,
        name: &str,
        purpose: CertificateUse<'_>,
        validity: Validity,
    ) -> Result<IssuedCertificate, IssueError> {
        let mut params = leaf(name, purpose, validity)?;
        let key = KeyPair::generate()?;
        params.use_authority_key_identifier_extension = true;
        let cert = params.signed_by(&key, &self.issuer)?.pem();
        Ok(IssuedCertificate { cert, key: key.serialize_pem() })
    }

    /// Returns a revocation list with the entries of the `previous` one and with `certificates`,
    /// all in PEM. It is valid as long as the CA.
    pub fn revoke(
        &self,
        previous: Option<&str>,
        certificates: &[String],
        now_s: u64,
    ) -> Result<String, IssueError> {
        let ca = parse(&self.cert)?;
        let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(now_s);
        let entry = |serial: &[u8], revocation_time| RevokedCertParams {
            serial_number: SerialNumber::from_slice(serial),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        };
        let mut revoked_certs = Vec::new();
        if let Some(previous) = previous {
            let malformed = || IssueError::Malformed("a revocation list");
            let der = CertificateRevocationListDer::from_pem_slice(previous.as_bytes());
            let der = der.map_err(|_| malformed())?;
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| malformed())?;
            list.verify_signature(ca.public_key()).map_err(|_| IssueError::OtherIssuer("list"))?;
            let entries = list.iter_revoked_certificates();
            revoked_certs
                .extend(entries.map(|it| entry(it.raw_serial(), it.revocation_date.to_datetime())));
        }
        for certificate in certificates {
            let der = decode_certificate(certificate)?;
            let certificate = parse(&der)?;
            let signed = certificate.verify_signature(Some(ca.public_key()));
            signed.map_err(|_| IssueError::OtherIssuer("certificate"))?;
            let new = entry(certificate.raw_serial(), now);
            if revoked_certs.iter().all(|known| known.serial_number != new.serial_number) {
                revoked_certs.push(new);
            }
        }
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: ca.validity().not_after.to_datetime(),
            // Grows with every change, because entries are never removed.
            crl_number: (revoked_certs.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

fn subject(name: &str, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(validity.not_before_s);
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs(validity.not_after_s);
    params
}

fn leaf(
    name: &str,
    purpose: CertificateUse<'_>,
    validity: Validity,
) -> Result<CertificateParams, IssueError> {
    let mut params = subject(name, validity);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if let CertificateUse::Node(hosts) = purpose {
        let is_valid =
            |host: &str| ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_ok();
        if let Some(host) = hosts.iter().find(|host| !is_valid(host)) {
            return Err(IssueError::Host(host.clone()));
        }
        params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    Ok(params)
}

fn decode_certificate(pem: &str) -> Result<CertificateDer<'static>, IssueError> {
    CertificateDer::from_pem_slice(pem.as_bytes())
        .map_err(|_| IssueError::Malformed("a certificate"))
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, IssueError> {
    let parsed = X509Certificate::from_der(der).map(|(_, certificate)| certificate);
    parsed.map_err(|_| IssueError::Malformed("a certificate"))
}
