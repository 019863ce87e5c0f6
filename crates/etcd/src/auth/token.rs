//! Tokens: signed statements that a user has shown its password.
//!
//! A token is the hexadecimal form of signature, time of issue, credentials and user name. Every
//! member can verify it, so a login writes nothing. It ends with a change of the password, and
//! when it [expires](TokenExpiry).

use std::collections::BTreeMap;
use std::sync::Mutex;

use hmac::{Hmac, KeyInit, Mac};
use kiva_base::IgnorePoison;
use sha2::{Digest, Sha256};

use crate::error::{EtcdError, EtcdResult};
use crate::member::EtcdMember;
use crate::pb::{AuthState, Caller, User};

/// Event from which the TTL of a token counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum TokenExpiry {
    /// Last use on a member, as for etcd's simple tokens.
    #[default]
    AfterLastUse,
    /// Login, as for a JSON web token.
    AfterLogin,
}

/// Time of the last use in Unix milliseconds, by the signature of a token.
#[derive(Default)]
pub(crate) struct TokenUse(Mutex<BTreeMap<[u8; 32], u64>>);

impl TokenUse {
    /// Records a use. Returns false if the token has expired.
    fn touch(&self, signature: &[u8; 32], issued_ms: u64, now_ms: u64, ttl_ms: u64) -> bool {
        let mut uses = self.0.lock().ignore_poison();
        let is_recent = |at: u64| now_ms.saturating_sub(at) <= ttl_ms;
        if !is_recent(uses.get(signature).copied().unwrap_or(issued_ms)) {
            return false;
        }
        if uses.insert(*signature, now_ms).is_none() && uses.len().is_power_of_two() {
            uses.retain(|_, at| is_recent(*at));
        }
        true
    }
}

/// Returns a number that changes with every new password of a user, because its hash is salted.
pub(super) fn credentials(user: &User) -> u64 {
    Sha256::digest(&user.password).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn signer(auth: &AuthState, claims: &[u8]) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(&auth.token_key)
        .expect("a key may have any length")
        .chain_update(claims)
}

impl EtcdMember {
    /// Issues a token. The caller has verified the password of `user`.
    pub fn issue_token(&self, auth: &AuthState, user: &User) -> String {
        let numbers = [self.clock.wall_ms(), credentials(user)].map(u64::to_be_bytes);
        let claims = [numbers.as_flattened(), user.name.as_bytes()].concat();
        let signature = signer(auth, &claims).finalize().into_bytes();
        signature.iter().chain(&claims).map(|byte| format!("{byte:02x}")).collect()
    }

    /// Returns the caller that a token names. Tokens are ignored while authentication is disabled.
    pub async fn identify(&self, token: &[u8]) -> EtcdResult<Caller> {
        if let Some(caller) = self.verify(&*self.auth(&self.local_view()?)?, token) {
            return Ok(caller);
        }
        // A member that is ahead of this one may have issued it.
        let auth = self.auth(&self.linearizable_view().await?)?;
        if auth.is_enabled {
            self.verify(&auth, token).ok_or(EtcdError::INVALID_TOKEN)
        } else {
            Ok(Caller::default())
        }
    }

    /// Returns the caller that the common name of a verified certificate names.
    pub async fn identify_by_name(&self, name: &str) -> EtcdResult<Caller> {
        let find = |auth: &AuthState| match auth.users.get(name) {
            Some(user) => {
                let credentials = credentials(user);
                Some(Caller { user: name.to_owned(), credentials, ..Caller::default() })
            }
            None => (!auth.is_enabled).then(Caller::default),
        };
        if let Some(caller) = find(&*self.auth(&self.local_view()?)?) {
            return Ok(caller);
        }
        // A member that is ahead of this one may know the user.
        find(&*self.auth(&self.linearizable_view().await?)?).ok_or(EtcdError::DENIED)
    }

    fn verify(&self, auth: &AuthState, token: &[u8]) -> Option<Caller> {
        if !auth.is_enabled {
            return None;
        }
        let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
        let token: Vec<u8> = token.chunks(2).map(byte).collect::<Option<_>>()?;
        let (signature, claims) = token.split_first_chunk()?;
        signer(auth, claims).verify_slice(signature).ok()?;
        let (issued_ms, claims) = claims.split_first_chunk()?;
        let (credentials, user) = claims.split_first_chunk()?;
        let caller = Caller {
            user: str::from_utf8(user).ok()?.to_owned(),
            credentials: u64::from_be_bytes(*credentials),
            ..Caller::default()
        };
        let ttl_ms = self.options.token_ttl.as_millis() as u64;
        let issued_ms = u64::from_be_bytes(*issued_ms);
        let now_ms = self.clock.wall_ms();
        let is_valid = match self.options.token_expiry {
            TokenExpiry::AfterLastUse => self.tokens.touch(signature, issued_ms, now_ms, ttl_ms),
            TokenExpiry::AfterLogin => now_ms.saturating_sub(issued_ms) <= ttl_ms,
        };
        is_valid.then_some(caller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_expires_after_a_time_without_use() {
        let uses = TokenUse::default();
        assert!(!uses.touch(&[1; 32], 0, 11, 10));
        assert!(uses.touch(&[2; 32], 0, 10, 10));
        assert!(uses.touch(&[2; 32], 0, 20, 10));
        assert!(!uses.touch(&[2; 32], 0, 31, 10));
    }
}
