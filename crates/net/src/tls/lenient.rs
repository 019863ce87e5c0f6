//! Client certificates that etcd accepts and webpki does not, as `openssl` makes them by default:
//! those of X.509 version 1, and those marked as a CA.
//!
//! They pass only if a trusted root without name constraints has signed them directly, so no chain
//! is built here. Dates, purposes and revocations count as for any other certificate.

use std::sync::Arc;

use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::verify_tls13_signature_with_raw_key;
use tokio_rustls::rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, SignatureVerificationAlgorithm, UnixTime,
};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use x509_parser::prelude::{
    CertificateRevocationList, FromDer, ParsedExtension, X509Certificate, X509Version,
};

use super::provider;

/// Verifier that leaves all other certificates to `strict`.
#[derive(Debug)]
pub(super) struct LenientVerifier {
    pub(super) strict: Arc<dyn ClientCertVerifier>,
    pub(super) roots: Vec<CertificateDer<'static>>,
    pub(super) revocations: Vec<CertificateRevocationListDer<'static>>,
}

/// Parses a certificate if it is of a kind that webpki refuses.
fn unusual(der: &[u8]) -> Option<X509Certificate<'_>> {
    let (rest, it) = X509Certificate::from_der(der).ok()?;
    (rest.is_empty() && (it.version() == X509Version::V1 || it.is_ca())).then_some(it)
}

fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = &signer.public_key().subject_public_key.data;
    algorithms.iter().any(|it| it.verify_signature(key, message, signature).is_ok())
}

impl LenientVerifier {
    fn check(&self, own: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
        let ensure = |holds: bool, error| if holds { Ok(()) } else { Err(error) };
        let algorithms = provider().signature_verification_algorithms.all;
        let mut roots = self.roots.iter().filter_map(|root| X509Certificate::from_der(root).ok());
        let is_trusted = roots.any(|(_, root)| {
            root.subject().as_raw() == own.issuer().as_raw()
                && matches!(root.name_constraints(), Ok(None))
                && has_signed(
                    &root,
                    algorithms,
                    own.tbs_certificate.as_ref(),
                    &own.signature_value.data,
                )
        });
        ensure(is_trusted, CertificateError::UnknownIssuer)?;
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        ensure(own.validity().not_before.timestamp() <= now_s, CertificateError::NotValidYet)?;
        ensure(now_s <= own.validity().not_after.timestamp(), CertificateError::Expired)?;
        for extension in own.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::ExtendedKeyUsage(usage) => {
                    ensure(usage.client_auth, CertificateError::InvalidPurpose)?
                }
                ParsedExtension::ParseError { .. } => return Err(CertificateError::BadEncoding),
                ParsedExtension::BasicConstraints(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::SubjectAlternativeName(_) => {}
                _ => ensure(!extension.critical, CertificateError::UnhandledCriticalExtension)?,
            }
        }
        for list in &self.revocations {
            let (_, list) = CertificateRevocationList::from_der(list)
                .map_err(|_| CertificateError::UnknownRevocationStatus)?;
            let is_revoked = list.issuer().as_raw() == own.issuer().as_raw()
                && list.iter_revoked_certificates().any(|it| *it.serial() == own.serial);
            ensure(!is_revoked, CertificateError::Revoked)?;
        }
        Ok(())
    }
}

impl ClientCertVerifier for LenientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.strict.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match unusual(own) {
            Some(own) => Ok(self.check(&own, now).map(|()| ClientCertVerified::assertion())?),
            None => self.strict.verify_client_cert(own, issuers, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(own) = unusual(own) else {
            return self.strict.verify_tls12_signature(message, own, signed);
        };
        let mut schemes = provider().signature_verification_algorithms.mapping.iter();
        let algorithms = schemes.find(|it| it.0 == signed.scheme).map_or(&[][..], |it| it.1);
        let is_valid = has_signed(&own, algorithms, message, signed.signature());
        Ok(is_valid
            .then(HandshakeSignatureValid::assertion)
            .ok_or(CertificateError::BadSignature)?)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(own) = unusual(own) else {
            return self.strict.verify_tls13_signature(message, own, signed);
        };
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(
            message,
            &own.public_key().raw.into(),
            signed,
            &algorithms,
        )
    }
}
