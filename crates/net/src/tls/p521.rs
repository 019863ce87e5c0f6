//! ECDSA on the curve P-521, which etcd accepts and `ring` lacks.
//!
//! Signatures are only verified, so that no private key is handled outside of `ring`.

use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::ecdsa::{Signature, VerifyingKey};
use ring::digest::{self, SHA256, SHA384, SHA512};
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::alg_id::{
    ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm,
};

/// Algorithms by their schemes, which in TLS 1.2 name only the hash.
static ALGORITHMS: [(SignatureScheme, EcdsaP521); 3] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, EcdsaP521(ECDSA_SHA256, &SHA256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, EcdsaP521(ECDSA_SHA384, &SHA384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, EcdsaP521(ECDSA_SHA512, &SHA512)),
];

#[derive(Debug)]
struct EcdsaP521(AlgorithmIdentifier, &'static digest::Algorithm);

/// Adds the curve with the lowest preference. Leaks the new lists, so it is called once.
pub(super) fn with_p521(mut provider: CryptoProvider) -> CryptoProvider {
    let known = &mut provider.signature_verification_algorithms;
    let mut all = known.all.to_vec();
    let mut mapping = known.mapping.to_vec();
    for (scheme, algorithm) in &ALGORITHMS {
        let algorithm: &dyn SignatureVerificationAlgorithm = algorithm;
        all.push(algorithm);
        match mapping.iter_mut().find(|it| it.0 == *scheme) {
            Some((_, others)) => *others = [*others, &[algorithm]].concat().leak(),
            None => mapping.push((*scheme, vec![algorithm].leak())),
        }
    }
    known.all = all.leak();
    known.mapping = mapping.leak();
    provider
}

impl SignatureVerificationAlgorithm for EcdsaP521 {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.1, message);
        VerifyingKey::from_sec1_bytes(key)
            .and_then(|key| key.verify_prehash(hash.as_ref(), &Signature::from_der(signature)?))
            .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use p521::ecdsa::SigningKey;
    use p521::ecdsa::signature::Signer;

    use super::*;

    #[test]
    fn a_signature_holds_only_for_its_message() {
        let signer = SigningKey::from_slice(&[1; 66]).unwrap();
        let key = signer.verifying_key().to_sec1_point(false);
        let signature: Signature = signer.sign(b"signed");
        let algorithms = crate::tls::provider().signature_verification_algorithms.all;
        let holds = |message: &[u8], signature: &[u8]| {
            algorithms
                .iter()
                .any(|it| it.verify_signature(key.as_bytes(), message, signature).is_ok())
        };
        assert!(holds(b"signed", signature.to_der().as_bytes()));
        assert!(!holds(b"forged", signature.to_der().as_bytes()));
        assert!(!holds(b"signed", b""));
    }
}
