//! Repair of the header `:authority` of Go's gRPC clients.
//!
//! etcd's clients up to 3.5.0 put a URL or a list of endpoints there, and others the path of a Unix
//! socket. The HTTP/2 library resets such streams, and has no setting for that. No gRPC handler
//! reads the header, so its bytes are overwritten as they arrive.
//!
//! Go sends it as the fourth field, and uses Huffman codes only where they are shorter. The mask is
//! therefore never longer than the decoded value, and the server's HPACK table keeps every entry
//! that the client's has.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x28;
/// First byte of a literal `:authority` that enters the table.
const AUTHORITY: u8 = 0x41;
/// Largest length that fits the first byte of a string.
const LENGTH_PREFIX: u8 = 0x7f;

/// Position in the bytes from a client.
#[derive(Default)]
pub(crate) struct AuthorityMask {
    preface_seen: usize,
    header: [u8; 9],
    header_seen: usize,
    /// Rest of the current frame; without an end if the protocol is another one.
    frame_left: u64,
    /// Header fields of the frame that have begun.
    fields: u8,
    expected: Expected,
}

#[derive(Clone, Copy, Default)]
enum Expected {
    #[default]
    NextFrame,
    Field,
    /// Further bytes of an index or a table size.
    Number,
    Length,
    /// Further bytes of a length, with its value and its bits so far.
    LongLength(u32, u32),
    Text(u32),
}

impl AuthorityMask {
    /// Processes the next bytes of the connection.
    pub(crate) fn apply(&mut self, mut bytes: &mut [u8]) {
        while let Some(byte) = bytes.first_mut() {
            let mut taken = 1;
            if self.frame_left == 0 {
                self.before_frame(*byte);
            } else {
                match self.expected {
                    Expected::NextFrame => taken = self.frame_left.min(bytes.len() as u64),
                    _ => self.expected = self.within_headers(byte),
                }
                self.frame_left -= taken;
            }
            bytes = &mut bytes[taken as usize..];
        }
    }

    fn before_frame(&mut self, byte: u8) {
        if let Some(&expected) = PREFACE.get(self.preface_seen) {
            self.preface_seen += 1;
            self.frame_left = if byte == expected { 0 } else { u64::MAX };
            return;
        }
        self.header[self.header_seen] = byte;
        self.header_seen = (self.header_seen + 1) % self.header.len();
        if self.header_seen == 0 {
            let [high, middle, low, kind, flags, ..] = self.header;
            self.frame_left = u32::from_be_bytes([0, high, middle, low]).into();
            let is_plain = kind == HEADERS && flags & PADDED_OR_PRIORITY == 0;
            (self.fields, self.expected) =
                (0, if is_plain { Expected::Field } else { Expected::NextFrame });
        }
    }

    fn within_headers(&mut self, byte: &mut u8) -> Expected {
        let (low, has_more, is_authority) = (*byte & 0x7f, *byte >= 0x80, self.fields == 4);
        let text = |left| if left == 0 { Expected::Field } else { Expected::Text(left) };
        match self.expected {
            Expected::Field => self.begin_field(*byte),
            Expected::Number if has_more => Expected::Number,
            Expected::Number => Expected::Field,
            Expected::Length => {
                if is_authority {
                    *byte = low;
                }
                if low == LENGTH_PREFIX {
                    Expected::LongLength(low.into(), 0)
                } else {
                    text(low.into())
                }
            }
            Expected::LongLength(length, bits @ ..=14) => {
                let length = length + (u32::from(low) << bits);
                if has_more { Expected::LongLength(length, bits + 7) } else { text(length) }
            }
            Expected::Text(left) => {
                // No host has such a name, so no origin equals it.
                if is_authority {
                    *byte = b'~';
                }
                text(left - 1)
            }
            Expected::LongLength(..) | Expected::NextFrame => Expected::NextFrame,
        }
    }

    fn begin_field(&mut self, byte: u8) -> Expected {
        self.fields += u8::from(!(0x20..0x40).contains(&byte));
        match (self.fields, byte) {
            // A table size, the method POST, a scheme, an indexed path.
            (0, ..0x3f) | (1, 0x83) | (2, 0x86 | 0x87) | (3, 0x80..0xff) => Expected::Field,
            (0, _) | (3, 0xff) => Expected::Number,
            (3, 0x44 | 0x45) | (4, AUTHORITY) => Expected::Length,
            _ => Expected::NextFrame,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests in Go's order with these authorities, among bytes that must stay.
    fn connection(short: &[u8], long: &[u8]) -> Vec<u8> {
        let frame = |kind, parts: &[&[u8]]| {
            [&[0, 0, parts.concat().len() as u8, kind, 4, 0, 0, 0, 1], &parts.concat()[..]].concat()
        };
        [
            PREFACE.to_vec(),
            frame(4, &[]),
            frame(HEADERS, &[b"\x3f\xe1\x1f\x83\x86\x45\x02/A\x41", short, b"\x41\x01a"]),
            frame(0, &[b"\x83\x86\xbe\x41\x01a"]),
            frame(HEADERS, &[b"\x83\x86\x41\x01a\x44\x01/"]),
            frame(HEADERS, &[b"\x83\x87\xff\x01\x41", long]),
        ]
        .concat()
    }

    #[test]
    fn only_the_authority_changes_however_the_bytes_arrive() {
        let sent = connection(b"\x83#[]", &[&[0xff, 3][..], &[b'/'; 130]].concat());
        let masked = connection(b"\x03~~~", &[&[0x7f, 3][..], &[b'~'; 130]].concat());
        for size in 1..sent.len() {
            for (sent, expected) in [(&sent[..], &masked[..]), (&sent[1..], &sent[1..])] {
                let (mut bytes, mut mask) = (sent.to_vec(), AuthorityMask::default());
                bytes.chunks_mut(size).for_each(|chunk| mask.apply(chunk));
                assert_eq!(bytes, expected);
            }
        }
    }
}
