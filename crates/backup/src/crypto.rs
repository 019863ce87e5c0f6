//! Encryption of files, and their checksums.
//!
//! Each file has a key of its own, derived with HKDF-SHA256 from the user's key and a random salt.
//! So AES-256-GCM can use a constant nonce, and no number of files wears the user's key out.
//!
//! ```text
//!   sealed = salt(32) ciphertext tag(16)
//! ```

use std::fmt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{digest, hkdf, hmac};

use crate::runtime;

const KEY_SIZE: usize = 32;
const SALT_SIZE: usize = 32;

/// Secret key of encrypted backups. `Debug` does not show it.
#[derive(Clone)]
pub struct EncryptionKey([u8; KEY_SIZE]);

impl EncryptionKey {
    /// Parses the contents of a key file: 64 hexadecimal digits, with any white space and a byte
    /// order mark of UTF-8. A password is no key, because it is not stretched.
    pub fn parse(file: &[u8]) -> Option<Self> {
        let text = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file);
        let digits: Vec<u8> = text.iter().copied().filter(|b| !b.is_ascii_whitespace()).collect();
        let mut key = [0; KEY_SIZE];
        hex::decode_to_slice(digits, &mut key).ok()?;
        Some(Self(key))
    }

    /// Returns the key in the form of its file.
    pub(crate) fn reveal(&self) -> String {
        hex::encode(self.0)
    }

    /// Returns a public name of the key, which tells a wrong key from a damaged file.
    pub(crate) fn id(&self) -> String {
        self.fingerprint(b"kiva backup key")
    }

    /// Returns a short hash of `data` that cannot be computed without the key.
    pub(crate) fn fingerprint(&self, data: &[u8]) -> String {
        let key = hmac::Key::from(
            self.pseudorandom(&[]).expand(&[b"hmac"], hmac::HMAC_SHA256).expect(FITS),
        );
        hex::encode(&hmac::sign(&key, data).as_ref()[..8])
    }

    /// Encrypts `plain`, and authenticates it together with `associated`.
    pub(crate) fn seal(&self, associated: &[u8], plain: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_SIZE] = runtime::random();
        let mut sealed = Vec::with_capacity(SALT_SIZE + plain.len() + AES_256_GCM.tag_len());
        sealed.extend_from_slice(&salt);
        sealed.extend_from_slice(plain);
        let tag = self
            .file_key(&salt)
            .seal_in_place_separate_tag(nonce(), Aad::from(associated), &mut sealed[SALT_SIZE..])
            .expect("a file is shorter than the 64 GiB of AES-GCM");
        sealed.extend_from_slice(tag.as_ref());
        sealed
    }

    /// Decrypts the result of [`EncryptionKey::seal`]; `None` if anything differs.
    pub(crate) fn open(&self, associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (salt, ciphertext) = sealed.split_at_checked(SALT_SIZE)?;
        let mut plain = ciphertext.to_vec();
        let key = self.file_key(salt);
        let size = key.open_in_place(nonce(), Aad::from(associated), &mut plain).ok()?.len();
        plain.truncate(size);
        Some(plain)
    }

    fn file_key(&self, salt: &[u8]) -> LessSafeKey {
        let key =
            UnboundKey::from(self.pseudorandom(salt).expand(&[b"file"], &AES_256_GCM).expect(FITS));
        LessSafeKey::new(key)
    }

    fn pseudorandom(&self, salt: &[u8]) -> hkdf::Prk {
        hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0)
    }
}

const FITS: &str = "HKDF can derive a key of one block";

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptionKey({})", self.id())
    }
}

/// Returns the SHA-256 of `data` in hexadecimal digits.
pub(crate) fn sha256(data: &[u8]) -> String {
    hex::encode(digest::digest(&digest::SHA256, data))
}

/// Returns the first 16 digits of that, for names.
pub(crate) fn short_hash(data: &[u8]) -> String {
    sha256(data)[..16].to_owned()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn key(byte: u8) -> EncryptionKey {
        EncryptionKey([byte; KEY_SIZE])
    }

    #[test]
    fn a_key_file_may_come_from_any_editor() {
        let digits = "aB".repeat(32);
        let spaced = " ab".repeat(32);
        for file in [digits.clone(), format!("\u{feff}{digits}\r\n"), spaced] {
            assert_eq!(EncryptionKey::parse(file.as_bytes()).unwrap().0, [0xAB; KEY_SIZE]);
        }
        for file in ["", "correct horse battery staple 1234", &digits[2..], &digits.repeat(2)] {
            assert!(EncryptionKey::parse(file.as_bytes()).is_none(), "{file}");
        }
    }

    #[test]
    fn only_the_same_key_and_unchanged_bytes_open_a_file() {
        let sealed = key(1).seal(b"head", b"secret");
        assert_eq!(key(1).open(b"head", &sealed).unwrap(), b"secret");
        assert_ne!(key(1).seal(b"head", b"secret")[SALT_SIZE..], sealed[SALT_SIZE..]);
        assert_eq!(key(2).open(b"head", &sealed), None);
        assert_eq!(key(1).open(b"Head", &sealed), None);
        for position in 0..sealed.len() {
            let mut flipped = sealed.clone();
            flipped[position] ^= 1;
            assert_eq!(key(1).open(b"head", &flipped), None);
            assert_eq!(key(1).open(b"head", &sealed[..position]), None);
        }
    }
}
