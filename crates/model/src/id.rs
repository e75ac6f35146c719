//! Object ids: 25 base-36 characters, as SwarmKit's.

use crate::text::checked_text;
use std::str::FromStr;
use std::sync::Arc;

/// A string that is not an id.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an id: an id is 25 characters of 0-9 and a-z")]
pub struct InvalidId(pub String);

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);
        checked_text!($name, 0);

        impl $name {
            /// The id's characters.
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
    /// Names a cluster; the organisation (O) of every certificate in it.
    ClusterId;
    /// Names a node; the common name (CN) of its certificate.
    NodeId;
    /// Names a service.
    ServiceId;
    /// Names a task. Never used twice.
    TaskId;
    /// Names a secret.
    SecretId;
    /// Names a config.
    ConfigId;
    /// Names a network.
    NetworkId;
    /// Names a place on a network that a container has which is no task.
    AttachmentId;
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
