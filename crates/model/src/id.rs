//! Object IDs: 25 base-36 characters, as in SwarmKit.

use crate::text::checked_text;
use std::str::FromStr;
use std::sync::Arc;

/// An error from parsing an ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid ID `{0}`: expected 25 characters of 0-9 and a-z")]
pub struct InvalidId(pub String);

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);
        checked_text!($name, 0);

        impl $name {
            /// Returns the ID as a string.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }
        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(s: &str) -> Result<Self, InvalidId> {
                let ok = s.len() == 25 && s.bytes().all(|b| b.is_ascii_digit() || b.is_ascii_lowercase());
                if ok { Ok($name(s.into())) } else { Err(InvalidId(s.chars().take(64).collect())) }
            }
        }
        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    )*};
}

ids! {
    /// A cluster ID. It is the organization (O) of every certificate in the cluster.
    ClusterId;
    /// A node ID. It is the common name (CN) of the node's certificate.
    NodeId;
    /// A service ID.
    ServiceId;
    /// A task ID. It is never reused.
    TaskId;
    /// A secret ID.
    SecretId;
    /// A config ID.
    ConfigId;
    /// A network ID.
    NetworkId;
    /// The ID of a standalone container's network attachment.
    AttachmentId;
    /// The ID of a move, backup or restore of volumes.
    VolumeOperationId;
    /// The ID of a standby copy.
    StandbyId;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_requires_25_lowercase_base36_characters() {
        assert!("0123456789abcdefghijklmno".parse::<NodeId>().is_ok());
        for bad in [
            "",
            "0123456789abcdefghijklmn",
            "0123456789abcdefghijklmnop",
            "0123456789ABCDEFGHIJKLMNO",
            "../../../../../../etc/pass",
        ] {
            assert!(bad.parse::<NodeId>().is_err(), "{bad}");
        }
    }
}
